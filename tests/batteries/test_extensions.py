"""TTLs, delays, dead letters and the built-in locks, and their compatibility with existing classes."""

from collections.abc import Iterator
from contextlib import contextmanager
from random import Random
from typing import Any

import msgspec
import pytest

import oarlock
from oarlock.batteries import Counter, Dict, Locks, Parts, PriorityQueue, Queue
from oarlock.machine import Command, at
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.extensions import encode_enable
from oarlock.machine.built_in.lock_table import LockTable
from oarlock.machine.built_in.sessions import encode_close
from oarlock.machine.clock import QueryClock, query_clock
from oarlock.machine.values.calls import encode_call
from tests.batteries.restoring import restored


def apply(adapter: MachineAdapter, seconds: float, method: Any = None, *args: Any, prefix: str = "") -> Any:
    machine = getattr(adapter.machine, prefix[:-1]) if prefix else adapter.machine
    data = encode_close(0) if method is None else encode_call(method, args, {}, machine, prefix=prefix)
    index = adapter.applied_index + 1
    return adapter.apply([Command(index, 1, data, True, round(seconds * 1000))], index)[0]


@contextmanager
def querying_at(seconds: float) -> Iterator[None]:
    """Like `at`, but queries see the deadlines that have passed, as they do on a replica."""
    with at(seconds):
        before = query_clock.set(QueryClock(seconds))
        yield
        query_clock.reset(before)


def enable(adapter: MachineAdapter) -> MachineAdapter:
    index = adapter.applied_index + 1
    adapter.apply([Command(index, 1, encode_enable(1), None, 0)], index)
    return adapter


def snapshot(adapter: MachineAdapter) -> bytes:
    return b"".join(adapter.capture(whole=True).chunks())


def test_a_key_expires_unless_it_is_written_again() -> None:
    cache = Dict[str, int]()
    with at(0):
        for key in "abcdefg":
            cache.set(key, 1, ttl=10)
        cache["b"] = 2
        cache.update({"c": 2})
        cache.replace("d", 1, 2)
        cache.set("e", 2, ttl=20)
        cache.pop("f")
        assert (cache.setdefault("f", 2), cache.setdefault("g", 2, 99), cache.setdefault("h", 2, 5)) == (
            2,
            1,
            2,
        )
        with pytest.raises(oarlock.UsageError, match="TTL must be"):
            cache.set("i", 1, ttl=float("nan"))
    for seconds, keys in ((4.9, "abcdefgh"), (9.9, "abcdefg"), (10, "bcdef"), (20, "bcdf")):
        with at(seconds):
            assert "".join(sorted(cache)) == keys


def test_a_counter_expires_a_fixed_time_after_its_first_addition() -> None:
    hits, seen = Counter[str](), []
    for seconds in (0, 4, 9, 10, 19, 20):
        with at(seconds):
            seen.append(hits.add("ann", ttl=10))
    assert seen == [1, 2, 3, 1, 2, 1]


class Custom(oarlock.StateMachine):
    """Its `restore` replaces the battery, and its snapshot knows nothing about TTLs."""

    def __init__(self) -> None:
        self.cache = Dict[tuple[str, int], int]()
        self.nested = [Dict[str, int]()]

    @oarlock.command
    def remember(self, name: str, nested: bool = False) -> None:
        if nested:
            self.nested[0].set(name, 1, ttl=10)
        self.cache.set((name, 0), 1, ttl=10)

    def snapshot(self) -> list[tuple[tuple[str, int], int]]:
        return self.cache.items()

    def restore(self, items: list[tuple[tuple[str, int], int]]) -> None:
        self.cache = Dict[tuple[str, int], int]()
        self.cache.update(dict(items))


def test_ttls_survive_the_snapshot_of_a_class_that_does_not_know_them() -> None:
    source, target = enable(MachineAdapter(Custom())), MachineAdapter(Custom())
    assert "inside a container" in str(apply(source, 0, Custom.remember, "x", True))
    apply(source, 1, Custom.remember, "a")
    apply(source, 5, Custom.remember, "b")
    target.install(target.prepare(source.capture().chunks()), source.applied_index)
    for adapter in (source, target):
        apply(adapter, 11)
        assert adapter.machine.cache.keys() == [("b", 0)]


def test_delayed_and_dead_items_survive_a_snapshot() -> None:
    queue = PriorityQueue[str]()
    with at(0):
        queue.put("late", 0, delay=10)
        for item in ("dead", "crashes", "retried"):
            queue.put(item, 1)
        assert queue.bury(queue.get().token)
        queue.get(5)
        assert queue.give_back(queue.get().token, 7)
        assert (queue.get(), queue.waiting()) == (None, 0)
    for each in (queue, restored(queue)):
        with querying_at(10):
            assert each.waiting() == 3
            assert [each.get(60, 1).item, each.get(60, 1)] == ["late", None]
            assert each.dead_letters() == ["dead", "crashes", "retried"]
            assert (each.retry_dead(), each.get().attempt, each.clear_dead()) == (3, 1, 0)


class Guard(Parts):
    def __init__(self) -> None:
        self.locks = Locks()
        self.jobs = Queue[str]()

    @oarlock.command
    def inspect(self) -> tuple[bool, int]:
        return self.locks.holder("door") is not None, self.jobs.waiting()


def test_logged_commands_see_expired_locks_and_tasks_as_in_0_1() -> None:
    adapter = MachineAdapter(guard := Guard())
    apply(adapter, 0, Locks.acquire, "door", "ann", 1.0, prefix="locks.")
    apply(adapter, 0, Queue.put, "x", prefix="jobs.")
    apply(adapter, 0, Queue.get, 1.0, prefix="jobs.")
    assert apply(adapter, 5, Guard.inspect) == (True, 0)
    with at(5):
        assert guard.inspect() == (True, 0)
    with querying_at(5):
        assert (guard.locks.holder("door"), guard.jobs.waiting()) == (None, 1)


def test_the_snapshot_format_changes_only_when_the_extensions_are_enabled() -> None:
    adapter = MachineAdapter(Queue[str]())
    apply(adapter, 0, Queue.put, "x")
    assert msgspec.msgpack.decode(snapshot(adapter)) == [1, 0, [], [100_000, 1, 0, [[1, 0, "x", 0, 0, 0.0]]]]
    apply(enable(adapter), 0, Queue.put, "y", 5.0)
    assert msgspec.msgpack.decode(snapshot(adapter))[0] == 3
    adapter.apply([Command(9, 1, encode_enable(2), None, 0)], 9)
    assert msgspec.msgpack.decode(snapshot(adapter))[0] == 4


class Existing(Queue[str]):
    """A subclass for 0.1, with names that `Queue` has gained since."""

    retry_dead = 3

    def __init__(self) -> None:
        super().__init__()
        self._delayed = self._dead = self._put_later = "mine"

    def bury(self) -> str:
        return "mine"

    @oarlock.command
    def dead_letters(self) -> str:
        return self._dead


def test_a_subclass_keeps_its_own_names() -> None:
    adapter = MachineAdapter(Existing())
    call = encode_call(Existing.dead_letters, (), {}, adapter.machine)
    assert adapter.commands.admit(call, 1) == call
    assert apply(adapter, 0, Existing.dead_letters) == "mine"
    assert apply(enable(adapter), 0, Queue.put, "x", 1.0) is None
    assert apply(adapter, 1, Queue.get).item == "x"


def test_the_lock_table_skips_dead_waiters_and_forgets_abandoned_locks() -> None:
    table = LockTable()
    with at(0):
        assert table.acquire("a", "ann", 10, True, 1) == 1
        for owner, seconds in (("dead", 5), ("bob", 30), ("cid", 30)):
            assert table.acquire("a", owner, seconds, True, 1) is None
    with querying_at(10):
        assert (table.turn("a", "bob"), table.turn("a", "cid"), table.holders("a")) == (None, 0, {})
        assert not table.renew("a", "ann", 10)
        assert (table.turn("a", "bob"), table.holders("a")["bob"].until) == (2, 30)
    for number in range(100):
        with at(100 + number):
            table.acquire(str(number), "ann", 0.5, False, 1)
    assert len(table.semaphores) == 1


def test_a_stored_snapshot_of_format_3_still_opens() -> None:
    stored = bytes.fromhex(
        "9703cd03e89092ce000186a09292a46b6570740192a86578706972696e67020180930181a4646f6f72930181a3616e6e"
        "82a5746f6b656e01a5756e74696ccb404e80000000000081a3626f62cb404e80000000000081a09291a8657870697269"
        "6e6791cb4026000000000000"
    )
    adapter = MachineAdapter(cache := Dict[str, int]())
    adapter.install(adapter.prepare([stored]), 5)
    assert cache.copy() == {"kept": 1, "expiring": 2}
    door = adapter.extensions.locks.semaphores["door"]
    assert ({owner: grant.token for owner, grant in door.holders.items()}, list(door.waiters)) == (
        {"ann": 1},
        ["bob"],
    )
    apply(adapter, 12)
    assert cache.copy() == {"kept": 1}


@pytest.mark.parametrize("seed", range(5))
def test_skipping_the_search_for_expired_holders_changes_no_result(seed: int) -> None:
    random, quick, thorough = Random(seed), LockTable(), LockTable()
    for step in range(1500):
        name, owner, ttl = random.choice("abc"), str(random.randrange(8)), random.choice((0.5, 2.0, 9.0))
        method, *more = random.choice(
            [("acquire", ttl, True, 3)] * 2 + [("renew", ttl), ("release",), ("turn",)]
        )
        thorough.load(thorough.last_token, thorough.semaphores)
        with querying_at(step / 10):
            assert getattr(quick, method)(name, owner, *more) == getattr(thorough, method)(name, owner, *more)
        assert quick.semaphores == thorough.semaphores
        assert quick._safe_until.keys() <= quick.semaphores.keys()
