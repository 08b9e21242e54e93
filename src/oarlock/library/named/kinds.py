"""One named structure: a battery of opaque bytes, with its size and the TTLs of its keys.

In memory, a structure always has each schema of its values once (`oarlock.library.named.schemas`). Below
feature level 3, sizes and snapshots are still those of 0.3, in which each value has its schema. So nothing
has to be converted when the level rises.
"""

from __future__ import annotations

import math
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import filterfalse, islice
from typing import Any, ClassVar

import msgspec

from oarlock.batteries import Counter, Dict, Full, Set
from oarlock.batteries.battery import Stored as StoredItems
from oarlock.decoders import msgpack_decoder
from oarlock.errors import UsageError
from oarlock.library.named.ordered_keys import OrderedKeys
from oarlock.library.named.rehearsal import ITEM_BYTES as ITEM_BYTES
from oarlock.library.named.rehearsal import Change
from oarlock.library.named.schemas import Schemas, by_digest, completed, reference_of, strip
from oarlock.library.named.summaries import Summary
from oarlock.machine import now
from oarlock.machine.built_in.cleanup import Cleanup
from oarlock.machine.built_in.deadlines import Deadlines, GroupOf, whole
from oarlock.machine.built_in.extensions import prepare_expiry

_UNLIMITED = 2**63 - 1
PAGE_KEYS, PAGE_BYTES = 1000, 1 << 20
"""A page ends after this many keys, or once it has this many bytes."""


class StructureInfo(msgspec.Struct, frozen=True):
    """One named structure. The fields from `waiting` to `oldest` are 0 except for a queue."""

    name: str
    kind: str
    size: int
    bytes: int
    waiting: int = 0
    in_progress: int = 0
    dead_letters: int = 0
    oldest: float = 0.0
    """Seconds since the oldest waiting item was first available."""
    budget: int | None = None
    """The limit on `bytes`, if the structure has its own."""


class Header(msgspec.Struct, array_like=True, frozen=True):
    """The first row of a structure. `items`, `deadlines` and `schemas` are numbers of rows."""

    name: str
    kind: str
    size: int
    head: list[Any]
    items: int
    deadlines: int
    schemas: int | None = None
    """Is missing below feature level 3, where the items have complete values."""
    budget: int | None = None


def _bytes_in(key: str) -> int:
    return len(key.encode())


def _weigh(key_size: Callable[[str], int], table: dict[str, Any], key: str, until: float) -> int:
    """Return the size of a key of a dictionary or a counter."""
    value = table[key]
    return ITEM_BYTES + key_size(key) + (len(value) if isinstance(value, bytes) else 0)


class Structure:
    """One battery, with its size and the TTLs of its keys. Each kind has a subclass.

    Attributes:
        item_bytes: The size of the items, whose values are stripped of their schemas.
        budget: The limit on the size, or None.
    """

    kind: ClassVar[str]
    _battery_type: ClassVar[Any]
    _stored_type: ClassVar[Any] = StoredItems
    _item_decoder: ClassVar[msgspec.msgpack.Decoder[Any]]

    def __init__(self, group_of: GroupOf | None = None) -> None:
        self.battery, self.item_bytes, self.schemas = self._battery_type(), 0, Schemas()
        self.battery._maxsize = _UNLIMITED  # the limit on bytes replaces it
        self.deadlines = Deadlines(weakref.ref(self.battery), partial(_weigh, len), group_of)
        self.battery.__oarlock_deadlines__ = self.deadlines
        self.budget: int | None = None

    def check_kind(self, kind: str, name: str) -> None:
        if self.kind != kind:
            raise UsageError(f"{name!r} is a {self.kind}, not a {kind}: choose another name, or delete it")

    def size(self, shared: bool) -> int:
        """Return the size that counts against the limit, with each schema once if they are `shared`."""
        return self.item_bytes + (self.schemas.size if shared else self.schemas.stripped)

    def run(self, method: str, arguments: Sequence[Any]) -> Any:
        """Run a command of the battery, and keep the size up to date."""
        if method == "clear":
            self.item_bytes, self.schemas = 0, Schemas()
        return getattr(self.battery, method)(*arguments)

    def count_bytes(self) -> None:
        """Count keys in bytes from now on, as feature level 3 does, instead of in characters."""

    def growth(self, method: str, arguments: Sequence[Any]) -> int:
        """Return by how many bytes a command would grow the structure, at feature level 3."""
        return self.growth_by(arguments[:1])

    def growth_by(self, values: Iterable[bytes]) -> int:
        """Return by how many bytes new items with these values would grow the structure."""
        change = Change(self)
        change.add(values)
        return change.growth

    def need_room(self, name: str, growth: int) -> None:
        """Raise `Full` if the structure would grow, and then be beyond its budget."""
        if self.budget is not None and growth > 0 and self.size(True) + growth > self.budget:
            raise Full(
                f"{name!r} has {self.size(True):,} bytes, and {growth:,} more would exceed its budget of "
                f"{self.budget:,}: remove items, or raise the budget"
            )

    def expire(self, cleanup: Cleanup | None) -> bool:
        """Expire the keys that are due. Return whether they are only hidden, and have to be swept."""
        deadlines, weight = self.deadlines, self.deadlines.weight
        hidden = deadlines.expire(now(), cleanup) is None
        self.item_bytes -= weight - deadlines.weight
        for digest, count in deadlines.expired.items():
            self.schemas.release(digest, count)
        return hidden

    def info(self, name: str, shared: bool) -> StructureInfo:
        return StructureInfo(name, self.kind, len(self.battery), self.size(shared))

    def summary(self, name: str, shared: bool) -> Summary:
        capacity = None if self.battery._maxsize == _UNLIMITED else self.battery._maxsize
        return Summary(name, self.kind, len(self.battery), self.size(shared), self.budget, capacity)

    def rows(self, name: str, battery: Any, reading: list[bool], shared: bool) -> Iterable[Iterable[Any]]:
        """Return a view of the rows for a snapshot. `battery` keeps it valid until `reading` is emptied."""
        battery._readers = (*filter(None, battery._readers), reading)
        frozen, deadlines, schemas = battery._freeze(), self.deadlines.freeze(), self.schemas.table.copy()
        header = name, self.kind, self.size(shared), frozen.head, frozen.size, deadlines.size
        if shared:
            first = (*header, len(schemas), self.budget)
            return (first,), sorted(schemas.values()), frozen.items, deadlines.items()
        items, complete = frozen.items, partial(completed, schemas=schemas)
        if schemas:
            items = (self._convert(each, complete) for each in frozen.items)
        return (header,), items, deadlines.items()

    def load(self, header: Header, rows: Iterator[bytes]) -> None:
        """Restore the structure from the rows that follow its header."""
        self.budget = header.budget
        if shared := header.schemas is not None:
            self.count_bytes()
        found = by_digest(map(msgspec.msgpack.decode, islice(rows, header.schemas or 0)))
        items = map(self._item_decoder.decode, islice(rows, header.items))
        if not shared:
            items = map(partial(self._convert, convert=partial(strip, found=found)), items)
        if found or not shared:  # In the latter case, `found` is filled as the items are read.
            items = map(partial(self._count_schema, found), items)
        self.battery.restore(self._stored_type(*header.head, items))
        self.item_bytes = header.size - self.size(shared)
        self.deadlines.load(map(msgspec.msgpack.decode, islice(rows, header.deadlines)))

    def _count_schema(self, found: dict[bytes, bytes], item: Any) -> Any:
        self.schemas.add([self._value_of(item)], found)
        return item

    def _value_of(self, item: Any) -> bytes:
        """Return the value in an item of a snapshot."""
        return b""

    def _convert(self, item: Any, convert: Callable[[bytes], bytes]) -> Any:
        """Return an item of a snapshot with its value converted."""
        return item


class Keyed(Structure):
    """A dictionary, a counter or a set. The items of a set are its keys."""

    _table_name: ClassVar[str] = "_items"
    _own_calls: ClassVar[frozenset[str]] = frozenset({"set_ttl"})
    """The commands that `run` finds in this class, because the battery lacks them."""

    def __init__(self, group_of: GroupOf | None = None) -> None:
        super().__init__(group_of)
        self._key_size: Callable[[str], int] = len
        self._order(())

    def _order(self, keys: Iterable[str]) -> None:
        """Begin the index of the keys, which has the hidden ones until they are removed."""
        self._ordered = OrderedKeys(keys)
        self.deadlines.on_removed = self._ordered.remove

    @property
    def _table(self) -> Any:
        return getattr(self.battery, self._table_name)

    def run(self, method: str, arguments: Sequence[Any]) -> Any:
        if method in ("clear", "limit"):
            if method == "clear":
                self._ordered.clear()
            return super().run(method, arguments)
        call = getattr(self if method in self._own_calls else self.battery, method)
        if method == "update":
            before = {key: self._weight(key) for key in arguments[0]}
            call(*arguments)
            for key, old in before.items():
                self._account(key, old, self._weight(key))
            return None
        old = self._weight(key := arguments[0])
        result = call(*arguments)
        if (new := self._weight(key)) != old:
            self._account(key, old, new)
        return result

    def _account(self, key: str, old: int, new: int) -> None:
        """Note that the size of a key has changed."""
        self.item_bytes += new - old
        if new and not old:
            self._ordered.add(key)
        elif old and not new:
            self._ordered.remove(key)

    def set_ttl(self, key: str, ttl: float | None) -> bool:
        expire = self.deadlines.discard if ttl is None else prepare_expiry(self.battery, ttl)
        if exists := key in self.battery:
            expire(key)
        return exists

    @staticmethod
    def keys_in(method: str, arguments: Sequence[Any]) -> Iterable[str]:
        """Return the keys that a call touches, each once."""
        return dict.fromkeys(arguments[0]) if method == "update" else arguments[:1]

    def _weight(self, key: str) -> int:
        """Return the size of a key, or 0 if it does not exist."""
        return ITEM_BYTES + self._key_size(key) if key in getattr(self.battery, self._table_name) else 0

    def count_bytes(self) -> None:
        if self._key_size is not len:
            return
        self._key_size = _bytes_in
        wide = [key for key in filterfalse(str.isascii, whole(self._table)) if key in self.battery]
        self.item_bytes += sum(_bytes_in(key) - len(key) for key in wide)
        self.deadlines.reweigh(partial(_weigh, _bytes_in), wide)

    def growth(self, method: str, arguments: Sequence[Any]) -> int:
        change = Change(self)
        change.run(method, arguments)
        return change.growth

    def copy_key(self, key: str, excerpt: Keyed) -> bytes:
        """Copy a key without its TTL, if it exists. Return the digest of its value's schema, or b""."""
        if key in self.battery:
            excerpt._table[key] = self._table[key]
            excerpt._ordered.add(key)
        return b""

    def page(self, first: str, prefix: str) -> tuple[dict[str, Any], str | None]:
        """Return the items from one key on, in sorted order, and the first key of the next page, or None.

        Keys that have just expired take up room in a page, so even an empty one may not be the last.
        """
        items: dict[str, Any] = {}
        size, table = 0, self._table
        for count, key in enumerate(self._ordered.starting_at(max(first, prefix))):
            if not key.startswith(prefix):
                break
            if count >= PAGE_KEYS or size >= PAGE_BYTES:
                return items, key
            if key in table:
                value = items[key] = self._shown(table[key])
                size += len(key) + (len(value) if type(value) is bytes else 0)
        return items, None

    def _shown(self, value: Any) -> Any:
        """Return a stored value as a client gets it."""
        return value

    def load(self, header: Header, rows: Iterator[bytes]) -> None:
        super().load(header, rows)
        self._order(self._table)


class CounterKind(Keyed):
    kind, _battery_type, _item_decoder = "counter", Counter[str], msgpack_decoder(tuple[str, int])
    _table_name = "_numbers"


class SetKind(Keyed):
    kind, _battery_type, _item_decoder = "set", Set[str], msgpack_decoder(str)


class DictKind(Keyed):
    kind, _battery_type, _item_decoder = "dict", Dict[str, bytes], msgpack_decoder(tuple[str, bytes])
    _own_calls = Keyed._own_calls | {"add", "set_keeping_ttl", "replace_keeping_ttl"}

    def __init__(self) -> None:
        super().__init__(_reference_under)

    def run(self, method: str, arguments: Sequence[Any]) -> Any:
        found: dict[bytes, bytes] = {}
        if method == "update":
            arguments = [{key: strip(value, found) for key, value in arguments[0].items()}]
        elif method in ("replace", "replace_keeping_ttl"):
            key, *values = arguments
            arguments = [key, *(None if each is None else strip(each, found) for each in values)]
        elif method in ("set", "setdefault", "add", "set_keeping_ttl"):
            key, value, ttl = arguments
            arguments = [key, strip(value, found), ttl]
        if not (found or self.schemas.table):
            return super().run(method, arguments)
        before = self._values(method, arguments)
        result = super().run(method, arguments)
        self.schemas.add(self._values(method, arguments), found)
        if type(result) is bytes:
            result = completed(result, self.schemas.table)
        self.schemas.remove(before)
        return result

    def add(self, key: str, value: bytes, ttl: float | None) -> bool:
        if is_new := key not in self.battery:
            self.battery.set(key, value, ttl)
        elif ttl is not None:  # An invalid TTL is refused whether or not the key exists.
            prepare_expiry(self.battery, ttl)
        return is_new

    def set_keeping_ttl(self, key: str, value: bytes, ttl: float | None) -> None:
        until = self.deadlines.until(key)
        self.battery.set(key, value, ttl)
        if until < math.inf:
            self.deadlines.add(key, until)

    def replace_keeping_ttl(self, key: str, expected: bytes | None, value: bytes | None) -> bool:
        until = self.deadlines.until(key)
        is_replaced: bool = self.battery.replace(key, expected, value)
        if is_replaced and value is not None and until < math.inf:
            self.deadlines.add(key, until)
        return is_replaced

    def _weight(self, key: str) -> int:
        value = self.battery._items.get(key)
        return 0 if value is None else ITEM_BYTES + self._key_size(key) + len(value)

    def copy_key(self, key: str, excerpt: Keyed) -> bytes:
        super().copy_key(key, excerpt)
        value = self._table.get(key, b"")
        excerpt.schemas.add([value], self.schemas.table)
        return reference_of(value)

    def _shown(self, value: bytes) -> bytes:
        return completed(value, self.schemas.table)

    def _values(self, method: str, arguments: Sequence[Any]) -> list[bytes]:
        """Return the current values that a command may remove or replace."""
        return [self.battery[key] for key in self.keys_in(method, arguments) if key in self.battery]

    def _value_of(self, item: tuple[str, bytes]) -> bytes:
        return item[1]

    def _convert(self, item: tuple[str, bytes], convert: Callable[[bytes], bytes]) -> tuple[str, bytes]:
        return item[0], convert(item[1])


def _reference_under(table: dict[str, bytes], key: str) -> bytes:
    return reference_of(table[key])
