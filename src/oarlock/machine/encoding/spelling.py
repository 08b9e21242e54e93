"""Recognizes a stored scalar that is only another spelling of a loaded value.

A number may have become a `Decimal`, and a text a `UUID`. A new release of Python or Pydantic may also write
another text for an equal value: the address ``::ffff:a00:1`` of Python 3.11.2 is ``::ffff:10.0.0.1`` in 3.14.
None of that must be mistaken for a change of the value.

Like `losses`, this module is frozen: it gets no further guesses at what an application's class means.
"""

import enum
import re
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import lru_cache
from numbers import Number
from typing import Any

import msgspec

from oarlock.machine.encoding.graph import token

NUMBERS, TIMES = (int, float, Decimal), (date, time, timedelta)
_NUMBER = re.compile(r"\s*[-+]?(\d[\d_]*\.?\d*|\.\d+)([eE][-+]?\d{1,4})?\s*")
_MODULES = frozenset(
    [
        "builtins",
        "datetime",
        "decimal",
        "fractions",
        "ipaddress",
        "pathlib",
        "pydantic",
        "pydantic_core",
        "uuid",
    ]
)
"""Where the classes are defined whose text the application has no say in."""


def number_in(value: Any) -> Decimal | None:
    """Return the number that a value or its text stands for, or None. A float counts as it is printed."""
    if type(value) in NUMBERS or (type(value) is str and _NUMBER.fullmatch(value)):
        return Decimal(str(value))
    return None


def spells(stored: Any, value: Any) -> bool:
    """Whether a stored scalar stands for exactly this loaded value."""
    if isinstance(value, enum.Enum):
        return spells(stored, value.value) or _is_alias(stored, value)
    if type(stored) is datetime:  # It is stored in UTC.
        value = _parsed(value, datetime) if type(value) is str else value
        return isinstance(value, datetime) and bool(value.tzinfo) and value.astimezone(UTC) == stored
    if type(stored) in (str, bytes):
        return _is_text_of(stored, value)
    if type(stored) is int and type(value) is float:
        return stored == value
    if (number := number_in(stored)) is not None and isinstance(value, (*NUMBERS, str)):
        return bool(stored == value or str(stored) == str(value) or number == number_in(value))
    return stored is value or (isinstance(value, Number) and bool(stored == value))


def folded(value: Any) -> Any:
    """Return a text without its case and its surrounding whitespace, and any other value as it is."""
    return value.strip().casefold() if type(value) is str else value


def _is_alias(stored: Any, member: enum.Enum) -> bool:
    """Whether an enum's `_missing_` knows a text as a member, as opposed to falling back on that member."""

    def yields_member(text: str) -> bool:
        try:
            return type(member)(text) is member
        except Exception:  # `_missing_` can raise anything.
            return False

    if type(stored) is not str or not yields_member(stored):
        return False
    if folded(stored) in (folded(member.name), folded(member.value)):
        return True
    return not (yields_member(f"{stored}0") or yields_member(f"0{stored}"))


def _is_text_of(stored: str | bytes, value: Any) -> bool:
    if isinstance(value, type(stored)):
        return stored == value
    if number_in(stored) is not None and (type(value) in NUMBERS or isinstance(value, TIMES)):
        return stored in (str(value), str(value).removesuffix(".0"))
    if value is None or hasattr(value, "get_secret_value"):  # A secret would be stored as asterisks.
        return False
    parsed = _parsed(stored, type(value))
    if isinstance(parsed, datetime | time):
        return bool(parsed.isoformat() == value.isoformat())
    return parsed is not None and bool(token(parsed) == token(value))


def _parsed(text: str | bytes, cls: Any) -> Any:
    """Return the instance that a text stands for, without the application's validators, or None."""
    if str(cls.__module__).partition(".")[0] not in _MODULES:
        return None
    with suppress(TypeError, msgspec.DecodeError):
        return msgspec.msgpack.decode(msgspec.msgpack.encode(text), type=cls)
    with suppress(Exception):  # Pydantic is not installed, or rejects the class or the text.
        return _adapter_of(cls).validate_python(text)
    return None


@lru_cache(maxsize=256)
def _adapter_of(cls: Any) -> Any:
    import pydantic

    return pydantic.TypeAdapter(cls)


def sketch(plain: Any) -> frozenset[tuple[Any, Any]]:
    """Return the scalars in plain data, each with its innermost key, in a form that most spellings share."""
    found, left = set(), [(None, plain)]
    while left:
        key, each = left.pop()
        if isinstance(each, dict):
            left += each.items()
        elif isinstance(each, list | tuple):
            left += [(key, item) for item in each]
        else:
            found.add((key, _roughly(each)))
    return frozenset(found)


def _roughly(scalar: Any) -> Any:
    if (number := number_in(scalar)) is not None:
        return number
    if type(scalar) is str:
        try:
            scalar = datetime.fromisoformat(scalar)
        except ValueError:
            return scalar.lower().replace("-", "").rstrip("/")
    return scalar if type(scalar) is datetime else repr(scalar)
