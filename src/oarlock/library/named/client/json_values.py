"""Converts the stored values of named structures to JSON and back, for tools that lack their classes.

What JSON lacks is written as an object with one key:

=====================================  ================================================================
``{"$bytes": "text"}``                 bytes that are printable UTF-8
``{"$base64": "AAE="}``                any other bytes
``{"$time": "2030-01-31T12:00:00Z"}``  a datetime with a time zone
``{"$float": "nan"}``                  NaN, or an infinity
``{"$pairs": [[1, "one"]]}``           a dictionary whose keys are not all texts
``{"$unreadable": "AAE="}``            a stored value that no client can read; it cannot be written
=====================================  ================================================================
"""

import base64
import math
from contextlib import suppress
from datetime import datetime
from typing import Annotated, Any

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.errors import DECODE_ERRORS, UsageError
from oarlock.library.named.client.values import StoredValue, decode_stored
from oarlock.machine.encoding.encoded import Encoded, header
from oarlock.machine.encoding.tags import TAG
from oarlock.machine.evolution.nodes import Types

DEPTH_MAX = 100
"""Limit on the nesting of a value that is written, so that every client can decode it."""
_MARKERS = ("$bytes", "$base64", "$time", "$float", "$pairs", "$unreadable")
_ERRORS = (TypeError, ValueError, OverflowError, RecursionError, *DECODE_ERRORS)
_decode_types = msgpack_decoder(Types).decode


class Pairs(list[tuple[Any, Any]]):
    """The items of a dictionary, whose keys may be lists or dictionaries themselves."""


class Plain(msgspec.Struct, frozen=True):
    """A stored value without its classes. Each dictionary in it is `Pairs`."""

    value: Any
    types: Types
    """What its writer has recorded about its classes; empty if it has none."""
    encoded_types: bytes


def read_plain(stored: bytes) -> Plain | None:
    """Decode a stored value, or return None if no client could."""
    try:
        found = decode_stored(stored)
        return Plain(_decode(found.value), _decode_types(found.types) if found.types else [], found.types)
    except _ERRORS:
        return None


def _decode(raw: bytes | msgspec.Raw) -> Any:
    if not Encoded.is_container(raw):
        return msgspec.msgpack.decode(raw)
    level = Encoded(raw)
    items = list(map(_decode, level.items))
    return items if level.is_array else Pairs(zip(items[::2], items[1::2], strict=True))


def to_json(stored: bytes) -> Any:
    """Return a stored value as data that JSON can express."""
    if (plain := read_plain(stored)) is not None:
        with suppress(*_ERRORS):
            return _shown(plain.value)
    return {"$unreadable": base64.b64encode(stored).decode()}


def _shown(value: Any) -> Any:
    if isinstance(value, Pairs):
        is_marker = len(value) == 1 and value[0][0] in _MARKERS
        if is_marker or not all(type(key) is str for key, _ in value):
            return {"$pairs": [[_shown(key), _shown(each)] for key, each in value]}
        return {key: _shown(each) for key, each in value}
    if isinstance(value, list):
        return list(map(_shown, value))
    if isinstance(value, bytes):
        with suppress(UnicodeDecodeError):
            if "".join((text := value.decode()).split()).isprintable():
                return {"$bytes": text}
        return {"$base64": base64.b64encode(value).decode()}
    if isinstance(value, datetime):
        return {"$time": msgspec.to_builtins(value)}
    if isinstance(value, float) and not math.isfinite(value):
        return {"$float": str(value)}
    return msgspec.to_builtins(value)


def from_json(data: Any, depth: int = 0) -> Any:
    """Undo `to_json`, and return a value like `Plain.value`. Raises `UsageError`."""
    if depth > DEPTH_MAX:
        raise UsageError(f"the value is nested more than {DEPTH_MAX} levels deep")
    if isinstance(data, list):
        return [from_json(each, depth + 1) for each in data]
    if not isinstance(data, dict):
        return data
    if len(data) == 1 and (marker := next(iter(data))) in _MARKERS:
        try:
            return _unmarked(marker, data[marker], depth)
        except UsageError:
            raise
        except _ERRORS as error:
            raise UsageError(f"the content of {marker} is invalid: {error}") from None
    # A reader only finds the name of a class at the beginning.
    return Pairs((key, from_json(data[key], depth + 1)) for key in sorted(data, key=lambda key: key != TAG))


def _unmarked(marker: str, content: Any, depth: int) -> Any:
    match marker:
        case "$bytes":
            return msgspec.convert(content, str).encode()
        case "$base64":
            return base64.b64decode(content, validate=True)
        case "$time":
            return msgspec.convert(content, Annotated[datetime, msgspec.Meta(tz=True)])
        case "$float":
            return float(content)
        case "$pairs":
            pairs = msgspec.convert(content, list[tuple[Any, Any]])
            return Pairs((from_json(key, depth + 1), from_json(each, depth + 1)) for key, each in pairs)
    raise UsageError("no client could read this value, so it cannot be stored")


def write_plain(value: Any, encoded_types: bytes = b"") -> bytes:
    """Return a value like `Plain.value` as members store it. Raises `UsageError`."""
    try:
        return msgspec.msgpack.encode(StoredValue(msgspec.Raw(_encode(value)), encoded_types, None))
    except (OverflowError, UnicodeEncodeError) as error:
        raise UsageError(f"the value cannot be stored: {error}") from None


def _encode(value: Any) -> bytes:
    if not isinstance(value, list):
        return msgspec.msgpack.encode(value)
    is_map = isinstance(value, Pairs)
    items = [each for pair in value for each in pair] if is_map else value
    return header(len(items), is_map=is_map) + b"".join(map(_encode, items))
