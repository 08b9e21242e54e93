"""Encodes the result of a query so that a large one neither blocks the event loop nor fills the memory.

A result is measured first, and refused if it cannot fit into a message. A long collection of immutable items
is copied without its items, which is quick. Commands cannot change that copy, so it is measured and encoded
in slices, between which the event loop runs.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from itertools import chain, islice
from typing import Any, NamedTuple

from oarlock.machine.pydantic_models import encode_value
from oarlock.machine.result_size import size_above, size_of_items
from oarlock.machine.round_trip import ATOMS

SLICE = 1 << 16
"""How many items are measured or encoded at a time, which takes about 10 ms. Fewer are encoded at once."""
_SAMPLE = 1000
"""How many items have to be immutable for a collection to be copied. The rest are checked in slices."""
_SHORT = 1 << 16
_ARRAY_32, _MAP_32 = b"\xdd", b"\xdf"
"""The MessagePack headers of collections with `SLICE` items or more, before the number of items."""

Encode = Callable[[Any], bytes]


class TooLarge(NamedTuple):
    """A result that was not encoded, because it has at least `size` bytes."""

    size: int


class LongResult:
    """A copy of a long list, set or dictionary that shares the items with the original."""

    def __init__(self, collection: Any, encode: Encode, limit: int | None) -> None:
        self._columns: list[list[Any]] = [list(collection)]
        if type(collection) is dict:
            self._columns.append(list(collection.values()))
        self._encode = encode
        self._limit = limit

    async def encode(self) -> bytes | TooLarge | None:
        """Encode the collection. Return None if an item is mutable, and so may have changed meanwhile."""
        size = 0
        for columns in self._slices():
            await asyncio.sleep(0)
            if not all(map(_are_immutable, columns)):
                return None
            size += sum(map(size_of_items, columns))
        if self._limit is not None and size > self._limit:
            return TooLarge(size)
        pieces = [(_MAP_32 if len(self._columns) > 1 else _ARRAY_32) + len(self._columns[0]).to_bytes(4)]
        size = 0
        for columns in self._slices():
            pieces.append(self._encode_slice(columns))
            size += len(pieces[-1])
            if self._limit is not None and size > self._limit:
                return TooLarge(size)
            await asyncio.sleep(0)
        encoded = b"".join(pieces)
        await asyncio.sleep(0)  # The caller copies the result again, which is another long step.
        return encoded

    def _slices(self) -> Iterator[list[list[Any]]]:
        for start in range(0, len(self._columns[0]), SLICE):
            yield [column[start : start + SLICE] for column in self._columns]

    def _encode_slice(self, columns: list[list[Any]]) -> bytes:
        """Encode items, or alternating keys and values, without the header of a collection."""
        items = list(chain.from_iterable(zip(*columns, strict=True))) if len(columns) > 1 else columns[0]
        header_bytes = len(encode_value([None] * len(items))) - len(items)
        return self._encode(items)[header_bytes:]


Draft = bytes | TooLarge | LongResult
"""What a query leaves for its caller. A refusal is no exception yet, because the query may run again."""


def is_small_atom(result: Any) -> bool:
    """Whether a result is None, a number, or a short string, and so need not be measured."""
    return len(result) < _SHORT if type(result) in (str, bytes) else type(result) in ATOMS


def draft_of(result: Any, encode: Encode, limit: int | None, in_slices: bool) -> Draft:
    """Encode a result, unless it exceeds a limit in bytes or is better encoded in slices."""
    if in_slices and type(result) in (list, dict, set) and len(result) >= SLICE and _seems_immutable(result):
        return LongResult(result, encode, limit)
    if limit is not None and (size := size_above(result, limit)):
        return TooLarge(size)
    encoded = encode(result)
    return TooLarge(len(encoded)) if limit is not None and len(encoded) > limit else encoded


def _seems_immutable(collection: Any) -> bool:
    columns = (collection, collection.values()) if type(collection) is dict else (collection,)
    return all(_are_immutable(list(islice(column, _SAMPLE))) for column in columns)


def _are_immutable(items: list[Any]) -> bool:
    """Whether all items are strings, bytes, numbers or None, or all are tuples of those."""
    kinds = set(map(type, items))
    return kinds <= ATOMS or (kinds == {tuple} and ATOMS.issuperset(map(type, chain.from_iterable(items))))
