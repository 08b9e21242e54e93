"""One named structure: a battery of opaque bytes, with its size and the TTLs of its keys.

In memory, a structure always has each schema of its values once (`oarlock.library.named.state.schemas`).
Below feature level 3, sizes and snapshots are still those of 0.3, in which each value has its schema. So
nothing has to be converted when the level rises.
"""

import math
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from itertools import filterfalse, islice
from typing import Any, ClassVar, Self

import msgspec

from oarlock.batteries import Counter, Dict, Full, Set
from oarlock.batteries.battery import Stored as StoredItems
from oarlock.decoders import msgpack_decoder
from oarlock.errors import UsageError
from oarlock.library.named.state.ordered_keys import OrderedKeys
from oarlock.library.named.state.schemas import Schemas, by_digest, completed, reference_of, strip
from oarlock.library.named.state.summaries import Summary
from oarlock.machine import now
from oarlock.machine.built_in.cleanup import Cleanup
from oarlock.machine.built_in.deadlines import Deadlines, GroupOf, whole
from oarlock.machine.built_in.extensions import prepare_expiry
from oarlock.machine.levels import Since

ITEM_BYTES = 200
"""What an item or a key counts in addition to its content."""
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

    Items are added, changed and removed only by the methods of the kind, which keep the size up to date.

    Attributes:
        level: The feature level whose rules it follows.
        counted: The size with which it is included in the total of the `Registry`.
        item_bytes: The size of the items, whose values are stripped of their schemas.
        budget: The limit on the size, or None.
    """

    kind: ClassVar[str]
    _battery_type: ClassVar[Any]
    _stored_type: ClassVar[Any] = StoredItems
    _item_type: ClassVar[Any]

    def __init__(self, group_of: GroupOf | None = None) -> None:
        self.battery, self.item_bytes, self.schemas = self._battery_type(), 0, Schemas()
        self.battery._maxsize = _UNLIMITED  # the limit on bytes replaces it
        self.deadlines = Deadlines(weakref.ref(self.battery), partial(_weigh, len), group_of)
        self.battery.__oarlock_deadlines__ = self.deadlines
        self.budget: int | None = None
        self.level = self.counted = 0

    def wrong_kind(self, wanted: str, name: str) -> UsageError:
        return UsageError(f"{name!r} is a {self.kind}, not a {wanted}: choose another name, or delete it")

    @property
    def size(self) -> int:
        """The number of bytes that count against the limits."""
        if self.level < Since.COUNTS_SCHEMAS_ONCE:  # compat-data: 0.3 counts the schema of each value.
            return self.item_bytes + self.schemas.stripped
        return self.item_bytes + self.schemas.size

    def enter_level(self, level: int) -> None:
        """Follow the rules of a feature level from now on."""
        self.level = level

    def clear(self) -> None:
        self.item_bytes, self.schemas = 0, Schemas()
        self.battery.clear()

    def limit(self, maxsize: int) -> None:
        self.battery.limit(maxsize)

    def need_room(self, name: str, growth: int) -> None:
        """Raise `Full` if the structure would grow, and then be beyond its budget."""
        if self.budget is not None and growth > 0 and self.size + growth > self.budget:
            raise Full(
                f"{name!r} has {self.size:,} bytes, and {growth:,} more would exceed its budget of "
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

    def info(self, name: str) -> StructureInfo:
        return StructureInfo(name, self.kind, len(self.battery), self.size, budget=self.budget)

    def summary(self, name: str) -> Summary:
        capacity = None if self.battery._maxsize == _UNLIMITED else self.battery._maxsize
        return Summary(name, self.kind, len(self.battery), self.size, self.budget, capacity)

    @property
    def row_count(self) -> int:
        """The number of rows in a snapshot."""
        schemas = len(self.schemas.table) if self.level >= Since.COUNTS_SCHEMAS_ONCE else 0
        return 1 + schemas + len(self.battery) + len(self.deadlines)

    def rows(self, name: str, battery: Any, reading: list[bool]) -> Iterable[Iterable[Any]]:
        """Return a view of the rows for a snapshot. `battery` keeps it valid until `reading` is emptied."""
        battery._readers = (*filter(None, battery._readers), reading)
        frozen, deadlines, schemas = battery._freeze(), self.deadlines.freeze(), self.schemas.table.copy()
        header = name, self.kind, self.size, frozen.head, frozen.size, deadlines.size
        if self.level >= Since.COUNTS_SCHEMAS_ONCE:
            first = (*header, len(schemas), self.budget)
            return (first,), sorted(schemas.values()), frozen.items, deadlines.items()
        # compat-data: 0.3, in which each value in a snapshot has its schema.
        items, complete = frozen.items, partial(completed, schemas=schemas)
        if schemas:
            items = (self._convert(each, complete) for each in frozen.items)
        return (header,), items, deadlines.items()

    def load(self, header: Header, rows: Iterator[bytes]) -> None:
        """Restore the structure from the rows that follow its header."""
        self.budget = header.budget
        if is_stripped := header.schemas is not None:
            self.enter_level(Since.COUNTS_SCHEMAS_ONCE)
        found = by_digest(map(msgspec.msgpack.decode, islice(rows, header.schemas or 0)))
        items = map(msgpack_decoder(self._item_type).decode, islice(rows, header.items))
        if not is_stripped:  # compat-data: 0.3
            items = map(partial(self._convert, convert=partial(strip, found=found)), items)
        if found or not is_stripped:  # In the latter case, `found` is filled as the items are read.
            items = map(partial(self._count_schema, found), items)
        self.battery.restore(self._stored_type(*header.head, items))
        self.item_bytes = header.size - self.size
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

    def __init__(self, group_of: GroupOf | None = None) -> None:
        super().__init__(group_of)
        self._key_size: Callable[[str], int] = len
        self._order(())

    def _order(self, keys: Iterable[str]) -> None:
        """Begin the index of the keys, which has the hidden ones until they are removed."""
        self._ordered = OrderedKeys(keys)
        self.deadlines.keep_in_step(self._ordered)

    @property
    def _table(self) -> Any:
        return getattr(self.battery, self._table_name)

    def __contains__(self, key: str) -> bool:
        return key in self.battery

    def clear(self) -> None:
        self._ordered.clear()
        super().clear()

    def _count_key(self, key: str, existed: bool, exists: bool) -> None:
        """Account for a key that a command may have added or removed, apart from its value."""
        if exists and not existed:
            self.item_bytes += ITEM_BYTES + self._key_size(key)
            self._ordered.add(key)
        elif existed and not exists:
            self.item_bytes -= ITEM_BYTES + self._key_size(key)
            self._ordered.remove(key)

    def set_ttl(self, key: str, ttl: float | None) -> bool:
        """Make a key expire after `ttl` seconds, or never. Return whether the key exists."""
        expire = self.deadlines.discard if ttl is None else prepare_expiry(self.battery, ttl)
        if exists := key in self.battery:
            expire(key)
        return exists

    def enter_level(self, level: int) -> None:
        super().enter_level(level)
        if level >= Since.COUNTS_KEYS_IN_BYTES and self._key_size is len:
            self._count_keys_in_bytes()

    def _count_keys_in_bytes(self) -> None:
        self._key_size = _bytes_in
        wide = [key for key in filterfalse(str.isascii, whole(self._table)) if key in self.battery]
        self.item_bytes += sum(_bytes_in(key) - len(key) for key in wide)
        self.deadlines.reweigh(partial(_weigh, _bytes_in), wide)

    def copy_key(self, key: str, excerpt: Self) -> bytes:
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
    kind, _battery_type, _item_type = "counter", Counter[str], tuple[str, int]
    _table_name = "_numbers"
    battery: Counter[str]

    def add(self, key: str, amount: int, ttl: float | None) -> int:
        count = self.battery.add(key, amount, ttl)
        self._count_key(key, existed=count != amount, exists=count != 0)
        return count

    def pop(self, key: str) -> int:
        count = self.battery.pop(key)
        self._count_key(key, existed=count != 0, exists=False)
        return count


class SetKind(Keyed):
    kind, _battery_type, _item_type = "set", Set[str], str
    battery: Set[str]

    def add(self, item: str) -> bool:
        is_new = self.battery.add(item)
        self._count_key(item, existed=not is_new, exists=True)
        return is_new

    def update(self, items: list[str]) -> None:
        new = dict.fromkeys(item for item in items if item not in self.battery)
        self.battery.update(items)
        for item in new:
            self._count_key(item, existed=False, exists=True)

    def discard(self, item: str) -> bool:
        existed = self.battery.discard(item)
        self._count_key(item, existed, exists=False)
        return existed


class DictKind(Keyed):
    """A dictionary. Its methods take and return complete values, while the battery has stripped ones."""

    kind, _battery_type, _item_type = "dict", Dict[str, bytes], tuple[str, bytes]
    battery: Dict[str, bytes]

    def __init__(self) -> None:
        super().__init__(_reference_under)

    def get(self, key: str, default: bytes | None = None) -> bytes | None:
        value = self.battery._items.get(key)
        return default if value is None else completed(value, self.schemas.table)

    def set(self, key: str, value: bytes, ttl: float | None = None, *, keep_ttl: bool = False) -> None:
        """Set a key, which expires after `ttl` seconds, if given. With `keep_ttl`, an existing TTL stays."""
        schemas: dict[bytes, bytes] = {}
        old, new = self.battery._items.get(key), strip(value, schemas)
        until = self.deadlines.until(key) if keep_ttl else math.inf
        self.battery.set(key, new, ttl)
        if until < math.inf:
            self.deadlines.add(key, until)
        self._count_item(key, old, new, schemas)

    def update(self, items: dict[str, bytes]) -> None:
        schemas: dict[bytes, bytes] = {}
        stripped = {key: strip(value, schemas) for key, value in items.items()}
        before = list(map(self.battery._items.get, items))
        self.battery.update(stripped)
        for (key, new), old in zip(stripped.items(), before, strict=True):
            self._count_item(key, old, new, schemas)

    def pop(self, key: str, default: bytes | None = None) -> bytes | None:
        if (old := self.battery.pop(key)) is None:
            return default
        value = completed(old, self.schemas.table)
        self._count_item(key, old, None, {})
        return value

    def replace(
        self, key: str, expected: bytes | None, value: bytes | None, *, keep_ttl: bool = False
    ) -> bool:
        """Set a key if it has the expected value, and return whether it had. None stands for no key."""
        if self.get(key) != expected:
            return False
        if value is None:
            self.pop(key)
        else:
            self.set(key, value, keep_ttl=keep_ttl)
        return True

    def _count_item(
        self, key: str, old: bytes | None, new: bytes | None, schemas: Mapping[bytes, bytes]
    ) -> None:
        """Account for a change of a key's stripped value. `schemas` has those that may be new."""
        self._count_key(key, existed=old is not None, exists=new is not None)
        old, new = old or b"", new or b""
        self.item_bytes += len(new) - len(old)
        if schemas or self.schemas.table:
            self.schemas.add([new], schemas)
            self.schemas.remove([old])

    def copy_key(self, key: str, excerpt: Self) -> bytes:
        super().copy_key(key, excerpt)
        value = self._table.get(key, b"")
        excerpt.schemas.add([value], self.schemas.table)
        return reference_of(value)

    def _shown(self, value: bytes) -> bytes:
        return completed(value, self.schemas.table)

    def _value_of(self, item: tuple[str, bytes]) -> bytes:
        return item[1]

    def _convert(self, item: tuple[str, bytes], convert: Callable[[bytes], bytes]) -> tuple[str, bytes]:
        return item[0], convert(item[1])


def _reference_under(table: dict[str, bytes], key: str) -> bytes:
    return reference_of(table[key])
