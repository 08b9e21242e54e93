"""Batteries are encoded in slices, while commands continue to change them."""

import random
from collections.abc import Callable
from copy import deepcopy
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from typing import Any

import msgspec
import pytest

from oarlock.batteries import Counter, Dict, List, Parts, Queue, Set
from oarlock.batteries.battery import unshared
from oarlock.library.consistency.replay_check import state_sums
from oarlock.machine import CaptureFailed, at
from oarlock.machine.adapter import MachineAdapter


class Depot(Parts):
    def __init__(self) -> None:
        self.by_name = Dict[int, list[int]]()
        self.in_order = List[list[int]]()
        self.jobs = Queue[list[int]]()
        self.seen = Set[int]()
        self.counts = Counter[int]()


def take(depot: Depot, number: int) -> None:
    if task := depot.jobs.get(0.5):
        task.item.append(number)
        [depot.jobs.done, depot.jobs.extend, depot.jobs.give_back, bool][number % 4](task.token)


CHANGES: list[Callable[[Depot, int], Any]] = [
    lambda depot, n: depot.by_name.setdefault(n, []).append(n),
    lambda depot, n: depot.by_name.get(n, []).append(n),
    lambda depot, n: depot.by_name.pop(n, []).append(n),
    lambda depot, n: depot.by_name.set(n, [n]),
    lambda depot, n: depot.by_name.update({n: [], n + 1: [n]}),
    lambda depot, n: depot.by_name.replace(n, [n], None),
    lambda depot, n: n == 0 and depot.by_name.clear(),
    lambda depot, n: n == 1 and depot.by_name.restore(deepcopy(depot.by_name.snapshot())),
    lambda depot, n: [each.append(n) for _, each in depot.by_name.items()],
    lambda depot, n: [each.append(n) for each in depot.by_name.copy().values()],
    lambda depot, n: depot.in_order.insert(n - 10, [n]),
    lambda depot, n: depot.in_order.extend([[n], [n]]),
    lambda depot, n: depot.in_order and depot.in_order[n % len(depot.in_order)].append(n),
    lambda depot, n: depot.in_order and depot.in_order.pop(n % len(depot.in_order)).append(n),
    lambda depot, n: [n] in depot.in_order and depot.in_order.remove([n]),
    lambda depot, n: [each.append(n) for each in depot.in_order.copy(n)],
    lambda depot, n: n > 17 and [each.append(n) for each in depot.in_order],
    lambda depot, n: depot.jobs.put([n]),
    take,
    lambda depot, n: depot.seen.add(n) or depot.seen.discard(n),
    lambda depot, n: depot.counts.add(n, n - 10),
]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_neither_a_capture_nor_the_commands_notice_each_other(seed: int) -> None:
    dice = random.Random(seed)
    adapter, undisturbed = MachineAdapter(depot := Depot()), Depot()
    captures = []
    for step in range(400):
        if dice.random() < 0.05:
            captures.append((adapter.capture(), msgspec.msgpack.encode([1, 0, [], undisturbed.snapshot()])))
        if captures and dice.random() < 0.04:
            capture, expected = captures.pop(0)
            assert b"".join(capture.chunks()) == expected
            capture.close()
        change, number = dice.choice(CHANGES), dice.randrange(20)
        with at(step / 10):
            change(depot, number)
            change(undisturbed, number)
    assert depot.snapshot() == undisturbed.snapshot()


@pytest.mark.slow
def test_a_large_battery_is_never_encoded_at_once() -> None:
    adapter = MachineAdapter(texts := Dict[int, str]())
    texts.update({number: f"{number:1000}" for number in range(70_000)})
    capture = adapter.capture()
    texts.clear()
    chunks = list(capture.chunks())
    assert max(map(len, chunks)) < 300_000
    adapter.install(adapter.prepare(chunks), 1)
    assert len(texts) == 70_000


def test_slices_keep_time_zones() -> None:
    adapter = MachineAdapter(dates := List[datetime]())
    dates.extend([datetime(2030, 1, 1, tzinfo=timezone(timedelta(hours=2)))] * 10)
    before = state_sums(adapter)
    adapter.install(adapter.prepare(adapter.capture().chunks()), 1)
    assert {each.utcoffset() for each in dates} == {timedelta(hours=2)}
    assert state_sums(adapter) == before


def test_an_item_that_was_changed_in_place_is_read_back() -> None:
    adapter = MachineAdapter(depot := Depot())
    depot.by_name.setdefault(1, []).append(1.5)
    with pytest.raises(CaptureFailed, match=r"part by_name.*Expected `int`, got `float`"):
        list(adapter.capture().chunks())


def test_clearing_a_dict_during_an_iteration_fails_as_for_any_dict() -> None:
    adapter = MachineAdapter(numbers := Dict[int, int]())
    numbers.update({1: 1, 2: 2})
    capture, keys = adapter.capture(), iter(numbers)
    numbers.clear()
    with pytest.raises(RuntimeError, match="changed size"):
        next(keys)
    assert adapter.prepare(capture.chunks()).state.items == [(1, 1), (2, 2)]


@dataclass
class Box:
    content: Any


@dataclass(slots=True)
class Slotted:
    content: Any


@dataclass
class Counted:
    content: int

    def __deepcopy__(self, memo: Any) -> Counted:
        return Counted(self.content + 1)


@pytest.mark.parametrize("item", [Box(1), Box([1]), Slotted([1]), Counted(1)])
def test_an_item_that_a_snapshot_reads_is_copied_as_deepcopy_would(item: Any) -> None:
    copy = unshared(item)
    assert copy == deepcopy(item)
    assert copy is not item
    assert (copy.content is item.content) == (item == Box(1))
