"""Random histories in which keys, delays and tasks fall due, with everything that a member can show of them.

Run as a program, this module prints the histories of the installed release. It therefore uses nothing that
Oarlock 0.3 lacks, which removes each key at the moment of its expiry.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator
from copy import copy, deepcopy
from random import Random
from typing import Any
from zlib import crc32

import msgspec

from oarlock.batteries import Counter, Dict, Parts, PriorityQueue, Set
from oarlock.library.consistency.replay_check import state_sums
from oarlock.machine import Command, StateMachine, command
from oarlock.machine.clock import QueryClock

try:
    from oarlock.library.named.state.structures import Structures
except ImportError:  # 0.3
    from oarlock.library.named.structures import Structures

try:
    from oarlock.machine.adapter import MachineAdapter
    from oarlock.machine.values.calls import decode_call
except ImportError:  # This program also runs with the source of 0.3.
    from oarlock.machine.calls import decode_call

    from oarlock.machine import MachineAdapter

Call = tuple[Any, ...]
KEYS = [letter * (1 + place % 3) for place, letter in enumerate("abcdefghijklmnop")]
BATCHES = 120
_EXTENSIONS = 6
"""The place of the built-in locks and TTLs among the fields of a snapshot."""


class Tricks:
    """Commands that use batteries in ways that only a class can."""

    table: Dict[str, list[int]]
    counts: Counter[str]
    jobs: PriorityQueue[list[int]]

    @command
    def append(self, key: str) -> list[int]:
        self.table[key].append(len(self.table))
        return self.table[key]

    @command
    def look(self) -> tuple[list[str], list[str], list[str], int]:
        return list(self.table), list(self.counts), deepcopy(self.table).keys(), self.jobs.waiting()

    @command
    def change_while_iterating(self, key: str, clear: bool) -> None:
        for _ in self.table:
            if clear:
                self.table.clear()
            else:
                self.table.set(key, [], 0.3)

    @command
    def keep_half(self) -> None:
        state = self.table.snapshot()
        self.table.restore(msgspec.structs.replace(state, items=deepcopy(state.items[::2])))

    @command
    def bury_and_change(self, retry: bool) -> None:
        self.jobs.put(item := [0], -1)
        if (task := self.jobs.get(1.0)) is not None:
            self.jobs.bury(task.token)
        if retry:
            self.jobs.retry_dead()
        item.append(1)

    @command
    def mark_dead(self) -> None:
        for item in self.jobs.dead_letters(2):
            item.append(2)


class WithParts(Tricks, Parts):
    def __init__(self) -> None:
        self.table = Dict[str, list[int]]()
        self.counts = Counter[str]()
        self.jobs = PriorityQueue[list[int]]()


class WithAttributes(Tricks, StateMachine):
    """A class with derived snapshots, whose commands can move a battery to another attribute."""

    spare: Dict[str, list[int]]

    def __init__(self) -> None:
        self.table = Dict[str, list[int]]()
        self.spare = Dict[str, list[int]]()
        self.counts = Counter[str]()
        self.jobs = PriorityQueue[list[int]]()

    @command
    def pop_elsewhere(self, key: str) -> None:
        self.table, self.spare = self.spare, self.table
        self.spare.pop(key)
        self.table, self.spare = self.spare, self.table


MACHINES: dict[str, Callable[[], Any]] = {
    "named": Structures,
    "parts": WithParts,
    "attributes": WithAttributes,
}
_NAMED = {"table": "dict", "counts": "counter", "jobs": "queue"}


def named_value(random: Random) -> bytes:
    """Return any bytes, or a value with one of several schemas, in the form in which a client sends it."""
    if random.random() < 0.4:
        return bytes(random.randrange(9)) + random.choice((b"", b"\xc1"))
    schema = [{"kind": "record", "label": "x" * random.choice((30, 31, 300))}]
    return msgspec.msgpack.encode((random.randrange(2), msgspec.msgpack.encode(schema), None))


def _battery_call(random: Random, value: Any, last_token: int) -> Call:
    key, token = random.choice(KEYS), last_token - random.randrange(8)
    ttl = random.choice((None, 1e-20, 0.1, 0.5, 0.5, 1.0, random.uniform(0.001, 2)))
    seconds = random.choice((1e-20, 0.2, 0.5, 1.0))
    weighted: list[tuple[float, Call]] = [
        (20, ("table.set", key, value, ttl)),
        (3, ("table.setdefault", key, value, ttl)),
        (1, ("table.replace", key, None, value)),
        (1, ("table.update", {key: value, random.choice(KEYS): value})),
        (2, ("table.pop", key)),
        (0.3, ("table.limit", random.choice((6, 100, 100)))),
        (0.3, ("table.clear",)),
        (15, ("counts.add", key, random.choice((1, 2, -1)), ttl)),
        (1, ("counts.pop", key)),
        (0.3, ("counts.clear",)),
        (12, ("jobs.put", value, random.randrange(3), ttl or 0.0)),
        (14, ("jobs.get", seconds, random.choice((None, 2, 3)))),
        (4, ("jobs.done", token)),
        (2, ("jobs.extend", token, seconds)),
        (2, ("jobs.give_back", token, ttl, random.random() < 0.5)),
        (6, ("jobs.bury", token)),
        (0.7, ("jobs.retry_dead",)),
        (0.2, ("jobs.clear_dead",)),
        (0.1, ("jobs.clear",)),
    ]
    return random.choices([call for _, call in weighted], [weight for weight, _ in weighted])[0]


def _call(random: Random, kind: str, last_token: int) -> Call:
    if kind == "named":
        if random.random() < 0.01:
            return random.choice(
                (("delete", random.choice([*_NAMED])), ("limit", random.choice((9000, 10**6))))
            )
        name, *arguments = _battery_call(random, named_value(random), last_token)
        part, method = name.split(".")
        return f"{_NAMED[part]}_{method}", part, *arguments
    if random.random() < 0.9:
        return _battery_call(random, [random.randrange(9)], last_token)
    key, either = random.choice(KEYS), random.random() < 0.2
    rare = ("pop_elsewhere", key) if kind == "attributes" and random.random() < 0.5 else ("keep_half",)
    if random.random() < 0.04:
        return rare
    return random.choice(
        (
            *(("append", key), ("append", key), ("look",), ("mark_dead",)),
            *(("change_while_iterating", key, either), ("bury_and_change", either)),
        )
    )


def _batteries(machine: Any) -> list[Any]:
    if isinstance(machine, Structures):
        return [machine.__oarlock_named__(name) for name in _NAMED]
    return [getattr(machine, name) for name in _NAMED]


def _ask(machine: Any) -> list[Any]:
    """Run every query."""
    table, counts, jobs = _batteries(machine)
    found: list[Any] = []
    if isinstance(machine, Structures):  # Its batteries have the values without their schemas.
        found += machine.dict_size("table"), machine.dict_keys("table"), machine.dict_copy("table")
        found += [machine.dict_get("table", key) for key in KEYS]
        found += machine.queue_size("jobs"), machine.queue_waiting("jobs")
        found += machine.queue_dead_letters("jobs", 3)
        found += (msgspec.structs.astuple(each)[:7] for each in machine.structures())  # 0.3 has a wrong age
        table = jobs = None
    if table is not None:
        found += table.size(), table.keys(), table.copy(), table.items(), [*map(table.get, KEYS)]
    if counts is not None:
        found += counts.size(), counts.copy(), counts.most_common(3), [key in counts for key in KEYS]
    if jobs is not None:
        found += jobs.size(), jobs.waiting(), jobs.dead_letters(3)
    return found


def _started(kind: str, on_start: Callable[[MachineAdapter], None]) -> MachineAdapter:
    adapter = MachineAdapter(MACHINES[kind]())
    adapter.extensions.enable(2)
    on_start(adapter)
    return adapter


def _snapshot(capture: Any) -> bytes:
    data = b"".join(capture.chunks())
    capture.close()
    return data


def _digest(snapshot: bytes) -> int:
    """Return a checksum of a snapshot, apart from the order of the built-in TTLs, which has no meaning."""
    fields = msgspec.msgpack.decode(snapshot)
    deadlines = fields[_EXTENSIONS][2]
    deadlines |= {prefix: sorted(zip(*columns, strict=True)) for prefix, columns in deadlines.items()}
    return crc32(msgspec.msgpack.encode(fields))


def history(kind: str, seed: int, on_start: Callable[[MachineAdapter], None] = id) -> Iterator[str]:
    """Apply random batches, with snapshots and restarts between them, and yield what can be observed."""
    random, adapter = Random(seed), _started(kind, on_start)
    index = time = last_token = 0
    captures: list[Any] = []
    for _ in range(BATCHES):
        for_batch = []
        for _ in range(random.randrange(1, 12)):
            name, *arguments = _call(random, kind, last_token)
            index, time = index + 1, time + random.choices((0, 1, 100, 1000), (60, 30, 8, 1))[0]
            for_batch.append(Command(index, 1, msgspec.msgpack.encode((name, arguments)), True, time))
        for each, result in zip(for_batch, adapter.apply(for_batch, index), strict=True):
            last_token = getattr(result, "token", last_token)
            shown = type(result.__cause__) if isinstance(result, Exception) else result
            yield f"{each.index} {decode_call(each.data).name}: {shown!r}"
        clock = QueryClock(adapter.time)
        yield f"queries: {adapter.read(lambda: _ask(adapter.machine), clock)!r}"  # noqa: B023
        yield f"due: {clock.valid_until} {adapter.extensions.next_expiry} {sorted(adapter.last_run.items())}"
        if random.random() < 0.1:
            yield f"checksums: {sorted(state_sums(adapter).items())}"
        if random.random() < 0.1:
            captures.append(adapter.capture())
        if captures and random.random() < 0.2:
            yield f"snapshot: {_digest(_snapshot(captures.pop(0)))}"
        if random.random() < 0.04:
            data = _snapshot(adapter.capture())
            adapter = _started(kind, on_start) if random.random() < 0.5 else adapter
            adapter.install(adapter.prepare([data]), index)


# ---- Commands that hold on to a battery's contents, or move the battery


class Picky(Dict[int, int]):
    @command
    def set(self, key: int, value: int, ttl: float | None = None) -> None:
        if value:
            super().set(key, value, ttl)


class Holder(StateMachine):
    """A class whose command `run` calls one of its other methods, and reports what a user would see."""

    cache: Dict[int, int]
    spare: Dict[int, int]
    picky: Picky
    counts: Counter[int]
    old_counts: Counter[int]
    seen: Set[int]
    old_seen: Set[int]
    jobs: PriorityQueue[int]
    old_jobs: PriorityQueue[int]

    def __init__(self) -> None:
        self.cache, self.spare, self.picky = Dict[int, int](), Dict[int, int](), Picky()
        self.counts, self.old_counts = Counter[int](), Counter[int]()
        self.seen, self.old_seen = Set[int](), Set[int]()
        self.jobs, self.old_jobs = PriorityQueue[int](), PriorityQueue[int]()

    @command
    def run(self, name: str) -> str:
        try:
            result = getattr(self, name)()
        except (KeyError, RuntimeError) as error:
            result = error
        return repr((result, [len(each) for each in vars(self).values()], self.old_jobs.dead_letters()))

    def wait(self) -> None:
        pass

    def fill(self) -> None:
        self.spare.set(0, 1, 0.001)
        self.spare.pop(0)
        for key in range(-3, 40):
            ttl = 1.0 if key >= 0 else None
            self.cache.set(key, 1, ttl)
            self.picky.set(key, 1, ttl)
            self.counts.add(key, 1, ttl)
            self.seen.add(key)
            self.jobs.put(key, 0, ttl or 0.0)
        while task := self.jobs.get():
            self.jobs.bury(task.token)

    def rebuild(self) -> list[int]:
        old, self.cache = self.cache, Dict[int, int]()
        for key in old:
            self.cache[key] = old[key] + 1
        return self.cache.keys()

    def swap(self) -> None:
        self.cache, self.spare = self.spare, self.cache

    def bump(self) -> None:
        for key in self.spare:
            self.spare[key] += 1

    def alias(self) -> None:
        self.spare = self.cache
        self.cache.pop(5)
        self.cache.set(6, 1, 1.5)

    def add_before_iterating(self) -> list[int]:
        keys = iter(self.cache)
        self.cache[-9] = 1
        return list(keys)

    def count_before_iterating(self) -> list[int]:
        keys = iter(self.counts)
        self.counts.add(-9)
        return list(keys)

    def refill_while_iterating(self) -> list[int]:
        keys, items = iter(self.seen), list(self.seen)
        self.seen.clear()
        self.seen.update(items)
        return list(keys)

    def share(self) -> None:
        self.spare, self.old_counts = copy(self.cache), copy(self.counts)
        self.old_seen, self.old_jobs = copy(self.seen), copy(self.jobs)

    def duplicate(self) -> None:
        self.spare, self.old_counts = deepcopy(self.cache), deepcopy(self.counts)
        self.old_seen, self.old_jobs = deepcopy(self.seen), deepcopy(self.jobs)

    def clear(self) -> None:
        for each in (self.cache, self.counts, self.seen, self.jobs):
            each.clear()

    def clear_dead(self) -> None:
        self.jobs.clear_dead()

    def decline(self) -> None:
        self.picky.setdefault(99, 0, 1.0)


SCRIPTS = [
    "expire rebuild",
    "expire swap bump",
    "alias",
    "expire alias",
    "expire add_before_iterating",
    "expire count_before_iterating",
    "refill_while_iterating",
    "share",
    "share swap",
    "share clear",
    "share clear_dead",
    "expire share",
    "expire share clear",
    "duplicate clear",
    "expire duplicate clear",
    "decline",
]


def play(script: str, on_start: Callable[[MachineAdapter], None] = id) -> Iterator[str]:
    """Fill a `Holder`, run the methods that a script names, and watch it until every key has expired."""
    adapter, time = MachineAdapter(Holder()), 0
    adapter.extensions.enable(2)
    on_start(adapter)
    for index, name in enumerate(["fill", *script.split(), "wait", "expire", *["wait"] * 60], 1):
        time += 2000 * (name == "expire")
        data = msgspec.msgpack.encode(("run", ["wait" if name == "expire" else name]))
        [result] = adapter.apply([Command(index, 1, data, True, time)], index)
        assert isinstance(result, str), result
        yield result


if __name__ == "__main__":
    seeds = range(*map(int, sys.argv[1:]))
    histories = {kind: [list(history(kind, seed)) for seed in seeds] for kind in MACHINES}
    print(json.dumps(histories | {script: list(play(script)) for script in SCRIPTS}))
