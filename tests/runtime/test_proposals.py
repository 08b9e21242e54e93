"""`Proposals` with a small model of the rest of the cluster: every caller gets the right answer.

The model chooses leaders, has the log, and may lose, delay and refuse what is sent to it, exactly as far
as Raft allows. It knows what was really appended, so it can check the answers of the callers.
"""

import asyncio
import struct
import weakref
from collections.abc import Sequence
from functools import partial
from typing import Any, cast

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from oarlock.errors import Busy, InvariantViolated, NotLeader, RequestTimeout, Stopped, UsageError
from oarlock.raft import Entry, EntryKind, Raft
from oarlock.runtime.proposals import ANY, Proposals

ORIGIN = 0xABCD
US, OTHER, NOBODY = 1, 2, 0


class World:
    """A model of the cluster, which also replaces the member's core."""

    def __init__(self, *, count_max: int = 100, bytes_max: int = 10_000, batch_bytes_max: int = 120) -> None:
        self.proposals = Proposals(
            ORIGIN, 500, count_max=count_max, bytes_max=bytes_max, batch_bytes_max=batch_bytes_max
        )
        self.id = US
        self.term = 1
        self.leader_id = OTHER
        self.busy = False
        self.committed: list[Entry] = []
        self.tail: list[tuple[int, bytes | None]] = []
        """Uncommitted entries: term and command, or None for a new leader's no-op."""
        self.sent: dict[int, tuple[int, tuple[bytes, ...]]] = {}
        """Forwarded batches that have not arrived yet: term and commands."""
        self.refusals: list[tuple[int, bool]] = []
        """Refusals that have not arrived yet."""
        self.answers: dict[bytes, list[Any]] = {}
        """The answers that each caller got, by the command's data."""
        self.doubtful: dict[bytes, tuple[int, int]] = {}
        """Commands that were sent, with their term and batch, as far as this member knows."""
        self.complaints: list[str] = []
        self.count = 0

    # What `Proposals.send` calls.

    def propose(self, commands: Sequence[bytes], now: float) -> int:
        if self.busy:
            raise Busy("full")
        self._append(commands)
        self._under_way(commands, 0)
        return 0

    def forward(self, batch: int, commands: Sequence[bytes], now: float) -> None:
        if self.leader_id == NOBODY:
            raise NotLeader
        assert batch not in self.sent
        self.sent[batch] = (self.term, tuple(commands))
        self._under_way(commands, batch)

    def _under_way(self, commands: Sequence[bytes], batch: int) -> None:
        assert len(commands) == 1 or sum(map(len, commands)) <= 120, "a batch is larger than allowed"
        self.doubtful.update((command[16:], (self.term, batch)) for command in commands)

    # What may happen.

    def add(self, timeout: float = 5.0, data: bytes = b"") -> bytes:
        self.count += 1
        data = data or b"command %d" % self.count

        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout

        def on_done(result: Any, error: BaseException | None) -> None:
            self.answers.setdefault(data, []).append(result if error is None else error)
            if isinstance(error, RequestTimeout) and loop.time() < deadline:
                self.complaints.append(f"{data!r} timed out early")
            misled = isinstance(error, RequestTimeout | Stopped) and (
                error.outcome_unknown != (data in self.doubtful)
            )
            if misled:  # what a callback raises is only reported
                self.complaints.append(f"{data!r} was told {error}")

        if not self.proposals.join(data, on_done, data, timeout, ANY):
            self.proposals.add(data, on_done, data, timeout, loop.time())
        return data

    def send(self) -> None:
        self.proposals.send(cast(Raft, self), asyncio.get_running_loop().time())

    def deliver(self, batch: int) -> None:
        """Deliver a forwarded batch to the member that its sender considered the leader."""
        term, commands = self.sent.pop(batch)
        if term != self.term or self.leader_id != OTHER:
            self.refusals.append((batch, False))
        elif self.busy:
            self.refusals.append((batch, True))
        else:
            self._append(commands)

    def refuse(self, position: int) -> None:
        """Deliver a refusal."""
        batch, busy = self.refusals.pop(position)
        for data, (_, sent_in) in list(self.doubtful.items()):
            if sent_in == batch:
                del self.doubtful[data]
        self.proposals.refused(batch, busy)

    def commit(self, count: int) -> None:
        """Commit the oldest uncommitted entries, and apply them here."""
        entries = [
            Entry(index, term, EntryKind.NOOP if data is None else EntryKind.COMMAND, data or b"")
            for index, (term, data) in enumerate(self.tail[:count], len(self.committed) + 1)
        ]
        del self.tail[:count]
        self._apply(entries)

    def elect(self, leader_id: int, survive: int) -> None:
        """Begin a new term, whose leader has the first `survive` uncommitted entries."""
        del self.tail[survive:]
        self.term += 1
        self.leader_id = leader_id
        self.tail.append((self.term, None))

    def _append(self, commands: Sequence[bytes]) -> None:
        self.tail += [(self.term, command) for command in commands]

    def _apply(self, entries: list[Entry]) -> None:
        self.committed += entries
        commands, ours = self.proposals.commands(entries)
        newest = max((entry.term for entry in entries), default=0)
        applied = {command.data for command in commands}
        assert all(command.request in (None, command.data) for command in commands)
        for data, (term, _) in list(self.doubtful.items()):
            if data in applied or term < newest:
                del self.doubtful[data]
        self.proposals.applied(ours, [b"did " + command.data for command in commands], newest)

    # What must hold.

    def applied_data(self) -> list[bytes]:
        return [entry.data[16:] for entry in self.committed if entry.kind is EntryKind.COMMAND]

    def check(self) -> None:
        assert not self.complaints
        errors = [answer for [answer, *_] in self.answers.values() if isinstance(answer, Exception)]
        assert len(set(errors)) == len(errors), "callers share an exception"
        applied = self.applied_data()
        assert len(applied) == len(set(applied)), "a command was applied twice"
        for data, answers in self.answers.items():
            assert len(answers) == 1, f"{data!r} was answered {len(answers)} times"
            [answer] = answers
            if isinstance(answer, bytes):
                assert answer == b"did " + data
                assert data in applied
            elif isinstance(answer, Busy) or not answer.outcome_unknown:
                assert data not in applied, f"{data!r} was applied, but its caller was told {answer!r}"

    def settle(self) -> None:
        """Deliver everything, in a healthy cluster."""
        self.busy = False
        while self.sent or self.refusals or self.tail or (self.proposals.queued and self.leader_id):
            self.send()
            for batch in list(self.sent):
                self.deliver(batch)
            while self.refusals:
                self.refuse(0)
            self.commit(len(self.tail))


ACTIONS = (
    "add",
    "add",
    "add several",
    "send",
    "send",
    "deliver",
    "lose",
    "refuse",
    "commit",
    "elect",
    "busy",
    "wait",
    "mute",
)


def act(world: World, action: str, number: int) -> float:
    """Take one step, if it is possible now. Return how many seconds pass."""
    batches = list(world.sent)
    if action == "add":
        world.add(timeout=1 + number % 4)
    elif action == "add several":
        for _ in range(number):
            world.add(timeout=3)
    elif action == "send":
        world.send()
    elif action == "deliver" and batches:
        world.deliver(batches[number % len(batches)])
    elif action == "lose" and batches:
        del world.sent[batches[number % len(batches)]]
    elif action == "refuse" and world.refusals:
        world.refuse(number % len(world.refusals))
    elif action == "commit":
        world.commit(number)
    elif action == "elect":
        world.elect((US, OTHER, OTHER)[number % 3], number // 3)
    elif action == "busy":
        world.busy = not world.busy
    elif action == "mute":
        world.leader_id = NOBODY if world.leader_id == OTHER else world.leader_id
    elif action == "wait":
        return number / 3
    return 0


@pytest.mark.slow
@settings(max_examples=400, deadline=None)
@given(st.lists(st.tuples(st.sampled_from(ACTIONS), st.integers(0, 8)), max_size=80), st.booleans())
async def test_in_any_schedule_each_command_is_applied_at_most_once_and_its_caller_gets_the_right_answer(
    schedule: list[tuple[str, int]], stop_early: bool
) -> None:
    world = World()
    for action, number in schedule:
        seconds = act(world, action, number)
        if seconds:
            await asyncio.sleep(seconds)
        world.check()
        assert world.proposals.count == world.count - len(world.answers)
    if stop_early:
        world.proposals.close()
    else:
        world.elect(OTHER, 3)
        world.settle()
    await asyncio.sleep(10)
    world.settle()
    world.check()
    assert len(world.answers) == world.count, "somebody was never answered"
    assert world.proposals.count == 0
    assert world.proposals.size == 0


@pytest.mark.parametrize("mishap", ["refused", "lost", "no leader", "refused and lost"])
async def test_commands_keep_their_order(mishap: str) -> None:
    world = World(batch_bytes_max=60)
    expected = [world.add() for _ in range(9)]
    if mishap == "no leader":
        world.leader_id = NOBODY
    world.send()
    if "refused" in mishap:
        world.term += 1
        for batch in reversed(list(world.sent)):
            world.deliver(batch)
            world.refuse(0)
    if "lost" in mishap:
        world.elect(US, 0)
        world.commit(1)
    world.leader_id = world.leader_id or OTHER
    world.settle()
    assert world.applied_data() == expected


@pytest.mark.parametrize("survive", range(5))
@pytest.mark.parametrize("at_once", [1, 2, 10])
async def test_only_the_lost_part_of_a_bundle_is_sent_again(survive: int, at_once: int) -> None:
    world = World()
    world.elect(US, 0)
    expected = [world.add() for _ in range(4)]
    world.send()
    expected.append(world.add())
    world.send()
    world.elect(OTHER, 1 + survive)
    foreign = [b"theirs %d" % number for number in range(3)]
    world._append([struct.pack(">QQ", ORIGIN + 1, number) + data for number, data in enumerate(foreign)])
    while world.tail:
        world.commit(at_once)
    assert list(world.answers) == expected[:survive]
    world.settle()
    world.check()
    assert world.applied_data() == [*expected[:survive], *foreign, *expected[survive:]]
    assert list(world.answers) == expected


async def test_a_command_joins_a_bundle_only_with_the_same_limits_and_before_it_is_sent() -> None:
    world = World()
    world.add(timeout=5)
    join = partial(world.proposals.join, b"x", lambda result, error: None, None)
    assert not join(4, ANY)
    assert not join(5, world.term)
    assert join(5, ANY)
    world.send()
    assert not join(5, ANY)


async def test_a_command_that_joins_late_gets_all_its_time() -> None:
    """The event loop may be blocked between two commands of one iteration."""
    world = World()
    world.leader_id = NOBODY
    world.add(timeout=5)
    await asyncio.sleep(4)
    world.add(timeout=5)
    world.send()
    await asyncio.sleep(4.5)
    assert not world.answers
    await asyncio.sleep(1)
    assert [type(answer) for [answer] in world.answers.values()] == [RequestTimeout] * 2


async def test_commands_that_a_failed_caller_adds_during_send_are_sent_once() -> None:
    world = World()
    added: list[bytes] = []

    def retry(result: Any, error: BaseException | None) -> None:
        added.extend(world.add() for _ in range(3))

    world.proposals.add(b"x", retry, None, 5, asyncio.get_running_loop().time(), only_in=world.term)
    world.elect(OTHER, 0)
    world.settle()
    assert len(added) == 3
    assert world.applied_data() == list(world.answers) == added


async def test_a_violated_invariant_in_one_callback_leaves_no_other_caller_without_an_answer() -> None:
    world = World()

    def violate(result: Any, error: BaseException | None) -> None:
        raise InvariantViolated("in a callback")

    world.proposals.add(b"x", violate, None, 5, asyncio.get_running_loop().time())
    others = [world.add(), world.add()]
    with pytest.raises(InvariantViolated):
        world.settle()
    world.proposals.close()
    assert list(world.answers) == others


async def test_each_callback_of_a_bundle_is_freed_before_the_next_one_runs() -> None:
    world = World()
    alive, counts = weakref.WeakSet(), []

    def callback():
        alive.add(on_done := lambda result, error: counts.append(len(alive)))
        return on_done

    world.proposals.add(b"x", callback(), b"x", 5, asyncio.get_running_loop().time())
    assert world.proposals.join(b"y", callback(), b"y", 5, ANY)
    assert world.proposals.join(b"z", callback(), b"z", 5, ANY)
    world.settle()
    assert counts == [3, 2, 1]


async def test_a_late_refusal_does_not_affect_a_command_that_is_queued_again() -> None:
    world = World()
    data = world.add()
    world.send()
    world.elect(OTHER, 0)
    world.commit(1)  # lost: queued again
    world.deliver(*world.sent)
    world.refuse(0)
    world.settle()
    assert world.applied_data() == [data]


async def test_commands_sent_in_a_term_are_not_repeated_when_that_terms_first_entry_is_applied() -> None:
    """This member may know the new leader and send it commands before it applies the leader's no-op."""
    world = World()
    world.elect(OTHER, 0)
    data = world.add()
    world.send()
    world.commit(1)
    assert not world.proposals.queued
    world.settle()
    assert world.applied_data() == [data]


async def test_a_late_refusal_does_not_affect_a_command_that_was_sent_again() -> None:
    world = World()
    data = world.add()
    world.send()
    [first] = world.sent
    world.elect(OTHER, 0)
    world.commit(1)  # lost: queued again
    world.send()
    world.deliver(next(batch for batch in world.sent if batch != first))
    world.deliver(first)
    world.refuse(0)
    assert not world.proposals.queued, "it would be sent a third time"
    world.settle()
    assert world.applied_data() == [data]
    assert world.answers[data] == [b"did " + data]


@pytest.mark.parametrize("sent", [True, False])
async def test_a_command_for_one_term_is_not_logged_in_a_later_one(sent: bool) -> None:
    world = World()
    world.elect(US, 0)
    answers: list[BaseException | None] = []
    now = asyncio.get_running_loop().time()
    world.proposals.add(b"x", lambda result, error: answers.append(error), None, 5, now, only_in=world.term)
    if sent:
        world.send()
        assert len(world.tail) == 2
    world.elect(OTHER, 0)
    world.settle()
    assert world.applied_data() == []
    assert [type(answer) for answer in answers] == [NotLeader]
    assert world.proposals.count == 0


async def test_a_refusal_for_an_earlier_process_is_ignored() -> None:
    world = World()
    world.add()
    world.send()
    world.proposals.refused(1, busy=False)
    world.proposals.refused(1, busy=True)
    assert not world.proposals.queued
    assert not world.answers


async def test_entries_of_other_processes_answer_no_caller_here() -> None:
    """Another member, or this one before its restart, may have used the same number."""
    world = World()
    data = world.add()
    world.send()
    foreign = struct.pack(">QQ", ORIGIN + 1, 1) + b"theirs"
    world._apply([Entry(1, 1, EntryKind.COMMAND, foreign)])
    assert not world.answers
    world.settle()
    assert world.answers == {data: [b"did " + data]}


async def test_only_commands_of_this_process_get_their_request_object() -> None:
    world = World()
    marker = object()
    world.proposals.add(b"x", lambda result, error: None, marker, 5, asyncio.get_running_loop().time())
    world.send()
    own = Entry(1, 1, EntryKind.COMMAND, world.sent[501][1][0])
    foreign = Entry(1, 1, EntryKind.COMMAND, struct.pack(">QQ", ORIGIN + 1, 1) + b"x")
    commands, ours = world.proposals.commands([Entry(1, 1, EntryKind.NOOP), foreign, own])
    assert [command.request for command in commands] == [None, marker]
    assert [command.data for command in commands] == [b"x", b"x"]
    assert ours == {1: struct.pack(">QQ", ORIGIN, 1)}


async def test_above_a_limit_the_caller_gets_busy_and_nothing_is_kept() -> None:
    world = World(count_max=3, bytes_max=1000)
    for _ in range(3):
        world.add()
    with pytest.raises(Busy):
        world.add()
    world.settle()
    assert len(world.applied_data()) == 3
    world.add()

    world = World(count_max=100, bytes_max=150)
    world.add(data=b"x" * 100)
    with pytest.raises(Busy):
        world.add(data=b"y" * 100)
    world.settle()
    world.add(data=b"y" * 100)


async def test_a_command_that_is_too_large_is_refused() -> None:
    world = World(batch_bytes_max=120)
    world.add(data=b"x" * 104)
    with pytest.raises(UsageError, match="105 bytes; the limit is 104"):
        world.add(data=b"x" * 105)


@pytest.mark.parametrize("leader_id", [US, OTHER])
async def test_a_leader_at_its_limit_makes_callers_busy(leader_id: int) -> None:
    world = World()
    world.leader_id = leader_id
    world.busy = True
    data = world.add()
    world.send()
    for batch in list(world.sent):
        world.deliver(batch)
    while world.refusals:
        world.refuse(0)
    assert isinstance(world.answers[data][0], Busy)
    world.settle()
    assert world.applied_data() == []


async def test_a_command_that_timed_out_in_the_queue_is_never_sent() -> None:
    world = World()
    world.leader_id = NOBODY
    data = world.add(timeout=1)
    await asyncio.sleep(2)
    assert world.answers[data][0].outcome_unknown is False
    world.elect(OTHER, 0)
    world.settle()
    assert world.applied_data() == []


async def test_a_caller_that_retries_within_its_timeout_callback_can_time_out_again() -> None:
    proposals = World().proposals
    errors: list[BaseException | None] = []

    def on_done(result: Any, error: BaseException | None) -> None:
        errors.append(error)
        if len(errors) < 3:
            proposals.add(b"again", on_done, None, 1.0, asyncio.get_running_loop().time())

    proposals.add(b"first", on_done, None, 1.0, asyncio.get_running_loop().time())
    await asyncio.sleep(10)
    assert [type(error) for error in errors] == [RequestTimeout] * 3


async def test_the_list_of_forwarded_batches_does_not_grow() -> None:
    world = World()
    for _ in range(1000):
        world.add()
        world.settle()
    assert len(world.proposals._batches) <= 1


async def test_the_list_of_forwarded_batches_does_not_grow_after_one_was_lost() -> None:
    world = World()
    world.add(timeout=1e9)
    world.send()
    world.sent.clear()
    for _ in range(3000):
        world.add()
        world.settle()
    assert len(world.proposals._batches) <= 1025


async def test_commands_that_timed_out_leave_the_queue_even_without_a_leader() -> None:
    """Regression test: they remained there as long as there was no leader."""
    world = World()
    world.leader_id = NOBODY
    patient = [world.add(timeout=1e9, data=b"%032d" % number) for number in range(10)]
    for _ in range(50):
        world.add(timeout=1)
        world.send()
        await asyncio.sleep(1.5)
    assert len(world.proposals.queued) <= len(patient) + 1
    world.leader_id = OTHER
    world.settle()
    assert world.applied_data() == patient


async def test_a_refused_batch_is_sent_again_only_in_a_later_term() -> None:
    """The leader of that term has stepped down, so the batch would be refused again and again."""
    world = World()
    data = world.add()
    world.send()
    [batch] = world.sent
    world.leader_id = NOBODY
    world.deliver(batch)
    world.leader_id = OTHER  # the leader that we heard last, and which has stepped down
    world.refuse(0)
    world.send()
    assert world.sent == {}
    assert world.proposals.queued
    world.elect(OTHER, 0)
    world.settle()
    assert world.applied_data() == [data]


@pytest.mark.parametrize("is_sent", [True, False])
async def test_only_a_command_that_was_sent_outlasts_its_timeout_and_only_during_its_grace(
    is_sent: bool,
) -> None:
    world, outcomes, grace = World(), [], 30.0
    proposals = Proposals(ORIGIN, 500, count_max=9, bytes_max=999, batch_bytes_max=99, grace=lambda: grace)
    began = asyncio.get_running_loop().time()
    proposals.add(b"large", lambda _, error: outcomes.append(error), None, 5.0, began)
    if is_sent:
        proposals.send(cast(Raft, world), began)
    proposals._expire(began + 34.0)
    assert len(outcomes) == (not is_sent)
    grace = 0.0
    proposals._expire(began + 34.0)
    assert [(type(each), each.outcome_unknown) for each in outcomes] == [(RequestTimeout, is_sent)]
    proposals.close()
