"""`Runtime`: runs one member of one Raft group."""

import asyncio
import logging
import math
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import Any

import msgspec

from oarlock.errors import Busy, OarlockError, OutOfSpace, RequestError, Stopped, UsageError
from oarlock.machine.ports import Machine
from oarlock.raft import Config, Configuration, Member, Message, NodeId, Raft, Role
from oarlock.raft.types import NOBODY, Change, Index, Snapshot, StoredSnapshot, Term
from oarlock.runtime.abilities import Abilities
from oarlock.runtime.addresses import PeerAddresses
from oarlock.runtime.applier import Applier, StandsBy
from oarlock.runtime.apply_pace import ApplyPace
from oarlock.runtime.changes import ChangeRequests
from oarlock.runtime.cluster_events import ClusterEvents, EventHistory
from oarlock.runtime.conditions import ConditionWaiters
from oarlock.runtime.failure_detector import FailureDetector
from oarlock.runtime.handovers import Departure, Handovers
from oarlock.runtime.last_snapshot import LastSnapshot
from oarlock.runtime.leader_changes import member_name
from oarlock.runtime.leader_jobs import LeaderJobs, follow_priorities
from oarlock.runtime.metrics import RuntimeMetrics
from oarlock.runtime.out_of_band import OutOfBandChannel
from oarlock.runtime.own_entry import OwnEntry
from oarlock.runtime.owner import Owner
from oarlock.runtime.ports import LogStorage, SnapshotStorage, Transport, VettingCheck
from oarlock.runtime.proposals import ANY, TAG_BYTES, OnDone, OnFinished, Proposals, settle
from oarlock.runtime.reads import OnReady, Reads
from oarlock.runtime.ready_loop import ReadyLoop
from oarlock.runtime.recovery import InitialState, prepare, recover
from oarlock.runtime.reporter import Reporter
from oarlock.runtime.sequencing import Sequencer
from oarlock.runtime.settings import Host, MemberAttributes, RuntimeLimits, SnapshotPolicy
from oarlock.runtime.snapshot_fetcher import SnapshotFetcher
from oarlock.runtime.snapshot_writer import SnapshotWriter
from oarlock.runtime.startup import Startup, Step
from oarlock.runtime.status import Difference, Status
from oarlock.slots import Slotted

_log = logging.getLogger("oarlock.runtime")

_OWN_COMMAND_BYTES = 1024
"""A member's own commands are shorter. A client's large command may come without a `request`."""


class Runtime(metaclass=Slotted):
    """Runs one member: connects its consensus core to storage, transport and state machine, on asyncio.

    The caller starts the transport first, then the runtime. On shutdown, the caller closes the runtime first,
    then the transport, the state machine and the snapshot storage. The runtime itself loads and closes the
    log storage.

    Args:
        machine: the state machine. `machine.applied_index` is the last entry that the state machine has
            applied.
        abilities: what the state machine offers beyond that.
        owner: answers the runtime's questions about the member's life cycle and its services.
        config: the core's settings. `config.id` is this member's ID. If `config.log_entries_kept` is None,
            its value is derived from the snapshot policy.
        initial: the configuration with which to bootstrap the cluster if the storage is empty. If `initial`
            is None, this member joins an existing cluster, and waits until a leader sends it the log.
        snapshots: stores the snapshots. If `snapshots` is None, this member neither writes nor accepts
            snapshots, and keeps the whole log.
        peers: members with addresses to try in addition to those in the log.
        settled: the addresses in the previous start's `peers` that announced no move; None if unknown.
        own: the name, client URLs and priority that the configuration should have for this member.
        policy: when to write snapshots.
        group: identifies this group's messages if several groups share the transport.
        host: this process's clock, threads and randomness.
        vetting: decides when this member may participate. Without one, the member participates immediately.
        refuse_when_full: whether commands fail with `OutOfSpace` while the disk is full, or wait.
        backlog_seconds: how long a command may outlast its timeout while a slow link is making progress. This
            is for timeouts that the caller cannot choose.

    Attributes:
        cluster_id: see `Owner`.
        reporter: assembles the status.
        startup: the conditions that finish the start of this member, and make it healthy.
        jobs: the work that the application does as the leader, which stops before a planned handover.
        own_entry: keeps this member's entry in the configuration up to date. It is set by `start`.
        departure: what is known about this member's coming stop.
        sequencer: runs the commands while this member leads, if the state is a database. `start` sets it.
        has_requests: whether this member was given a client's command since its start.
    """

    def __init__(
        self,
        machine: Machine,
        *,
        abilities: Abilities,
        owner: Owner,
        config: Config,
        initial: Configuration | None,
        storage: LogStorage,
        transport: Transport,
        snapshots: SnapshotStorage | None = None,
        peers: Sequence[Member] = (),
        settled: tuple[str, ...] | None = None,
        own: MemberAttributes | None = None,
        policy: SnapshotPolicy | None = None,
        group: int = 1,
        host: Host | None = None,
        limits: RuntimeLimits | None = None,
        vetting: VettingCheck | None = None,
        refuse_when_full: bool = False,
        backlog_seconds: float = 0.0,
    ) -> None:
        self.owner, services = owner, owner.services
        self.cluster_id = owner.cluster_id
        self._difference: Difference | None = None
        self.startup = startup = Startup()
        startup.require(Step.CATCH_UP, lambda: math.isfinite(self._reads.fresh_at) or self._reads.has_had_log)
        startup.require(Step.PUBLISH, lambda: self.own_entry.unpublished is None)
        startup.require(Step.MOVE, lambda: not self._addresses.moved)
        startup.require_for_health(Step.PROMOTION, lambda: self.own_entry.role_problem())
        self.departure = Departure()
        self.has_requests = self._snapshot_at_close = False
        self._paused, self._paused_until = "", 0.0
        self._loop = loop = asyncio.get_running_loop()
        self._machine, self._abilities = machine, abilities
        database = abilities.database
        keeper = None if database is None else database.keeper
        self._last_snapshot = LastSnapshot(
            keeper, lambda: (self.cluster_id, self.node_id), self._differs_from_all
        )
        self._config = config
        self._initial = initial
        self._storage = storage
        self._snapshot_storage = snapshots
        self._transport = transport
        # A custom transport need not report progress.
        self._progress_observers: list[Callable[[NodeId], None]] = getattr(
            transport, "progress_observers", []
        )
        self._peers, self._settled = peers, settled
        self._own = own
        self._policy = policy or SnapshotPolicy()
        self._group = group
        self._host = msgspec.structs.replace(host or Host(), wake=self._wake, fail=self.fail)
        self._clock = self._host.clock
        self.pace = ApplyPace(self._clock, services)
        self.in_thread = self._host.in_thread
        self.limits = limits or RuntimeLimits()
        self._vetting = vetting
        self._refuse_when_full = refuse_when_full
        self._leaving: asyncio.Task[None] | None = None
        # These are created by `start`, around the recovered state:
        self._ready_loop: ReadyLoop | None = None
        self.sequencer: Sequencer | None = None
        self._changes: ChangeRequests
        self._handovers: Handovers
        self._addresses: PeerAddresses
        self.own_entry: OwnEntry
        self._updating_entry: asyncio.Task[None] | None = None
        self._following_priorities: asyncio.Task[None] | None = None
        self._failure_detector: FailureDetector | None = None
        self._closed = False
        self.out_of_band = OutOfBandChannel(transport, group, config.id)
        self._conditions = ConditionWaiters()
        self.jobs = LeaderJobs(self._conditions, on_first=self._follow_priorities)
        self.observations = RuntimeMetrics()
        """Measurements since the start, for metrics."""
        self._events = ClusterEvents(config.id, lambda member_id: member_name(self.raft, member_id))
        self.random = random = self._host.random
        self._proposals = Proposals(
            random.getrandbits(64),
            random.getrandbits(48),
            count_max=self.limits.proposals_max,
            bytes_max=self.limits.proposal_bytes_max,
            batch_bytes_max=self.limits.batch_bytes_max,
            grace=lambda: backlog_seconds if self.has_backlog else 0.0,
            on_overdue=services.on_overdue,
            keeps_order=abilities.standby is not None,
            is_left_to_caller=services.is_left_to_caller,
            ended_with_transfer=lambda term: self.raft.ended_with_transfer(term),
            was_interrupted=self._was_interrupted,
            is_urgent=None if database is None else database.may_overtake,
            explain=lambda: owner.explain_timeout() or services.explain_wait(),
            wake=self._wake,
        )
        self._reads = Reads(
            random.getrandbits(48), count_max=self.limits.reads_max, retry_after=config.election_timeout
        )
        self.failed: asyncio.Future[BaseException] = loop.create_future()
        """Resolves to the error if this member cannot continue.

        The process should exit when this future resolves.
        """
        self.removed: asyncio.Future[str] = loop.create_future()
        """Resolves when this member is removed from the cluster, with a description of how the removal was
        detected. After the removal, the caller should close the runtime, because a removed ID can never
        rejoin."""
        self.configuration_observers: list[Callable[[Configuration], None]] = []
        """Called whenever a new configuration takes effect."""
        self.reporter = Reporter(transport, self._clock, startup, owner, self.failed, self.removed)

    # ---- Start and shutdown

    async def start(self) -> None:
        """Load the stored state, and start participating.

        Raises:
            StorageError: the stored data cannot be used. The message names the file and the problem.
            DataLost: this member has lost its data, or has a stale data directory. Nothing was applied.
            UsageError: the storage does not belong to an initial member.
        """
        snapshots = self._snapshot_storage
        is_kept = self._last_snapshot.claim if self._last_snapshot.has_kept_copy else None
        start = await recover(
            self._storage, snapshots, self._machine, self._abilities, self._initial, self.in_thread, is_kept
        )
        if self._closed:
            raise Stopped("the member was closed while it was starting")
        if snapshots is not None and not self._machine.can_snapshot:
            _log.warning(
                "this state machine does not support snapshots: the whole log is kept on disk and in memory"
            )
            snapshots = None
        ready_loop = self._assemble(start, snapshots)
        if self._last_snapshot.is_state_kept and start.snapshot is not None:
            self._snapshots.check_data(start.snapshot)
            self._last_snapshot.verify_state(self.in_thread, self.fail)
        if start.unreadable is not None:
            self.halt(start.unreadable)
        del start  # the core has its own copy of the log, and trims it
        log = self.raft.log
        text = f"started with its log up to entry {log.last_index}, of which {log.commit_index} are committed"
        self._events.add("start", text, self.raft.term)
        self._addresses.update()
        await self._begin()
        if snapshots is not None:
            self._transport.serve_snapshots(self._group, self._snapshots.open)
        ready_loop.schedule()
        self._updating_entry = self.spawn(self.own_entry.run())

    async def _begin(self) -> None:
        """Start participating once the peers have confirmed that this member has not lost its data."""
        vetting, raft = self._vetting, self.raft
        if vetting is None:
            self._participate()
            return
        raft.hold_back()
        self._register(vetting.heard, lambda peer: None)
        await vetting.begin(
            lambda: raft.configuration,
            position=lambda: (raft.term, raft.log.last_index),
            has_leader=lambda: raft.leader_id != NOBODY,
            take_part=self._participate,
            fail=self.fail,
            raft=raft,
        )

    def _participate(self) -> None:
        self.raft.begin(self._clock())
        self._register(self._running().receive, self._on_lost)
        self._progress_observers.append(self._on_progress)
        if self._config.pause_tolerance and self._failure_detector is None:
            probe = getattr(self._transport, "probe", lambda peer: False)
            self._failure_detector = FailureDetector(self.raft, self._clock, probe)
        self.out_of_band.open()
        self._wake()

    def _register(
        self, on_messages: Callable[[list[Message]], None], on_lost: Callable[[NodeId], None]
    ) -> None:
        def on_removed(peer: NodeId) -> None:
            self._was_removed(f"{member_name(self.raft, peer)} rejected its connection")

        self._transport.register(self._group, on_messages, on_lost=on_lost, on_removed=on_removed)

    def _assemble(self, start: InitialState, snapshots: SnapshotStorage | None) -> ReadyLoop:
        """Create the consensus core and the components that drive it."""
        host, group, machine, abilities = self._host, self._group, self._machine, self._abilities
        standby, kept = abilities.standby, self._config.log_entries_kept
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
            on_turning_point=self._events.traced,
            unrepeatable_index=self.owner.services.unrepeatable_index,
            may_write_snapshot=None if standby is None else lambda: standby.may_snapshot,
        )
        self._snapshots = SnapshotWriter(
            raft,
            host,
            machine,
            snapshots,
            self._storage,
            policy=self._policy,
            newest=start.snapshot,
            same_code=abilities.same_code,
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
            self._snapshots.installed,
            abilities.unload,
        )
        number = host.random.getrandbits(48)
        self._changes = ChangeRequests(raft, host, self._conditions, number, self.removed, self.owner)
        self._handovers = Handovers(raft, host, self._transport, self._conditions, self._changes, self.jobs)
        self._addresses = PeerAddresses(raft, self._transport, group, self._peers, self._settled)
        self.own_entry = OwnEntry(
            raft, self._changes, self._addresses, self._peers, self._own, self.is_connected, self.owner
        )
        self._transport.connection_observers.append(self._events.connection)
        database = abilities.database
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
            events=self._events,
            on_configuration=self._on_configuration,
            on_term=self._tell_vetting_of_commit,
            pace=None if standby is None else self.pace,
            standby=standby,
            database=database,
        )
        if database is not None:
            self.sequencer = database.make_sequencer(
                raft, host, applier, self.out_of_band, self.limits.command_timeout, self.leave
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
            events=self._events,
            services=self.owner.services,
            on_configuration=self._on_configuration,
            on_failure=self._on_failure,
            sequencer=self.sequencer,
            on_fork=None if self._vetting is None else self._vetting.forked,
        )
        return self._ready_loop

    async def close(self) -> None:
        """Stop the member. Pending requests fail with `Stopped`. The stored data is kept. Idempotent."""
        if self._closed:
            return
        self._closed = True
        self._conditions.close()
        if self._ready_loop is not None:
            is_active = self.sequencer is not None and self.sequencer.is_active
            draining = self.sequencer if self._snapshot_at_close and is_active else None
            try:
                await self._stop_participating(draining)
            finally:  # The caller may lose its patience.
                self._ready_loop.stop()
            await self._ready_loop.close()
            self._addresses.close()
            for task in (self._updating_entry, self._following_priorities):
                if task is not None:
                    task.cancel()
                    await asyncio.wait([task])
            await self._fetching.close()
            await self._write_last_snapshot()
            await self._snapshots.close()
            if draining is not None and not (self.failed.done() or self.removed.done()):
                self._last_snapshot.warn_of_replay(self._snapshots.newest, draining)
            await self._keep_state()
            self._last_snapshot.close()
        self._proposals.close()
        self._reads.close()
        await self._storage.close()

    async def _stop_participating(self, draining: Sequencer | None) -> None:
        try:
            if draining is not None:
                await draining.learn_commits(self._is_sound)
        finally:
            self._transport.unregister(self._group)
            self.out_of_band.close()
            self._transport.connection_observers.remove(self._events.connection)
        if self._vetting is not None:
            await self._vetting.close()
        if self._on_progress in self._progress_observers:
            self._progress_observers.remove(self._on_progress)
        if self._failure_detector is not None:
            self._failure_detector.stop()
        if draining is not None:
            await draining.apply_commits(self._is_sound)

    def _is_sound(self) -> bool:
        is_trusted = self.halted is None and not self.raft.unverified
        return is_trusted and not (self.failed.done() or self.removed.done())

    async def _write_last_snapshot(self) -> None:
        if self._is_sound():
            self._proposals.close()  # callers need not wait for the snapshot
            self._reads.close()
            await self._last_snapshot.write(self._snapshots, is_wanted=self._snapshot_at_close)

    def _differs_from_all(self) -> bool:
        """Whether the members differ, and no other one has this member's state."""
        if self._difference is None or self._difference.settled:
            return False
        return (member_name(self.raft, self.node_id),) in self._difference.members

    async def _keep_state(self) -> None:
        """Leave a database to the next start, unless there is any doubt about it."""
        is_disputed = self._difference is not None and not self._difference.settled
        if self._snapshot_at_close and self._is_sound() and not is_disputed:
            await self._last_snapshot.keep_state(self._snapshots.newest, self.in_thread)

    # ---- Requests

    def propose(
        self,
        data: bytes,
        on_done: OnDone,
        request: Any = None,
        timeout: float | None = None,
        only_in: Term = ANY,
    ) -> None:
        """Replicate a command, and pass its result to a callback, without the cost of a task or a future.

        Args:
            data: the command, as the state machine understands it.
            on_done: called once, perhaps before this method returns. The callback gets ``(result, None)``
                when the command is durable on a majority and applied here, or ``(None, error)``:
                `RequestTimeout`, `Busy`, `OutcomeUnknown`, `Stopped`, `UsageError` for a command that is too
                large, or an error from the state machine. `Proposals._finish` calls it.
            request: passed to this member's state machine together with the data: see `Command.request`.
            timeout: seconds; None for the default.
            only_in: restricts the command to one term, in which this member is the leader. With `only_in`,
                the command fails with `NotLeader` instead of being retried in a later term.
        """
        seconds = self.limits.request_timeout if timeout is None else timeout  # `_seconds`, inlined
        if not self.has_requests:
            self.has_requests = request is not None or len(data) > _OWN_COMMAND_BYTES
        try:
            if not self._closed and self._proposals.join(data, on_done, request, seconds, only_in):
                return  # the rest was done for the first proposal of its bundle
            if self._refuse_when_full and self._storage.blocked:
                raise OutOfSpace("the disk of this member is full")
            ready_loop = self._running()
            self.check_state()
            raft = ready_loop.raft
            lag = raft.log.commit_index - raft.applied_index
            if lag > self.limits.apply_lag_max:
                raise Busy(f"this member has yet to apply {lag} entries: retry later, or ask another member")
            self._proposals.add(data, on_done, request, seconds, self._loop.time(), only_in)
        except (RequestError, UsageError) as error:
            on_done(None, error)
        else:
            ready_loop.schedule()

    def observe_proposals(self, on_finished: OnFinished, clock: Callable[[], float]) -> None:
        """Report each group of proposals that ends, which costs far less than a callback for each one."""
        self._proposals.observe(on_finished, clock)

    def has_room(self) -> bool:
        """Whether another command fits into the window: see `oarlock.runtime.apply_pace`."""
        count, window = self._proposals.count, self.pace.window
        raft = (self._ready_loop or self).raft
        lag = raft.log.commit_index - raft.applied_index  # It includes the commands of other members.
        if lag and self.sequencer is not None and self.sequencer.is_in_command:
            lag = 0  # Only renewals wait to be applied. The sequencer has to see the commands that wait.
        if not count or (count < window and lag < 2 * window):
            return True
        if not lag:
            self.pace.widen()
        return False

    def check_pending(self, count: int, size: int) -> None:
        """Raise `Busy` if commands that wait outside the runtime have reached the limits, with its own."""
        count, size = count + self._proposals.count, size + self._proposals.size
        if count >= self.limits.proposals_max or size >= self.limits.proposal_bytes_max:
            raise Busy(f"{count} commands with {size} bytes are already pending: retry later")

    def read_barrier(
        self,
        on_ready: OnReady,
        timeout: float | None = None,
        max_staleness: float = 0.0,
        is_query: bool = False,
    ) -> None:
        """Call `on_ready` once the local state includes everything that was committed before this call (6.4).

        Args:
            on_ready: called once, with None on success or with an error such as `Busy` or `Stopped`. On
                success, the state may be read from within the callback. The callback may run before this
                method returns.
            timeout: seconds; None for the default.
            max_staleness: seconds. The read may miss commands that were committed within the last
                `max_staleness` seconds. Allowing some staleness lets the member reuse a recent read index
                without contacting the leader. The age of a read index is measured on this member's own clock,
                from the time of the request. The staleness bound therefore does not depend on network delays
                or on other members' clocks. The read always reflects commands that have already completed on
                this member.
            is_query: whether the application waits, which counts toward `RuntimeLimits.command_timeout`.
        """
        try:
            ready_loop = self._running()
            self.check_state()
            if not (max_staleness > 0.0 and self.staleness <= max_staleness):
                self._reads.add(on_ready, self._seconds(timeout), self._loop.time(), True, is_query)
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
        try:
            return await future
        finally:
            del future  # The traceback of its exception refers to this frame, which would close a cycle.

    async def barrier(
        self, timeout: float | None = None, max_staleness: float = 0.0, is_query: bool = False
    ) -> None:
        """Wait until the local state is recent enough: `read_barrier` as a coroutine."""
        self._running()
        if max_staleness > 0.0 and self.staleness <= max_staleness:  # This needs no future.
            return self.check_state()
        future: asyncio.Future[None] = self._loop.create_future()
        self.read_barrier(partial(settle, future, None), timeout, max_staleness, is_query)
        try:
            await future
        finally:
            del future  # See `submit`.

    async def configuration_barrier(self) -> None:
        """Wait until this member knows all membership changes that are committed, even if it stands by."""
        if not self.stands_by:
            return await self.barrier()
        future: asyncio.Future[None] = self._loop.create_future()
        self._running().schedule()
        self._reads.add(
            partial(settle, future, None), self._seconds(None), self._loop.time(), needs_state=False
        )
        await future

    async def until(self, condition: Callable[[], bool]) -> None:
        """Wait without a timeout for a condition that depends only on this member's state.

        Raises:
            Stopped: the member is stopping, or was removed.
        """
        self._running()
        await self._conditions.until(lambda: condition() or self.removed.done(), None)
        if self.removed.done():
            raise Stopped("this member was removed from the cluster")

    def append(self, data: bytes) -> Index:
        """Propose a command on the leader now, ignoring its result. Raises `NotLeader` or `Busy`."""
        self._running().schedule()
        return self.raft.propose([bytes(TAG_BYTES) + data], self._clock())

    # ---- State machine

    async def write_snapshot(self) -> StoredSnapshot:
        """Return a durable snapshot of the applied state. Raises `StorageError` or `Stopped`."""
        self._running()
        return await self._snapshots.write_now()

    async def read_snapshot(self, machine: Machine, index: Index) -> Any:
        """Return a stored snapshot in the form that `machine.install` takes. Raises `StorageError`."""
        return await self.in_thread(prepare, self._snapshot_storage, machine, index)

    @property
    def uncovered_bytes(self) -> int:
        """See `SnapshotWriter.uncovered_bytes`."""
        return self._snapshots.uncovered_bytes

    def retry_snapshots(self) -> None:
        """End the delay that follows a failed snapshot, because its cause is gone."""
        self._snapshots.retry()

    @property
    def awaits_disk_space(self) -> bool:
        """Whether the log or the state machine is paused until the disk has room."""
        return self._storage.blocked or self.raft.durable.disk_full

    def disk_capacity(self, size: int) -> float:
        """Return the largest state for which the disk has room: see `SnapshotWriter.disk_capacity`."""
        return self._snapshots.disk_capacity(size)

    def describe_applied(self) -> Snapshot:
        """Return the snapshot metadata for the applied state, for example for a backup."""
        return self.raft.snapshots.metadata(self.applied_index)

    def halt(self, error: OarlockError) -> None:
        """Stop applying and serving until a snapshot replaces the state: see `oarlock.runtime.applier`."""
        self._applier.halt(error)

    def resume(self) -> None:
        """Try to undo `halt` for a state that is intact."""
        self._applier.resume()

    def pause_applying(self) -> Callable[[], None]:
        """Keep the state as it is until the result is called, once. Entries are still stored meanwhile."""
        self._applier.pause()
        return self._applier.unpause

    def waiting_calls(self) -> list[tuple[float, float]]:
        """Return for how long the pending commands and reads have waited, each with its timeout."""
        now, pending = self._loop.time(), self._proposals.deadlines() + self._reads.deadlines()
        return [(now - (deadline - timeout), timeout) for deadline, timeout in pending if timeout < math.inf]

    async def renew_snapshot_permit(self) -> bool:
        """Return whether a snapshot may go on under a new leader: see `SnapshotWriter.renew_permit`."""
        return await self._snapshots.renew_permit()

    def end_batch_at(self, index: Index) -> None:
        """Apply the entries after an index in a later batch than that index, which a pause can hold back."""
        self._applier.end_batch_at(index)

    def pause(self, reason: str, seconds: float) -> None:
        """Refuse commands and reads with `Busy` for this long from now."""
        if not self._is_paused():
            _log.error("this member refuses requests while %s", reason)
        self._paused, self._paused_until = reason, self._loop.time() + seconds

    def _is_paused(self) -> bool:
        if self._paused and self._loop.time() >= self._paused_until:
            self._paused = ""
        return bool(self._paused)

    def check_state(self) -> None:
        """Raise `Stopped` or `Busy` if this member is halted or paused: its state must not be read then."""
        if self._applier.halted is not None:
            raise self._applier.refusal()
        if self._paused and self._is_paused():
            raise Busy(self._paused)

    def replace_state(self, source: NodeId, stored: StoredSnapshot) -> bool:
        """Fetch a peer's snapshot for this halted member. Return False if the snapshot is unusable now."""
        return self._applier.replace_state(source, stored)

    def fail(self, error: BaseException) -> None:
        """Stop this member, because it cannot continue."""
        if self._ready_loop is not None:
            self._ready_loop.fail(error)

    # ---- Membership and leadership

    async def change_membership(self, change: Change, timeout: float | None = None) -> Configuration:
        """Change the cluster's members (chapter 4). A follower forwards the request to the leader.

        Returns:
            The committed configuration with the change. New members start as learners. The leader promotes
            new members once they have caught up, unless `change.learners` is set.

        Raises:
            ChangeRefused: the change breaks a rule, which `.reason` names. Nothing was changed. If another
                change is in progress, this method waits instead.
            RequestTimeout: the change is not complete. `outcome_unknown` says whether the change may still be
                committed.
            Stopped: the member is not running.
        """
        self._running()
        seconds = self._seconds(timeout)
        if self.node_id not in (*change.remove, *change.demote) or self.raft.alone:
            return await self._changes.change(change, seconds)
        return await self._handovers.change(change, seconds)

    async def transfer_leadership(self, target: NodeId = NOBODY, timeout: float | None = None) -> NodeId:
        """Transfer this member's leadership (3.10), and return the new leader.

        Args:
            target: the new leader; 0 for the member that can take over soonest.

        Returns:
            The new leader, which is usually, but not certainly, the target.

        Raises:
            NotLeader: this member is not the leader.
            ChangeRefused: no member can take over (`NO_TARGET`), or the target did not take over in time and
                this member remains the leader (`ABORTED`).
            RequestTimeout: this member has stepped down, but does not know the new leader.
            Stopped: the member is not running.
        """
        self._running()
        return await self._handovers.transfer(target, self._seconds(timeout))

    async def hand_over(self, timeout: float | None = None) -> NodeId:
        """Before a shutdown, transfer leadership to the most up-to-date voter, if this member leads.

        Args:
            timeout: seconds; None for two election timeouts. If no voter can take over, this method does
                not wait for one.

        Returns:
            The new leader; 0 if this member did not lead, or no member took over.
        """
        if self._ready_loop is None or self._closed or self.failed.done():
            return NOBODY
        self.announce_stop()
        return await self._handovers.before_shutdown(timeout, self.limits.request_timeout)

    def announce_stop(self) -> None:
        """Count this member's coming stop against the command that it is running, if any."""
        if self.sequencer is not None:
            self.sequencer.announce_stop()

    def _was_interrupted(self, term: Term, command: bytes) -> bool:
        return self.sequencer is not None and self.sequencer.was_interrupted(term, command)

    def _follow_priorities(self) -> None:
        self._following_priorities = self.spawn(follow_priorities(self.raft, self.transfer_leadership))

    # ---- For the services on top of a member

    def set_unverified(self, in_doubt: bool) -> None:
        """Report whether the state machine may be corrupt, so that peers prefer other members' snapshots."""
        self.raft.set_unverified(in_doubt)

    def set_snapshot_at_close(self, is_wanted: bool) -> None:
        """Say whether `close` writes a snapshot, so that the next start replays nothing. By default, not.

        A database only gets one if its rows have changed, and is kept for that start.
        """
        self._snapshot_at_close = is_wanted

    @property
    def snapshot_at_close(self) -> bool:
        return self._snapshot_at_close

    def set_difference(self, difference: Difference) -> None:
        """Report that the replicas of the state machine differ, or what has become of that."""
        self._difference = difference

    @property
    def difference(self) -> Difference | None:
        """The first difference between the replicas of the state machine, if one was found."""
        return self._difference

    def leave(self, error: OarlockError) -> None:
        """Stop this member because of an error, after transferring its leadership."""

        async def leave() -> None:
            try:
                await self.hand_over()
            finally:
                self.fail(error)

        self._leaving = self._leaving or self._loop.create_task(leave())

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run a background task whose failure stops the member."""

        def ended(task: asyncio.Task[None]) -> None:
            if not task.cancelled() and (error := task.exception()) is not None:
                _log.error("this member stops: a background task failed", exc_info=error)
                self._on_failure(error)

        task = self._loop.create_task(work)
        task.add_done_callback(ended)
        return task

    # ---- Callbacks

    def _seconds(self, timeout: float | None) -> float:
        return self.limits.request_timeout if timeout is None else timeout

    def _started(self) -> ReadyLoop:
        if self._ready_loop is None:
            raise Stopped("the member was not started")
        return self._ready_loop

    def _running(self) -> ReadyLoop:
        if self._ready_loop is None or self._closed:
            raise Stopped("the member is not running")
        if self.failed.done():
            raise Stopped(f"the member stopped: {self.failed.result()}")
        return self._ready_loop

    def _wake(self) -> None:
        if self._ready_loop is not None:
            self._ready_loop.schedule()

    def _on_lost(self, peer: NodeId) -> None:
        """Report a dead peer to the core, so that a dead leader is replaced without an election timeout."""
        self.raft.peer_lost(peer, self._clock())
        self._wake()

    def _on_progress(self, peer: NodeId) -> None:
        self.raft.peer_active(peer, self._clock())
        self._wake()

    def _tell_vetting_of_commit(self) -> None:
        if self._vetting is not None:
            self._vetting.committed()

    def _on_configuration(self) -> None:
        self._addresses.update()
        self._tell_vetting_of_commit()
        for observer in self.configuration_observers:
            observer(self.raft.configuration)
        if self.raft.removed:
            self._was_removed("its removal was committed")
        self.own_entry.wake()

    def _was_removed(self, how: str) -> None:
        if not (self.removed.done() or self.failed.done()):
            _log.warning("this member was removed from the cluster: %s", how)
            self._events.add("configuration", f"was removed from the cluster: {how}")
            self.removed.set_result(how)
            self._conditions.check()

    def _on_failure(self, error: BaseException) -> None:
        if not self.failed.done():
            self.failed.set_result(error)
        self._proposals.close()
        self._reads.close()
        self._conditions.close()

    # ---- Status

    def status(self) -> Status:
        """Return how this member sees itself and the others. Raises `Stopped` before `start`."""
        paused = self._paused if self._is_paused() else ""
        return self.reporter.status(self._started(), self._difference, paused=paused, is_closed=self._closed)

    def turning_points(self, since: str = "") -> EventHistory:
        """Return this member's cluster events, or only those after an `EventHistory.mark`."""
        return self._events.since(since)

    @property
    def raft(self) -> Raft:
        """The consensus core, which callers must not modify. Raises `Stopped` before `start`."""
        return (self._ready_loop or self._started()).raft

    @property
    def addresses(self) -> PeerAddresses:
        """Where this member dials its peers. They are known once `start` has loaded the log."""
        return self._addresses

    @property
    def node_id(self) -> NodeId:
        return self._config.id

    @property
    def term(self) -> Term:
        # Every response needs the term, so bypass the `raft` property on a started member.
        return (self._ready_loop or self).raft.term

    @property
    def role(self) -> Role:
        return self.raft.role

    def leads(self, term: Term) -> bool:
        """Whether this member is the leader of `term`, has a quorum, and has no transfer in progress."""
        return self.raft.term == term and self.raft.leads(self._clock())

    async def confirm_leadership(self, term: Term) -> None:
        """Wait until `leads` is true or will stay false, which is open after a pause. Raises `Stopped`."""
        raft, began = self.raft, self._clock()

        def is_settled() -> bool:
            if raft.leading is None or raft.term != term or raft.transferring:
                return True
            # Overdue heartbeats go out first, because the caller may be about to pause the process again.
            return raft.leading.heartbeat_due > began and self.leads(term)

        await self.until(is_settled)
        while not is_settled():  # The process was paused again before this task could continue.
            await self.until(is_settled)

    @property
    def has_backlog(self) -> bool:
        """Whether commits may be waiting for a slow link that is making progress."""
        return self.raft.has_backlog(self._clock())

    @property
    def forwards_slowly(self) -> bool:
        """Whether commands keep waiting for the link to the leader, as they would not elsewhere."""
        return self.raft.slow_forwarding.persists(self._clock())

    def is_connected(self, member: NodeId) -> bool:
        """Return whether there is a connection to another member."""
        if (has_connection := getattr(self._transport, "has_connection", None)) is not None:
            return bool(has_connection(member))
        status = self._transport.peer_status().get(member)
        return status is not None and status.connected

    def observe_connections(self, observer: Callable[[NodeId, bool], None]) -> None:
        """Have a function called with a peer, and whether its connection was established or lost."""
        self._transport.connection_observers.append(lambda peer, connected, why: observer(peer, connected))

    def may_be_running(self, member: NodeId) -> bool:
        """Return whether another member has an address, and its process is not known to have exited."""
        status = self._transport.peer_status().get(member)
        # A custom transport need not report exits.
        return bool(getattr(status, "address", "")) and not getattr(status, "has_exited", False)

    def first_start_obstacle(self) -> str:
        """Return for which members this one waits before it participates for the first time, or ""."""
        return "" if self._vetting is None else self._vetting.obstacle()

    def secrets_differ(self) -> bool:
        """Return whether a peer is disconnected because it has another secret than this member."""
        return any(each.secrets_differ for each in self._transport.peer_status().values())

    @property
    def others(self) -> list[NodeId]:
        """The other members, including learners."""
        return [member for member in self.raft.configuration.ids if member != self._config.id]

    @property
    def pending(self) -> int:
        """The number of this member's proposals that have no result yet."""
        return self._proposals.count

    @property
    def pending_bytes(self) -> int:
        """The total size of those proposals."""
        return self._proposals.size

    @property
    def is_running(self) -> bool:
        return not (self._closed or self.failed.done() or self.removed.done())

    @property
    def halted(self) -> OarlockError | None:
        """The error that halted this member, or None."""
        return None if self._ready_loop is None else self._applier.halted

    @property
    def stands_by(self) -> bool:
        """Whether this member is only halted because another build executes the commands."""
        return isinstance(self.halted, StandsBy)

    @property
    def is_faulty(self) -> bool:
        """Whether this member is halted for any other reason."""
        return self.halted is not None and not self.stands_by

    @property
    def recovered_index(self) -> Index:
        """The last index of the log that this member had stored before its start."""
        return self._applier.recovered_index

    @property
    def is_applying(self) -> bool:
        """Whether the state machine is in the middle of a batch, or is kept as it is for a capture."""
        return self._applier.is_applying

    @property
    def fetch_problem(self) -> str:
        """Why this member's disk or code could not take the latest snapshot that it has fetched, or ""."""
        return self._fetching.local_problem

    @property
    def fetching(self) -> bool:
        """Whether a snapshot is being fetched."""
        return self._fetching.offer is not None

    def all_peers_support(self, capability: str) -> bool:
        """Whether every peer is connected and supports a feature, given as a flag of `PeerStatus`."""
        status = self._transport.peer_status()
        return all(getattr(status.get(member), capability, False) for member in self.others)

    @property
    def leader_id(self) -> NodeId:
        """The leader as far as this member knows, or 0."""
        return self.raft.leader_id

    @property
    def is_cut_off(self) -> bool:
        """Whether this is a learner whose leader is silent. A voter would campaign, and forget its leader."""
        raft = self.raft
        if raft.leader_id in (NOBODY, raft.id) or raft.configuration.is_voter(raft.id):
            return False
        return self._clock() - raft.timer.silent_since > 2 * self._config.election_timeout

    @property
    def commit_index(self) -> Index:
        return self.raft.commit_index

    @property
    def applied_index(self) -> Index:
        return self.raft.applied_index

    @property
    def staleness(self) -> float:
        """The local state includes everything that was committed more than this many seconds ago."""
        return self._clock() - self._reads.fresh_at

    @property
    def cluster_time(self) -> int:
        """The cluster time in milliseconds: roughly the timestamp of the next command."""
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

    @property
    def committed_configuration_index(self) -> int:
        """Log index of the last committed configuration."""
        return self.raft.configurations.at(self.raft.commit_index)[0]
