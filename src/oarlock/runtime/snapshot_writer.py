"""Writes a member's snapshots, and then deletes the log that they replace (dissertation 5.1).

Writing never blocks the event loop. The state is captured first, a large one in the background, and a worker
thread writes the snapshot while more commands are applied. The leader allows only a minority of the members
to write at the same time (5.1.2), so that snapshot writes never slow down the disks of a majority.

Once a snapshot is durable, the member deletes the log entries that the snapshot covers. The most recent of
those entries are kept, so that slightly lagging followers can catch up without the snapshot.

A follower executes those entries with its own code, and so they are only safe while the code that they run is
unchanged. A state machine whose code can change has `Abilities.same_code`, which returns the range of indexes
for which that holds at this start. Other entries are not sent if a loaded snapshot covers them.

If a snapshot cannot be written, because the disk is full or the user's code raises an exception, the member
retries later, and the log grows until then. Any other failure of the disk stops the member.

A snapshot whose file is missing, corrupt or unreadable is replaced at once, because the member could not
restart with it, and the state that it still has may be the only copy.

If there is little space for the log, snapshots are written more often than usual. If the log has nearly
reached its maximum size, or the disk is full, the member writes a snapshot without waiting for the leader's
permission.
"""

import asyncio
import logging
import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from typing import Any

from oarlock.errors import (
    CorruptSnapshot,
    DiskFailure,
    DiskFull,
    InvariantViolated,
    OarlockError,
    StorageError,
)
from oarlock.machine.ports import Capture, CaptureFailed, DeferredCapture, Machine
from oarlock.raft import Entry, Index, Raft
from oarlock.raft.types import Snapshot, StoredSnapshot
from oarlock.runtime.metrics import RuntimeMetrics
from oarlock.runtime.pacing import throttled
from oarlock.runtime.ports import LogStorage, SnapshotReader, SnapshotStorage
from oarlock.runtime.settings import Host, SnapshotPolicy
from oarlock.runtime.snapshot_serving import ServedSnapshots, is_missing, may_lose_files

_log = logging.getLogger("oarlock.runtime")

_WRITTEN_POLL_SECONDS = 0.005
_RETRY_SECONDS_MAX = 60.0
_ATTEMPTS_FOR_EMPTY_MEMBER = 3
"""After this many failures, an empty member gets the log. Otherwise, such a cluster could never grow."""
_FULL_DISK_DIVISOR = 4
"""On a full disk, the size threshold for a snapshot is divided by this number."""
_PERMIT_RETRY_TIMEOUTS = 2.0
"""Election timeouts to wait before the member asks the leader again for permission to write a
snapshot."""
_FILE_CHECK_SECONDS = 5.0
"""How often the member checks that its snapshot still exists."""
_CHECK_BYTES = 16 << 10
"""How far the log may grow between two checks of its space. A check visits every segment."""
_ENTRY_BYTES = 512
"""An upper estimate of what an entry adds to the log besides its data."""


def is_due(policy: SnapshotPolicy, entries: int, log_bytes: int, previous_size: int) -> bool:
    """Return whether a snapshot is due, given the number and size of the entries since the last snapshot."""
    if log_bytes >= policy.bytes_max:
        return True
    enough = entries >= policy.entries or log_bytes >= policy.bytes
    return enough and log_bytes >= policy.ratio * previous_size


@dataclass(eq=False)
class SnapshotWriter:
    """Decides when one member writes a snapshot, writes it, and then deletes the log that it replaces.

    Args:
        storage: stores the snapshots. If `storage` is None, the member writes no snapshots, and keeps the
            whole log.
        same_code: see `Abilities`.
        newest: the newest durable snapshot, written or received; None if there is none, or it is damaged.
    """

    raft: Raft
    host: Host
    machine: Machine
    storage: SnapshotStorage | None
    log_storage: LogStorage
    policy: SnapshotPolicy
    newest: StoredSnapshot | None
    same_code: Callable[[Sequence[Entry]], range] | None
    observations: RuntimeMetrics

    def __post_init__(self) -> None:
        self._clock = self.host.clock
        self.taken_at: float | None = None
        """When `newest` was written or installed; None if that was before startup."""
        self.problem = ""
        """Why snapshots are failing, or why the newest one is unusable; "" after the next success."""
        self._entries = 0
        """Number of entries applied since `newest`."""
        self._bytes = 0
        """Size of the entries applied since `newest`, or since the snapshot that the archive holds."""
        self._bytes_until_check = 0
        """How far the log may still grow before `applied` checks its space."""
        self._delay = 0.0
        """Current backoff after consecutive failures, in seconds."""
        self._failures = 0
        """How many attempts in a row have failed while an empty member was waiting."""
        self._failed = False
        """Whether the last attempt failed, and the next one is not due yet."""
        self._timer: asyncio.TimerHandle | None = None
        """The timer for the next attempt, after a failure or while awaiting the leader's permission."""
        self._writing: asyncio.Task[None] | None = None
        self._is_capturing = False
        """Whether `_writing` waits for a `DeferredCapture`, and can be cancelled."""
        self._permitted = asyncio.Event()
        self._pruning: asyncio.Task[None] | None = None
        self._checking: asyncio.Task[None] | None = None
        self.is_hurried = False
        """Whether the member stops, so that nothing else needs the CPU and the disk."""
        self._closed = False
        self._capacity = math.inf
        """The latest result of `disk_capacity`."""
        self._stuck_since = math.inf
        """Since when the log has been waiting for room that no snapshot can make."""
        self._replace_after = -math.inf
        """When `_replace_if_oversized` may act again. It cannot be sure that the snapshot will be smaller."""
        self._loop = asyncio.get_running_loop()
        self._served = ServedSnapshots(self._clock, self._on_damage)
        self._space_timer: asyncio.TimerHandle | None = None
        """When to check again whether the log is running out of disk space."""
        self._watching = self._loop.create_task(self._watch_file()) if may_lose_files(self.storage) else None
        if self.storage is not None:
            self._space_timer = self._loop.call_later(self.policy.retry_after, self._check_space)

    @property
    def writing(self) -> bool:
        """Whether a snapshot is being written."""
        return self._writing is not None

    @property
    def uncovered_bytes(self) -> int:
        """Size of the applied entries that the next snapshot would allow to delete."""
        return self._bytes

    def disk_capacity(self, size: int) -> float:
        """Return the largest state for which the disk has room, or infinity if that is unknown.

        This also keeps the log from taking the room for a snapshot of the current `size`.
        """
        log: Any = self.log_storage  # Only a `DiskStorage` has the following methods.
        # While a snapshot is being written or received, the free space says little.
        is_steady = self._writing is None and self.raft.snapshots.fetching is None
        if is_steady and hasattr(log, "make_room"):
            with suppress(DiskFailure):  # The next write finds out whether the disk has failed.
                if self._failed:
                    log.release_reserve()
                else:
                    log.lacks(size)
                self._capacity = log.make_room(size, 0 if self.newest is None else self.newest.size)
            self._replace_if_oversized(size)
            # A log that waits for room while nothing is applied will not be shortened by a snapshot.
            is_stuck = log.blocked and not self._entries
            self._stuck_since = min(self._stuck_since, self._clock()) if is_stuck else math.inf
            if self._clock() - self._stuck_since > self.policy.retry_after:
                log.raise_limit()
        else:
            self._stuck_since = math.inf
        return self._capacity

    def _replace_if_oversized(self, size: int) -> None:
        """Write a snapshot if the state has shrunk, and the newest snapshot takes the room that it needs.

        A deletion is only a short entry. While growth is refused, the log may never make a snapshot due.
        """
        stored = 0 if self.newest is None else self.newest.size
        if self._entries and stored > max(2 * size, self._capacity) and self._clock() >= self._replace_after:
            self._replace_after = self._clock() + self.policy.retry_after
            self.take()

    # ---- Scheduling

    def recovered(self, entries: Sequence[Entry], bytes_before: int, applied_index: Index) -> None:
        """Count the entries that were applied before startup and are not in a snapshot, and trim the others.

        Args:
            entries: the entries of the log that are in memory.
            bytes_before: size of earlier entries that no snapshot covers.
        """
        if self.storage is not None:
            since = 0 if self.newest is None else self.newest.snapshot.index
            self._entries += max(applied_index - since, 0)
            # A stop's snapshot has left the log as it was, so it must not postpone the next one.
            uncut = getattr(self.log_storage, "held_index", 0) or since
            applied = [len(entry.data) for entry in entries if uncut < entry.index <= applied_index]
            self._bytes += bytes_before + sum(applied)
            if self.same_code is not None:
                # Without the first entry, an empty member gets a snapshot even after an undetected change.
                same_code, covered = self.same_code(entries), min(since, applied_index)
                self._withhold(max(same_code.start - 1, 1) if covered in same_code else covered)

    def _withhold(self, index: Index) -> None:
        """Drop the entries up to `index` from memory, so that a follower gets a snapshot instead."""
        self.raft.log.compact(index)
        self.raft.configurations.compacted(index)

    def applied(self, entries: int, size: int) -> None:
        """Count entries that were applied, and check whether a snapshot is due."""
        if self.storage is None:
            return
        self._entries += entries
        self._bytes += size
        self._bytes_until_check -= size + entries * _ENTRY_BYTES
        if self._timer is not None or self._writing is not None:
            return
        previous_size = 0 if self.newest is None else self.newest.size
        if (
            self._bytes_until_check < 0
            or self.log_storage.blocked
            or is_due(self.policy, self._entries, self._bytes, previous_size)
        ):
            self._bytes_until_check = _CHECK_BYTES
            self._request_if_due()

    def _request_if_due(self) -> None:
        """If a snapshot is due, ask the leader for permission to write it, and schedule a retry."""
        size = 0 if self.newest is None else self.newest.size
        if self._log_needs_space() or self.needs_replacement:
            self.take()
        elif (
            is_due(self.policy, self._entries, self._bytes, size)
            or self._bytes >= self.log_storage.bytes_max / 8
        ):
            self.raft.snapshots.request_permit(self._clock())
            self._set_timer(_PERMIT_RETRY_TIMEOUTS * self.raft.config.election_timeout)

    async def renew_permit(self) -> bool:
        """Ask a new leader once to permit the snapshot that has begun, and return whether it may go on."""
        if self._writing is None or self._log_needs_space() or self.needs_replacement:
            return True
        self._permitted.clear()
        self.raft.snapshots.request_permit(self._clock())
        self.host.wake()
        with suppress(TimeoutError):
            async with asyncio.timeout(_PERMIT_RETRY_TIMEOUTS * self.raft.config.election_timeout):
                await self._permitted.wait()
        return self._permitted.is_set()

    def _log_needs_space(self) -> bool:
        """Return whether the log must be compacted immediately, and there is something to delete."""
        log = self.log_storage
        if not self._entries:
            return False
        if log.blocked or log.awaits_snapshot or log.size >= log.bytes_max * 3 / 4:
            return True
        if not (log.full or log.lacks_snapshot_space):
            return False
        return self._bytes >= min(self.policy.bytes, log.bytes_max / 4) / _FULL_DISK_DIVISOR

    def _check_space(self) -> None:
        """Periodically check whether the log is out of space, and write a snapshot if it is.

        The usual check only runs when an entry is applied, which may not happen while the log is full.
        """
        self._space_timer = self._loop.call_later(self.policy.retry_after, self._check_space)
        if self._writing is None and (self._log_needs_space() or self.needs_replacement):
            self.take()

    @property
    def needs_replacement(self) -> bool:
        """Whether the newest snapshot is missing or damaged, and the state includes all that it covered."""
        snapshots = self.raft.snapshots
        return snapshots.intact is None and 0 < snapshots.damaged <= self.raft.applied_index

    async def _watch_file(self) -> None:
        while True:
            await asyncio.sleep(_FILE_CHECK_SECONDS)
            await self.check_file()

    async def check_file(self) -> None:
        """Find out whether the newest snapshot still exists. If not, the loop's next turn replaces it."""
        stored = self.raft.snapshots.intact
        if stored is None or not await is_missing(self.storage, stored.snapshot.index, self.host.in_thread):
            return
        if stored is self.raft.snapshots.intact:  # Otherwise, it was replaced meanwhile.
            self._on_missing(stored.snapshot.index)

    async def write_now(self) -> StoredSnapshot:
        """Return a durable snapshot of the applied state. Raises `StorageError`."""
        index = self.raft.applied_index
        await self.check_file()
        await self.until_written()
        self.take()
        await self.until_written()
        if self.newest is None or self.newest.snapshot.index < index:
            raise StorageError("cannot write a snapshot now: see the member's log output")
        return self.newest

    async def until_written(self) -> None:
        while self.writing:  # noqa: ASYNC110 - the ready loop is stopped during shutdown
            await asyncio.sleep(_WRITTEN_POLL_SECONDS)

    def check_data(self, stored: StoredSnapshot) -> None:
        """Begin to read a snapshot that the start has not read, and replace it if it is damaged."""

        async def check(storage: Any) -> None:  # Only `DiskSnapshots` leaves a snapshot unread.
            try:
                await self.host.in_thread(
                    storage.check, stored, lambda: self.newest is stored and not self._closed
                )
            except StorageError as error:
                self._replace_damaged(stored.snapshot.index, _describe_damage(error))
            except Exception as error:
                self.host.fail(error)

        self._checking = self._loop.create_task(check(self.storage))

    async def data_checked(self) -> None:
        """Wait for the end of `check_data`."""
        if self._checking is not None:
            await asyncio.wait([self._checking])

    def _on_missing(self, index: Index) -> None:
        self._replace_damaged(index, f"the file of the snapshot up to index {index} was deleted or truncated")

    def _on_damage(self, index: Index, error: StorageError) -> None:
        """Handle damage found while serving a snapshot. May be called in a worker thread."""
        self._loop.call_soon_threadsafe(self._replace_damaged, index, _describe_damage(error))

    def _replace_damaged(self, index: Index, problem: str) -> None:
        snapshots = self.raft.snapshots
        if self._closed or snapshots.newest is None or index > snapshots.newest.snapshot.index:
            return
        was_intact = snapshots.intact is not None
        snapshots.found_damaged(index)  # This also withdraws the offers of an older snapshot.
        if was_intact and snapshots.intact is None:
            _log.error("%s; writing a new snapshot, which this member needs to restart", problem)
            self.newest, self.problem = None, problem
            self._set_timer(0)
        self.host.wake()

    def _set_timer(self, seconds: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_later(seconds, self._on_timer)

    def retry(self) -> None:
        """End the delay that follows a failure."""
        if self._failed and self._timer is not None and not self._closed:
            self._timer.cancel()
            self._on_timer()

    def _on_timer(self) -> None:
        self._timer = None
        self._failed = self.raft.snapshots.backing_off = self.raft.snapshots.is_failing = False
        if self._writing is None:
            self._request_if_due()
            self.host.wake()

    # ---- Writing

    def take(self) -> None:
        """Write a snapshot of the applied state.

        `Applier` calls this when `Ready.take_snapshot` is set. Either the leader has granted the permission
        that `_request_if_due` asked for, or a follower needs a snapshot and this member has none to offer.
        """
        self._permitted.set()
        if self._closed or self._writing is not None:
            return  # the one that is being written is enough
        now = self._clock()
        index = self.raft.applied_index
        # After a failure, `_on_timer` tries again. A state that is about to be replaced is outdated.
        if self.storage is None or self._failed or self.raft.snapshots.installing:
            self.raft.snapshots.return_permit(now)
            return
        if self.newest is not None and self.newest.snapshot.index >= index:
            if self.newest.snapshot.index != self.raft.snapshots.damaged:
                self.raft.snapshots.taken(self.newest, now)
            self.raft.snapshots.return_permit(now)
            return
        try:
            capture = self.machine.capture()
        except Exception as error:
            self._not_written(error)
            return
        try:
            # Check now, because a half-written snapshot would take the space that the log needs.
            self.storage.check_space(getattr(capture, "disk_bytes", 0))
        except StorageError as error:
            capture.close()
            self._not_written(error)
            return
        snapshot = self.raft.snapshots.describe(index)
        chunks = self._chunks(capture, urgent=self._log_needs_space())
        self._writing = self._loop.create_task(self._write(self.storage, snapshot, capture, chunks))

    async def _write(
        self, storage: SnapshotStorage, snapshot: Snapshot, capture: Capture, chunks: Iterator[bytes]
    ) -> None:
        entries, size, began = self._entries, self._bytes, self._clock()

        def on_frozen() -> None:
            nonlocal snapshot, entries, size
            snapshot, entries, size = self._describe_applied(), self._entries, self._bytes

        try:
            try:
                if isinstance(capture, DeferredCapture):
                    await self._complete(capture, on_frozen)
                stored = await self.host.in_thread(storage.write, snapshot, chunks)
            finally:
                capture.close()
            if not self._closed:
                self.observations.snapshots.add(self._clock() - began)
                self._written(stored, entries, size)
                await self._prune(storage)
        except Exception as error:
            if not self._closed:
                self._not_written(error)
        finally:
            self._writing = None

    async def _complete(self, capture: DeferredCapture, on_frozen: Callable[[], None]) -> None:
        if self._closed:
            raise OarlockError("the member stops")
        self._is_capturing = True
        try:
            await capture.complete(on_frozen)
        finally:
            self._is_capturing = False

    def _describe_applied(self) -> Snapshot:
        """Return the metadata for a capture that begins later than `take` has asked for it."""
        index, snapshots = self.raft.applied_index, self.raft.snapshots
        if snapshots.installing or (self.newest is not None and self.newest.snapshot.index >= index):
            raise CaptureFailed("a snapshot of another member replaces the state")
        return snapshots.describe(index)

    def _chunks(self, capture: Capture, urgent: bool = False) -> Iterator[bytes]:
        """Yield the captured state.

        The iteration ends early if the member is stopping, so that `close` need not wait for the whole
        snapshot.
        """
        for chunk in capture.chunks():
            if self._closed:
                raise OarlockError("the member stops")
            with nullcontext() if urgent or self.is_hurried else throttled(self._clock):
                yield chunk

    def _written(self, stored: StoredSnapshot, entries: int, size: int) -> None:
        """Handle a durable snapshot, which covers `entries` new entries totalling `size` bytes."""
        self._delay, self._failures = 0.0, 0
        now = self._clock()
        # A newer snapshot may have been received meanwhile.
        if self.newest is None or stored.snapshot.index > self.newest.snapshot.index:
            self._entries -= entries
            self._bytes -= size
            self._set_newest(stored)
            self.raft.snapshots.taken(stored, now)
            _log.info("wrote a snapshot of %d bytes up to index %d", stored.size, stored.snapshot.index)
            self.log_storage.compact(self._cut(stored.snapshot.index))
        self.raft.snapshots.return_permit(now)
        self.host.wake()

    def _cut(self, covered: Index) -> Index:
        """Return the index up to which the log may be deleted, given a snapshot at index `covered`.

        Entries that are no longer in memory are never sent to a follower, so they need not be kept.
        """
        log = self.raft.log
        first = min(max(covered - self.policy.trailing_entries, log.base_index, 0), covered)
        left = min(self.policy.trailing_bytes, self.log_storage.bytes_max / 16)
        if log.bytes > left:
            for index in range(min(covered, log.last_index), first, -1):
                left -= len(log.entry(index).data)
                if left < 0:
                    return index
        return first

    def _not_written(self, error: Exception) -> None:
        if isinstance(error, InvariantViolated) or (
            isinstance(error, DiskFailure) and not isinstance(error, DiskFull)
        ):
            self.host.fail(error)
            return
        delay = self.policy.retry_after  # also for a full disk, because checking for space costs nothing
        is_transient = isinstance(error, CaptureFailed) and error.__cause__ is None
        if is_transient:
            delay /= 5  # nothing is broken: the store aborted the capture in favor of a write
        elif not isinstance(error, DiskFull):
            self._delay = delay = max(delay, min(2 * self._delay, _RETRY_SECONDS_MAX))
            self.raft.snapshots.backing_off = True
        problem = str(error) if isinstance(error, OarlockError) else f"{type(error).__name__}: {error}"
        # A plain `OarlockError` means that the member is halted, which says nothing about its snapshots.
        if is_fault := not is_transient and type(error) is not OarlockError:
            self.problem = problem
        if any(each.snapshot_transfer.required_index for each in self.raft.progress.values()):
            if is_fault:
                self._count_failure_for_empty_member()
            self._delay = 0.0
            delay = self.policy.retry_after / (1 if self.raft.snapshots.is_failing else 5)
        _log.warning(
            "cannot write a snapshot, so the log keeps growing: %s; next attempt in %.3g s",
            problem,
            delay,
            exc_info=None if isinstance(error, OarlockError) else error,
        )
        self.raft.snapshots.return_permit(self._clock())
        self._failed = True
        self._set_timer(delay)
        self.host.wake()

    def _count_failure_for_empty_member(self) -> None:
        self._failures += 1
        if self._failures == _ATTEMPTS_FOR_EMPTY_MEMBER:
            self._failures, self.raft.snapshots.is_failing = 0, True
            _log.warning(
                "a new member has to replay the log, because snapshots keep failing. If the code of its "
                "commands differs from that of this member, it computes another state"
            )

    async def _prune(self, storage: SnapshotStorage) -> None:
        """Delete the snapshots that neither this member nor a follower needs."""
        offers = [progress.snapshot_transfer.offered for progress in self.raft.progress.values()]
        wanted = [offered.snapshot.index for offered in offers if offered is not None]
        wanted += self._served.indexes()
        if self.is_hurried:
            wanted.clear()  # No follower can fetch from a stopping member.
        if self.raft.snapshots.fetching is not None:
            wanted.append(self.raft.snapshots.fetching.snapshot.index)
        if self.newest is not None:
            # The storage may have a newer one, which was received but not installed.
            wanted.append(self.newest.snapshot.index)
        try:
            await self.host.in_thread(storage.keep, wanted)
        except StorageError as error:
            _log.warning("cannot delete old snapshots: %s", error)

    # ---- Received snapshots, and serving

    def installed(self, stored: StoredSnapshot) -> None:
        """Handle a received snapshot that has replaced log and state."""
        self._entries = self._bytes = 0
        self._set_newest(stored)
        if self.same_code is not None:
            self._withhold(stored.snapshot.index)  # After a repair, the log still has the covered entries.
        if self.storage is not None and self._pruning is None:
            self._pruning = self._loop.create_task(self._prune(self.storage))
            self._pruning.add_done_callback(self._pruned)

    def _pruned(self, task: asyncio.Task[None]) -> None:
        self._pruning = None
        if not task.cancelled() and (error := task.exception()) is not None:
            self.host.fail(error)

    def _set_newest(self, stored: StoredSnapshot) -> None:
        self.newest, self.problem = stored, ""
        self.taken_at = self._clock()

    def open(self, index: Index) -> SnapshotReader | None:
        """Open a snapshot for a follower: see `Transport.serve_snapshots`."""
        reader = None if self.storage is None else self._served.open(self.storage, index)
        if reader is not None:
            return reader
        # The newest one is left to `check_file`, in which the storage also prepares for the replacement.
        newest = self.raft.snapshots.newest
        if self._watching is None or (newest is not None and index < newest.snapshot.index):
            self._on_missing(index)
        return None

    async def close(self) -> None:
        """Abandon the snapshot that is being written. Idempotent."""
        self._closed = True
        for timer in (self._timer, self._space_timer):
            if timer is not None:
                timer.cancel()
        if self._writing is not None and self._is_capturing:
            self._writing.cancel()
        if self._watching is not None:
            self._watching.cancel()
        if tasks := [*filter(None, (self._writing, self._pruning, self._watching, self._checking))]:
            await asyncio.wait(tasks)


def _describe_damage(error: StorageError) -> str:
    """Omit the advice for a member that cannot start. A running one may have the only intact state."""
    if isinstance(error, CorruptSnapshot):
        return f"{error.path}: the snapshot is damaged: {error.reason}"
    return str(error)
