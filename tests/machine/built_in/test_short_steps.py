"""No batch, query or capture works in proportion to the items that fall due or are removed together.

Work is counted in executed lines and in freed objects, so the speed of the machine does not matter.
"""

import gc
import sys
from collections.abc import Callable
from contextlib import closing
from random import Random
from typing import Any

import msgspec
import pytest

from oarlock.batteries import Counter, Dict, List, Parts, Queue, Set
from oarlock.library.consistency.extension_checksums import extension_sums
from oarlock.library.named.state.structures import Structures
from oarlock.machine import Command, StateMachine, command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.clock import QueryClock

MANY = 20_000
KEYS = [f"key {number}" for number in range(MANY)]
LINES_MAX = FREED_MAX = MANY * 3 // 4


class Member:
    """A state machine whose cleanup takes steps of 100 items."""

    def __init__(self, machine: StateMachine) -> None:
        self.machine: Any = machine
        self.adapter, self.milliseconds = MachineAdapter(machine), 0
        self.adapter.extensions.enable(2)
        self.adapter.extensions.cleanup.step = 100

    def apply(self, *calls: tuple[Any, ...]) -> Any:
        first = self.adapter.applied_index + 1
        commands = [
            Command(index, 1, msgspec.msgpack.encode((name, arguments)), True, self.milliseconds)
            for index, (name, *arguments) in enumerate(calls, first)
        ]
        results = self.adapter.apply(commands, commands[-1].index)
        assert not [each for each in results if isinstance(each, Exception)]
        return results[-1]

    def call(self, *call: Any) -> Any:
        return briefly(lambda: self.apply(call))

    def ask(self, query: Callable[..., Any], *arguments: Any) -> Any:
        return briefly(lambda: self.adapter.read(lambda: query(*arguments), QueryClock(self.adapter.time)))

    def clean_up(self) -> int:
        """Finish the cleanup, and return how many blocks of memory it has freed."""
        before, cleanup = sys.getallocatedblocks(), self.adapter.extensions.cleanup
        while cleanup.pending:
            briefly(cleanup.run)
        return before - sys.getallocatedblocks()


def briefly(step: Callable[[], Any]) -> Any:
    """Run a step, and fail if it executes many lines or frees many objects."""
    lines = 0

    def count(*_: object) -> Any:
        nonlocal lines
        lines += 1
        return count

    tracer, blocks = sys.gettrace(), sys.getallocatedblocks()
    sys.settrace(count)
    try:
        result = step()
    finally:
        sys.settrace(tracer)
    assert lines < LINES_MAX
    assert blocks - sys.getallocatedblocks() < FREED_MAX
    return result


@pytest.fixture(autouse=True)
def _without_collections():
    """Keep the garbage of other tests out of the counts."""
    gc.disable()
    yield
    gc.enable()


class Cache(Parts):
    def __init__(self) -> None:
        self.pages = Dict[str, int]()
        self.hits = Counter[str]()
        self.seen = Set[str]()
        self.log = List[str]()
        self.jobs = Queue[str]()

    @command
    def fill(self, part: str) -> None:
        add = {
            "pages": lambda key: self.pages.set(key, 1, 5.0),
            "hits": lambda key: self.hits.add(key, 1, 5.0),
            "seen": self.seen.add,
            "log": self.log.append,
            "jobs": self.jobs.put,
        }[part]
        for key in KEYS:
            add(key)


@pytest.mark.sampled(1)
@pytest.mark.slow
@pytest.mark.parametrize(("part", "write"), [("pages", "pages.set"), ("hits", "hits.add")])
def test_the_keys_of_a_part_expire_together(part, write):
    member = Member(Cache())
    member.apply(("fill", part), (write, "stays", 2))
    battery = getattr(member.machine, part)
    briefly(lambda: extension_sums(member.adapter))
    member.milliseconds = 5000
    member.call(write, KEYS[0], 3)
    assert member.ask(battery.size) == 2
    assert list(member.ask(battery.copy).items()) == [("stays", 2), (KEYS[0], 3)]
    assert member.ask(list, battery) == ["stays", KEYS[0]]
    briefly(member.adapter.capture).close()
    assert member.clean_up() > MANY
    assert type(getattr(battery, battery.__oarlock_table__)) is dict


@pytest.mark.slow
def test_the_keys_of_a_named_structure_expire_together():
    member = Member(Structures())
    member.apply(*(("counter_add", "hits", key, 1, 5.0 - number / 1e9) for number, key in enumerate(KEYS)))
    member.milliseconds = 5000
    assert member.call("counter_add", "hits", KEYS[7], 1, 5.0) == 1
    [info] = member.ask(member.machine.structures)
    assert (info.size, info.bytes) == (1, 200 + len(KEYS[7]))
    with closing(member.adapter.capture()) as capture:
        assert b"".join(capture.chunks())
    member.call("counter_add", "hits", KEYS[8], 1, 5.0)
    assert member.clean_up() > MANY


def test_many_structures_share_the_keys_that_one_batch_removes():
    member = Member(Structures())
    member.apply(*(("counter_add", str(number % 20), key, 1, 5.0) for number, key in enumerate(KEYS[:2000])))
    member.milliseconds = 5000
    assert member.call("counter_add", "0", "new") == 1
    assert sum(each.size for each in member.ask(member.machine.structures)) == 1


@pytest.mark.slow
def test_renewed_keys_leave_nothing_to_skip():
    member = Member(Cache())
    member.apply(("pages.set", "first", 1, 1.0), ("fill", "pages"))
    member.milliseconds = 500
    member.apply(("fill", "pages"))
    member.milliseconds = 1000
    assert member.call("pages.pop", "first") is None


@pytest.mark.slow
def test_the_removal_keeps_up_with_any_load():
    member = Member(Cache())
    for turn in range(20):
        member.milliseconds += 1000
        member.apply(*(("hits.add", f"{turn} {key}", 1, 0.5) for key in KEYS[:500]))
    assert not member.adapter.extensions.cleanup.pending


@pytest.mark.sampled(2)
@pytest.mark.slow
@pytest.mark.parametrize("during_snapshot", [False, True])
@pytest.mark.parametrize("part", ["pages", "hits", "seen", "log", "jobs"])
def test_clear_frees_a_battery_in_steps(part, during_snapshot):
    member, twin = Member(Cache()), MachineAdapter(Cache())
    member.apply(("fill", part))
    with closing(member.adapter.capture()) as capture:
        if not during_snapshot:
            capture.close()
        member.call(f"{part}.clear")
        assert len(getattr(member.machine, part)) == 0
        if during_snapshot:
            member.call("seen.add", "later")
            twin.install(twin.prepare(capture.chunks()), 1)
            assert len(getattr(twin.machine, part)) == MANY
    assert member.clean_up() > MANY // 2


@pytest.mark.slow
def test_delete_frees_a_structure_in_steps():
    member = Member(Structures())
    member.apply(*(("dict_set", "pages", key, b"page", 5.0) for key in KEYS))
    assert member.call("delete", "pages")
    assert member.clean_up() > MANY


@pytest.mark.slow
@pytest.mark.parametrize("waits_for", ["delay", "task"])
def test_the_items_of_a_queue_become_available_together(waits_for):
    member, delay = Member(Structures()), 5.0 * (waits_for == "delay")
    member.apply(*(("queue_put", "jobs", b"job", -(number == 12_345), delay) for number in range(MANY)))
    if waits_for == "task":
        member.apply(*[("queue_get", "jobs", 5.0)] * MANY)
    assert member.ask(member.machine.queue_waiting, "jobs") == 0
    member.milliseconds = 5000
    member.call("limit", 2**30)
    assert member.ask(member.machine.queue_waiting, "jobs") == MANY
    task = member.call("queue_get", "jobs")
    assert member.machine.__oarlock_named__("jobs")._tasks[task.token].priority == -1
    assert not member.call("queue_done", "jobs", MANY)
    [info] = member.ask(member.machine.structures)
    assert (info.waiting, info.in_progress) == (MANY - 1, 1)


@pytest.mark.slow
def test_a_batch_of_gets_does_not_update_all_items_whose_delays_ended_in_another_order():
    member, random = Member(Structures()), Random(0)
    member.apply(*(("queue_put", "jobs", b"job", 0, random.uniform(1, 5)) for _ in range(MANY)))
    member.milliseconds = 5000
    assert briefly(lambda: member.apply(*[("queue_get", "jobs")] * 10)).token == 10


@pytest.mark.sampled(1)
@pytest.mark.slow
@pytest.mark.parametrize(("method", "left"), [("queue_retry_dead", MANY), ("queue_clear_dead", 0)])
def test_dead_letters_are_retried_or_cleared_together(method, left):
    member = Member(Structures())
    turns = (
        (("queue_put", "jobs", b"job"), ("queue_get", "jobs"), ("queue_bury", "jobs", token))
        for token in range(1, MANY + 1)
    )
    member.apply(*(call for turn in turns for call in turn))
    assert len(member.ask(member.machine.queue_dead_letters, "jobs", 5)) == 5
    assert member.call(method, "jobs") == MANY
    [info] = member.ask(member.machine.structures)
    assert (info.size, info.waiting, info.dead_letters, info.bytes) == (left, left, 0, left * 211)
    member.clean_up()
