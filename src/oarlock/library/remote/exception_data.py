"""Encodes the arguments and attributes of an exception exactly, although they have no annotations.

A value is a MessagePack scalar, or an array of its kind and its parts. The kinds are those of this module's
tables, and the enums, named tuples, dataclasses and exceptions that the receiver finds by name. Decoding
imports nothing, and calls no `__init__`.
"""

import dataclasses
import enum
import operator
from collections import Counter, OrderedDict
from collections.abc import Callable, Collection
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from functools import reduce
from pathlib import Path, PurePosixPath
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec

from oarlock.library.remote.exception_content import ITEMS, Contents, DataOrText, Items, rebuilt, stand_in
from oarlock.library.type_reference import module_of
from oarlock.machine.encoding.bounded_encoding import bounded
from oarlock.machine.encoding.codec import was_interrupted
from oarlock.machine.encoding.graph import attributes
from oarlock.machine.encoding.mappings import FrozenDict
from oarlock.machine.encoding.pydantic_models import fields_of

BYTES_MAX = 1 << 16
"""The size limit for the data of one exception."""
_VALUES_MAX, _DEPTH_MAX = 10_000, 32
_SHORT_VALUES, _SHORT_BYTES = 100, 300
"""The limits for one value of an exception inside another, if not everything fits."""
NOTES_MAX = 4
_SCALARS = (type(None), bool, int, float, str, bytes)
_encode_within = bounded(fields_of)
"""Each of the values may be the same long text, so their number does not limit the encoding."""


class _Kind(msgspec.Struct, frozen=True):
    cls: type
    parts: Callable[[Any], Collection[Any]]
    build: Callable[..., Any]
    """Takes the parts as its arguments."""


def _collection(cls: Any) -> _Kind:
    return _Kind(cls, lambda value: value, lambda *items: cls(items))


def _mapping(cls: Any) -> _Kind:
    return _Kind(cls, lambda value: value.items(), lambda *pairs: cls(dict(pairs)))


def _text(cls: Any) -> _Kind:
    return _Kind(cls, lambda value: [str(value)], lambda text: cls(str.__str__(text)))


def _fields(cls: Any, *names: str) -> _Kind:
    return _Kind(cls, operator.attrgetter(*names), cls)


def _clock(cls: Any, *names: str) -> _Kind:
    parts = operator.attrgetter("fold", *names, "hour", "minute", "second", "microsecond", "tzinfo")
    return _Kind(cls, parts, lambda fold, *others: cls(*others, fold=fold))


_KINDS = {
    **{each.__name__: _collection(each) for each in (list, tuple, set, frozenset)},
    **{each.__name__: _mapping(each) for each in (dict, FrozenDict, OrderedDict, Counter)},
    **{each.__name__: _text(each) for each in (Decimal, UUID, PurePosixPath, type(Path()))},
    "int": _Kind(int, lambda value: [hex(value)], lambda text: int(text, 16)),
    "complex": _fields(complex, "real", "imag"),
    "Fraction": _Kind(Fraction, Fraction.as_integer_ratio, lambda above, below: Fraction(above, below)),
    "date": _fields(date, "year", "month", "day"),
    "time": _clock(time),
    "datetime": _clock(datetime, "year", "month", "day"),
    "timedelta": _fields(timedelta, "days", "seconds", "microseconds"),
    "timezone": _Kind(timezone, lambda zone: zone.__getinitargs__(), timezone),
    "ZoneInfo": _Kind(ZoneInfo, lambda zone: [zone.key], ZoneInfo),
}


def is_record_or_enum(cls: Any) -> bool:
    """Whether the instances of a class are sent with its name."""
    return isinstance(cls, type) and (
        issubclass(cls, enum.Enum) or _is_named_tuple(cls) or dataclasses.is_dataclass(cls)
    )


def _is_named_tuple(cls: type) -> bool:
    return issubclass(cls, tuple) and hasattr(cls, "_fields")


class DataEncoder:
    """Encodes the values of one exception, which share the limits.

    Args:
        contents: Takes the exceptions inside this one apart.
        as_text: Describes a value that is no data, if it belongs to an exception inside this one.
        items_max: How many members each group keeps, or None for all. Large values then become text, too.
    """

    def __init__(self, contents: Contents, as_text: Callable[[object], Any], items_max: int | None) -> None:
        self._contents, self._as_text, self._items_max = contents, as_text, items_max
        self._bytes_left, self._values_left = BYTES_MAX, _VALUES_MAX

    def encode(self, value: object) -> bytes:
        """Encode a value, or return no bytes if it is no data or exceeds a limit."""
        values_left = self._values_left
        try:
            encoded = _encode_within(self._tree(value, 0), self._bytes_left)
        except Exception:  # the application's classes can raise anything
            encoded = None
        if encoded is None:
            self._values_left = values_left
            return b""
        self._bytes_left -= len(encoded)
        return encoded

    def _tree(self, value: Any, depth: int) -> Any:
        cls = type(value)
        self._values_left -= 1
        if self._values_left < 0 or depth > _DEPTH_MAX or (cls in (str, bytes) and len(value) > BYTES_MAX):
            raise ValueError("too large")
        if cls in _SCALARS and (cls is not int or value.bit_length() < 64):
            return value
        if (kind := _KINDS.get(cls.__name__)) is not None and kind.cls is cls:
            return [cls.__name__, *(self._tree(each, depth + 1) for each in kind.parts(value))]
        if cls is DataOrText:
            return self._tree_or_text(value.value, depth)
        if issubclass(cls, BaseException):
            return self._tree_of_exception(value, depth)
        if not is_record_or_enum(cls):
            raise TypeError("no data")
        content = _member_names(value) if isinstance(value, enum.Enum) else dict(attributes(value))
        return ["class", module_of(cls), cls.__qualname__, self._tree(content, depth + 1)]

    def _tree_of_exception(self, error: BaseException, depth: int) -> list[Any]:
        module, name, arguments, named = self._contents.of(error, self._items_max)
        notes = vars(error).get("__notes__")
        parts = (
            ["…" if type(each) is Items else DataOrText(each) for each in arguments],
            {key: each if key == ITEMS else DataOrText(each) for key, each in named.items()},
            [DataOrText(each) for each in notes[-NOTES_MAX:]] if type(notes) is list else [],
        )
        return ["exception", module, name, *(self._tree(each, depth + 1) for each in parts)]

    def _tree_or_text(self, value: object, depth: int) -> Any:
        is_short = self._items_max is not None
        spared = max(self._values_left - _SHORT_VALUES, 0) if is_short else 0
        self._values_left -= spared
        try:
            tree = self._tree(value, depth)
            if _encode_within(tree, _SHORT_BYTES if is_short else BYTES_MAX) is not None:
                return tree
        except Exception:
            if self._values_left < 0 and not spared:
                raise
        finally:
            self._values_left += spared
        text = self._as_text(value)
        text = text[:_SHORT_BYTES] if is_short and type(text) in (str, bytes) else text
        self._values_left -= len(str(text)) // _SHORT_VALUES  # This bounds the time for all texts.
        return text


def _member_names(value: Any) -> list[str]:
    """Return the name of an enum member, or the names in a combination of flags."""
    cls = type(value)
    if value.name in cls.__members__:
        return [value.name]
    if sum(each.value for each in value) != value.value:
        raise ValueError("bits without a name")
    return [each.name for each in value]


def decode_data(encoded: bytes, find: Callable[[str, str], Any], fallback: object) -> Any:
    """Decode a result of `DataEncoder.encode`. Return `fallback` if this process cannot rebuild the value."""

    def decode(data: bytes) -> Any:
        return _value(msgspec.msgpack.decode(data), find, 0)

    try:
        return decode(encoded) if 0 < len(encoded) <= BYTES_MAX else fallback
    except Exception:  # for example, a class is unknown or has other fields here
        if was_interrupted(decode, encoded):
            raise
        return fallback


def _value(tree: Any, find: Callable[[str, str], Any], depth: int) -> Any:
    if type(tree) in _SCALARS:
        return tree
    if type(tree) is not list or depth > _DEPTH_MAX:
        raise ValueError("no data")
    parts = [_value(each, find, depth + 1) for each in tree[1:]]
    if tree[0] == "exception":
        return _exception(find, *parts)
    if tree[0] != "class":
        return _KINDS[tree[0]].build(*parts)
    module, name, content = parts
    return _instance(find(module, name), content)


def _exception(find: Any, module: str, name: str, arguments: Any, named: Any, notes: Any) -> Exception:
    if (error := rebuilt(module, name, find, lambda: (arguments, named))) is None:
        error = stand_in(name, arguments)
    if notes:
        vars(error)["__notes__"] = [*map(str, notes)]
    return error


def _instance(cls: Any, content: Any) -> Any:
    if not is_record_or_enum(cls):
        raise TypeError("no data")
    if issubclass(cls, enum.Enum):
        members: list[Any] = [cls[name] for name in content]
        return reduce(operator.or_, members) if members or not issubclass(cls, enum.Flag) else cls(0)
    if _is_named_tuple(cls):
        if content.keys() != {*cls._fields}:
            raise ValueError("other fields")
        return tuple.__new__(cls, [content[name] for name in cls._fields])
    if any(each.name not in content for each in dataclasses.fields(cls)):
        raise ValueError("other fields")
    value = object.__new__(cls)
    for name, each in content.items():
        if name[:2] == "__":
            raise ValueError("no field")
        object.__setattr__(value, name, each)
    return value
