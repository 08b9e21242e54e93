"""Sends past changes to unsynced watchers, until they have caught up.

History is read in chunks, only as fast as the client accepts it. A slow client thus causes no buffering, and
still receives every change in order.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from itertools import islice

from oarlock.rpc.grpc import RpcError
from oarlock.server.api.watching.large_revision import LARGE_COUNT, LargeRevision
from oarlock.server.api.watching.watcher_group import Watcher, WatcherGroup, WatchSink
from oarlock.server.kv import Store
from oarlock.server.kv.records import unpack_revision

_log = logging.getLogger("oarlock.etcd")

PIECE_COUNT = 1000
"""Maximum records read or delivered per chunk: 1 to 4 ms of work."""
PIECE_BYTES = 1 << 20
"""Maximum bytes per chunk: the events for one watch have to fit into one response."""


class UnsyncedWatchers:
    """The watchers that have fallen behind, and are served from the store's history.

    One task reads the history in chunks, and delivers each chunk to all watchers that need it. A thousand
    watchers at nearly the same revision therefore cost little more than a single watcher. The watchers of a
    slow client get their next chunk later.

    Args:
        synced_revision: returns the revision that the synced watchers have reached.
        follow: called with each watcher that has caught up.
    """

    def __init__(
        self, store: Store, synced_revision: Callable[[], int], follow: Callable[[Watcher], None]
    ) -> None:
        self._store = store
        self._synced_revision = synced_revision
        self._follow = follow
        self._queue: dict[Watcher, None] = {}
        """The watchers that are ready for their next chunk of history, in FIFO order."""
        self._keys = WatcherGroup(store)
        self._ranges = WatcherGroup(store)
        """Watchers of ranges are kept apart from watchers of single keys.

        Range watchers scan the history, whereas key watchers use the index.
        """
        self._blocked: dict[WatchSink, dict[Watcher, None]] = {}
        self._counts: dict[WatchSink, int] = {}
        """The number of unsynced watchers of each sink (a client's stream, or an internal subscriber)."""
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._working = False

    def __len__(self) -> int:
        return sum(self._counts.values())

    def __contains__(self, sink: WatchSink) -> bool:
        return sink in self._counts

    def add(self, watcher: Watcher) -> None:
        sink = watcher.sink
        self._counts[sink] = self._counts.get(sink, 0) + 1
        if sink.writable:
            self._enqueue(watcher)
        else:
            self._block(watcher)

    def remove(self, watcher: Watcher) -> None:
        """Remove `watcher`. Idempotent."""
        blocked = self._blocked.get(watcher.sink, {})
        if watcher in self._queue:
            self._dequeue(watcher)
        elif watcher in blocked:
            del blocked[watcher]
            if not blocked:
                del self._blocked[watcher.sink]
        else:
            return
        self._discount(watcher.sink)

    def _discount(self, sink: WatchSink) -> None:
        """Decrement the number of unsynced watchers of `sink`."""
        self._counts[sink] -= 1
        if not self._counts[sink]:
            del self._counts[sink]
            sink.caught_up()

    # ---- Waiting for clients

    def _block(self, watcher: Watcher) -> None:
        sink = watcher.sink
        if sink not in self._blocked:
            self._blocked[sink] = {}
            self._run(self._wait_for(sink))
        self._blocked[sink][watcher] = None

    async def _wait_for(self, sink: WatchSink) -> None:
        try:
            await sink.drain()
        except RpcError:
            return  # the client has disconnected; its handler removes the watchers
        for watcher in self._blocked.pop(sink, ()):
            self._enqueue(watcher)

    # ---- Reading

    def _enqueue(self, watcher: Watcher) -> None:
        self._queue[watcher] = None
        self._group_of(watcher).add(watcher)
        if not self._working:
            self._working = True
            self._run(self._work())

    def _dequeue(self, watcher: Watcher) -> None:
        del self._queue[watcher]
        self._group_of(watcher).remove(watcher)

    def _group_of(self, watcher: Watcher) -> WatcherGroup:
        return self._ranges if watcher.interest.range_end else self._keys

    async def _work(self) -> None:
        # Not in a thread, which would still need the GIL and would keep the store's file from growing.
        while self._queue:
            first = next(iter(self._queue))
            try:
                await self._send_next_chunk(first)
            except Exception as error:
                _log.exception("cannot read the history that a watcher has missed")
                first.sink.broken(error)
                self.remove(first)
            await asyncio.sleep(0)
        self._working = False

    async def _send_next_chunk(self, first: Watcher) -> None:
        """Read the next chunk of history for the watcher `first`, and deliver it to all matching watchers."""
        start, stop = first.next_revision, self._synced_revision()
        if start < self._store.compact_revision:
            first.compacted(self._store.compact_revision)
            return self.remove(first)
        group = self._group_of(first)
        if group is self._ranges:
            records, end = self._store.history(start, stop, PIECE_COUNT, PIECE_BYTES, LARGE_COUNT)
            if end < start <= stop:
                return await self._send_large_revision(start)
            read_for = list(group)
        else:
            # The index finds a key's changes directly, without scanning other records.
            next_few = islice(self._queue, PIECE_COUNT)
            keys = {watcher.interest.key for watcher in next_few if not watcher.interest.range_end}
            records, end = self._store.history_of(keys, start, stop, PIECE_COUNT, PIECE_BYTES)
            read_for = [watcher for watcher in group if watcher.interest.key in keys]
        for watcher in group.notify(records, start):
            self._dequeue(watcher)
            self._block(watcher)
        for watcher in read_for:
            if watcher in self._queue and start <= watcher.next_revision <= end:
                watcher.next_revision = end + 1
                self._move_on(watcher, caught_up=end == stop)

    async def _send_large_revision(self, revision: int) -> None:
        """Read one large revision in steps, and deliver it to the watchers of ranges that have reached it."""
        watchers = [watcher for watcher in self._ranges if watcher.next_revision == revision]
        events, sub = LargeRevision(self._store, revision, watchers), 0
        compacted = self._store.compact_revision
        while records := self._store.changes_in(revision, sub, PIECE_COUNT):
            events.add(records)
            sub = unpack_revision(records[-1][0])[1] + 1
            await asyncio.sleep(0)
        if self._store.compact_revision != compacted and revision <= self._store.compact_revision:
            return  # Records or previous pairs may be missing. Each watcher starts over, or is cancelled.
        for watcher in watchers:
            if watcher not in self._queue:
                continue
            if events.deliver(watcher):
                watcher.next_revision = revision + 1
                self._move_on(watcher, caught_up=revision == self._synced_revision())
            else:
                self._dequeue(watcher)
                self._block(watcher)

    def _move_on(self, watcher: Watcher, *, caught_up: bool) -> None:
        """Mark the watcher as synced if it has caught up, or move it to the end of the queue."""
        if caught_up:
            self._dequeue(watcher)
            self._follow(watcher)  # before `_discount` reports that the sink has caught up
            self._discount(watcher.sink)
        else:
            del self._queue[watcher]
            self._queue[watcher] = None

    def _run(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
