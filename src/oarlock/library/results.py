"""Encodes the result of a query so that a large one neither blocks the event loop nor fills the memory.

Encoding stops as soon as a result cannot fit into a message. A long collection of immutable items is copied
without its items, which is quick. Commands cannot change that copy, so it is encoded in slices, between which
the event loop runs.
"""

import asyncio
import math
from collections.abc import Iterator
from itertools import chain, islice
from typing import Any

from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.encoded import array_header
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.values.calls import Call, MethodSignature
from oarlock.machine.values.results import with_tagged_items

SLICE = 1 << 16
"""How many items are encoded at a time, which takes about 10 ms. Fewer are encoded at once."""
_TAGGED_SLICE = SLICE // 16
_SAMPLE = 1000
"""How many items have to be immutable for a collection to be copied. The rest are checked in slices."""
_SHORT = 1 << 16
_ARRAY_32, _MAP_32 = b"\xdd", b"\xdf"
"""The MessagePack headers of collections with `SLICE` items or more, before the number of items."""


class TooLarge:
    """Stands for a result that exceeds the limit."""


class LongResult:
    """A copy of a long list, set or dictionary that shares the items with the original.

    Args:
        with_tags: Whether to add the form in which a set and tuples keep their classes under `Any`.
    """

    def __init__(self, collection: Any, spec: MethodSignature, limit: int | None, with_tags: bool) -> None:
        self._class, self._with_tags = type(collection), with_tags
        self._columns: list[list[Any]] = [list(collection)]
        if type(collection) is dict:
            self._columns.append(list(collection.values()))
        self._spec = spec
        self._limit = limit

    async def encode(self) -> bytes | TooLarge | None:
        """Encode the collection. Return None if an item is mutable, and so may have changed meanwhile."""
        pieces = [(_MAP_32 if len(self._columns) > 1 else _ARRAY_32) + len(self._columns[0]).to_bytes(4)]
        size = len(pieces[0])
        for columns in self._slices(SLICE):
            await asyncio.sleep(0)
            if not all(_are_immutable(column, self._spec, self._with_tags) for column in columns):
                return None
            if (piece := self._encode_slice(columns, size)) is None:
                return TooLarge()
            pieces.append(piece)
            size += len(piece)
        await asyncio.sleep(0)
        encoded = b"".join(pieces)
        await asyncio.sleep(0)  # The caller copies the result again, which is another long step.
        return await self._add_tags(encoded) if self._with_tags else encoded

    async def _add_tags(self, plain: bytes) -> bytes | TooLarge:
        results, limit = self._spec.results, math.inf if self._limit is None else self._limit
        pieces, size = [array_header(sum(map(len, self._columns)))], len(plain)
        for columns in self._slices(_TAGGED_SLICE):
            items = [*chain.from_iterable(zip(*columns, strict=True))]
            pieces.append(results.encode_tagged(items)[len(array_header(len(items))) :])
            if (size := size + len(pieces[-1])) > limit:
                return TooLarge()
            await asyncio.sleep(0)
        encoded = with_tagged_items(plain, self._class, b"".join(pieces))
        return TooLarge() if len(encoded) > limit else encoded

    def _slices(self, length: int) -> Iterator[list[list[Any]]]:
        for start in range(0, len(self._columns[0]), length):
            yield [column[start : start + length] for column in self._columns]

    def _encode_slice(self, columns: list[list[Any]], used: int) -> bytes | None:
        """Encode items, or alternating keys and values, without the header of a collection.

        Return None if they exceed the limit together with the `used` bytes before them.
        """
        items: list[Any] = [None] * sum(map(len, columns))
        header_bytes = len(encode_value(items)) - len(items)
        for place, column in enumerate(columns):
            items[place :: len(columns)] = column
        if self._limit is None:
            return self._spec.results.encode(items)[header_bytes:]
        encoded = self._spec.results.encode_within(items, self._limit - used + header_bytes)
        return None if encoded is None else encoded[header_bytes:]


Draft = bytes | TooLarge | LongResult
"""What a query leaves for its caller. A refusal is no exception yet, because the query may run again."""


def is_small_atom(result: Any) -> bool:
    """Whether a result is None, a number, or a short string, and so cannot be too large."""
    return len(result) < _SHORT if type(result) in (str, bytes) else type(result) in ATOMS


def draft_of(result: Any, spec: MethodSignature, call: Call, limit: int | None, in_slices: bool) -> Draft:
    """Encode a result, unless it exceeds a limit in bytes or is better encoded in slices."""
    is_long = type(result) in (list, dict, set) and len(result) >= SLICE
    if in_slices and is_long:
        samples = _samples(result)
        is_plain = type(result) is not set and ATOMS.issuperset(map(type, chain(*samples)))
        with_tags = spec.results.is_untyped and bool(call.shape) and not is_plain
        if all(_are_immutable(each, spec, with_tags) for each in samples):
            return LongResult(result, spec, limit, with_tags)
    if limit is None:
        return spec.results.encode_for(call.shape, result, is_query=True)
    if (plain := spec.results.encode_within(result, limit)) is None:
        return TooLarge()
    encoded = spec.results.encode_for(call.shape, result, plain, is_query=True)
    return TooLarge() if len(encoded) > limit else encoded  # Time zones and details add to the size.


def _samples(collection: Any) -> list[list[Any]]:
    columns = (collection, collection.values()) if type(collection) is dict else (collection,)
    return [list(islice(column, _SAMPLE)) for column in columns]


def _are_immutable(items: list[Any], spec: MethodSignature, with_tags: bool) -> bool:
    """Whether all items are strings, bytes, numbers or None, or all are tuples of those that lack no tag."""
    kinds = set(map(type, items))
    if spec.results.has_untyped_items and not with_tags:
        return kinds <= ATOMS
    return kinds <= ATOMS or (kinds == {tuple} and ATOMS.issuperset(map(type, chain.from_iterable(items))))
