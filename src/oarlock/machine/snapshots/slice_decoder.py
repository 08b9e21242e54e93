"""`SliceDecoder`: decodes the large containers of a state in slices, along their types.

No call holds the GIL for long, and only one slice of the encoding is in memory. Each slice passes the checks
of `StateReader`. Whatever those would refuse or have to correct raises an exception here, and the reader then
decodes the snapshot in one piece. So this module decides how a snapshot is loaded, but never whether.

A value stays in one piece if its class has code that sees all of it, such as a Pydantic model, or if it has a
tag, constraints, or several alternatives.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator
from itertools import chain
from typing import Any

import msgspec
from msgspec.structs import replace

from oarlock.machine.encoding.codec import Codec
from oarlock.machine.encoding.details import Details, with_details
from oarlock.machine.encoding.encoded import Step, header
from oarlock.machine.encoding.reader import ENCODED_TAG
from oarlock.machine.encoding.records import Style
from oarlock.machine.encoding.type_tree import Kind, Tree, tree_of
from oarlock.machine.evolution.findings import Stored, load_stored, unretired
from oarlock.machine.evolution.nodes import Types
from oarlock.machine.snapshots.cursor import Cursor
from oarlock.machine.snapshots.state_capture import Drop
from oarlock.machine.snapshots.stored_details import StoredDetails

Route = tuple[str, ...]
"""The names of the fields that lead to a value."""
Consumer = Callable[[Any], None]
"""Is given the state of a battery, whose last field is an iterator over the items."""

_UNTYPED_MAP, _UNTYPED_LIST = tree_of(dict), tree_of(list)
_HEADER_BYTES_MAX = 5
_NO_DETAILS = StoredDetails(Details())


class NeedsOnePiece(Exception):
    """A snapshot has to be decoded in one piece."""


class _ByPosition:
    """Hands out the details of a container's values, in the order of their positions."""

    def __init__(self, details: StoredDetails) -> None:
        self._left = details.inner()
        self._next = next(self._left, None)
        self.position = 0

    def take(self, count: int) -> dict[Step, StoredDetails]:
        """Return the details of the next values, by their position among these."""
        start, self.position = self.position, self.position + count
        found: dict[Step, StoredDetails] = {}
        while self._next is not None:
            step, details = self._next
            if not isinstance(step, int) or step < start:
                raise NeedsOnePiece
            if step >= self.position:
                break
            found[step - start] = details
            self._next = next(self._left, None)
        return found

    def take_one(self) -> StoredDetails:
        return self.take(1).get(0, _NO_DETAILS)

    def check_end(self) -> None:
        if self._next is not None:
            raise NeedsOnePiece


class SliceDecoder:
    """Decodes the state of one state machine that has no parts.

    Args:
        written: The writer's types, for which no translation is needed.
        retired: The fields whose values may be dropped.
        batteries: Takes the items of the large batteries, which are then missing from the decoded state.
        keeps: See `load_stored`.
    """

    def __init__(
        self,
        cursor: Cursor,
        drop: Drop,
        written: Types,
        retired: list[str],
        batteries: dict[Route, Consumer],
        *,
        keeps: bool,
    ) -> None:
        self._cursor, self._drop, self._batteries = cursor, drop, batteries
        self._written, self._retired, self._keeps = written, retired, keeps
        self._codecs: dict[tuple[Tree, bool], Codec] = {}
        self._shared: dict[int, Any] = {}

    @property
    def has_skipped_validators(self) -> bool:
        return any(each.has_skipped_validators for each in self._codecs.values())

    def read(self, tree: Tree, details: StoredDetails | None, route: Route | None = None) -> Any:
        """Decode the next value."""
        details = details or _NO_DETAILS
        own = replace(details.own, inner=None)
        has_own_items = own.order or own.extra or own.unset
        inner = self._divisible(tree) if self._cursor.at_large_container and not has_own_items else None
        if inner is None:
            return self._decode(tree, False, self._cursor.take(), details.whole())
        if inner.kind is Kind.RECORD:
            value = self._record(inner, details, route)
        elif inner.kind is Kind.PLACES:
            value = self._places(inner, _ByPosition(details))
        elif inner.kind is Kind.PAIRS:
            value = self._pairs(inner, _ByPosition(details))
        else:
            value = self._collection(inner, _ByPosition(details))
        return with_details(value, own, shared=self._shared)

    def _divisible(self, tree: Tree) -> Tree | None:
        """Return the type along which the next container can be taken apart, or None."""
        is_map = self._cursor.at_map
        if tree.metadata or ENCODED_TAG in bytes(self._cursor.peek(_HEADER_BYTES_MAX + len(ENCODED_TAG))):
            return None
        if tree.kind is Kind.CHOICE:
            others = [each for each in tree.inner if each.cls is not type(None)]
            return self._divisible(others[0]) if len(others) == 1 else None
        if tree.kind is Kind.UNTYPED:
            return _UNTYPED_MAP if is_map else _UNTYPED_LIST
        if tree.kind is Kind.RECORD:
            record = tree.record
            return tree if record.by_position != is_map and not (record.has_code or record.own_tag) else None
        return tree if tree.kind in ((Kind.PAIRS,) if is_map else (Kind.ITEMS, Kind.PLACES)) else None

    def _decode(self, tree: Tree, is_slice: bool, encoded: bytes, details: Details) -> Any:
        if (codec := self._codecs.get((tree, is_slice))) is None:
            codec = self._codecs[tree, is_slice] = Codec(_slice_of(tree) if is_slice else tree.annotation)
        found = load_stored(codec, stored := Stored(encoded, details, self._written), keeps=self._keeps)
        if found.changed:
            raise NeedsOnePiece
        found.warn(self)
        for loss in unretired(found.unknown, self._retired):
            self._drop(str(loss.place.key), loss.stored)
        return with_details(found.value, found.details_from(stored), shared=self._shared)

    def _slice(self, tree: Tree, count: int, data: memoryview, details: _ByPosition) -> Any:
        inner = {step: each.whole() for step, each in details.take(count).items()}
        encoded = header(count, is_map=tree.kind is Kind.PAIRS) + data
        return self._decode(tree, True, encoded, Details(inner or None))

    def _collection(self, tree: Tree, details: _ByPosition) -> Any:
        value = tree.cls(self._items(tree, details))
        if len(value) != details.position:  # A set has merged the items of different slices.
            raise NeedsOnePiece
        return value

    def _items(self, tree: Tree, details: _ByPosition) -> Iterator[Any]:
        return chain.from_iterable(self._slices_of_items(tree, details))

    def _slices_of_items(self, tree: Tree, details: _ByPosition) -> Iterator[Any]:
        for count, data in self._cursor.slices(self._cursor.enter()):
            if data is None:
                yield [self.read(tree.inner[0], details.take_one())]
            else:
                yield self._slice(tree, count, data, details)
        details.check_end()

    def _pairs(self, tree: Tree, details: _ByPosition) -> Any:
        pairs: dict[Any, Any] = {}
        for count, data in self._cursor.slices(total := self._cursor.enter(), group=2):
            if data is None:
                key = self.read(tree.inner[0], details.take_one())
                pairs[key] = self.read(tree.inner[1], details.take_one())
            else:
                pairs.update(self._slice(tree, count, data, details))
        details.check_end()
        if 2 * len(pairs) != total:  # New code has merged keys.
            raise NeedsOnePiece
        if tree.cls is dict:
            return pairs
        return defaultdict(None, pairs) if tree.cls is defaultdict else tree.cls(pairs)

    def _places(self, tree: Tree, details: _ByPosition) -> tuple[Any, ...]:
        if self._cursor.enter() != len(tree.inner):
            raise NeedsOnePiece
        values = tuple(self.read(each, details.take_one()) for each in tree.inner)
        details.check_end()
        return values

    def _record(self, tree: Tree, details: StoredDetails, route: Route | None) -> Any:
        record, given = tree.record, dict[str, Any]()
        by_step = {each.own.key or step: each for step, each in details.inner()}
        consume = None if route is None else self._batteries.get(route)
        for place, stored in enumerate(self._keys(tree)):
            step = 2 * place + 1 if record.style is Style.TYPED_DICT else stored
            own, key = by_step.pop(step, _NO_DETAILS), record.current_keys.get(stored, stored)
            if key not in tree.fields:
                self._drop(key, msgspec.msgpack.decode(self._cursor.take()))
                continue
            name, inner = tree.fields[key]
            if consume is not None and name == record.fields[-1].name:
                items = self._items(inner, _ByPosition(own))
                consume(record.build(given | {name: items}, verbatim=False))
                given[name] = []
            else:
                given[name] = self.read(inner, own, None if route is None else (*route, name))
        if by_step:
            raise NeedsOnePiece
        return record.build(given, verbatim=False)

    def _keys(self, tree: Tree) -> Iterator[str]:
        """Yield the stored name of each field of the next record. The caller reads the value."""
        count = self._cursor.enter()
        if tree.record.by_position:
            if count > len(tree.fields):
                raise NeedsOnePiece
            yield from list(tree.fields)[:count]
            return
        for _ in range(count // 2):
            key = msgspec.msgpack.decode(self._cursor.take(), type=str)
            if tree.record.closed and tree.record.current_keys.get(key, key) not in tree.fields:
                raise NeedsOnePiece
            yield key


def _slice_of(container: Tree) -> Any:
    """Return the annotation of some of a container's items."""
    plain: Any = dict if container.kind is Kind.PAIRS else set if container.cls in (set, frozenset) else list
    return plain[tuple(each.annotation for each in container.inner)]
