"""One named structure: a battery of opaque bytes, with its size and the TTLs of its keys.

In memory, a structure always has each schema of its values once (`oarlock.library.named.schemas`). Below
feature level 3, sizes and snapshots are still those of 0.3, in which each value has its schema. So nothing
has to be converted when the level rises.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Any, ClassVar

import msgspec

from oarlock.batteries import Counter, Dict, Set
from oarlock.batteries.battery import Stored as StoredItems
from oarlock.decoders import msgpack_decoder
from oarlock.library.named.schemas import Schemas, by_digest, completed, reference_of, strip
from oarlock.machine import now
from oarlock.machine.built_in.cleanup import Cleanup
from oarlock.machine.built_in.deadlines import Deadlines, GroupOf

ITEM_BYTES = 200
"""What an item or a key counts in addition to its content."""


class StructureInfo(msgspec.Struct, frozen=True):
    """One named structure. The last four fields are 0 except for a queue."""

    name: str
    kind: str
    size: int
    bytes: int
    waiting: int = 0
    in_progress: int = 0
    dead_letters: int = 0
    oldest: float = 0.0
    """Seconds since the oldest waiting item was first available."""


class Header(msgspec.Struct, array_like=True, frozen=True):
    """The first row of a structure. Its last three fields are numbers of rows."""

    name: str
    kind: str
    size: int
    head: list[Any]
    items: int
    deadlines: int
    schemas: int | None = None
    """Is missing below feature level 3, where the items have complete values."""


def _weigh(table: dict[str, Any], key: str, until: float) -> int:
    """Return the size of a key of a dictionary or a counter."""
    value = table[key]
    return ITEM_BYTES + len(key) + (len(value) if isinstance(value, bytes) else 0)


class Structure:
    """One battery, with its size and the TTLs of its keys. Each kind has a subclass.

    Attributes:
        item_bytes: The size of the items, whose values are stripped of their schemas.
    """

    kind: ClassVar[str]
    _battery_type: ClassVar[Any]
    _stored_type: ClassVar[Any] = StoredItems
    _item_decoder: ClassVar[msgspec.msgpack.Decoder[Any]]

    def __init__(self, group_of: GroupOf | None = None) -> None:
        self.battery, self.item_bytes, self.schemas = self._battery_type(), 0, Schemas()
        self.battery._maxsize = 2**63 - 1  # the limit on bytes replaces it
        self.deadlines = Deadlines(weakref.ref(self.battery), _weigh, group_of)
        self.battery.__oarlock_deadlines__ = self.deadlines

    def size(self, shared: bool) -> int:
        """Return the size that counts against the limit, with each schema once if they are `shared`."""
        return self.item_bytes + (self.schemas.size if shared else self.schemas.stripped)

    def run(self, method: str, arguments: Sequence[Any]) -> Any:
        """Run a command of the battery, and keep the size up to date."""
        if method == "clear":
            self.item_bytes, self.schemas = 0, Schemas()
            return self.battery.clear()
        before = self._weight(method, arguments)
        result = getattr(self.battery, method)(*arguments)
        self.item_bytes += self._weight(method, arguments) - before
        return result

    def _weight(self, method: str, arguments: Sequence[Any]) -> int:
        """Return the current size of the items that a command may remove or replace."""
        battery, total = self.battery, 0
        for key in _keys_in(method, arguments):
            if key in battery:
                total += ITEM_BYTES + len(key) + (len(battery[key]) if self.kind == "dict" else 0)
        return total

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

    def rows(self, name: str, battery: Any, reading: list[bool], shared: bool) -> Iterable[Iterable[Any]]:
        """Return a view of the rows for a snapshot. `battery` keeps it valid until `reading` is emptied."""
        battery._readers = (*filter(None, battery._readers), reading)
        frozen, deadlines, schemas = battery._freeze(), self.deadlines.freeze(), self.schemas.table.copy()
        header = name, self.kind, self.size(shared), frozen.head, frozen.size, deadlines.size
        if shared:
            return ((*header, len(schemas)),), sorted(schemas.values()), frozen.items, deadlines.items()
        items, complete = frozen.items, partial(completed, schemas=schemas)
        if schemas:
            items = (self._convert(each, complete) for each in frozen.items)
        return (header,), items, deadlines.items()

    def load(self, header: Header, rows: Iterator[bytes]) -> None:
        """Restore the structure from the rows that follow its header."""
        shared = header.schemas is not None
        found = by_digest(map(msgspec.msgpack.decode, islice(rows, header.schemas or 0)))
        items = map(self._item_decoder.decode, islice(rows, header.items))
        if not shared:
            items = map(partial(self._convert, convert=partial(strip, found=found)), items)
        self.battery.restore(self._stored_type(*header.head, loaded := list(items)))
        if found:
            self.schemas.add(map(self._value_of, loaded), found)
        self.item_bytes = header.size - self.size(shared)
        self.deadlines.load(map(msgspec.msgpack.decode, islice(rows, header.deadlines)))

    def _value_of(self, item: Any) -> bytes:
        """Return the value in an item of a snapshot."""
        return b""

    def _convert(self, item: Any, convert: Callable[[bytes], bytes]) -> Any:
        """Return an item of a snapshot with its value converted."""
        return item


def _keys_in(method: str, arguments: Sequence[Any]) -> Iterable[Any]:
    return dict.fromkeys(arguments[0]) if method == "update" else arguments[:1]


class CounterKind(Structure):
    kind, _battery_type, _item_decoder = "counter", Counter[str], msgpack_decoder(tuple[str, int])


class SetKind(Structure):
    kind, _battery_type, _item_decoder = "set", Set[str], msgpack_decoder(str)


class DictKind(Structure):
    kind, _battery_type, _item_decoder = "dict", Dict[str, bytes], msgpack_decoder(tuple[str, bytes])

    def __init__(self) -> None:
        super().__init__(_reference_under)

    def run(self, method: str, arguments: Sequence[Any]) -> Any:
        found: dict[bytes, bytes] = {}
        if method == "update":
            arguments = [{key: strip(value, found) for key, value in arguments[0].items()}]
        elif method == "replace":
            key, *values = arguments
            arguments = [key, *(None if each is None else strip(each, found) for each in values)]
        elif method in ("set", "setdefault"):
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

    def _values(self, method: str, arguments: Sequence[Any]) -> list[bytes]:
        """Return the current values that a command may remove or replace."""
        return [self.battery[key] for key in _keys_in(method, arguments) if key in self.battery]

    def _value_of(self, item: tuple[str, bytes]) -> bytes:
        return item[1]

    def _convert(self, item: tuple[str, bytes], convert: Callable[[bytes], bytes]) -> tuple[str, bytes]:
        return item[0], convert(item[1])


def _reference_under(table: dict[str, bytes], key: str) -> bytes:
    return reference_of(table[key])
