"""Finds a field that decoding changes, as a validator may, by comparing two encodings of a state."""

from __future__ import annotations

from typing import Any

import msgspec

from oarlock.errors import DECODE_ERRORS
from oarlock.machine.values.compatibility import checksum


def rewritten_field(stored: bytes | msgspec.Raw, again: bytes) -> str:
    """Return a field whose values differ between two encodings of a state, or "".

    Fields that only one has, values of another type, and the order of items do not count.
    """
    ours, theirs = _value_sums(stored), _value_sums(again)
    for (path, kind), (count, total) in ours.items():
        if (other := theirs.get((path, kind))) is not None and other[0] == count and other[1] != total:
            return ".".join(map(str, path))
    return ""


def _value_sums(encoded: bytes | msgspec.Raw) -> dict[tuple[tuple[Any, ...], type], tuple[int, int]]:
    sums: dict[tuple[tuple[Any, ...], type], tuple[int, int]] = {}
    try:
        left: list[tuple[tuple[Any, ...], Any]] = [((), msgspec.msgpack.decode(encoded))]
    except (TypeError, *DECODE_ERRORS):  # objects used as dict keys cannot be decoded without a type
        return sums
    while left:
        path, value = left.pop()
        if type(value) is dict:
            left += [((*path, key), each) for key, each in value.items()]
        elif type(value) is list:
            left += [(path, each) for each in value]
        else:
            count, total = sums.get((path, type(value)), (0, 0))
            sums[path, type(value)] = count + 1, total + checksum(value)
    return sums
