"""Applies committed entries to the state machine, in order and exactly once, and installs snapshots.

Slow batches are applied in a worker thread. While the worker thread runs, later batches are queued, and the
member continues to participate in replication and elections. The same holds while a large state is captured
in the member's own process, for which it must not change: see `Applier.pause`.

If the disk is full, the member pauses until space is freed.

A member is *halted* if its state machine cannot apply an entry, or has diverged. A halted member applies
nothing and serves no requests until a snapshot replaces its state. A halted member still votes and stores
entries, so that the other members keep their quorum.

A member *stands by* if the next entry is for another build. It is then halted with an intact state, and still
follows membership changes. If entries arrive faster than snapshots can replace them, it falls behind its
leader, as a slow follower does.
"""

import asyncio
import logging
import math
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec

from oarlock.errors import (
    Busy,
    DiskFull,
    IncompatibleCode,
    OarlockError,
    OutcomeUnknown,
    RequestError,
    Stopped,
    invariant,
    with_code,
)
from oarlock.host.garbage import note_processed
from oarlock.machine.ports import Command, Diverged, Machine, TakesLong
from oarlock.raft import EntryKind, Raft, Ready
from oarlock.raft.messages import InstallSnapshot
from oarlock.raft.types import Entry, Index, NodeId, Snapshot, StoredSnapshot
from oarlock.runtime.apply_pace import SLICE_SECONDS, ApplyPace
from oarlock.runtime.changes import ChangeRequests
from oarlock.runtime.cluster_events import ClusterEvents
from oarlock.runtime.metrics import RuntimeMetrics
from oarlock.runtime.proposals import Ours, Proposals
from oarlock.runtime.reads import Reads
from oarlock.runtime.sequencing import Database
from oarlock.runtime.settings import Host
from oarlock.runtime.snapshot_fetcher import SnapshotFetcher
from oarlock.runtime.snapshot_writer import SnapshotWriter
from oarlock.runtime.standby import Standby

_log = logging.getLogger("oarlock.runtime")

_SPACE_SECONDS = 1.0
"""Retry interval while the disk is full."""
_SPENT_MAX = SLICE_SECONDS / 2
"""After applying for this many seconds, another slice would keep the event loop for too long."""
REST_SECONDS = 0.001
"""The pause between slices. Unlike `call_soon`, it lets an exchange of several iterations finish."""
_HELD_BYTES_MAX = 256 << 20
"""Memory limit for a halted member's unapplied entries. The member stops when it exceeds this limit,
unless it stands by. It then takes only the entries that it needs to use a snapshot."""
_STANDBY_FACTOR = 4
"""At this multiple of the limit, even a member that stands by stops. A leader cannot refuse entries."""
_ENTRY_BYTES = 200
"""Approximate memory overhead of an entry."""


class StandsBy(OarlockError):
    """The reason for the halt of a member that stands by."""


@dataclass(eq=False)
class Applier:
    """Applies committed entries and snapshots to one member's state machine.

    Args:
        on_configuration: called when a configuration was committed: `Runtime._on_configuration`.
        standby: see `Abilities`.
        on_term: called before the first entries of a term are applied, while the log still has them:
            `Runtime._tell_vetting_of_commit`.
        pace: if given, entries are applied in slices, between which the event loop does its other work.
        database: tells the pace what commands have cost their leader: see `Abilities`.

    Attributes:
        halted: the error that halted the member, or None.
    """

    raft: Raft
    host: Host
    machine: Machine
    proposals: Proposals
    reads: Reads
    changes: ChangeRequests
    snapshots: SnapshotWriter
    fetching: SnapshotFetcher
    observations: RuntimeMetrics
    events: ClusterEvents
    on_configuration: Callable[[], None]
    standby: Standby | None
    database: Database | None
    on_term: Callable[[], None]
    pace: ApplyPace | None = None

    def __post_init__(self) -> None:
        self._clock = self.host.clock
        self._term = 0
        self._task: asyncio.Task[None] | None = None
        """Applies a batch that is slow or waits for disk space."""
        self._waiting: deque[Ready] = deque()
        """The Readys that wait while an earlier batch runs in a worker thread, or waits for disk space."""
        self._pauses = 0
        self._spent = 0.0
        """The seconds that slices have taken since the event loop last had its turn."""
        self._batch_end: Index = 0
        self._stopped = False
        self.halted: OarlockError | None = None
        self._held: list[Ready] = []
        """Readys with the entries that were committed while this member was halted."""
        self._held_bytes = 0
        self.recovered_index = self.raft.log.last_index

    def add(self, ready: Ready) -> None:
        """Process a `Ready` now, or queue it if earlier entries are still being applied."""
        if ready.install is None and not ready.committed and ready.fetch is None and not ready.take_snapshot:
            return
        if self._task is None and not self._pauses:
            self._spent = 0.0
            self._process(ready)
            if self._waiting or self._spent >= _SPENT_MAX:
                self._process_waiting()
        else:
            self._waiting.append(ready)

    def _process_waiting(self) -> None:
        while self._task is None and not self._pauses:
            if self._spent >= _SPENT_MAX:
                self._spent = 0.0
                self.pause()
                asyncio.get_running_loop().call_later(REST_SECONDS, self.unpause)
            elif self._waiting:
                self._process(self._waiting.popleft())
            else:
                break

    @property
    def is_applying(self) -> bool:
        """Whether a batch or a snapshot is half done, or waits for the end of a pause."""
        return self._task is not None or self._pauses > 0

    def pause(self) -> None:
        """Begin no further batch until `unpause` has been called once for each call of this method."""
        self._pauses += 1

    def unpause(self) -> None:
        self._pauses -= 1
        if self._stopped:
            return
        try:
            self._process_waiting()
            self.reads.applied(self.raft.applied_index)
        except Exception as error:
            self.host.fail(error)
        self.host.wake()

    def end_batch_at(self, index: Index) -> None:
        """Let a batch end at an index, so that a `pause` can keep the state of exactly that index."""
        self._batch_end = index

    def _split(self, ready: Ready, count: int) -> Ready:
        """Return the start of a Ready, and put the rest at the front of the queue."""
        first, rest = ready.committed[:count], ready.committed[count:]
        size = sum(len(entry.data) for entry in first)
        replace = msgspec.structs.replace
        self._waiting.appendleft(
            replace(ready, install=None, committed=rest, committed_bytes=ready.committed_bytes - size)
        )
        return replace(ready, committed=first, committed_bytes=size, fetch=None, take_snapshot=False)

    def _slice(self, ready: Ready) -> Ready:
        if self.pace is None or self.halted is not None:
            return ready
        count = self.pace.slice_size()
        return self._split(ready, count) if count < len(ready.committed) else ready

    def halt(self, error: OarlockError) -> None:
        """Stop applying entries, and fail the pending requests."""
        if isinstance(error, StandsBy):
            _log.info("this member forwards its calls: %s", error)
        elif str(error) != str(self.halted):
            _log.error("this member has stopped applying entries: %s", error)
        self.halted = error
        self.proposals.fail_all(self.refusal)
        self.reads.fail_all(self.refusal)

    def refusal(self, sent: bool = False) -> RequestError:
        """Return the exception for a request to a halted member: `Stopped` if its code must be upgraded."""
        why = f"this member applies nothing: {self.halted}"
        # A repair ends a divergence, so watches have to outlast it.
        if isinstance(self.halted, IncompatibleCode) and not isinstance(self.halted, Diverged):
            return Stopped(why, outcome_unknown=sent)
        error = OutcomeUnknown(why) if sent else Busy(why)
        return with_code(error, "other_build") if isinstance(self.halted, StandsBy) else error

    def replace_state(self, source: NodeId, stored: StoredSnapshot) -> bool:
        """Start fetching a peer's snapshot for this halted member. Return whether the fetch started."""
        raft = self.raft
        busy = raft.snapshots.fetching is not None or raft.snapshots.installing or self.fetching.offer
        usable = raft.applied_index < stored.snapshot.index < raft.log.next_to_apply
        raft.durable.intake_end = max(raft.durable.intake_end, stored.snapshot.index)
        if busy or self.halted is None or not usable:
            return False
        offer = InstallSnapshot(
            term=raft.term,
            sender=source,
            to=raft.id,
            snapshot=stored.snapshot,
            size=stored.size,
            checksum=stored.checksum,
        )
        self.fetching.fetch(offer, then=self._resume)
        return True

    def _resume(self, snapshot: Snapshot) -> None:
        """Resume a halted member: restore its state from a snapshot, then apply the later entries."""
        if self.halted is None or self._stopped or self._task or self.raft.snapshots.installing:
            return
        if self.database is not None and self._pauses:
            return  # A slow command still uses the database. The snapshot is fetched again.
        self._hold_waiting()
        held = self._held
        if isinstance(self.halted, StandsBy):  # It may never write a snapshot that would shorten its log.
            self.snapshots.log_storage.compact(snapshot.index)
        self._install(snapshot)
        self._add_held(held, snapshot.index)

    def resume(self) -> None:
        """Resume a halted member with the state that it has, unless a snapshot is about to replace that."""
        if not (self._stopped or self._task or self.raft.snapshots.installing or self.fetching.offer):
            self._hold_waiting()
            self._add_held(self._end_halt(), 0)

    def _end_halt(self) -> list[Ready]:
        """Return what was held."""
        held, self._held, self._held_bytes, self.halted = self._held, [], 0, None
        self.raft.durable.intake_end = math.inf
        return held

    def _hold_waiting(self) -> None:
        """Move what a pause has queued behind the held entries of a halted member, which are older."""
        while self._waiting and self._task is None and self.halted is not None:
            self._process(self._waiting.popleft())

    def _add_held(self, held: list[Ready], after: int) -> None:
        for ready in held:
            rest = tuple(entry for entry in ready.committed if entry.index > after)
            self._waiting.append(
                msgspec.structs.replace(ready, committed=rest, install=None, fetch=None, take_snapshot=False)
            )
        self._process_waiting()

    def _hold(self, ready: Ready) -> None:
        self._held.append(ready)
        if self.standby is not None and isinstance(self.halted, StandsBy):
            self.standby.hold(ready.committed)
            self._note_configurations(ready.committed)
            if ready.committed[0].index <= self.recovered_index:
                return  # These entries were loaded anyway, and would stop the member again at every start.
        self._held_bytes += ready.committed_bytes + _ENTRY_BYTES * len(ready.committed)
        if self.halted is None or self._held_bytes <= _HELD_BYTES_MAX:
            return
        if not isinstance(self.halted, StandsBy) or self._held_bytes > _STANDBY_FACTOR * _HELD_BYTES_MAX:
            raise self.halted
        if self.raft.durable.intake_end == math.inf:
            _log.warning("this member stands by, and takes no more entries until it has loaded a snapshot")
            self.raft.durable.intake_end = self.raft.commit_index

    def stop(self) -> None:
        """Start no new work. Idempotent."""
        self._stopped = True

    async def close(self) -> None:
        """After `stop`, wait until the state machine has finished its batch."""
        if self._task is not None:
            await asyncio.wait([self._task])

    def _process(self, ready: Ready) -> None:
        if ready.committed and ready.committed[0].index <= self._batch_end < ready.committed[-1].index:
            ready = self._split(ready, self._batch_end - ready.committed[0].index + 1)
        if ready.install is not None:
            if self.fetching.is_deferred:
                self._task = asyncio.get_running_loop().create_task(self._install_later(ready, ready.install))
                return
            self._install(ready.install)
        if len(ready.committed) > 1:
            ready = self._slice(ready)
        if ready.committed and self.standby is not None and self.halted is None:
            if not (count := self.standby.admit(ready.committed)):
                self.halt(StandsBy(self.standby.reason))
            elif count < len(ready.committed):
                ready = self._split(ready, count)
        if ready.committed:
            if ready.committed[-1].term != self._term:
                self._term = ready.committed[-1].term
                self.on_term()
            (self._apply if self.halted is None else self._hold)(ready)
        if ready.fetch is not None:
            self.fetching.fetch(ready.fetch)
        if ready.take_snapshot:
            self.snapshots.take()

    def _apply(self, ready: Ready) -> None:
        commands, ours = self.proposals.commands(ready.committed)
        began = self._clock()
        try:
            results = self.machine.apply(commands, ready.committed[-1].index)
        except (TakesLong, DiskFull) as obstacle:
            task = self._apply_later(ready, commands, ours, began, obstacle)
            self._task = asyncio.get_running_loop().create_task(task)
        except IncompatibleCode as error:
            self.halt(error)
            self._hold(ready)
        else:
            if self.pace is not None and commands:
                self._spent += (seconds := self._clock() - began)
                self._note_pace(self.pace, commands, seconds)
            self._applied(ready, commands, ours, began, results)

    def _note_pace(self, pace: ApplyPace, commands: list[Command], seconds: float) -> None:
        on_leader = 0.0 if self.database is None else self.database.take_leader_seconds()
        pace.applied(len(commands), seconds, self.raft.log.commit_index - commands[-1].index, on_leader)

    def _applied(
        self, ready: Ready, commands: list[Command], ours: Ours, began: float, results: list[Any]
    ) -> None:
        entries = ready.committed
        self.observations.applied(self._clock() - began)
        invariant(len(results) == len(commands), "a state machine returns one result per command")
        self.raft.applied(entries[-1].index)
        self.proposals.applied(ours, results, entries[-1].term)
        results.clear()  # The traceback of a failure leads to the frames that hold this list.
        note_processed(ready.committed_bytes)
        self.snapshots.applied(len(entries), ready.committed_bytes)
        if len(commands) < len(entries):
            self._note_configurations(entries)

    def _note_configurations(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            if entry.kind is EntryKind.CONFIGURATION:
                self.changes.configuration_applied(entry.index, entry.term)
                self.on_configuration()

    async def _apply_later(
        self, ready: Ready, commands: list[Command], ours: Ours, began: float, obstacle: TakesLong | DiskFull
    ) -> None:
        """Finish applying a batch that is slow or waits for disk space, then process the queued Readys."""
        try:
            results: list[Any] | IncompatibleCode
            try:
                results = await self._apply_blocked(obstacle, commands, ready.committed[-1].index)
            except IncompatibleCode as error:
                results = error
            self._task = None
            if self._stopped:
                return self._note_last_batch(ready.committed[-1].index, results)
            if isinstance(results, IncompatibleCode):
                self.halt(results)
                self._hold(ready)
            else:
                if self.pace is not None and commands:  # They have not kept the event loop.
                    self._note_pace(self.pace, commands, 0.0)
                self._applied(ready, commands, ours, began, results)
            self._process_waiting()
            self.reads.applied(self.raft.applied_index)
        except Exception as error:
            self._task = None
            self.host.fail(error)
        self.host.wake()

    def _note_last_batch(self, index: Index, results: list[Any] | IncompatibleCode) -> None:
        """Keep the snapshot of a stopping member from having a state that is ahead of its index."""
        if isinstance(results, IncompatibleCode):
            self.halted = results
        elif self.machine.applied_index == index:
            self.raft.applied(index)
        else:
            self.halted = Busy("it has stopped in the middle of a batch")

    async def _apply_blocked(
        self, obstacle: TakesLong | DiskFull, commands: list[Command], index: Index
    ) -> list[Any]:
        """Apply the commands in a worker thread, or retry until the disk has space."""
        durable = self.raft.durable
        while not self._stopped:
            try:
                if isinstance(obstacle, TakesLong):
                    results = await obstacle.beside(self.host.in_thread)
                else:
                    if not durable.disk_full:
                        _log.error("disk full: pausing until space is freed: %s", obstacle)
                        self.events.add("disk", "paused because its disk is full")
                        self.raft.set_disk_full(True)
                    await asyncio.sleep(_SPACE_SECONDS)
                    results = self.machine.apply(commands, index)
            except (TakesLong, DiskFull) as another:
                obstacle = another
                continue
            if durable.disk_full:
                self.raft.set_disk_full(False)
                _log.warning("disk space is available again: resuming")
                self.events.add("disk", "resumed after disk space was freed")
            return results
        return []

    async def _install_later(self, ready: Ready, snapshot: Snapshot) -> None:
        """Load a snapshot in the place of the state, then process its `Ready` and the queued ones."""
        try:
            self.halted = Busy("it is loading a snapshot")
            await self.fetching.load_deferred(snapshot, lambda: self._stopped)
            self._task = None
            if self._stopped:
                return
            self.halted = None
            self._process(ready)
            self._process_waiting()
            self.reads.applied(self.raft.applied_index)
        except Exception as error:
            self._task = None
            self.host.fail(error)
        self.host.wake()

    def _install(self, snapshot: Snapshot) -> None:
        """Install a snapshot.

        Pending commands that may be included in the snapshot fail, because their outcome is unknown.
        """
        self.fetching.install(snapshot)
        if not isinstance(self.halted, StandsBy | None):
            _log.warning("a snapshot has replaced this member's state: resuming")
        self._end_halt()
        self.raft.applied(snapshot.index)
        self.proposals.skipped(snapshot.term)
        if self.standby is not None and self.standby.unreadable:
            self.halt(StandsBy(self.standby.reason))
        self.reads.applied(snapshot.index)
        self.on_configuration()
