"""The order in which the ready loop stores, sends and applies, with a real core and recorded calls."""

import asyncio
import math
import random
from collections.abc import AsyncGenerator, Callable, Iterable, Sequence
from functools import partial
from typing import Any, ClassVar

import pytest

from oarlock import crc32c
from oarlock.errors import Busy, DiskFailure, InvariantViolated
from oarlock.machine import Command, TakesLong
from oarlock.raft import (
    Config,
    Configuration,
    Entry,
    EntryKind,
    HardState,
    Member,
    Message,
    Raft,
    Role,
    bootstrap,
)
from oarlock.raft.membership import encode_configuration
from oarlock.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    PreVote,
    PreVoteReply,
    Propose,
    ProposeReply,
    ReadIndex,
    ReadIndexReply,
    RequestVote,
    RequestVoteReply,
)
from oarlock.raft.types import CompactedPrefix, Recovered, Snapshot
from oarlock.runtime.applier import Applier
from oarlock.runtime.changes import ChangeRequests
from oarlock.runtime.cluster_events import ClusterEvents
from oarlock.runtime.conditions import ConditionWaiters
from oarlock.runtime.metrics import RuntimeMetrics
from oarlock.runtime.owner import Owner, Services
from oarlock.runtime.proposals import ANY, Proposals
from oarlock.runtime.reads import Reads
from oarlock.runtime.ready_loop import ReadyLoop
from oarlock.runtime.settings import Host, SnapshotPolicy
from oarlock.runtime.snapshot_fetcher import SnapshotFetcher
from oarlock.runtime.snapshot_writer import SnapshotWriter
from oarlock.runtime.status import DiskStatus, member_status
from oarlock.storage import MemorySnapshots
from oarlock.transport import PeerStatus
from tests.runtime.cluster import at_once
from tests.runtime.virtual_time import until

US, LEADER, OTHER = 1, 2, 3
GROUP = 7
SNAPSHOT = b"the state"


class Bench:
    """Member 1 of three. This object is its storage, its transport and its state machine."""

    def __init__(self) -> None:
        members = tuple(Member(id_, f"m{id_}") for id_ in (US, LEADER, OTHER))
        hard_state, entries = bootstrap(Configuration((US, LEADER, OTHER), members=members))
        loop = asyncio.get_running_loop()
        config = Config(id=US, election_timeout=1.0, heartbeat_interval=0.1)
        self.raft = Raft(config, hard_state, entries, random=random.Random(1), now=loop.time())
        self.proposals = Proposals(5, 5, count_max=10, bytes_max=1000, batch_bytes_max=1000)
        self.reads = Reads(5, count_max=10, retry_after=1.0)
        self.failures: list[BaseException] = []
        self.events: list[str] = []
        """Calls of storage, transport and state machine that concern snapshots."""
        self.ready_loop: ReadyLoop
        self.configurations: list[int] = []
        self.conditions = ConditionWaiters()
        host = Host(
            in_thread=at_once,
            wake=lambda: self.ready_loop.schedule(),
            fail=lambda error: self.ready_loop.fail(error),
        )
        self.snapshot_storage = MemorySnapshots()
        observations, turning_points = RuntimeMetrics(), ClusterEvents(US, str)
        snapshots = SnapshotWriter(
            self.raft,
            host,
            self,  # type: ignore[arg-type]
            self.snapshot_storage,
            self,
            policy=SnapshotPolicy(),
            newest=None,
            same_code=None,
            observations=observations,
        )
        fetching = SnapshotFetcher(
            self.raft,
            host,
            self,  # type: ignore[arg-type]
            self.snapshot_storage,
            self,
            GROUP,
            on_installed=snapshots.installed,
            unload=None,
        )
        changes = ChangeRequests(
            self.raft, host, self.conditions, number=5, removed=loop.create_future(), owner=Owner()
        )

        def on_configuration() -> None:
            self.configurations.append(self.raft.configuration_index)

        applier = Applier(
            self.raft,
            host,
            self,  # type: ignore[arg-type]  # `close` is the storage's; neither is called here
            proposals=self.proposals,
            reads=self.reads,
            changes=changes,
            snapshots=snapshots,
            fetching=fetching,
            observations=observations,
            events=turning_points,
            on_configuration=on_configuration,
            on_term=lambda: None,
            standby=None,
            database=None,
        )
        self.ready_loop = ReadyLoop(
            self.raft,
            host,
            storage=self,
            send=partial(self.send, GROUP),
            applier=applier,
            proposals=self.proposals,
            reads=self.reads,
            changes=changes,
            conditions=self.conditions,
            observations=observations,
            events=turning_points,
            on_configuration=on_configuration,
            services=Services(),
            on_failure=self.failures.append,
        )
        self.sent: list[Message] = []
        self.storing: list[
            tuple[HardState | None, Sequence[Entry], Callable[[BaseException | None], None]]
        ] = []
        self.stores = 0
        self.applied: list[bytes] = []
        self.trouble: Exception | None = None
        """The exception that the state machine raises."""
        self.at_work: asyncio.Future[None] | None = None
        """If set, the next batch takes the state machine until this is done."""
        self.storage_trouble: Exception | None = None
        self.ready_loop.schedule()

    # Storage.

    size = 0
    bytes_max = math.inf
    full = lacks_snapshot_space = awaits_snapshot = blocked = False

    def load(self) -> Recovered:
        raise AssertionError("the loop does not load")

    def append(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        on_durable: Callable[[BaseException | None], None],
        base: CompactedPrefix | None = None,
    ) -> None:
        if self.storage_trouble is not None:
            raise self.storage_trouble
        self.stores += 1
        self.events.append(f"store {len(entries)} behind {base}")
        self.storing.append((hard_state, entries, on_durable))

    def compact(self, index: int) -> None: ...

    async def close(self) -> None: ...

    # Transport.

    connection_observers: ClassVar[list[Callable[[int, bool, str], None]]] = []

    def send(self, group: int, messages: Iterable[Message]) -> None:
        assert group == GROUP
        self.sent += messages

    def register(self, group: int, on_messages: Callable[[list[Message]], None], **_: Any) -> None: ...

    def set_removed(self, group: int, removed: Iterable[int]) -> None: ...

    def serve_snapshots(self, group: int, open_snapshot: Any) -> None: ...

    async def fetch_snapshot(self, group: int, source: int, index: int, offset: int) -> AsyncGenerator[bytes]:
        self.events.append(f"fetch {index} from {source}")
        yield SNAPSHOT[offset:]

    def unregister(self, group: int) -> None: ...

    def peer_status(self) -> dict[int, PeerStatus]:
        return {}

    def set_members(self, group: int, members: Iterable[Member]) -> None: ...

    async def start(self) -> None: ...

    # Machine.

    applied_index = 0
    can_snapshot = True

    def apply(self, commands: Sequence[Command], applied_index: int) -> list[Any]:
        if self.trouble is not None:
            raise self.trouble
        if self.at_work is not None:
            self.at_work, at_work = None, self.at_work

            async def beside(in_thread: object) -> list[Any]:
                await at_work
                return self.apply(commands, applied_index)

            raise TakesLong(beside)
        self.applied += [command.data for command in commands]
        return [None for _ in commands]

    def prepare(self, chunks: Iterable[bytes]) -> bytes:
        return b"".join(chunks)

    def install(self, prepared: bytes, applied_index: int) -> None:
        self.events.append(f"install {prepared!r} as of {applied_index}")

    # What a test does.

    async def receive(self, *messages: Message) -> list[Message]:
        """Deliver messages, let the loop run, and return what it sent."""
        self.ready_loop.receive(list(messages))
        return await self.run()

    async def run(self) -> list[Message]:
        self.sent.clear()
        for _ in range(8):
            await asyncio.sleep(0)
        return list(self.sent)

    async def durable(self, error: BaseException | None = None) -> list[Message]:
        """Complete the oldest write, and return what was sent."""
        _, _, on_durable = self.storing.pop(0)
        self.sent.clear()
        on_durable(error)
        return list(self.sent) + await self.run()


def append(*terms: int, previous: tuple[int, int] = (1, 1), commit: int = 1, round: int = 1) -> AppendEntries:
    """Return the leader's message with commands of these terms after `previous`."""
    entries = tuple(
        Entry(index, term, EntryKind.COMMAND, b"t" * 16 + b"%d" % index)
        for index, term in enumerate(terms, previous[0] + 1)
    )
    return AppendEntries(2, LEADER, US, *previous, commit, entries, round)


def acknowledged(messages: list[Message]) -> list[int]:
    """Return the indexes that were acknowledged, without the first entry, which existed from the start."""
    replies = [message for message in messages if isinstance(message, AppendEntriesReply)]
    return [reply.match_index for reply in replies if reply.match_index > 1]


async def test_entries_are_acknowledged_only_when_they_are_durable() -> None:
    bench = Bench()
    assert await bench.receive(append(2, 2)) == []
    assert acknowledged(await bench.durable()) == [3]


async def test_a_disk_hangs_only_if_it_finishes_nothing_although_it_has_space() -> None:
    bench = Bench()

    def disk() -> DiskStatus:
        return member_status(bench.ready_loop, asyncio.get_running_loop().time(), {}, removed=False).disk

    await bench.receive(append(2))
    for index in (2, 3, 4):
        await bench.receive(append(2, previous=(index, 2)))
    for _ in range(3):
        await asyncio.sleep(2.5)
        assert (disk().stalled, disk().hangs_for) == (True, 0)
        await bench.durable()
    await asyncio.sleep(4)
    assert disk().hangs_for == pytest.approx(4)
    bench.blocked = True
    assert not disk().hangs_for


async def test_a_vote_is_sent_only_when_it_is_durable() -> None:
    bench = Bench()
    assert await bench.receive(RequestVote(5, OTHER, US, 9, 4)) == []
    [(hard_state, _, _)] = bench.storing
    assert hard_state is not None
    assert (hard_state.term, hard_state.voted_for) == (5, OTHER)
    [vote] = await bench.durable()
    assert isinstance(vote, RequestVoteReply)
    assert vote.granted


async def test_only_the_answers_of_voters_are_remembered() -> None:
    """Anybody can connect, with a new ID each time, so nothing of a caller may stay in memory."""
    bench = Bench()
    await bench.receive(*(PreVoteReply(1, sender, US, False, "no") for sender in (LEADER, 98, 99)))
    assert list(bench.ready_loop.observations.votes) == [LEADER]


async def test_a_promise_without_anything_to_store_waits_for_earlier_writes() -> None:
    """The entries arrive again while they are being written, so they must not be acknowledged yet."""
    bench = Bench()
    await bench.receive(append(2))
    assert await bench.receive(append(2, round=2)) == []
    assert bench.stores == 1
    assert acknowledged(await bench.durable()) == [2, 2]


async def test_each_promise_waits_for_its_own_write() -> None:
    bench = Bench()
    await bench.receive(append(2))
    await bench.receive(append(2, previous=(2, 2)))
    await bench.receive(append(2, previous=(2, 2), round=2))
    assert bench.stores == 2
    assert acknowledged(await bench.durable()) == [2]
    assert acknowledged(await bench.durable()) == [3, 3]


async def test_a_leader_replicates_while_its_own_disk_writes() -> None:
    bench = Bench()
    await lead(bench)
    bench.proposals.add(b"x", lambda result, error: None, None, 5, asyncio.get_running_loop().time())
    bench.ready_loop.schedule()
    sent = await bench.run()
    assert [len(message.entries) for message in sent if isinstance(message, AppendEntries)] == [1, 1]
    assert len(bench.storing) == 1


@pytest.mark.parametrize(
    ("callers", "is_committed", "batches"),
    [(3, False, [1, 1, 1]), (6, True, [1, 1, 1, 3]), (6, False, [1, 1, 1, 3])],
)
async def test_the_commands_of_many_callers_wait_briefly_for_the_previous_commit(
    callers: int, is_committed: bool, batches: list[int]
) -> None:
    bench, clock = Bench(), asyncio.get_running_loop().time
    await lead(bench)
    began = clock()
    for _ in range(callers):
        bench.proposals.add(b"x", lambda result, error: None, None, 5, clock())
        bench.ready_loop.schedule()
        await bench.run()
    assert len(bench.storing) == 3
    if is_committed:
        await bench.receive(*(AppendEntriesReply(2, peer, US, True, 5, 1) for peer in (LEADER, OTHER)))
        assert clock() == began
    else:
        await asyncio.sleep(0.006)
    assert [len(entries) for _, entries, _ in bench.storing] == batches


async def propose(bench: Bench, count: int) -> None:
    """Propose commands as `Runtime.propose` does, which leaves the ready loop alone after a `join`."""
    for _ in range(count):
        if not bench.proposals.join(b"x", lambda result, error: None, None, 5, ANY):
            bench.proposals.add(b"x", lambda result, error: None, None, 5, asyncio.get_running_loop().time())
            bench.ready_loop.schedule()
    await bench.run()


async def commit_batches(bench: Bench, sizes: Sequence[int], seconds: float) -> None:
    """Lead, and commit one batch after the other, each of which takes some seconds."""
    await lead(bench)
    for size in sizes:
        await propose(bench, size)
        await asyncio.sleep(seconds)
        await bench.durable()
        await bench.receive(AppendEntriesReply(2, LEADER, US, True, bench.raft.log.last_index, 1))
    assert len(bench.applied) == sum(sizes)


async def test_under_a_steady_load_a_batch_waits_for_all_callers_of_the_previous_one() -> None:
    bench, clock = Bench(), asyncio.get_running_loop().time
    await commit_batches(bench, [6, 6], 0.001)
    began = clock()
    for _ in range(6):
        assert not bench.storing
        await propose(bench, 1)
    assert [len(entries) for _, entries, _ in bench.storing] == [6]
    assert clock() == began


@pytest.mark.parametrize(("commit_seconds", "wait_seconds"), [(0.001, 0.002), (0.05, 0.005)])
async def test_the_wait_for_callers_that_stay_away_is_short(commit_seconds, wait_seconds) -> None:
    bench = Bench()
    await commit_batches(bench, [6, 6], commit_seconds)
    await propose(bench, 1)
    await asyncio.sleep(0.9 * wait_seconds)
    assert not bench.storing
    await asyncio.sleep(0.2 * wait_seconds)
    assert len(bench.storing) == 1


@pytest.mark.parametrize("sizes", [[6], [5, 6], [6, 6, 7], [3, 3]])
async def test_a_command_does_not_wait_for_others_after_varying_or_tiny_batches(sizes) -> None:
    bench = Bench()
    await commit_batches(bench, sizes, 0.001)
    await propose(bench, 1)
    assert len(bench.storing) == 1


async def lead(bench: Bench) -> None:
    """Let the member win an election and commit its no-op."""
    await bench.run()
    await asyncio.sleep(bench.raft.deadline - asyncio.get_running_loop().time())
    sent = await bench.run()
    assert sent
    assert all(isinstance(message, PreVote) for message in sent)
    assert await bench.receive(PreVoteReply(2, LEADER, US, True)) == []
    requests = await bench.durable()
    assert all(isinstance(message, RequestVote) for message in requests)
    await bench.receive(RequestVoteReply(2, LEADER, US, True))
    await bench.durable()
    await bench.receive(*(AppendEntriesReply(2, peer, US, True, 2, 1) for peer in (LEADER, OTHER)))
    assert bench.raft.commit_index == 2


async def test_a_candidate_requests_votes_only_when_its_own_is_durable() -> None:
    await lead(Bench())


async def test_committed_entries_are_applied_once_in_order_and_only_when_durable_here() -> None:
    bench = Bench()
    await bench.receive(append(2, 2, commit=3))
    assert bench.applied == []
    await bench.durable()
    assert bench.applied == [b"2", b"3"]
    await bench.receive(append(2, 2, commit=3, round=2), append(2, previous=(3, 2), commit=4, round=3))
    await bench.durable()
    assert bench.applied == [b"2", b"3", b"4"]


async def test_a_write_for_which_only_an_acknowledgement_waits_does_not_run_the_loop() -> None:
    bench = Bench()
    await bench.receive(append(2))
    runs = []
    bench.ready_loop.services.is_watched = lambda: runs.append(None) or True
    assert acknowledged(await bench.durable()) == [2]
    assert not runs
    await bench.receive(append(2, previous=(2, 2)))
    assert runs


async def test_a_condition_is_checked_after_a_write_that_leaves_the_core_idle() -> None:
    bench = Bench()
    await bench.receive(append(2))
    waiting = asyncio.create_task(bench.conditions.until(lambda: bench.raft.log.stored_index == 2, None))
    await bench.run()
    assert not waiting.done()
    await bench.durable()
    assert waiting.done()


async def test_messages_of_one_iteration_are_stored_and_answered_together() -> None:
    bench = Bench()
    await bench.receive(*(append(2, previous=(index, min(index, 2))) for index in range(1, 9)))
    assert bench.stores == 1
    assert acknowledged(await bench.durable())[-1] == 9


async def test_an_invalid_message_is_dropped_and_the_others_are_handled(
    caplog: pytest.LogCaptureFixture,
) -> None:
    bench = Bench()
    nonsense = AppendEntries(2, LEADER, US, 1, 1, 1, (Entry(9, 2),), 1)
    await bench.receive(nonsense, append(2))
    assert acknowledged(await bench.durable()) == [2]
    assert not bench.failures
    assert "dropped an invalid message" in caplog.text


async def test_a_refused_batch_is_answered_or_sent_again_in_a_later_term() -> None:
    bench = Bench()
    await bench.receive(append(2))
    await bench.durable()
    errors: list[BaseException | None] = []
    now = asyncio.get_running_loop().time()
    bench.proposals.add(b"x", lambda result, error: errors.append(error), None, 60, now)
    bench.ready_loop.schedule()
    [first] = await bench.run()
    assert isinstance(first, Propose)
    assert await bench.receive(ProposeReply(2, LEADER, US, first.batch)) == []
    await bench.receive(AppendEntries(3, OTHER, US, 2, 2, 1, (), 1))
    again = next(message for message in await bench.durable() if isinstance(message, Propose))
    assert (again.term, again.to) == (3, OTHER)
    assert again.commands == first.commands
    assert await bench.receive(ProposeReply(3, OTHER, US, again.batch, busy=True)) == []
    assert [type(error) for error in errors] == [Busy]


def install_snapshot(index: int, term: int, round: int = 1) -> InstallSnapshot:
    members = tuple(Member(id_, f"m{id_}") for id_ in (US, LEADER, OTHER))
    snapshot = Snapshot(index, term, Configuration((US, LEADER, OTHER), members=members), 1)
    checksum = crc32c.value(SNAPSHOT)
    return InstallSnapshot(2, LEADER, US, snapshot, len(SNAPSHOT), checksum, round)


async def until_seen(bench: Bench, event: str) -> None:
    await until(lambda: any(event in seen for seen in bench.events))


async def test_an_offered_snapshot_is_made_durable_then_installed_then_acknowledged() -> None:
    bench = Bench()
    await bench.receive(install_snapshot(50, 2))
    await bench.durable()  # the term
    bench.events.clear()
    bench.sent.clear()
    await until_seen(bench, "install")
    assert bench.events == [
        "fetch 50 from 2",
        "store 0 behind CompactedPrefix(index=50, term=2)",
        "install b'the state' as of 50",
    ]
    assert bench.snapshot_storage.load() is not None, "durable before anything else"
    assert bench.raft.applied_index == 50
    assert not [message for message in bench.sent if getattr(message, "match_index", 0) == 50]
    promises = await bench.durable()
    assert [message.match_index for message in promises if isinstance(message, InstallSnapshotReply)] == [50]
    await bench.receive(append(2, previous=(50, 2), commit=51))
    await bench.durable()
    assert bench.applied == [b"51"]


async def test_callers_are_answered_when_a_snapshot_replaces_the_entries_they_wait_for() -> None:
    bench = Bench()
    now = asyncio.get_running_loop().time()
    await bench.receive(append(2))
    answers: list[Any] = []
    bench.proposals.add(b"x", lambda result, error: answers.append(error), None, 60, now)
    bench.reads.add(answers.append, 60, now)
    bench.ready_loop.schedule()
    await bench.run()
    sent = await bench.durable()
    [question] = [message for message in sent if isinstance(message, ReadIndex)]
    await bench.receive(ReadIndexReply(2, LEADER, US, question.context, 40))
    assert answers == []
    await bench.receive(install_snapshot(50, 2))
    await until_seen(bench, "install")
    assert sorted(map(str, answers)) == ["None", "a snapshot may include the command"]


async def test_a_new_configuration_is_reported_when_it_is_appended_and_when_it_is_committed() -> None:
    bench = Bench()
    await bench.receive(append(2))
    bench.configurations.clear()
    members = tuple(Member(id_, f"m{id_}") for id_ in (US, LEADER))
    entry = Entry(
        3, 2, EntryKind.CONFIGURATION, encode_configuration(Configuration((US, LEADER), members=members))
    )
    await bench.receive(AppendEntries(2, LEADER, US, 2, 2, 1, (entry,), 2))
    assert bench.configurations == [3], "in effect when it is appended"
    await bench.durable()
    await bench.durable()
    await bench.receive(AppendEntries(2, LEADER, US, 3, 2, 3, (), 3))
    assert bench.configurations == [3, 3], "and again when it is committed"


async def test_a_read_that_the_leader_cannot_confirm_is_sent_to_the_next_leader_at_once() -> None:
    bench = Bench()
    await bench.receive(append(2))
    await bench.durable()
    answers: list[BaseException | None] = []
    bench.reads.add(answers.append, 60, asyncio.get_running_loop().time())
    bench.ready_loop.schedule()
    [first] = await bench.run()
    assert isinstance(first, ReadIndex)
    assert await bench.receive(ReadIndexReply(2, LEADER, US, first.context, 0)) == []
    await bench.receive(AppendEntries(3, OTHER, US, 2, 2, 1, (), 1))
    again = next(message for message in await bench.durable() if isinstance(message, ReadIndex))
    assert (again.term, again.to) == (3, OTHER)
    await bench.receive(ReadIndexReply(3, OTHER, US, again.context, 2))
    assert answers == []
    await bench.receive(AppendEntries(3, OTHER, US, 2, 2, 2, (), 2))
    assert answers == [None]


class TestStandstill:
    """The process was suspended, and its timers fire before its sockets are read."""

    def stand_still(self, bench: Bench, seconds: float, *unread: Message) -> None:
        loop: Any = asyncio.get_running_loop()
        loop.stand_still(seconds)
        bench.ready_loop.schedule()  # as after a long batch
        loop.call_soon(loop.call_soon, bench.ready_loop.receive, list(unread))

    async def test_a_follower_reads_its_leaders_messages_before_it_gives_up_on_it(self) -> None:
        bench = Bench()
        await bench.receive(append(2))
        await bench.durable()
        self.stand_still(bench, 10.0, append(previous=(2, 2), round=2))
        assert not [message for message in await bench.run() if isinstance(message, PreVote)]
        assert bench.raft.leader_id == LEADER

    async def test_a_leader_reads_its_followers_messages_before_it_steps_down(self) -> None:
        bench = Bench()
        await lead(bench)
        self.stand_still(bench, 10.0, AppendEntriesReply(2, LEADER, US, True, 2, 1))
        assert [message for message in await bench.run() if isinstance(message, AppendEntries)]
        assert bench.raft.role is Role.LEADER

    async def test_a_member_without_messages_to_read_acts_at_once(self) -> None:
        bench = Bench()
        await bench.receive(append(2))
        await bench.durable()
        self.stand_still(bench, 10.0)
        now = asyncio.get_running_loop().time()
        assert [type(message) for message in await bench.run()] == [PreVote, PreVote]
        assert asyncio.get_running_loop().time() == now


class TestWhatTakesLong:
    """A batch that takes long is applied in a worker thread, while the member continues."""

    async def test_later_entries_are_accepted_and_wait(self) -> None:
        bench = Bench()
        bench.at_work = at_work = asyncio.get_running_loop().create_future()
        await bench.receive(append(2, 2, commit=2))
        await bench.durable()
        assert bench.applied == []
        await bench.receive(append(2, previous=(3, 2), commit=4, round=2))
        assert acknowledged(await bench.durable()) == [4]
        assert bench.raft.commit_index == 4
        assert (bench.applied, bench.raft.applied_index) == ([], 0)
        at_work.set_result(None)
        await bench.run()
        assert bench.applied == [b"2", b"3", b"4"]
        assert bench.raft.applied_index == 4

    async def test_a_read_waits_for_it(self) -> None:
        bench = Bench()
        bench.at_work = at_work = asyncio.get_running_loop().create_future()
        await bench.receive(append(2, commit=2))
        await bench.durable()
        answers: list[BaseException | None] = []
        bench.reads.add(answers.append, 60, asyncio.get_running_loop().time())
        bench.ready_loop.schedule()
        [question] = await bench.run()
        assert isinstance(question, ReadIndex)
        await bench.receive(ReadIndexReply(2, LEADER, US, question.context, 2))
        assert answers == []
        at_work.set_result(None)
        await bench.run()
        assert answers == [None]

    async def test_a_snapshot_is_installed_after_it(self) -> None:
        bench = Bench()
        bench.at_work = at_work = asyncio.get_running_loop().create_future()
        await bench.receive(append(2, commit=2))
        await bench.durable()
        await bench.receive(install_snapshot(50, 2))
        await asyncio.sleep(1)
        assert bench.events[-1] == "store 1 behind None"
        at_work.set_result(None)
        await until_seen(bench, "install")
        assert bench.applied == [b"2"]
        assert bench.raft.applied_index == 50

    async def test_closing_waits_for_it_but_no_caller_gets_its_results(self) -> None:
        bench = Bench()
        bench.at_work = at_work = asyncio.get_running_loop().create_future()
        await bench.receive(append(2, commit=2))
        await bench.durable()
        closing = asyncio.create_task(bench.ready_loop.close())
        await bench.run()
        assert not closing.done()
        at_work.set_result(None)
        await closing
        assert bench.raft.applied_index == 0

    async def test_its_failure_stops_the_member(self) -> None:
        bench = Bench()
        bench.at_work = at_work = asyncio.get_running_loop().create_future()
        await bench.receive(append(2, commit=2))
        await bench.durable()
        failure = DiskFailure("broken")
        at_work.set_exception(failure)
        await bench.run()
        assert bench.failures == [failure]


class TestFailure:
    """After a failure, nothing is sent, stored, applied or answered, whatever arrives."""

    async def silence(self, bench: Bench) -> None:
        """Check that the member does nothing, with all kinds of input, for a long time."""
        applied, stores = list(bench.applied), bench.stores
        bench.trouble = bench.storage_trouble = None
        sent = await bench.receive(append(2, 2, 2, commit=4, round=5), RequestVote(9, OTHER, US, 9, 8))
        bench.ready_loop.schedule()
        while bench.storing:
            sent += await bench.durable()
        bench.sent.clear()
        await asyncio.sleep(30)
        await asyncio.sleep(30)
        bench.ready_loop.schedule()
        await asyncio.sleep(1)
        assert sent == []
        assert bench.sent == []
        assert bench.applied == applied
        assert bench.stores == stores

    async def test_after_a_failed_write(self) -> None:
        bench = Bench()
        await bench.receive(append(2, commit=2))
        await bench.receive(append(2, previous=(2, 2)))
        failure = DiskFailure("broken")
        assert await bench.durable(failure) == []
        assert bench.failures == [failure]
        await self.silence(bench)
        assert bench.failures == [failure]

    async def test_after_a_failure_of_the_state_machine(self) -> None:
        bench = Bench()
        await bench.receive(append(2))
        await bench.durable()
        bench.trouble = MemoryError()
        await bench.receive(append(previous=(2, 2), commit=2, round=2))
        assert bench.failures == [bench.trouble]
        await self.silence(bench)

    async def test_after_an_exception_of_the_storage(self) -> None:
        bench = Bench()
        bench.storage_trouble = InvariantViolated("queue")
        await bench.receive(append(2))
        assert bench.failures == [bench.storage_trouble]
        await self.silence(bench)

    async def test_after_an_exception_of_the_core(self) -> None:
        bench = Bench()
        await bench.receive(append(2))
        await bench.receive(AppendEntries(2, LEADER, OTHER, 1, 1, 1))  # delivered to the wrong member
        [failure] = bench.failures
        assert isinstance(failure, InvariantViolated)
        await self.silence(bench)

    async def test_after_too_few_results_of_the_state_machine(self) -> None:
        bench = Bench()
        bench.apply = lambda commands, applied_index: []  # type: ignore[method-assign]
        await bench.receive(append(2, commit=2))
        await bench.durable()
        [failure] = bench.failures
        assert "one result per command" in str(failure)


async def test_a_stopped_loop_does_nothing_more() -> None:
    bench = Bench()
    await bench.receive(append(2, commit=2))
    bench.ready_loop.stop()
    assert await bench.durable() == []
    await asyncio.sleep(30)
    assert bench.sent == []
    assert bench.applied == []
    assert bench.failures == []
