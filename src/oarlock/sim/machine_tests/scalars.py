"""Draws numbers, strings, times and the other values that have no parts, within their constraints."""

import enum
import math
import random
import re
import string
import typing
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

import msgspec

from oarlock.errors import UsageError
from oarlock.machine.encoding.type_tree import Tree
from oarlock.sim.machine_tests.patterns import draw_match

_WORDS = ("a", "b", "c", "ann", "bob", "oar")
_ODD_WORDS = ("", "é", "a b", "x" * 40)
_UUIDS = 6
_START = datetime(2030, 1, 1, tzinfo=UTC)
_SAMPLES = (
    *("ann@example.org", "bob@example.org", "https://example.org/a", "https://example.org/b"),
    *("192.0.2.1", "192.0.2.2", "192.0.2.0/24", "2001:db8::1", "2001:db8::/32"),
    *(f"{year}-01-01T00:00:00{zone}" for year in (2001, 2002, 2201, 2202) for zone in ("", "Z")),
)
"""Input for the types that only Pydantic knows, such as `EmailStr`, `HttpUrl` and `FutureDate`."""


class Constraints(msgspec.Struct, frozen=True):
    """The constraints on a value, under the names that msgspec, Pydantic and `annotated_types` give them."""

    ge: Any = None
    gt: Any = None
    le: Any = None
    lt: Any = None
    multiple_of: Any = None
    max_digits: int | None = None
    decimal_places: int | None = None
    min_length: int | None = None
    max_length: int | None = None
    pattern: str | re.Pattern[str] | None = None
    tz: Any = None
    uuid_version: int | None = None

    @property
    def low(self) -> Any:
        return self.gt if self.ge is None else self.ge

    @property
    def high(self) -> Any:
        return self.lt if self.le is None else self.le

    def extended(self, metadata: typing.Iterable[Any]) -> Constraints:
        """Add the constraints in the metadata of an `Annotated` type, or of a Pydantic `Field`."""
        found = self
        for item in metadata:
            if type(item).__name__ == "FieldInfo":
                found = found.extended(item.metadata)
            given = {name: getattr(item, name, None) for name in self.__struct_fields__}
            given = {name: each for name, each in given.items() if each is not None}
            found = msgspec.structs.replace(found, **given)
        return found


def draw_scalar(tree: Tree, limits: Constraints, rng: random.Random) -> Any:
    """Draw a value of a type that has no parts. Raises `UsageError` if there is no rule for the type."""
    if tree.cls in _RULES:
        return _RULES[tree.cls](limits, rng)
    if tree.cls is not None and issubclass(tree.cls, enum.Enum):
        return rng.choice(list(tree.cls))
    with suppress(TypeError):
        info = msgspec.inspect.type_info(tree.annotation)
        if isinstance(info, msgspec.inspect.LiteralType):
            return rng.choice(list(info.values))
    if typing.get_origin(tree.annotation) is typing.Literal:  # Pydantic also allows members of enums.
        return rng.choice(typing.get_args(tree.annotation))
    if "samples" not in tree.memo:
        tree.memo["samples"] = _samples_of(tree.annotation)
    if not tree.memo["samples"]:
        raise UsageError(f"no random values for {getattr(tree.cls, '__name__', tree.annotation)}")
    return rng.choice(tree.memo["samples"])


def _samples_of(annotation: Any) -> list[Any]:
    """Return the values that Pydantic makes of the samples."""
    values = []
    with suppress(ImportError, RuntimeError, TypeError, NameError):  # Pydantic does not know the type.
        import pydantic

        adapter = pydantic.TypeAdapter(annotation)
        for sample in _SAMPLES:
            with suppress(ValueError):
                values.append(adapter.validate_python(sample))
    return values


def _integer(limits: Constraints, rng: random.Random) -> int:
    if limits.low is None and limits.high is None and limits.multiple_of is None:
        return rng.choice((0, 1, -1, 2**31, -(2**53))) if rng.random() < 0.1 else rng.randint(0, 9)
    step = int(limits.multiple_of or 1)
    return step * _steps(limits, step, rng)


def _steps(limits: Constraints, step: int | Decimal, rng: random.Random, largest: float = math.inf) -> int:
    """Draw how many times a step fits into a number that is within the bounds."""
    low = high = None
    if limits.low is not None:
        steps = Decimal(str(limits.low)) / step
        low = math.floor(steps) + 1 if limits.ge is None else math.ceil(steps)
    if limits.high is not None:
        steps = Decimal(str(limits.high)) / step
        high = math.ceil(steps) - 1 if limits.le is None else math.floor(steps)
    first = low if low is not None else 0 if high is None or high > 0 else high - 10
    last = int(min(largest, first + 10 if high is None else high))
    return rng.randint(first, min(last, first + 10) if rng.random() < 0.8 else last)


def _decimal(limits: Constraints, rng: random.Random) -> Decimal:
    places = limits.decimal_places
    if places is None:
        places = 2 if limits.max_digits is None else 0
    # Whole numbers are as likely as fractions, so that an amount can be more than a few cents.
    exponent = rng.choice((0, -places))
    step = Decimal(str(limits.multiple_of)) if limits.multiple_of else Decimal(1).scaleb(exponent)
    largest = math.inf if limits.max_digits is None else math.ceil(10 ** (limits.max_digits - places) / step)
    return step * _steps(limits, step, rng, largest - 1)


def _float(limits: Constraints, rng: random.Random) -> float:
    if limits.multiple_of:
        return float(_decimal(limits, rng))
    low, high = limits.low, limits.high
    first = low if low is not None else (high - 10.0 if high is not None else 0.0)
    last = high if high is not None else first + 10.0
    return float(first + (last - first) * rng.choice((0.25, 0.5, 0.75)))


def _text(limits: Constraints, rng: random.Random) -> str:
    least, most = limits.min_length or 0, limits.max_length
    if limits.pattern is not None:
        source = limits.pattern if isinstance(limits.pattern, str) else limits.pattern.pattern
        try:
            word = draw_match(source, rng, least + 1)
        except re.error as error:
            raise UsageError(f"no random values for the pattern {source!r}: {error}") from None
        if len(word) < least or word[:most] != word or not re.search(limits.pattern, word):
            raise ValueError(f"{word!r} does not fit the pattern {source!r} and the length")
        return word
    word = rng.choice(_ODD_WORDS if rng.random() < 0.05 else _WORDS)
    return word.ljust(least, rng.choice(string.ascii_lowercase))[:most]


def _bytes(limits: Constraints, rng: random.Random) -> bytes:
    return _text(limits, rng).encode()[: limits.max_length]


def _uuid(limits: Constraints, rng: random.Random) -> UUID:
    # A UUID is often a key that can be used only once, so half of them are new.
    number = rng.randrange(rng.choice((_UUIDS, 10**12)))
    return UUID(f"00000000-0000-{limits.uuid_version or 4}000-8000-{number:012}")


def _moment(limits: Constraints, rng: random.Random, start: Any, step: timedelta) -> Any:
    """Draw a date, a `datetime` or a duration, which is a few steps from a bound, or else from `start`."""
    if limits.low is not None and limits.high is not None:
        return limits.low + (limits.high - limits.low) * rng.choice((0.25, 0.5, 0.75))
    if limits.high is not None:
        return limits.high - step * rng.randint(1, 9)
    return (start if limits.low is None else limits.low) + step * rng.randint(1, 9)


def _datetime(limits: Constraints, rng: random.Random) -> Any:
    # Naive and aware times cannot be compared, so a type only gets one kind.
    start = _START.replace(tzinfo=None) if limits.tz is False else _START
    return _moment(limits, rng, start, rng.choice((timedelta(minutes=10), timedelta(days=1))))


def _time(limits: Constraints, rng: random.Random) -> time:
    return time(rng.randrange(24), rng.choice((0, 30)), tzinfo=UTC if limits.tz is True else None)


_RULES: dict[Any, Callable[[Constraints, random.Random], Any]] = {
    type(None): lambda limits, rng: None,
    bool: lambda limits, rng: rng.random() < 0.5,
    int: _integer,
    float: _float,
    Decimal: _decimal,
    str: _text,
    bytes: _bytes,
    bytearray: lambda limits, rng: bytearray(_bytes(limits, rng)),
    UUID: _uuid,
    datetime: _datetime,
    date: lambda limits, rng: _moment(limits, rng, _START.date(), timedelta(days=1)),
    time: _time,
    timedelta: lambda limits, rng: _moment(limits, rng, timedelta(), timedelta(minutes=10)),
}
