"""Delivers changes to the watchers of a store, soon after the changes are applied.

As in etcd, most watchers are *synced*: they receive new changes together, once per iteration of the event
loop (`oarlock.server.api.watching.watcher_group`). A watcher is *unsynced* if it started at a past revision,
or if its client is too slow. Unsynced watchers are served from the store's history until they have caught up
(`oarlock.server.api.watching.unsynced_watchers`).

The Lock and Election services wait for keys with `oarlock.server.api.watching.internal_watch`.
"""

import asyncio
import logging
from bisect import bisect_left, bisect_right
from collections.abc import Iterator

from oarlock.server.api.watching.large_revision import LARGE_COUNT, LargeRevision
from oarlock.server.api.watching.unsynced_watchers import PIECE_BYTES, PIECE_COUNT, UnsyncedWatchers
from oarlock.server.api.watching.watcher_group import Watcher, WatcherGroup, WatchSink
from oarlock.server.kv import Store
from oarlock.server.kv.history import ChangeRecords, revision_of

_log = logging.getLogger("oarlock.etcd")


class WatchHub:
    """Delivers the changes of a store to its watchers. Each store has one hub."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self._synced = WatcherGroup(store)
        self._revision = store.revision
        self._pending: ChangeRecords = []
        """Changes after `_revision`: applied, but not yet delivered."""
        self._scheduled = False
        self._delivery: asyncio.Task[None] | None = None
        """Delivers the changes while they are too many for one iteration of the event loop."""
        self._asking: dict[WatchSink, None] = {}
        """The sinks that have asked meanwhile whether they have caught up."""
        self._unsynced = UnsyncedWatchers(store, lambda: self.revision, self.add)

    @property
    def revision(self) -> int:
        """The revision up to which all changes have been delivered to the synced watchers."""
        return self._revision if self._synced else self.store.revision

    def has_synced(self) -> bool:
        """Whether any watcher is waiting for the next change."""
        return self.store.observer is self

    def count(self) -> tuple[int, int]:
        """The number of watchers, and how many of them are unsynced."""
        behind = len(self._unsynced)
        return len(self._synced) + behind, behind

    def add(self, watcher: Watcher) -> None:
        """Deliver all past and future changes to `watcher`, starting at its `next_revision`."""
        if watcher.next_revision <= self.revision:
            return self._unsynced.add(watcher)
        if not self._synced:
            self._revision = self.store.revision
            self.store.observer = self
        self._synced.add(watcher)

    def remove(self, watcher: Watcher) -> None:
        """Stop delivering changes to `watcher`. Idempotent."""
        if watcher in self._synced:
            self._leave(watcher)
        else:
            self._unsynced.remove(watcher)

    def has_unsynced(self, sink: WatchSink) -> bool:
        """Whether any watcher of `sink` (a stream or an internal subscriber) is still catching up."""
        self._notify()
        if self._delivery is not None:
            self._asking[sink] = None
            return True
        return sink in self._unsynced

    def is_synced(self, watcher: Watcher) -> bool:
        """Whether `watcher` has started, and has received every applied change."""
        self._notify()
        return (
            self._delivery is None and watcher in self._synced and watcher.next_revision <= self.revision + 1
        )

    def changed(self, changes: ChangeRecords) -> None:
        """Queue the changes of an applied batch, to be delivered after the writes are acknowledged."""
        self._pending += changes
        if not self._scheduled:
            self._scheduled = True
            asyncio.get_running_loop().call_soon(self._notify_scheduled)

    def replaced(self) -> None:
        """Handle the installation of a snapshot, after which synced watchers must catch up from history."""
        self._notify()
        delivered, self._revision = self._revision, self.store.revision
        for watcher in tuple(self._synced):
            watcher.next_revision = max(watcher.next_revision, delivered + 1)
            if watcher.next_revision <= self._revision:
                self._leave(watcher)
                self._unsynced.add(watcher)
        self._end_delivery()

    def _notify_scheduled(self) -> None:
        self._scheduled = False
        self._notify()

    def _notify(self) -> None:
        if self._delivery is not None:
            return
        if len(self._pending) > LARGE_COUNT:
            self._delivery = asyncio.get_running_loop().create_task(self._deliver_in_steps())
            return
        changes, self._pending = self._pending, []
        self._deliver(changes)

    def _deliver(self, changes: ChangeRecords) -> None:
        for piece in _pieces(changes):
            for watcher in self._synced.notify(piece):
                self._leave(watcher)
                self._unsynced.add(watcher)
            self._revision = _revision(piece[-1])

    async def _deliver_in_steps(self) -> None:
        try:
            self._cancel_compacted()
            while len(self._pending) > LARGE_COUNT:
                await self._deliver_some()
                await asyncio.sleep(0)
                self._cancel_compacted()
        except Exception:
            _log.exception("cannot deliver a large batch of changes to the watchers")
            return self.replaced()  # They catch up from history, or are told why they cannot.
        self._delivery = None
        self._notify()
        self._answer()

    async def _deliver_some(self) -> None:
        """Deliver the whole revisions among the first `LARGE_COUNT` changes, or else one large revision."""
        pending = self._pending
        if count := bisect_left(pending, _revision(pending[LARGE_COUNT]), key=_revision):
            self._pending = pending[count:]
            self._deliver(pending[:count])
        else:
            count = bisect_right(pending, _revision(pending[0]), key=_revision)
            self._pending = pending[count:]
            await self._deliver_revision(pending, count)

    async def _deliver_revision(self, changes: ChangeRecords, count: int) -> None:
        """Deliver the first `count` changes, which are one large revision."""
        revision = _revision(changes[0])
        events = LargeRevision(self.store, revision, self._synced)
        for start in range(0, count, PIECE_COUNT):
            events.add(changes[start : min(start + PIECE_COUNT, count)])
            await asyncio.sleep(0)
        self._cancel_compacted()
        for watcher in tuple(self._synced):
            if watcher.next_revision <= revision and not events.deliver(watcher):
                watcher.next_revision = revision
                self._leave(watcher)
                self._unsynced.add(watcher)
        self._revision = revision

    def _cancel_compacted(self) -> None:
        """Cancel the watchers that need previous pairs, if a compaction has overtaken the delivery."""
        compacted = self.store.compact_revision
        for watcher in tuple(self._synced) if compacted > self._revision else ():
            if watcher.interest.previous and watcher.next_revision <= compacted:
                watcher.compacted(compacted)
                self.remove(watcher)

    def _end_delivery(self) -> None:
        """Drop the changes that are being delivered in steps, because no synced watcher needs them."""
        if self._delivery is not None:
            self._delivery.cancel()
            self._delivery, self._pending = None, []
            asyncio.get_running_loop().call_soon(self._answer)

    def _answer(self) -> None:
        asking, self._asking = self._asking, {}
        for sink in asking:
            if sink not in self._unsynced:
                sink.caught_up()

    def _leave(self, watcher: Watcher) -> None:
        self._synced.remove(watcher)
        if not self._synced:
            self.store.observer = None
            self._pending = []
            self._end_delivery()


def _revision(change: tuple[bytes, bytes]) -> int:
    main: int = revision_of(change[0])[0]
    return main


def _pieces(changes: ChangeRecords) -> Iterator[ChangeRecords]:
    """Split `changes` into chunks of whole revisions, so that no response becomes too large."""
    if len(changes) <= PIECE_COUNT and sum([len(record) for _, record in changes]) <= PIECE_BYTES:
        if changes:
            yield changes
        return
    start = size = 0
    for at, (revision, record) in enumerate(changes):
        if (at - start >= PIECE_COUNT or size > PIECE_BYTES) and revision[:8] != changes[at - 1][0][:8]:
            yield changes[start:at]
            start, size = at, 0
        size += len(record)
    yield changes[start:]
