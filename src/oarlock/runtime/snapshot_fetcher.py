"""Fetches a snapshot that the leader offers, and installs it (dissertation 5.1).

::

    offered ──▶ fetched in chunks, checked, durable ──▶ prepared for the state machine ──▶ core is notified
                 ▲      │ the connection failed:                                             │
                 └──────┘ resume after the last byte                                         ▼
                                                       Ready.install: log and state are replaced

One snapshot is fetched at a time, and a newer InstallSnapshot request supersedes an older one. Received bytes
stay on the disk, so that an interrupted transfer resumes where it ended, even from another member that offers
the same snapshot. Slow work is done in worker threads, so this member keeps voting and responding to
heartbeats.

The old state is served until the new one is complete, and is then freed in steps. To save memory, a state
machine may have `Abilities.unload`, which gives up its state, and returns it in a list.
A large snapshot is then *deferred*: it is only prepared once the core has decided to install it, and the
member serves nothing meanwhile.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any

from oarlock.errors import (
    DiskFailure,
    DiskFull,
    IncompatibleCode,
    InvariantViolated,
    OarlockError,
    SnapshotUnavailable,
    StorageError,
    WireError,
    invariant,
)
from oarlock.host.garbage import free_some
from oarlock.host.malloc_tuning import return_freed_memory
from oarlock.host.pauses import activity
from oarlock.machine.ports import Machine
from oarlock.raft import Raft
from oarlock.raft.messages import InstallSnapshot
from oarlock.raft.types import Snapshot, StoredSnapshot
from oarlock.runtime.leader_changes import member_name
from oarlock.runtime.pacing import throttled
from oarlock.runtime.ports import SnapshotReceiver, SnapshotStorage, Transport
from oarlock.runtime.recovery import prepare
from oarlock.runtime.settings import Host
from oarlock.runtime.snapshot_serving import is_missing

_log = logging.getLogger("oarlock.runtime")

_ATTEMPTS_MAX = 6
"""Number of consecutive attempts without progress after which a fetch fails.

After a failed fetch, the leader offers its newest snapshot.
"""
_RETRY_SECONDS = 0.05
_RETRY_SECONDS_MAX = 2.0
_NEXT_OFFER_SECONDS = 1.0
"""How long to wait after a failed download before accepting another InstallSnapshot request."""
_NEXT_OFFER_SECONDS_DISK = 5.0
"""How long to wait before the next download after a state machine error or a disk error, such as ENOSPC."""
DEFERRED_BYTES_MIN = 16 << 20
"""A smaller snapshot fits into memory beside the old state."""
_UNLOAD_SECONDS = 60.0
"""How long to wait for a capture that reads the old state. After that, the new one is loaded beside it."""
_DEFERRED = object()
"""Takes the place of a prepared snapshot."""
_TRIM_STEPS = 200
"""Freed memory is returned after this many steps. Returning all at once would stall every allocation."""


@dataclass(eq=False)
class SnapshotFetcher:
    """Fetches and installs the snapshots that the leader offers to this member.

    Args:
        storage: stores the fetched snapshots. If `storage` is None, this member cannot install snapshots.
        on_installed: called with each snapshot that has replaced this member's log and state:
            `SnapshotWriter.installed`.
        unload: see `Abilities`.
    """

    raft: Raft
    host: Host
    machine: Machine
    storage: SnapshotStorage | None
    transport: Transport
    group: int
    on_installed: Callable[[StoredSnapshot], None]
    unload: Callable[[], list[Any]] | None

    def __post_init__(self) -> None:
        self.offer: InstallSnapshot | None = None
        """The InstallSnapshot request whose snapshot is being fetched."""
        self.received = 0
        """Bytes of the offered snapshot received so far."""
        self.local_problem = ""
        """Why the disk or the state machine has refused a snapshot, until one is installed."""
        self._task: asyncio.Task[None] | None = None
        self._stored: StoredSnapshot | None = None
        """The latest snapshot that arrived completely."""
        self._prepared: tuple[Snapshot, Any] | None = None
        self._then: Callable[[Snapshot], None] | None = None
        self._garbage: list[Any] = []
        """What is left of the states that snapshots have replaced."""
        self._freeing: asyncio.Task[None] | None = None
        self._closed = False

    def fetch(self, offer: InstallSnapshot, then: Callable[[Snapshot], None] | None = None) -> None:
        """Fetch this snapshot instead of the current one.

        Args:
            then: called if the log already covers the fetched snapshot. The callback may still call
                `install`. Only a halted member has one: `Applier._resume`.
        """
        if self._closed:
            return
        if self.storage is None:
            _log.error(
                "%s offers a snapshot up to index %d, but this member cannot install it, and cannot "
                "catch up: its state machine needs both `snapshot` and `restore`",
                member_name(self.raft, offer.sender),
                offer.snapshot.index,
            )
            return
        running = self._task
        if running is not None:
            current = self.offer
            if current is not None and (current.holder, _content(current)) == (offer.holder, _content(offer)):
                return
            running.cancel()
        self.offer, self._then = offer, then
        self.received = 0
        self._prepared = None
        self._task = asyncio.get_running_loop().create_task(self._run(self.storage, offer, running))

    @property
    def is_deferred(self) -> bool:
        """Whether `load_deferred` has to precede `install`."""
        return self._prepared is not None and self._prepared[1] is _DEFERRED

    async def load_deferred(self, snapshot: Snapshot, abandoned: Callable[[], bool]) -> None:
        """Free the state, and prepare the fetched snapshot. Nothing may use the state until `install`.

        An error leaves the member without a state, so it has to stop. Its next start loads that snapshot.
        """
        deadline = self.host.clock() + _UNLOAD_SECONDS
        while self.unload is not None and self.host.clock() < deadline and not abandoned():
            if unloaded := self.unload():
                self._garbage.append(unloaded)
                del unloaded  # Only what nothing else refers to is freed in steps.
                await self._free_garbage()
                break
            await asyncio.sleep(_RETRY_SECONDS)
        prepared = await self._in_thread(prepare, self.storage, self.machine, snapshot.index, abandoned)
        self._prepared = snapshot, prepared

    async def _free_garbage(self) -> None:
        while self._garbage:
            for _ in range(_TRIM_STEPS):
                free_some(self._garbage)
                if not self._garbage:
                    break
                await asyncio.sleep(0)
            await self.host.in_thread(return_freed_memory)

    def install(self, snapshot: Snapshot) -> None:
        """Restore the state machine from the prepared snapshot."""
        prepared, self._prepared = self._prepared, None
        stored = self._stored
        invariant(
            prepared is not None and stored is not None and prepared[0] == stored.snapshot == snapshot,
            f"the core installs a snapshot up to index {snapshot.index} that was not fetched",
        )
        if prepared is not None and stored is not None:
            with activity("loading"):
                self.machine.install(prepared[1], snapshot.index)
            # A machine may return its old state, to have it freed in steps: see `DecodedSnapshot`.
            self._garbage += getattr(prepared[1], "take_replaced", list)()
            free_some(self._garbage)
            if self._garbage and (self._freeing is None or self._freeing.done()):
                self._freeing = asyncio.get_running_loop().create_task(self._free_garbage())
            self.local_problem = ""
            self.on_installed(stored)
            _log.info("installed a snapshot of %d bytes up to index %d", stored.size, snapshot.index)

    async def close(self) -> None:
        """Stop. A partial download is kept on disk, so that it can resume after a restart. Idempotent."""
        self._closed = True
        for task in (self._task, self._freeing):
            if task is not None:
                task.cancel()
                await asyncio.wait([task])

    async def _run(
        self, storage: SnapshotStorage, offer: InstallSnapshot, previous: asyncio.Task[None] | None
    ) -> None:
        try:
            if previous is not None:
                await _wait_uncancellably(previous)  # it may still be writing to the file
            problem, delay = await self._fetch_and_prepare(storage, offer)
            if self._stale(offer):
                return  # a transport may have swallowed the cancellation
            if problem:
                _log.warning("the snapshot up to index %d was not fetched: %s", offer.snapshot.index, problem)
                await asyncio.sleep(delay)
            # There is no `await` after this point, so a newer offer cannot interfere.
            self._task = self.offer = None
            if problem:
                self.raft.snapshots.fetch_failed(self.host.clock())
            elif self._stored is not None:
                self.raft.snapshots.fetched(self._stored, self.host.clock())
                if self.raft.snapshots.installing != offer.snapshot.index:
                    if self._then is not None:
                        self._then(offer.snapshot)
                    self._prepared = None  # the log has reached this index meanwhile
            self.host.wake()
        except Exception as error:
            self.host.fail(error)

    async def _fetch_and_prepare(self, storage: SnapshotStorage, offer: InstallSnapshot) -> tuple[str, float]:
        """Return an error message ("" on success), and the seconds to wait before the next attempt."""
        index = offer.snapshot.index
        try:
            fetched = self._stored is not None and _content(self._stored) == _content(offer)
            if fetched and await is_missing(storage, index, self._in_thread):
                fetched = False
            if not fetched and (problem := await self._fetch(storage, offer)):
                return problem, _NEXT_OFFER_SECONDS
            if self.unload is not None and self._then is None and offer.size >= DEFERRED_BYTES_MIN:
                self._prepared = offer.snapshot, _DEFERRED
                return "", 0.0
            prepared = await self._in_thread(
                prepare, storage, self.machine, index, lambda: self._stale(offer)
            )
            self._prepared = offer.snapshot, prepared
            return "", 0.0
        except InvariantViolated, IncompatibleCode:
            raise
        except DiskFull as error:
            self.local_problem = str(error)
        except DiskFailure:
            raise
        except Exception as error:
            # The state machine cannot read the data, or the user's code has raised.
            problem = str(error) if isinstance(error, OarlockError) else repr(error)
            if self._stale(offer):
                return problem, 0.0
            self.local_problem = problem
        return self.local_problem, _NEXT_OFFER_SECONDS_DISK

    async def _fetch(self, storage: SnapshotStorage, offer: InstallSnapshot) -> str:
        """Fetch until the snapshot is durable. Return an error message, or "" on success."""
        failures = 0
        while True:
            receiver = await self._in_thread(storage.receive, offer.snapshot, offer.size, offer.checksum)
            before = receiver.received
            try:
                await self._receive(receiver, offer)
                self._stored = await self._in_thread(receiver.finish)
                return ""
            except SnapshotUnavailable as error:
                return str(error)
            except StorageError:
                raise
            except (OSError, WireError) as error:
                failures = 0 if receiver.received > before and isinstance(error, OSError) else failures + 1
                if failures == _ATTEMPTS_MAX:
                    return f"{_ATTEMPTS_MAX} attempts failed; the last one: {error}"
                _log.info(
                    "download of the snapshot at index %d failed, retrying: %s", offer.snapshot.index, error
                )
            finally:
                await self._in_thread(receiver.close)
            await asyncio.sleep(min(_RETRY_SECONDS * 2**failures, _RETRY_SECONDS_MAX))

    async def _receive(self, receiver: SnapshotReceiver, offer: InstallSnapshot) -> None:
        self._progress(receiver.received)
        if receiver.received < offer.size:
            chunks = self.transport.fetch_snapshot(
                self.group, offer.holder, offer.snapshot.index, receiver.received
            )
            async with aclosing(chunks):
                async for chunk in chunks:
                    if self._stale(offer):
                        raise asyncio.CancelledError  # the transport has lost the cancellation
                    await self._in_thread(self._add, receiver, chunk)
                    self._progress(receiver.received)
        if receiver.received < offer.size:
            raise ConnectionError(f"it ended after {receiver.received} of {offer.size} bytes")

    def _stale(self, offer: InstallSnapshot) -> bool:
        """Whether a newer InstallSnapshot request has superseded `offer`, or the member is stopping."""
        return self.offer is not offer or self._closed

    def _add(self, receiver: SnapshotReceiver, chunk: bytes) -> None:
        with throttled(self.host.clock):  # backpressure throttles the sender too
            receiver.add(chunk)

    def _progress(self, received: int) -> None:
        self.received = received
        self.raft.snapshots.fetch_progress(received)

    async def _in_thread[T](self, function: Callable[..., T], *args: Any) -> T:
        """Call a function in a worker thread.

        On cancellation, wait for the function to return, because it may still be using the snapshot file.
        """
        call: asyncio.Future[T] = asyncio.ensure_future(self.host.in_thread(function, *args))
        try:
            await asyncio.wait([call])  # unlike `await call`, this does not pass on a cancellation
        except asyncio.CancelledError:
            await _wait_uncancellably(call)
            if not call.cancelled():
                call.exception()  # mark it as retrieved
            raise
        return call.result()


async def _wait_uncancellably(other: asyncio.Future[Any]) -> None:
    """Wait for another task, deferring cancellation so that no later fetch overlaps with that task."""
    cancelled = False
    while not other.done():
        try:
            await asyncio.wait([other])
        except asyncio.CancelledError:
            cancelled = True
    if cancelled:
        raise asyncio.CancelledError


def _content(of: InstallSnapshot | StoredSnapshot) -> tuple[Snapshot, int, int]:
    return of.snapshot, of.size, of.checksum
