"""Finds the log index that a user means by a time, a marker, or an index from `Replica.commands`."""

import logging
import math
import re
from datetime import UTC, datetime
from itertools import takewhile
from typing import NamedTuple, SupportsIndex

from oarlock.errors import UsageError
from oarlock.library.past.past import Past, command_of
from oarlock.library.past.typed_times import parse_time
from oarlock.library.versions.logged_calls import call_in
from oarlock.machine.built_in.tenure import BEGIN_TENURE_PREFIX, runs_application
from oarlock.machine.versions import SWITCH, mark_of
from oarlock.raft.types import COMMAND, Entry
from oarlock.runtime.proposals import TAG_BYTES
from oarlock.runtime.status import moment

_log = logging.getLogger("oarlock.library")

_NUMBER = re.compile(r"[+-]?\d[\d_]{0,30}")
_MARKER = re.compile(r"(\d{1,20}):[0-9a-f]{8}")
_EPOCH_MIN = 10**15
"""An epoch counts the microseconds since 1970, and no log has that many entries."""
_ROUNDING_SECONDS = 2
"""`oarlock inspect` may list a command with a time that is this far ahead."""


class Marker(NamedTuple):
    """A command as `oarlock inspect` lists it: see `mark_of`."""

    log_index: int
    text: str


Point = int | Marker | datetime
"""A point in a member's past."""


class Boundary(NamedTuple):
    """Where a time falls in the log.

    Attributes:
        certain: The last command that is known to have run by then, or 0.
        possible: The last entry that may have. It is higher if the member has missed entries.
        is_at_end: Whether the member has no command that is known to be later.
    """

    certain: int
    possible: int
    is_at_end: bool


def parse_point(given: object) -> Point:
    """Return the point that a number, a `datetime` or a text stands for. Raises `UsageError`."""
    cause = ""
    try:
        point = _parse_text(given.strip()) if isinstance(given, str) else given
        if isinstance(point, datetime):
            return point.astimezone()
        if isinstance(point, Marker):
            return point
        if isinstance(point, SupportsIndex) and int(point) >= 1:
            return int(point)
    except UsageError:
        raise
    except (ValueError, OverflowError) as error:
        cause = f" ({error})" if str(error) else ""
    raise UsageError(
        f"{given!r:.100} is no point in the log{cause}: give an index of at least 1, a marker such as "
        "200013:5c0e77a1, or a time such as '2026-03-02 14:05:31 UTC' or 2026-03-02T15:05+01:00"
    )


def _parse_text(text: str) -> Point:
    if _NUMBER.fullmatch(text):
        return int(text)
    if marker := _MARKER.fullmatch(text):
        return Marker(int(marker[1]), text)
    return parse_time(text)


def index_of(past: Past, point: Point) -> int:
    """Return the index of a point. For a time, that is the last command up to it.

    Raises:
        UsageError: The member does not have the point, or cannot tell which index it is.
    """
    if isinstance(point, datetime):
        return _index_at(past, point.timestamp())
    if isinstance(point, Marker):
        return _checked_index(past, point)
    return _without_epoch(past, point)


def check_not_future(past: Past, point: Point) -> None:
    """Raise `UsageError` for a time that has yet to come, which was probably meant in another time zone."""
    if not isinstance(point, datetime):
        return
    time, now = point.timestamp(), datetime.now(UTC).timestamp()
    if time > now + _ROUNDING_SECONDS and boundary_at(past, time).is_at_end:
        raise UsageError(
            f"{moment(int(time))} is in the future, so it would include every command: it is "
            f"{moment(int(now))} on this host. Add the time zone that you mean, such as Europe/Berlin"
        )


def _checked_index(past: Past, marker: Marker) -> int:
    index = marker.log_index
    entry = next(past.entries(index - 1), None)
    if entry is None or mark_of(entry.index, command_of(entry).data) != marker.text:
        raise UsageError(
            f"{past.data_dir}: the member has no command {marker.text}. If the cluster was restored since "
            "that command, use a data directory from before the restore"
        )
    return index


def _without_epoch(past: Past, number: int) -> int:
    epochs = past.recorded.epochs
    epoch = max((each for each in epochs if each < number), default=0)
    if not epoch and number < _EPOCH_MIN:
        return number
    if not _is_of_epoch(past, number - epoch, epoch):
        raise UsageError(
            f"{past.data_dir}: the member has no record of the index {number} from `commands()`. If the "
            "cluster was restored since that command, use a data directory from before the restore. "
            "Otherwise, try another member, or subtract the cluster's `epoch`"
        )
    return number - epoch


def _is_of_epoch(past: Past, index: int, epoch: int) -> bool:
    """Return whether the application has a command in an epoch, at or after an index.

    Other entries prove nothing: a restored cluster logs some at the indexes of lost commands, before it
    begins its own epoch.
    """
    later = [first for each, first in past.recorded.epochs.items() if each > epoch]
    end = min(later) - 1 if later else past.recorded.last
    entries = takewhile(lambda each: each.index <= end, past.entries(index - 1))
    return any(map(_is_from_application, entries))


def _is_from_application(entry: Entry) -> bool:
    call = call_in(command_of(entry).data) if entry.kind is COMMAND else None
    return call is not None and runs_application(call.name) and call.name != SWITCH


def _index_at(past: Past, time: float) -> int:
    found, shown = boundary_at(past, time), moment(math.floor(time))
    if found.possible > found.certain:
        raise UsageError(
            f"{past.data_dir}: {describe_doubt(found, time)}. Use the member that was the leader then, "
            "or choose an index with `oarlock inspect`"
        )
    if not found.certain:
        raise UsageError(
            f"{past.data_dir}: the member has no command up to {shown}, and can only go back to index "
            f"{past.earliest or 1}. Another member may have older data"
        )
    if found.is_at_end:
        _log.warning(
            "%s: the member's last command, at index %d, ran before %s. If it was down or cut off then, "
            "other members may have later commands",
            *(past.data_dir, found.certain, shown),
        )
    return found.certain


def describe_doubt(boundary: Boundary, time: float) -> str:
    start = f"from index {boundary.certain + 1}" if boundary.certain else "up"
    return (
        f"the member may have missed the entries {start} to index {boundary.possible} when they were "
        f"written, or its clock has jumped, so it cannot tell which of them ran by "
        f"{moment(math.floor(time))}"
    )


def boundary_at(past: Past, time: float) -> Boundary:
    """Find a Unix time among the committed commands."""
    certain = possible = previous = 0
    has_passed = False
    for entry in past.entries():
        if entry.index > past.log.commit_index:
            break
        if previous and entry.index > previous + 1:
            possible = entry.index - 1
        previous = entry.index
        # Members log a tenure when they stop or start, and it leaves the application's state as it is.
        if entry.kind is COMMAND and not entry.data.startswith(BEGIN_TENURE_PREFIX, TAG_BYTES):
            date = past.dates.bounds(entry)
            if date.earliest > time:
                return Boundary(certain, possible, is_at_end=False)
            possible = entry.index
            # A clock that was set back dates later commands before the time again, which proves nothing.
            has_passed |= time < date.latest < math.inf
            if date.latest <= time and not has_passed:
                certain = entry.index
    if (newest := max(past.snapshots, default=0)) > previous > 0:  # Another member has sent it.
        possible = newest
    return Boundary(certain, possible, is_at_end=True)
