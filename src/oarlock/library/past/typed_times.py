"""Reads a time as people and `date` write it. Whatever could mean two moments is refused."""

import re
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo
from zoneinfo import ZoneInfo

from oarlock.errors import UsageError

_CHARACTERS_MAX = 100
_CLOCK = re.compile(
    r"(?:^|\s|(?<=\d)T)(?P<hour>\d\d?):(?P<minute>\d\d)(?::(?P<second>\d\d(?:[.,]\d+)?))?"
    r"(?!\d)(?: ?(?P<half>[AP]M)\b)?",
    re.IGNORECASE,
)
_FRACTION = re.compile(r"(?:^|[\sT])\d\d?(?::?\d\d)?[.,]\d\d?(?!\.\d{4})(?!\d)", re.IGNORECASE)
_COMPACT = re.compile(r"[\dW-]{7,10}(?:\D(?:\d\d:?\d\d:?\d\d[.,]\d+|[\d:]+) ?(?:Z|[+-][\d:]+)?)?")
"""The forms of ISO 8601 that Python reads correctly. It takes any fraction for one of a second."""
_OFFSET = re.compile(r"(?:UTC|GMT)?([+-])(\d\d?)(?::?([0-5]\d))?")
_MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_WEEKDAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
_HOURS = {"Z": 0, "UTC": 0, "GMT": 0, "CEST": 2, "EEST": 3, "JST": 9, "EDT": -4, "MDT": -6, "PDT": -7}
_WINTER_TIMES = {"CET": "Europe/Berlin", "EET": "Europe/Athens", "EST": "America/New_York"}
"""People also write these in summer, when they mean another offset."""


def parse_time(text: str) -> datetime:
    """Return the moment that a text stands for.

    Raises:
        UsageError: The text is ambiguous.
        ValueError: It is no time. The message is the cause, or empty.
    """
    text = " ".join(text.lstrip("\ufeff").split())
    if len(text) > _CHARACTERS_MAX:
        raise ValueError
    if _COMPACT.fullmatch(iso := re.sub(r" ?UTC$", "Z", text.upper())):
        with suppress(ValueError):
            if (time := datetime.fromisoformat(iso)).tzinfo:
                return time
    if _FRACTION.search(text):
        raise ValueError("hours, minutes and seconds need colons between them, as in 14:05")
    if clock := _CLOCK.search(text):
        words = f"{text[: clock.start()]} {text[clock.end() :]}".replace(",", " ").split()
        day, zones = _split_date(words)
        time = _at(day, clock)
    elif _COMPACT.fullmatch(iso):
        time, zones = datetime.fromisoformat(iso), []
    else:
        raise ValueError
    if zones:
        return time.replace(tzinfo=_zone(" ".join(zones), time))
    # The text may come from the host's logs, or from `oarlock inspect`, which prints UTC.
    if time.astimezone().utcoffset():
        local = time.astimezone().isoformat()
        raise UsageError(f"{text!r} needs a time zone: write '{time} UTC', or {local} for local time")
    return time.replace(tzinfo=UTC)


def _split_date(words: list[str]) -> tuple[date, list[str]]:
    """Return the date among some words, and the other words."""
    words = [each for each in words if each.lower() not in _WEEKDAYS]
    if words and (found := re.fullmatch(r"(\d{4})[-/.]?(\d\d)[-/.]?(\d\d)", words[0])):
        return date(*map(int, found.groups())), words[1:]
    months = [each for each in words if each.lower() in _MONTHS]
    numbers = sorted(filter(str.isdecimal, words), key=len)
    if len(months) != 1 or len(numbers) != 2 or len(numbers[1]) != 4:
        raise ValueError("a time needs a date, written as year-month-day")
    day = date(int(numbers[1]), _MONTHS.index(months[0].lower()) + 1, int(numbers[0]))
    return day, [each for each in words if each not in (*months, *numbers)]


def _at(day: date, clock: re.Match[str]) -> datetime:
    hour = int(clock["hour"])
    if clock["half"]:
        if not 1 <= hour <= 12:
            raise ValueError("with AM or PM, the hour must be from 1 to 12")
        hour = hour % 12 + (12 if clock["half"].upper() == "PM" else 0)
    return datetime.fromisoformat(f"{day}T{hour:02}:{clock['minute']}:{clock['second'] or '00'}")


def _zone(name: str, time: datetime) -> tzinfo:
    """Return the time zone that a name stands for at a local time."""
    short = name.upper()
    if short in _HOURS:
        return timezone(timedelta(hours=_HOURS[short]))
    if offset := _OFFSET.fullmatch(short):
        sign, hours, minutes = offset.groups("0")
        return timezone(timedelta(hours=int(sign + hours), minutes=int(sign + minutes)))
    readings = [time, time.replace(fold=1)]
    if "/" not in name:
        zone = _named_zone(_WINTER_TIMES[short]) if short in _WINTER_TIMES else None
        for each in readings:
            local = each.replace(tzinfo=zone) if zone else each.astimezone()
            if local.tzname() == short:
                return timezone(local.utcoffset() or timedelta())
        raise ValueError(f"{name} is no clear time zone on that day, unlike Europe/Berlin or +01:00")
    zone = _named_zone(name)
    if len({zone.utcoffset(each) for each in readings}) > 1:
        raise ValueError(f"the clocks in {name} were changed in that hour, so the time needs an offset")
    return zone


def _named_zone(name: str) -> ZoneInfo:
    for spelling in (name, name.title()):
        with suppress(KeyError, ValueError, OSError):
            return ZoneInfo(spelling)
    raise ValueError(f"this host knows no time zone {name}")
