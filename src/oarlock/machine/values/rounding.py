"""Finds an integer that decoding has rounded, because its type has become `float`.

The search compares two encodings of a value, and so also covers the types that only Pydantic knows.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable

import msgspec
from msgspec import Raw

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


def rounding_in(stored: bytes | Raw, encode_again: Callable[[], bytes]) -> str:
    """Describe an integer of a stored value that is a different float in the decoded one, or return "".

    Args:
        encode_again: Encodes the decoded value. It is only called if an integer may have been rounded.
    """
    if not _LARGE_INTEGER.search(stored):
        return ""
    again = encode_again()  # The bytes of many floats usually resemble a large integer somewhere.
    if again == bytes(stored) or not (floats := Counter(_LARGE_FLOAT.findall(again))):
        return ""
    floats -= Counter(_LARGE_FLOAT.findall(stored))
    lost = Counter(_LARGE_INTEGER.findall(stored)) - Counter(_LARGE_INTEGER.findall(again)) if floats else ()
    for number in map(msgspec.msgpack.decode, map(b"".join, lost)):
        if msgspec.msgpack.encode(float(number))[1:] in floats and (problem := rounding_of(number)):
            return problem
    return ""
