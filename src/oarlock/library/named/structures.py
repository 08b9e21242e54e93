"""`Structures`: the state machine of a ready member, which keeps batteries by name.

The methods are those of the batteries, with the name first: `Dict.set(key, value)` is
`dict_set(name, key, value)`. Their names, parameters and defaults are a stored format, because the log has
them. Values are opaque bytes, so members never need the code of their clients.
"""

from __future__ import annotations

import math
import struct
import weakref
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, islice
from typing import Any, NamedTuple, cast

import msgspec

from oarlock.batteries import Counter, Dict, Full, PriorityQueue, Set
from oarlock.batteries.battery import Stored as StoredItems
from oarlock.batteries.queue import Entry, Task
from oarlock.batteries.queue import Stored as StoredQueue
from oarlock.decoders import msgpack_decoder
from oarlock.errors import UsageError
from oarlock.machine import StateMachine, command, now, query
from oarlock.machine.built_in.cleanup import running_cleanup
from oarlock.machine.built_in.deadlines import Deadlines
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


class _Kind(NamedTuple):
    battery: Any
    decode_item: Callable[[bytes], Any]


_KINDS = {
    "dict": _Kind(Dict[str, bytes], msgpack_decoder(tuple[str, bytes]).decode),
    "counter": _Kind(Counter[str], msgpack_decoder(tuple[str, int]).decode),
    "set": _Kind(Set[str], msgpack_decoder(str).decode),
    "queue": _Kind(PriorityQueue[bytes], msgpack_decoder(Entry[bytes]).decode),
}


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
    """For each structure: its header, its items and the deadlines of its keys, each encoded separately."""


def _weigh(table: dict[str, Any], key: str, until: float) -> int:
    """Return the size of a key of a dictionary or a counter."""
    value = table[key]
    return ITEM_BYTES + len(key) + (len(value) if isinstance(value, bytes) else 0)


class _Structure:
    """One battery, with its size in bytes and the TTLs of its keys."""

    def __init__(self, kind: str) -> None:
        self.kind, self.battery, self.bytes = kind, _KINDS[kind].battery(), 0
        self.battery._maxsize = 2**63 - 1  # the limit on bytes replaces it
        self.battery.__oarlock_deadlines__ = self.deadlines = Deadlines(weakref.ref(self.battery), _weigh)

    def run(self, method: str, arguments: Sequence[Any]) -> Any:
        """Run a command of the battery, and keep `bytes` up to date."""
        before = self.weight(method, arguments)
        result = getattr(self.battery, method)(*arguments)
        added = ITEM_BYTES + len(arguments[0]) if method == "put" else 0
        self.bytes += self.weight(method, arguments) + added - before
        return result

    def weight(self, method: str, arguments: Sequence[Any]) -> int:
        """Return the current size of the items that a command may remove or replace."""
        battery = self.battery
        if method == "clear":
            return self.bytes if len(battery) else 0
        if self.kind == "queue":
            if method == "done" and (entry := battery._tasks.get(arguments[0])) is not None:
                return ITEM_BYTES + len(entry.item)
            dead = battery.__oarlock_dead__()
            return int(ITEM_BYTES * len(dead) + dead.bytes) if method == "clear_dead" else 0
        total = 0
        for key in dict.fromkeys(arguments[0]) if method == "update" else arguments[:1]:
            if key in battery:
                total += ITEM_BYTES + len(key) + (len(battery[key]) if self.kind == "dict" else 0)
        return total

    def rows(self, name: str, battery: Any, reading: list[bool]) -> Iterable[Iterable[Any]]:
        """Return a view of the rows for a snapshot. `battery` keeps it valid until `reading` is emptied."""
        battery._readers = (*filter(None, battery._readers), reading)
        frozen, deadlines = battery._freeze(), self.deadlines.freeze()
        header = name, self.kind, self.bytes, frozen.head, frozen.size, deadlines.size
        return (header,), frozen.items, deadlines.items()

    def info(self, name: str) -> StructureInfo:
        battery, clock = self.battery, query_clock.get()
        if self.kind != "queue":
            return StructureInfo(name, self.kind, len(battery), self.bytes)
        time, entries = 0.0 if clock is None else clock.now, battery._entries
        first = chain(
            battery.__oarlock_first__(_SEARCHED_MAX), (entries[id_] for _, id_ in battery._waiting[:1])
        )
        since = [STAMP.unpack_from(each.item)[0] for each in first if each.token >= 0 and each.until <= time]
        if since and clock is not None:  # makes an idle cluster log the time
            clock.valid_until = min(clock.valid_until, time + 1)
        busy = len(battery._deadlines) - battery._deadlines.count((time, math.inf))
        counts = battery.waiting(), busy, len(battery.__oarlock_dead__())
        return StructureInfo(
            name, self.kind, len(battery), self.bytes, *counts, round(time - min([time, *since]), 3)
        )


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

    @query
    def structures(self) -> list[StructureInfo]:
        """Describe all structures, sorted by name."""
        return [self._structures[name].info(name) for name in sorted(self._structures)]

    @command
    @topics(_changes_all)
    def delete(self, name: str) -> bool:
        """Delete a structure with its contents, and return whether it existed."""
        if (found := self._structures.pop(name, None)) is not None:
            self._bytes -= found.bytes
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
        return cast("bytes | None", self._run("dict", name, "pop", key, default))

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
        return cast("bytes | None", self._read("dict", name, "get", key, default))

    @query
    @topics(_reads_all)
    def dict_keys(self, name: str) -> list[str]:
        return cast("list[str]", self._read("dict", name, "keys"))

    @query
    @topics(_reads_all)
    def dict_copy(self, name: str) -> dict[str, bytes]:
        return cast("dict[str, bytes]", self._read("dict", name, "copy"))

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
        return cast("list[bytes]", self._read("queue", name, "dead_letters", count))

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
        return getattr((self._find(kind, name) or _Structure(kind)).battery, method)(*arguments)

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
            found = _Structure(kind)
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
        return found.bytes

    def _settle(self, name: str, found: _Structure, before: int) -> None:
        """Account for a change, and have the structure visited when its next key expires."""
        self._bytes += found.bytes - before
        if (due := found.deadlines.earliest) < deadlines_of(self).until(name):
            schedule: Callable[..., None] = prepare_expiry(self, due - now() + 1)
            schedule(name, until=due)

    @topics(_changes_all)
    def __oarlock_expire__(self, key: str) -> None:
        found = self._structures[key]
        before, weight, cleanup = self._before_change(key, found), found.deadlines.weight, running_cleanup()
        if found.deadlines.expire(now(), cleanup) is None and cleanup is not None:
            cleanup.add_sweep(found, partial(self._sweep, key, found))
        found.bytes -= weight - found.deadlines.weight
        self._settle(key, found, before)

    def _sweep(self, name: str, found: _Structure, limit: int) -> int:
        self._before_change(name, found)
        return found.deadlines.sweep(limit)

    def __oarlock_release__(self) -> None:
        for name, each in self._structures.items():
            if each.kind == "queue":
                self._before_change(name, each)
                each.battery.__oarlock_release__()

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
        rows = _Rows(self._structures.copy(), self._readers[-1])
        self._captures = [*(each for each in self._captures if each.reading), rows]
        return FrozenState((self._bytes_max, self._last_token), size, rows)

    def restore(self, state: Stored) -> None:
        self._structures, rows = {}, iter(state.rows)
        for name, kind, size, head, items, deadlines in map(msgspec.msgpack.decode, rows):
            self._structures[name] = found = _Structure(kind)
            stored: Any = StoredQueue if kind == "queue" else StoredItems
            found.battery.restore(stored(*head, list(map(_KINDS[kind].decode_item, islice(rows, items)))))
            found.bytes = size
            found.deadlines.load(map(msgspec.msgpack.decode, islice(rows, deadlines)))
        self._bytes = sum(each.bytes for each in self._structures.values())
        self._bytes_max, self._last_token = state.bytes_max, state.last_token


class _Rows:
    """The rows of a snapshot, which are encoded when a worker thread reads them.

    Freezing thousands of structures at once would block the event loop. So a structure is frozen just before
    its first change, and until then the thread reads the structure itself.
    """

    def __init__(self, structures: dict[str, _Structure], reading: list[bool]) -> None:
        self._structures, self.reading = structures, reading
        self._preserved: dict[str, Iterable[Iterable[Any]]] = {}

    def preserve(self, name: str, found: _Structure) -> None:
        if name not in self._preserved and self._structures.get(name) is found:
            self._preserved[name] = found.rows(name, found.battery, self.reading)

    def __iter__(self) -> Iterator[bytes]:
        preserved = self._preserved
        for name, each in self._structures.items():
            done = 0
            # Freezing changes a battery, which this thread must not do.
            live = () if name in preserved else each.rows(name, _twin(each.battery), self.reading)
            for row in map(_encode, chain.from_iterable(live)):
                if name in preserved:  # checked after encoding, because a change may have begun meanwhile
                    break
                yield row
                done += 1
            for place, item in enumerate(chain.from_iterable(preserved.get(name, ()))):
                if place >= done:  # unlike `islice`, this lets other threads run
                    yield _encode(item)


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
