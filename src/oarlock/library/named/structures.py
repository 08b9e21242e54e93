"""`Structures`: the state machine of a ready member, which keeps batteries by name.

The methods are those of the batteries, with the name first: `Dict.set(key, value)` is
`dict_set(name, key, value)`. Their names, parameters and defaults are a stored format, because the log has
them. Values are opaque bytes, so members never need the code of their clients.

In memory, a structure always has each schema of its values once (`oarlock.library.named.schemas`). Below
feature level 3, sizes and snapshots are still those of 0.3, in which each value has its schema. So nothing
has to be converted when the level rises.
"""

from __future__ import annotations

import math
import struct
import weakref
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, islice
from typing import Any, ClassVar, cast

import msgspec

from oarlock.batteries import Counter, Dict, Full, PriorityQueue, Set
from oarlock.batteries.battery import Stored as StoredItems
from oarlock.batteries.queue import Entry, Task
from oarlock.batteries.queue import Stored as StoredQueue
from oarlock.decoders import msgpack_decoder
from oarlock.errors import UsageError
from oarlock.library.named.schemas import Schemas, by_digest, completed, reference_of, strip
from oarlock.machine import StateMachine, command, now, query
from oarlock.machine.built_in.cleanup import Cleanup, running_cleanup
from oarlock.machine.built_in.deadlines import Deadlines, GroupOf
from oarlock.machine.built_in.extensions import deadlines_of, prepare_expiry
from oarlock.machine.clock import query_clock
from oarlock.machine.snapshots.incremental import CopyOnWriteMachine, FrozenState, freeze
from oarlock.machine.topics import claims, supplies, topics

NAMES_MAX = 20_000
"""Limit on the structures, each of which a snapshot has to visit on the event loop."""
NAME_MAX = 200
BYTES_MAX = 512 << 20
"""The initial limit on the total size, which approximates the memory that the structures take."""
ITEM_BYTES = 200
"""What an item or a key counts in addition to its content."""
STAMP = struct.Struct(">d")
"""Precedes each item of a queue: the cluster time from which it was first available."""
_SEARCHED_MAX = 100
"""How many of a queue's first entries are searched for the oldest item."""
_encode = msgspec.msgpack.Encoder().encode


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


class Stored(msgspec.Struct, array_like=True, frozen=True):
    """All structures, as a snapshot stores them. A field that is added later needs a default."""

    bytes_max: int
    last_token: int
    rows: list[bytes]
    """For each structure: its `_Header`, its schemas, items and deadlines, each encoded separately."""


class _Header(msgspec.Struct, array_like=True, frozen=True):
    """The first row of a structure. Its last three fields are numbers of rows."""

    name: str
    kind: str
    size: int
    head: list[Any]
    items: int
    deadlines: int
    schemas: int | None = None
    """Is missing below feature level 3, where the items have complete values."""


_decode_header = msgpack_decoder(_Header).decode


def _weigh(table: dict[str, Any], key: str, until: float) -> int:
    """Return the size of a key of a dictionary or a counter."""
    value = table[key]
    return ITEM_BYTES + len(key) + (len(value) if isinstance(value, bytes) else 0)


class _Structure:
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

    def load(self, header: _Header, rows: Iterator[bytes]) -> None:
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


class _Counter(_Structure):
    kind, _battery_type, _item_decoder = "counter", Counter[str], msgpack_decoder(tuple[str, int])


class _Set(_Structure):
    kind, _battery_type, _item_decoder = "set", Set[str], msgpack_decoder(str)


class _Dict(_Structure):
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


class _Queue(_Structure):
    kind, _battery_type, _item_decoder = "queue", PriorityQueue[bytes], msgpack_decoder(Entry[bytes])
    _stored_type = StoredQueue

    def __init__(self) -> None:
        super().__init__()
        self._count_dead_letters()

    def _count_dead_letters(self) -> None:
        """Count the dead letters by schema. The queue forgets this whenever its contents are replaced."""
        self.battery.__oarlock_dead__().count_by(reference_of)

    def run(self, method: str, arguments: Sequence[Any]) -> Any:
        battery, schemas = self.battery, self.schemas
        match method:
            case "put":
                found: dict[bytes, bytes] = {}
                battery.put(item := strip(arguments[0], found), *arguments[1:])
                self.item_bytes += ITEM_BYTES + len(item)
                if found:
                    schemas.add([item], found)
                return None
            case "get":
                task = battery.get(*arguments)
                if task is None or not schemas.table:
                    return task
                return Task(task.token, completed(task.item, schemas.table), task.attempt)
            case "done":
                entry = battery._tasks.get(arguments[0])
                if is_done := battery.done(*arguments):
                    self.item_bytes -= ITEM_BYTES + len(entry.item)
                    schemas.release(reference_of(entry.item), 1)
                return is_done
            case "clear_dead":
                dead = battery.__oarlock_dead__()
                self.item_bytes -= ITEM_BYTES * len(dead) + dead.bytes
                for digest, count in dead.groups.items():
                    schemas.release(digest, count)
            case "clear":
                super().run(method, arguments)
                return self._count_dead_letters()
        return getattr(battery, method)(*arguments)

    def info(self, name: str, shared: bool) -> StructureInfo:
        battery, clock = self.battery, query_clock.get()
        time, entries = 0.0 if clock is None else clock.now, battery._entries
        first = chain(
            battery.__oarlock_first__(_SEARCHED_MAX), (entries[id_] for _, id_ in battery._waiting[:1])
        )
        waiting = (each.item for each in first if each.token >= 0 and each.until <= time)
        since = [STAMP.unpack_from(each)[0] for each in waiting]
        if since and clock is not None:  # makes an idle cluster log the time
            clock.valid_until = min(clock.valid_until, time + 1)
        busy = len(battery._deadlines) - battery._deadlines.count((time, math.inf))
        counts = battery.waiting(), busy, len(battery.__oarlock_dead__())
        return StructureInfo(
            name, self.kind, len(battery), self.size(shared), *counts, round(time - min([time, *since]), 3)
        )

    def load(self, header: _Header, rows: Iterator[bytes]) -> None:
        super().load(header, rows)
        self._count_dead_letters()

    def _value_of(self, item: Entry[bytes]) -> bytes:
        return item.item

    def _convert(self, item: Entry[bytes], convert: Callable[[bytes], bytes]) -> Entry[bytes]:
        return msgspec.structs.replace(item, item=convert(item.item))


_KINDS: dict[str, Callable[[], _Structure]] = {each.kind: each for each in (_Dict, _Counter, _Set, _Queue)}


# The topics of a call, whose first argument is the name of a structure, and whose second one may be a key.


def _changes_key(machine: object, arguments: Sequence[Any]) -> list[Hashable]:
    return [(arguments[0], (arguments[1],)), (arguments[0], "any key")]


def _changes_all(machine: object, arguments: Sequence[Any]) -> list[Hashable]:
    return [(arguments[0], "any key"), (arguments[0], "all keys")]


def _reads_key(machine: object, arguments: Sequence[Any]) -> list[Hashable]:
    return [(arguments[0], (arguments[1],)), (arguments[0], "all keys")]


def _reads_all(machine: object, arguments: Sequence[Any]) -> list[Hashable]:
    return [(arguments[0], "any key")]


class Structures(StateMachine, CopyOnWriteMachine):
    """Dictionaries, counters, sets and queues by name. A structure exists from its first write."""

    def __init__(self) -> None:
        self._structures: dict[str, _Structure] = {}
        self._bytes, self._bytes_max = 0, BYTES_MAX
        self._last_token = 0
        """The highest token of a deleted queue, which a worker may still hold."""
        self._captures: list[_Rows] = []
        self._shared = False
        """Whether sizes and snapshots have each schema once, as they do from feature level 3."""

    @query
    def structures(self) -> list[StructureInfo]:
        """Describe all structures, sorted by name."""
        return [self._structures[name].info(name, self._shared) for name in sorted(self._structures)]

    @command
    @topics(_changes_all)
    def delete(self, name: str) -> bool:
        """Delete a structure with its contents, and return whether it existed."""
        if (found := self._structures.pop(name, None)) is not None:
            self._bytes -= found.size(self._shared)
            self._last_token = max(self._last_token, getattr(found.battery, "_last_token", 0))
            deadlines_of(self).discard(name)
            self._before_change(name, found)
            found.battery.clear()  # which frees a large structure in steps
        return found is not None

    @command
    def limit(self, total_bytes: int) -> None:
        """Set the limit on the size of all structures together. Existing items are kept."""
        if total_bytes < 0:
            raise ValueError(f"the limit must not be negative: {total_bytes}")
        self._bytes_max = total_bytes

    # ---- Dictionaries

    @command
    @topics(_changes_key)
    def dict_set(self, name: str, key: str, value: bytes, ttl: float | None = None) -> None:
        self._run("dict", name, "set", key, value, ttl, grows=True)

    @command
    @topics(_changes_key)
    def dict_setdefault(self, name: str, key: str, value: bytes, ttl: float | None = None) -> bytes:
        return cast("bytes", self._run("dict", name, "setdefault", key, value, ttl, grows=True))

    @command
    @topics(_changes_key)
    def dict_replace(self, name: str, key: str, expected: bytes | None, value: bytes | None) -> bool:
        return bool(self._run("dict", name, "replace", key, expected, value, grows=True))

    @command
    @topics(_changes_all)
    def dict_update(self, name: str, items: dict[str, bytes]) -> None:
        self._run("dict", name, "update", items, grows=True)

    @command
    @topics(_changes_key)
    def dict_pop(self, name: str, key: str, default: bytes | None = None) -> bytes | None:
        value: bytes | None = self._run("dict", name, "pop", key)
        return default if value is None else value

    @command
    @topics(_changes_all)
    def dict_clear(self, name: str) -> None:
        self._run("dict", name, "clear")

    @command
    @topics(_changes_all)
    def dict_limit(self, name: str, maxsize: int) -> None:
        self._run("dict", name, "limit", maxsize)

    @query
    @topics(_reads_key)
    def dict_get(self, name: str, key: str, default: bytes | None = None) -> bytes | None:
        found = self._find("dict", name)
        if found is None or (value := found.battery.get(key)) is None:
            return default
        return completed(value, found.schemas.table)

    @query
    @topics(_reads_all)
    def dict_keys(self, name: str) -> list[str]:
        return cast("list[str]", self._read("dict", name, "keys"))

    @query
    @topics(_reads_all)
    def dict_copy(self, name: str) -> dict[str, bytes]:
        found = self._find("dict", name) or _Dict()
        items: dict[str, bytes] = found.battery.copy()
        if not found.schemas.table:
            return items
        return dict(zip(items, found.schemas.complete_all(items.values()), strict=True))

    @query
    @topics(_reads_all)
    def dict_size(self, name: str) -> int:
        return int(self._read("dict", name, "size"))

    # ---- Counters

    @command
    @topics(_changes_key)
    def counter_add(self, name: str, key: str, amount: int = 1, ttl: float | None = None) -> int:
        return int(self._run("counter", name, "add", key, amount, ttl, grows=True))

    @command
    @topics(_changes_key)
    def counter_pop(self, name: str, key: str) -> int:
        return int(self._run("counter", name, "pop", key))

    @command
    @topics(_changes_all)
    def counter_clear(self, name: str) -> None:
        self._run("counter", name, "clear")

    @command
    @topics(_changes_all)
    def counter_limit(self, name: str, maxsize: int) -> None:
        self._run("counter", name, "limit", maxsize)

    @query
    @topics(_reads_key)
    def counter_get(self, name: str, key: str) -> int:
        return int(self._read("counter", name, "get", key))

    @query
    @topics(_reads_all)
    def counter_copy(self, name: str) -> dict[str, int]:
        return cast("dict[str, int]", self._read("counter", name, "copy"))

    @query
    @topics(_reads_all)
    def counter_most_common(self, name: str, count: int) -> list[tuple[str, int]]:
        return cast("list[tuple[str, int]]", self._read("counter", name, "most_common", count))

    @query
    @topics(_reads_all)
    def counter_size(self, name: str) -> int:
        return int(self._read("counter", name, "size"))

    # ---- Sets

    @command
    @topics(_changes_key)
    def set_add(self, name: str, item: str) -> bool:
        return bool(self._run("set", name, "add", item, grows=True))

    @command
    @topics(_changes_all)
    def set_update(self, name: str, items: list[str]) -> None:
        self._run("set", name, "update", items, grows=True)

    @command
    @topics(_changes_key)
    def set_discard(self, name: str, item: str) -> bool:
        return bool(self._run("set", name, "discard", item))

    @command
    @topics(_changes_all)
    def set_clear(self, name: str) -> None:
        self._run("set", name, "clear")

    @command
    @topics(_changes_all)
    def set_limit(self, name: str, maxsize: int) -> None:
        self._run("set", name, "limit", maxsize)

    @query
    @topics(_reads_key)
    def set_contains(self, name: str, item: str) -> bool:
        return bool(self._read("set", name, "contains", item))

    @query
    @topics(_reads_all)
    def set_copy(self, name: str) -> set[str]:
        return cast("set[str]", self._read("set", name, "copy"))

    @query
    @topics(_reads_all)
    def set_size(self, name: str) -> int:
        return int(self._read("set", name, "size"))

    # ---- Queues

    @command
    @topics(_changes_all)
    @supplies
    def queue_put(self, name: str, item: bytes, priority: int = 0, delay: float = 0.0) -> None:
        self._run("queue", name, "put", STAMP.pack(now() + delay) + item, priority, delay, grows=True)

    @command
    @topics(_changes_all)
    @claims
    def queue_get(self, name: str, seconds: float = 60.0, attempts: int | None = None) -> Task[bytes] | None:
        return cast("Task[bytes] | None", self._run("queue", name, "get", seconds, attempts))

    @command
    @topics(_changes_all)
    def queue_done(self, name: str, token: int) -> bool:
        return bool(self._run("queue", name, "done", token))

    @command
    @topics(_changes_all)
    def queue_extend(self, name: str, token: int, seconds: float = 60.0) -> bool:
        return bool(self._run("queue", name, "extend", token, seconds))

    @command
    @topics(_changes_all)
    def queue_give_back(
        self, name: str, token: int, delay: float | None = None, refund: bool = False
    ) -> bool:
        return bool(self._run("queue", name, "give_back", token, delay, refund))

    @command
    @topics(_changes_all)
    def queue_bury(self, name: str, token: int) -> bool:
        return bool(self._run("queue", name, "bury", token))

    @command
    @topics(_changes_all)
    def queue_retry_dead(self, name: str) -> int:
        return int(self._run("queue", name, "retry_dead"))

    @command
    @topics(_changes_all)
    def queue_clear_dead(self, name: str) -> int:
        return int(self._run("queue", name, "clear_dead"))

    @command
    @topics(_changes_all)
    def queue_clear(self, name: str) -> None:
        self._run("queue", name, "clear")

    @command
    @topics(_changes_all)
    def queue_limit(self, name: str, maxsize: int) -> None:
        self._run("queue", name, "limit", maxsize)

    @query
    @topics(_reads_all)
    def queue_waiting(self, name: str) -> int:
        return int(self._read("queue", name, "waiting"))

    @query
    @topics(_reads_all)
    def queue_dead_letters(self, name: str, count: int = 100) -> list[bytes]:
        found = self._find("queue", name) or _Queue()
        return found.schemas.complete_all(found.battery.dead_letters(count))

    @query
    @topics(_reads_all)
    def queue_size(self, name: str) -> int:
        return int(self._read("queue", name, "size"))

    # ---- Running the methods of batteries

    def _find(self, kind: str, name: str) -> _Structure | None:
        found = self._structures.get(name)
        if found is not None and found.kind != kind:
            raise UsageError(f"{name!r} is a {found.kind}, not a {kind}: choose another name, or delete it")
        return found

    def _read(self, kind: str, name: str, method: str, *arguments: Any) -> Any:
        """Run a query of a battery. A structure that does not exist is empty."""
        return getattr((self._find(kind, name) or _KINDS[kind]()).battery, method)(*arguments)

    def _run(self, kind: str, name: str, method: str, *arguments: Any, grows: bool = False) -> Any:
        """Run a command of a battery. One that `grows` creates the structure, and fails at a limit."""
        found = self._find(kind, name)
        if grows and self._bytes >= self._bytes_max and not (method == "replace" and arguments[2] is None):
            raise Full(
                f"the structures have {self._bytes:,} bytes, and their limit is {self._bytes_max:,}: remove "
                "items, or raise the limit with `oarlock replica call limit BYTES`"
            )
        creates = found is None and (grows or method == "limit")
        if creates and len(self._structures) >= NAMES_MAX:
            raise Full(f"there are {NAMES_MAX:,} structures, which is the limit: delete some, or use keys")
        if found is None:
            check_name(name)
            found = _KINDS[kind]()
            if kind == "queue":
                found.battery._last_token = self._last_token
        before = self._before_change(name, found)
        result = found.run(method, arguments)
        if creates:
            self._structures[name] = found
        self._settle(name, found, before)
        return result

    def _before_change(self, name: str, found: _Structure) -> int:
        """Preserve a structure for the snapshots in progress, and return its size."""
        if self._captures:
            self._captures = [each for each in self._captures if each.reading]
            for each in self._captures:
                each.preserve(name, found)
        return found.size(self._shared)

    def _settle(self, name: str, found: _Structure, before: int) -> None:
        """Account for a change, and have the structure visited when its next key expires."""
        self._bytes += found.size(self._shared) - before
        if (due := found.deadlines.earliest) < deadlines_of(self).until(name):
            schedule: Callable[..., None] = prepare_expiry(self, due - now() + 1)
            schedule(name, until=due)

    @topics(_changes_all)
    def __oarlock_expire__(self, key: str) -> None:
        found = self._structures[key]
        before, cleanup = self._before_change(key, found), running_cleanup()
        if found.expire(cleanup) and cleanup is not None:
            cleanup.add_sweep(found, partial(self._sweep, key, found))
        self._settle(key, found, before)

    def _sweep(self, name: str, found: _Structure, limit: int) -> int:
        self._before_change(name, found)
        return found.deadlines.sweep(limit)

    def __oarlock_release__(self) -> None:
        for name, each in self._structures.items():
            if each.kind == "queue":
                self._before_change(name, each)
                each.battery.__oarlock_release__()

    def __oarlock_level__(self, level: int) -> None:
        self._shared = level >= 3
        self._add_up()

    def _add_up(self) -> None:
        self._bytes = sum(each.size(self._shared) for each in self._structures.values())

    def __oarlock_named__(self, name: str) -> Any:
        """Return the battery that a call's first argument selects, or None."""
        return self._structures[name].battery if name in self._structures else None

    # ---- Snapshots

    def snapshot(self) -> Stored:
        frozen, reading = freeze(self)
        rows = list(frozen.items)
        reading.clear()
        return Stored(self._bytes_max, self._last_token, rows)

    def _freeze(self) -> FrozenState:
        size = sum(1 + len(each.battery) + len(each.deadlines) for each in self._structures.values())
        if self._shared:
            size += sum(len(each.schemas.table) for each in self._structures.values())
        rows = _Rows(self._structures.copy(), self._readers[-1], self._shared)
        self._captures = [*(each for each in self._captures if each.reading), rows]
        return FrozenState((self._bytes_max, self._last_token), size, rows)

    def restore(self, state: Stored) -> None:
        self._structures, rows = {}, iter(state.rows)
        for header in map(_decode_header, rows):
            self._structures[header.name] = found = _KINDS[header.kind]()
            found.load(header, rows)
            self._shared = header.schemas is not None
        self._add_up()
        self._bytes_max, self._last_token = state.bytes_max, state.last_token


class _Rows:
    """The rows of a snapshot, which are encoded when a worker thread reads them.

    Freezing thousands of structures at once would block the event loop. So a structure is frozen just before
    its first change, and until then the thread reads the structure itself.
    """

    def __init__(self, structures: dict[str, _Structure], reading: list[bool], shared: bool) -> None:
        self._structures, self.reading, self._shared = structures, reading, shared
        self._preserved: dict[str, Iterable[Iterable[Any]]] = {}

    def preserve(self, name: str, found: _Structure) -> None:
        if name not in self._preserved and self._structures.get(name) is found:
            self._preserved[name] = found.rows(name, found.battery, self.reading, self._shared)

    def __iter__(self) -> Iterator[bytes]:
        preserved = self._preserved
        for name, each in self._structures.items():
            done = 0
            for row in self._until_changed(name, each):
                yield row
                done += 1
            for place, item in enumerate(chain.from_iterable(preserved.get(name, ()))):
                if place >= done:  # unlike `islice`, this lets other threads run
                    yield _encode(item)

    def _until_changed(self, name: str, found: _Structure) -> Iterator[bytes]:
        """Yield rows of the structure itself, for as long as no command has begun to change it."""
        if name in self._preserved:
            return
        try:
            # Freezing changes a battery, which this thread must not do.
            live = found.rows(name, _twin(found.battery), self.reading, self._shared)
            for row in map(_encode, chain.from_iterable(live)):
                if (
                    name in self._preserved
                ):  # checked after encoding, because a change may have begun meanwhile
                    return
                yield row
        except Exception:
            if name not in self._preserved:  # Otherwise, a value that was read last is gone, or is new.
                raise


def _twin(battery: Any) -> Any:
    """Return a shallow copy of a battery for a snapshot. After `copy`, it could hide no more keys."""
    twin = object.__new__(type(battery))
    vars(twin).update(vars(battery).copy())
    return twin


def check_name(name: object) -> None:
    """Raise `UsageError` unless this is a valid name for a structure."""
    if not (isinstance(name, str) and 0 < len(name) <= NAME_MAX):
        raise UsageError(
            f"the name of a structure is a string of 1 to {NAME_MAX} characters, not {name!r:.50}"
        )
