"""Finds an integer that decoding has rounded, because its type has become `float`.

The search compares two encodings of a value, and so also covers the types that only Pydantic knows.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable

import msgspec
from msgspec import Raw

_UINT_64, _INT_64, _FLOAT_64, _FLOAT_BYTES = 0xCF, 0xD3, b"\xcb", 9
_ARRAY_HEADERS = {0xDC: 3, 0xDD: 5}
"""The size of the header of an array with more than 15 items, by its first byte."""
# Both patterns look ahead, so that bytes that only resemble a number cannot hide one that follows them.
_LARGE_INTEGER = re.compile(
    rb"([\xcf\xd3])(?!\x00[\x00-\x1f]|\xff[\xe0-\xff](?<=\xd3..))(?=(.{8}))", re.DOTALL
)
"""An integer of 64 bits beyond 2**53, as its first byte and the others."""
_LARGE_FLOAT = re.compile(rb"\xcb(?=([\x43\xc3][\x40-\xf0].{6}))", re.DOTALL)
"""A float from 2**53 to about 2**64, with either sign."""


def rounding_of(number: int) -> str:
    """Describe how a `float` would change an integer, or return ""."""
    if float(number) == number:
        return ""
    return f"the integer {number} would be rounded: annotate it as `int | float`, or round it first"


def _may_have_large_integers(stored: bytes) -> bool:
    """Rule out the common cases first, because a search takes longer than decoding."""
    if not (_UINT_64 in stored or _INT_64 in stored) or _is_array_of_floats(stored):
        return False
    return _LARGE_INTEGER.search(stored) is not None


def _is_array_of_floats(stored: bytes) -> bool:
    """Whether each item of a long array begins like a float, and so ends where the next one is expected."""
    header = _ARRAY_HEADERS.get(stored[0])
    return header is not None and (firsts := stored[header::_FLOAT_BYTES]) == _FLOAT_64 * len(firsts)


def rounding_in(stored: bytes | Raw, encode_again: Callable[[], bytes]) -> str:
    """Describe an integer of a stored value that is a different float in the decoded one, or return "".

    Args:
        encode_again: Encodes the decoded value. It is only called if an integer may have been rounded.
    """
    stored = bytes(stored)
    if not _may_have_large_integers(stored):
        return ""
    again = encode_again()  # The bytes of many floats usually resemble a large integer somewhere.
    if again == stored or not (floats := Counter(_LARGE_FLOAT.findall(again))):
        return ""
    floats -= Counter(_LARGE_FLOAT.findall(stored))
    lost = Counter(_LARGE_INTEGER.findall(stored)) - Counter(_LARGE_INTEGER.findall(again)) if floats else ()
    for number in map(msgspec.msgpack.decode, map(b"".join, lost)):
        if msgspec.msgpack.encode(float(number))[1:] in floats and (problem := rounding_of(number)):
            return problem
    return ""
