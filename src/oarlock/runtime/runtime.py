"""`Runtime`: runs one member of one Raft group."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from oarlock.errors import Busy, NoRoom, OarlockError, RequestError, Stopped, StorageError, UsageError
from oarlock.machine import Machine
from oarlock.raft import Config, Configuration, Member, Message, NodeId, Raft, Role
from oarlock.raft.types import NOBODY, Change, Index, Snapshot, StoredSnapshot, Term
from oarlock.runtime.addresses import Addresses
from oarlock.runtime.applier import Applier
from oarlock.runtime.changes import ChangeRequests
from oarlock.runtime.cluster_events import ClusterEvents, EventHistory
from oarlock.runtime.conditions import Conditions
from oarlock.runtime.elections import member_name
from oarlock.runtime.metrics import RuntimeMetrics
from oarlock.runtime.out_of_band import OutOfBand
from oarlock.runtime.ports import Founding, LogStorage, SnapshotStorage, Transport
from oarlock.runtime.proposals import ANY, TAG_BYTES, OnDone, Proposals, settle
from oarlock.runtime.reads import OnReady, Reads
from oarlock.runtime.ready_loop import ReadyLoop
from oarlock.runtime.recovery import InitialState, recover
from oarlock.runtime.settings import Host, MemberAttributes, RuntimeLimits, SnapshotPolicy
from oarlock.runtime.snapshot_fetcher import SnapshotFetcher
from oarlock.runtime.snapshot_writer import SnapshotWriter
from oarlock.runtime.status import Difference, MachineStatus, Status, ended, member_status

_log = logging.getLogger("oarlock.runtime")

_POLL_SECONDS = 0.005


class Runtime:
    """Runs one member: connects its consensus core to storage, transport and state machine, on asyncio.

    The caller starts the transport first, then the runtime. At the end, the caller closes the runtime first,
    then the transport, the state machine and the snapshot storage. The runtime itself loads and closes the
    log storage.

    Args:
        machine: the state machine. Its `applied_index` says which entries it already has.
        config: the core's settings. `config.id` is this member's ID. If `config.log_entries_kept` is None,
            the value follows from `policy`.
        initial: the configuration with which to found the cluster if the storage is empty. None: this member
            joins a cluster, and waits until a leader sends it the log.
        snapshots: stores the snapshots. None: this member writes and accepts none, and keeps the whole log.
        peers: members with addresses to try in addition to those in the log.
        own: the name, client URLs and priority that the configuration should have for this member.
        policy: when to write snapshots.
        group: identifies this group's messages if several groups share the transport.
        host: this process's clock, threads and randomness.
        founding: asks the other founding members whether this one may take part. None: it may at once.
        refuse_when_full: whether commands fail with `NoRoom` while the disk is full. Otherwise, they wait.

    Attributes:
        cluster_id: the ID of the cluster, for the status; 0 if it is not known.
        difference: the first difference between the replicas of the state machine, if one was found.
        machine_status: returns the versions of a program's own state machine, for the status.
        describe: adds what the member's life cycle knows to its status.
        snapshot_at_close: whether `close` writes a snapshot, so that the next start replays nothing.
    """

    def __init__(
        self,
        machine: Machine,
        *,
        config: Config,
        initial: Configuration | None,
        storage: LogStorage,
        transport: Transport,
        snapshots: SnapshotStorage | None = None,
        peers: Sequence[Member] = (),
        own: MemberAttributes | None = None,
        policy: SnapshotPolicy | None = None,
        group: int = 1,
        host: Host | None = None,
        limits: RuntimeLimits | None = None,
        founding: Founding | None = None,
        refuse_when_full: bool = False,
    ) -> None:
        self.cluster_id = 0
        self.difference: Difference | None = None
        self.machine_status: Callable[[], MachineStatus] | None = None
        self.describe: Callable[[Status], Status] = lambda status: status
        self.snapshot_at_close = False
        self._loop = loop = asyncio.get_running_loop()
        self._machine = machine
        self._config = config
        self._initial = initial
        self._storage = storage
        self._snapshot_storage = snapshots
        self._transport = transport
        self._peers = peers
        self._own = own
        self._policy = policy or SnapshotPolicy()
        self._group = group
        self._host = msgspec.structs.replace(host or Host(), wake=self._wake, fail=self._fail)
        self._clock = self._host.clock
        self._limits = limits or RuntimeLimits()
        self._founding = founding
        self._refuse_when_full = refuse_when_full
        self._leaving: asyncio.Task[None] | None = None
        # These are created by `start`, around the recovered state:
        self._ready_loop: ReadyLoop | None = None
        self._changes: ChangeRequests
        self._addresses: Addresses
        self._publishing: asyncio.Task[None] | None = None
        self._taking_seats: asyncio.Task[None] | None = None
        self._closed = False
        self.notes = OutOfBand(transport, group, config.id)
        self._conditions = Conditions()
        self.observations = RuntimeMetrics()
        """Measurements since the start, for metrics."""
        self._turning_points = ClusterEvents(config.id, lambda member_id: member_name(self.raft, member_id))
        random = self._host.random
        self._proposals = Proposals(
            random.getrandbits(64),
            random.getrandbits(48),
            count_max=self._limits.proposals_max,
            bytes_max=self._limits.proposal_bytes_max,
            batch_bytes_max=self._limits.batch_bytes_max,
        )
        self._reads = Reads(
            random.getrandbits(48), count_max=self._limits.reads_max, retry_after=config.election_timeout
        )
        self.failed: asyncio.Future[BaseException] = loop.create_future()
        """Resolves to the error if this member cannot continue. The process should then end."""
        self.removed: asyncio.Future[str] = loop.create_future()
        """Resolves when this member was removed from the cluster, to a sentence that says how it learned
        that. Close it then: a member never returns with the same ID."""
        self.configuration_observers: list[Callable[[Configuration], None]] = []
        """Called with each new configuration in effect."""

    # ── start and end ──────────────────────────────────────────────────────────────────────────────

    async def start(self) -> None:
        """Load what is stored, and take part.

        Raises:
            StorageError: the stored data cannot be used. The message names the file and the problem.
            DataLost: this member has lost its data, or has a stale copy. Nothing was applied.
            UsageError: the storage does not belong to a founding member.
        """
        snapshots = self._snapshot_storage
        start = await recover(self._storage, snapshots, self._machine, self._initial, self._host.in_thread)
        if self._closed:
            raise Stopped("the member was closed while it started")
        if snapshots is not None and not self._machine.can_snapshot:
            _log.warning("this state machine has no snapshots: the whole log is kept, also in memory")
            snapshots = None
        ready_loop = self._assemble(start, snapshots)
        del start  # the core has its own copy of the log, which becomes shorter
        log = self.raft.log
        self._turning_points.add(
            "start",
            f"started with its log up to entry {log.last_index}, of which {log.commit_index} are committed",
            self.raft.term,
        )
        self._addresses.update()
        await self._begin()
        if snapshots is not None:
            self._transport.serve_snapshots(self._group, self._snapshots.open)
        ready_loop.schedule()
        # Neither waits for the other: a name that another member has is refused for as long as that has it.
        self._taking_seats = self._loop.create_task(self._changes.take_seats())
        if self._own is not None:
            self._publishing = self._loop.create_task(self._changes.publish(self._own))

    async def _begin(self) -> None:
        """Take part, once the other members have confirmed that this one has not lost its data."""
        founding, raft = self._founding, self.raft
        if founding is None:
            self._take_part()
            return
        raft.hold_back()
        self._register(founding.heard, lambda peer: None)
        await founding.begin(
            lambda: raft.configuration,
            position=lambda: (raft.term, raft.log.last_index),
            has_leader=lambda: raft.leader_id != NOBODY,
            take_part=self._take_part,
            fail=self._fail,
            raft=raft,
        )

    def _take_part(self) -> None:
        self.raft.begin(self._clock())
        self._register(self._running().receive, self._on_lost)
        self.notes.open()
        self._wake()

    def _register(
        self, on_messages: Callable[[list[Message]], None], on_lost: Callable[[NodeId], None]
    ) -> None:
        self._transport.register(
            self._group,
            on_messages,
            on_lost=on_lost,
            on_removed=lambda peer: self._was_removed(f"{member_name(self.raft, peer)} refuses it"),
        )

    def _assemble(self, start: InitialState, snapshots: SnapshotStorage | None) -> ReadyLoop:
        """Create the core and the parts around it."""
        host, group, machine = self._host, self._group, self._machine
        kept = self._config.log_entries_kept
        if snapshots is None:
            kept = None  # a follower may need any entry
        elif kept is None:
            kept = self._policy.trailing_entries
        self._config = msgspec.structs.replace(self._config, log_entries_kept=kept)
        raft = Raft(
            self._config,
            start.hard_state,
            start.entries,
            random=host.random,
            now=self._clock(),
            applied_index=start.applied_index,
            base=start.base,
            snapshot=start.snapshot,
            configurations=start.configurations,
            trace=host.trace,
            on_turning_point=self._turning_points.traced,
        )
        self._snapshots = SnapshotWriter(
            raft,
            host,
            machine,
            snapshots,
            self._storage,
            policy=self._policy,
            stored=start.snapshot,
            observations=self.observations,
        )
        self._snapshots.recovered(start.entries, start.bytes_before, raft.applied_index)
        self._fetching = SnapshotFetcher(
            raft,
            host,
            machine,
            snapshots,
            self._transport,
            group,
            on_installed=self._snapshots.installed,
        )
        self._changes = ChangeRequests(
            raft,
            host,
            self._conditions,
            first_number=host.random.getrandbits(48),
            removed=self.removed,
            peers=self._peers,
        )
        self._addresses = Addresses(raft, self._transport, group, self._peers)
        self._transport.connection_observers.append(self._turning_points.connection)
        self._applier = applier = Applier(
            raft,
            host,
            machine,
            proposals=self._proposals,
            reads=self._reads,
            changes=self._changes,
            snapshots=self._snapshots,
            fetching=self._fetching,
            observations=self.observations,
            turning_points=self._turning_points,
            on_configuration=self._on_configuration,
            on_term=self._on_commit,
        )
        self._ready_loop = ReadyLoop(
            raft,
            host,
            storage=self._storage,
            send=partial(self._transport.send, group),
            applier=applier,
            proposals=self._proposals,
            reads=self._reads,
            changes=self._changes,
            conditions=self._conditions,
            observations=self.observations,
            turning_points=self._turning_points,
            on_configuration=self._on_configuration,
            on_failure=self._on_failure,
            on_fork=None if self._founding is None else self._founding.forked,
        )
        return self._ready_loop

    async def close(self, *, hand_over: bool = False) -> None:
        """Stop taking part. Waiting callers get `Stopped`. The stored data is kept. Idempotent.

        Args:
            hand_over: if this member leads, hand leadership over first, so that the others need not wait for
                an election timeout.
        """
        if self._closed:
            return
        if hand_over and self._ready_loop is not None and not self.failed.done():
            await self.hand_over()
        self._closed = True
        self._conditions.close()
        if self._ready_loop is not None:
            self._transport.unregister(self._group)
            self.notes.close()
            self._transport.connection_observers.remove(self._turning_points.connection)
            if self._founding is not None:
                await self._founding.close()
            await self._ready_loop.close()
            self._addresses.close()
            for task in (self._taking_seats, self._publishing):
                if task is not None:
                    task.cancel()
                    await asyncio.wait([task])
            await self._fetching.close()
            await self._write_last_snapshot()
            await self._snapshots.close()
        self._proposals.close()
        self._reads.close()
        await self._storage.close()

    async def _write_last_snapshot(self) -> None:
        sound = self.halted is None and not self.raft.unverified
        if self.snapshot_at_close and sound and not self.failed.done() and not self.removed.done():
            self._proposals.close()  # their callers need not wait for it
            self._reads.close()
            with suppress(StorageError):  # it was logged, and the log has everything
                await self._snapshot_now()

    # ── requests ───────────────────────────────────────────────────────────────────────────────────

    def propose(
        self,
        data: bytes,
        on_done: OnDone,
        request: Any = None,
        timeout: float | None = None,
        only_in: Term = ANY,
    ) -> None:
        """Replicate a command, and call back with its result. This needs neither a task nor a future.

        Args:
            data: the command, as the state machine understands it.
            on_done: called once, perhaps before this method returns. It gets ``(result, None)`` when the
                command is durable on a majority and applied here, or ``(None, error)``: `RequestTimeout`,
                `Busy`, `OutcomeUnknown`, `Stopped`, `UsageError` for a command that is too large, or an error
                from the state machine.
            request: passed to this member's state machine together with the data: see `Command.request`.
            timeout: seconds; None for the default.
            only_in: a term in which this member leads. The command is not repeated in a later term, but fails
                with `NotLeader`.
        """
        seconds = self._limits.request_timeout if timeout is None else timeout  # `_seconds`, without a call
        try:
            if not self._closed and self._proposals.join(data, on_done, request, seconds, only_in):
                return  # the rest was done for the first proposal of its bundle
            if self._refuse_when_full and self._storage.blocked:
                raise NoRoom("the disk of this member is full")
            ready_loop = self._running()
            self.check_state()
            raft = ready_loop.raft
            lag = raft.log.commit_index - raft.applied_index
            if lag > self._limits.apply_lag_max:
                raise Busy(f"this member has yet to apply {lag} entries: retry later, or ask another member")
            self._proposals.add(data, on_done, request, seconds, self._loop.time(), only_in)
        except (RequestError, UsageError) as error:
            on_done(None, error)
        else:
            ready_loop.schedule()

    def read_barrier(
        self, on_ready: OnReady, timeout: float | None = None, max_staleness: float = 0.0
    ) -> None:
        """Call back when the local state includes everything that was committed before this call (6.4).

        Args:
            on_ready: called once: with None when the state may be read, within this very call, or with the
                error, such as `Busy` or `Stopped`. It may be called before this method returns.
            timeout: seconds; None for the default.
            max_staleness: seconds. Commands that were committed within this time before the call may be
                missing. So a recent confirmation can serve again, without asking the leader. The time counts
                from when that confirmation was requested, by this member's own clock, so it does not depend
                on the network or on other clocks. Commands that were answered on this member are always
                included.
        """
        try:
            ready_loop = self._running()
            self.check_state()
            if not (max_staleness > 0.0 and self._clock() - self._reads.fresh_at <= max_staleness):
                self._reads.add(on_ready, self._seconds(timeout), self._loop.time())
                return ready_loop.schedule()
        except RequestError as error:
            return on_ready(error)
        on_ready(None)

    async def submit(
        self, data: bytes, request: Any = None, timeout: float | None = None, only_in: Term = ANY
    ) -> Any:
        """Replicate a command, and return its result or raise its error: `propose` as a coroutine."""
        future: asyncio.Future[Any] = self._loop.create_future()
        self.propose(data, partial(settle, future), request, timeout, only_in)
        return await future

    async def barrier(self, timeout: float | None = None, max_staleness: float = 0.0) -> None:
        """Wait until the local state is recent enough: `read_barrier` as a coroutine."""
        future: asyncio.Future[None] = self._loop.create_future()
        self.read_barrier(partial(settle, future, None), timeout, max_staleness)
        await future

    async def until(self, condition: Callable[[], bool]) -> None:
        """Wait, however long, until a condition holds that depends only on the state of this member.

        Raises:
            Stopped: the member stops, or was removed.
        """
        self._running()
        await self._conditions.until(lambda: condition() or self.removed.done(), None)
        if self.removed.done():
            raise Stopped("this member was removed from the cluster")

    def append(self, data: bytes) -> Index:
        """Append a command to the leader's log at once, without a caller. Raises `NotLeader` or `Busy`."""
        self._running().schedule()
        return self.raft.propose([bytes(TAG_BYTES) + data], self._clock())

    # ── the state ──────────────────────────────────────────────────────────────────────────────────

    async def write_snapshot(self) -> StoredSnapshot:
        """Return a durable snapshot of all that is applied. Raises `StorageError` or `Stopped`."""
        self._running()
        return await self._snapshot_now()

    async def _snapshot_now(self) -> StoredSnapshot:
        snapshots, index = self._snapshots, self.applied_index
        await self._snapshot_written()
        snapshots.take()
        await self._snapshot_written()
        if snapshots.newest is None or snapshots.newest.snapshot.index < index:
            raise StorageError("cannot write a snapshot now: the member's log says why")
        return snapshots.newest

    async def _snapshot_written(self) -> None:
        while self._snapshots.writing:  # noqa: ASYNC110 - at the end, no ready loop checks conditions
            await asyncio.sleep(_POLL_SECONDS)

    def describe_applied(self) -> Snapshot:
        """Return the description of a snapshot of the current state, for a copy outside the storage."""
        snapshots = self.raft.snapshots
        describing, snapshot = snapshots.describing, snapshots.describe(self.applied_index)
        snapshots.describing = describing
        return snapshot

    def halt(self, error: OarlockError) -> None:
        """Apply and answer nothing until a snapshot replaces the state: see `oarlock.runtime.applier`."""
        self._applier.halt(error)

    def check_state(self) -> None:
        """Raise `Stopped` or `Busy` if this member is halted, so that its state must not be read."""
        if self._applier.halted is not None:
            raise self._applier.refusal()

    def replace_state(self, source: NodeId, stored: StoredSnapshot) -> bool:
        """Let a halted member fetch another one's snapshot. Return False if it cannot be used now."""
        return self._applier.replace_state(source, stored)

    def fail(self, error: BaseException) -> None:
        """Stop this member, because it cannot continue."""
        self._fail(error)

    # ── membership and leadership ──────────────────────────────────────────────────────────────────

    async def change_membership(self, change: Change, timeout: float | None = None) -> Configuration:
        """Change the cluster's members (chapter 4). Any member accepts this, and asks the leader.

        Returns:
            The committed configuration with the change. New members start as learners. The leader promotes
            them when they have caught up, except for `change.learners`.

        Raises:
            ChangeRefused: the change breaks a rule, which `.reason` names. Nothing was changed. If another
                change is in progress, this method waits instead.
            RequestTimeout: the change is not complete. `outcome_unknown` says whether it may still happen.
            Stopped: the member is not running.
        """
        self._running()
        return await self._changes.change(change, self._seconds(timeout))

    async def transfer_leadership(self, target: NodeId = NOBODY, timeout: float | None = None) -> NodeId:
        """Transfer this member's leadership (3.10), and return the new leader.

        Args:
            target: the new leader; 0 for the member that can take over soonest.

        Returns:
            The new leader, which is usually, but not certainly, the target.

        Raises:
            NotLeader: this member does not lead.
            ChangeRefused: no member can take over (`NO_TARGET`), or the target did not take over in time and
                this member remains the leader (`ABORTED`).
            RequestTimeout: this member no longer leads, and does not know the new leader.
            Stopped: the member is not running.
        """
        self._running()
        return await self._changes.transfer(target, self._seconds(timeout), self._disconnected())

    async def hand_over(self, timeout: float | None = None) -> NodeId:
        """If this member leads, let the most up-to-date other member lead. Call this before stopping.

        Args:
            timeout: seconds; None for two election timeouts. Without a possible successor, this returns at
                once.

        Returns:
            The new leader; 0 if this member did not lead, or no member took over.
        """
        seconds = 2 * self._config.election_timeout if timeout is None else timeout
        if self._ready_loop is None:
            return NOBODY
        return await self._changes.hand_over(seconds, self._disconnected)

    # ── for the services on top of a member ────────────────────────────────────────────────────────

    def doubt_state(self, in_doubt: bool) -> None:
        """Say whether this member's state may be wrong. Then others get no snapshot of it, if possible."""
        self.raft.set_unverified(in_doubt)

    def leave(self, error: OarlockError) -> None:
        """Stop this member because of an error, after another one has taken over its leadership."""

        async def leave() -> None:
            try:
                await self.hand_over()
            finally:
                self._fail(error)

        self._leaving = self._leaving or self._loop.create_task(leave())

    def run_beside(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run a background task. If it fails, the member stops."""

        def ended(task: asyncio.Task[None]) -> None:
            if not task.cancelled() and (error := task.exception()) is not None:
                _log.error("this member stops: its background work failed", exc_info=error)
                self._on_failure(error)

        task = self._loop.create_task(work)
        task.add_done_callback(ended)
        return task

    # ── callbacks ──────────────────────────────────────────────────────────────────────────────────

    def _seconds(self, timeout: float | None) -> float:
        return self._limits.request_timeout if timeout is None else timeout

    def _running(self) -> ReadyLoop:
        if self._ready_loop is None or self._closed:
            raise Stopped("the member is not running")
        if self.failed.done():
            raise Stopped(f"the member stopped: {self.failed.result()}")
        return self._ready_loop

    def _wake(self) -> None:
        if self._ready_loop is not None:
            self._ready_loop.schedule()

    def _fail(self, error: BaseException) -> None:
        if self._ready_loop is not None:
            self._ready_loop.fail(error)

    def _on_lost(self, peer: NodeId) -> None:
        """Handle the end of a peer's process. If it led, the election need not wait for a timeout."""
        self.raft.peer_lost(peer, self._clock())
        self._wake()

    def _on_commit(self) -> None:
        if self._founding is not None:
            self._founding.committed()

    def _on_configuration(self) -> None:
        self._addresses.update()
        self._on_commit()
        for observer in self.configuration_observers:
            observer(self.raft.configuration)
        if self.raft.removed:
            self._was_removed("the log says so")
        elif (
            self._taking_seats is not None
            and self._taking_seats.done()
            and self._changes.seats_to_take() is not None
        ):
            self._taking_seats = self._loop.create_task(self._changes.take_seats())

    def _was_removed(self, how: str) -> None:
        if not self.removed.done():
            _log.warning("this member was removed from the cluster: %s", how)
            self._turning_points.add("configuration", f"was removed from the cluster: {how}")
            self.removed.set_result(how)
            self._conditions.check()

    def _on_failure(self, error: BaseException) -> None:
        if not self.failed.done():
            self.failed.set_result(error)
        self._proposals.close()
        self._reads.close()
        self._conditions.close()

    # ── status ────────────────────────────────────────────────────────────────────────────────────────────

    def status(self) -> Status:
        """Return how this member sees itself and the others. Raises `Stopped` before `start`."""
        raft = self.raft
        status = member_status(
            raft,
            now=self._clock(),
            observations=self.observations,
            snapshots=self._snapshots,
            fetching=self._fetching,
            connections=self._transport.peer_status(),
            oldest_write=None if self._ready_loop is None else self._ready_loop.oldest_write,
            storage=self._storage,
            proposals=self._proposals,
            reads=self._reads,
            removed=self.removed.done(),
            cluster_id=self.cluster_id,
            difference=self.difference,
            machine=None if self.machine_status is None else self.machine_status(),
        )
        status = self.describe(status)
        failure = self._failure()
        return ended(status, failure) if failure else status

    def _failure(self) -> str:
        """Return why this member has stopped, or ""."""
        if self._closed:
            return "it was closed"
        if not self.failed.done() or self.failed.cancelled():
            return ""
        error = self.failed.result()
        return str(error) if isinstance(error, OarlockError) else f"{type(error).__name__}, see its log"

    def turning_points(self, since: str = "") -> EventHistory:
        """Return the turning points that this member remembers, or only those since a `EventHistory.mark`."""
        return self._turning_points.since(since)

    @property
    def raft(self) -> Raft:
        """The core, for reading only. Raises `Stopped` before `start`."""
        if self._ready_loop is None:
            raise Stopped("the member was not started")
        return self._ready_loop.raft

    @property
    def node_id(self) -> NodeId:
        return self._config.id

    @property
    def term(self) -> Term:
        # Every answer asks for it, so a started member skips the property `raft`.
        return (self._ready_loop or self).raft.term

    @property
    def role(self) -> Role:
        return self.raft.role

    def leads(self, term: Term) -> bool:
        """Whether this member leads in this term, and is not about to lose or hand over its leadership."""
        return self.raft.term == term and self.raft.leads(self._clock())

    def _disconnected(self) -> list[NodeId]:
        """Return the members without a connection. The core notices them only after an election timeout."""
        return [peer for peer, status in self._transport.peer_status().items() if not status.connected]

    def is_connected(self, member: NodeId) -> bool:
        """Return whether there is a connection to another member."""
        status = self._transport.peer_status().get(member)
        return status is not None and status.connected

    @property
    def others(self) -> list[NodeId]:
        """The other members, including learners."""
        return [member for member in self.raft.configuration.ids if member != self._config.id]

    @property
    def halted(self) -> OarlockError | None:
        """Why this member applies nothing although it runs, or None."""
        return None if self._ready_loop is None else self._applier.halted

    @property
    def fetching(self) -> bool:
        """Whether a snapshot is being fetched."""
        return self._fetching.offer is not None

    @property
    def all_renew_unlogged(self) -> bool:
        """Whether all other members are connected, and renew leases without the log."""
        status, own = self._transport.peer_status(), self._config.id
        return all(
            member == own or (member in status and getattr(status[member], "unlogged_renewals", False))
            for member in self.raft.configuration.ids
        )

    @property
    def leader_id(self) -> NodeId:
        """The leader as far as this member knows, or 0."""
        return self.raft.leader_id

    @property
    def commit_index(self) -> Index:
        return self.raft.commit_index

    @property
    def applied_index(self) -> Index:
        return self.raft.applied_index

    @property
    def cluster_time(self) -> int:
        """The cluster's clock in milliseconds: about the time that the next command will get."""
        return self.raft.clock.read(self._clock())

    @property
    def configuration(self) -> Configuration:
        """The configuration in effect, which may still be reverted."""
        return self.raft.configuration

    @property
    def configuration_index(self) -> Index:
        return self.raft.configuration_index

    @property
    def committed_configuration(self) -> Configuration:
        """The last committed configuration."""
        return self.raft.committed_configuration
