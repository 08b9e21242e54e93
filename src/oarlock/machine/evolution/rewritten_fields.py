"""Finds a field that decoding changes, as a validator may, by comparing two encodings of a state."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import msgspec

from oarlock.errors import DECODE_ERRORS
from oarlock.machine.evolution.compatibility import checksum
from oarlock.machine.evolution.renames import with_current_names
from oarlock.machine.evolution.spelling import Spelling
from oarlock.machine.values.type_tree import Tree


def rewritten_field(tree: Tree, stored: bytes | msgspec.Raw, again: bytes) -> str:
    """Return a field whose values differ between two encodings of a state, or "".

    Fields that only one has, values of another type, the order of items and the `Spelling` do not count.
    """
    if not _differing_field(stored, again, None):  # Most states need no parsing of their texts.
        return ""
    stored, again = with_current_names(tree, stored), bytes(with_current_names(tree, again))
    return _differing_field(stored, again, Spelling(tree))


def _differing_field(stored: bytes | msgspec.Raw, again: bytes, spelling: Spelling | None) -> str:
    ours, theirs = _value_sums(stored, spelling), _value_sums(again, spelling)
    for (path, kind), (count, total) in ours.items():
        if (other := theirs.get((path, kind))) is not None and other[0] == count and other[1] != total:
            return ".".join(map(str, path))
    return ""


def _value_sums(
    encoded: bytes | msgspec.Raw, spelling: Spelling | None
) -> dict[tuple[tuple[Any, ...], type], tuple[int, int]]:
    sums: dict[tuple[tuple[Any, ...], type], tuple[int, int]] = {}
    try:
        plain = msgspec.msgpack.decode(encoded)
    except (TypeError, *DECODE_ERRORS):  # objects used as dict keys cannot be decoded without a type
        return sums
    with suppress(RecursionError):
        plain = spelling.current(plain) if spelling else plain
    left: list[tuple[tuple[Any, ...], Any]] = [((), plain)]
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
