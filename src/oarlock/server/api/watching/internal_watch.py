"""In-process watches, for services such as Lock and Election."""

import asyncio
from collections import deque

from oarlock.server.api.watching.events import Batch, Change
from oarlock.server.api.watching.hub import WatchHub
from oarlock.server.api.watching.watcher_group import Watcher, WatchFilter
from oarlock.server.kv import Compacted

QUEUE_MAX = 1000
"""Maximum changes queued for a slow reader. Further changes are read from history once the reader catches
up."""


class Subscription(Watcher):
    """An asynchronous iterator over the changes to some keys. Yields each change exactly once, in order.

    Wait until a key is deleted::

        with Subscription(hub, WatchFilter(key, puts=False), revision) as changes:
            await anext(changes)

    Args:
        revision: the first revision to report; 0 means the next one. To miss no change after a read, pass the
            read's revision plus 1.
    """

    __slots__ = ("_end", "_hub", "_queue", "_readable", "_writable")

    def __init__(self, hub: WatchHub, interest: WatchFilter, revision: int = 0) -> None:
        super().__init__(interest, revision or hub.store.revision + 1, self)
        self._hub = hub
        self._queue: deque[Change] = deque()
        self._readable = asyncio.Event()
        self._writable = asyncio.Event()
        self._end: Exception | None = None

    def __enter__(self) -> Subscription:
        self._hub.add(self)
        return self

    def __exit__(self, *_: object) -> None:
        self._hub.remove(self)
        self._queue.clear()
        self._writable.set()

    def __aiter__(self) -> Subscription:
        return self

    async def __anext__(self) -> Change:
        """The next change. Raises `Compacted` if the next change has been compacted."""
        while not self._queue:
            if self._end is not None:
                raise self._end
            self._readable.clear()
            await self._readable.wait()
        change = self._queue.popleft()
        if self.writable:
            self._writable.set()
        return change

    # ---- Called by the hub

    @property
    def writable(self) -> bool:
        return len(self._queue) < QUEUE_MAX

    async def drain(self) -> None:
        while not self.writable:
            self._writable.clear()
            await self._writable.wait()

    def caught_up(self) -> None:
        pass

    def broken(self, error: Exception) -> None:
        self._end = error
        self._readable.set()

    def notify(self, batch: Batch) -> None:
        self._queue += batch.changes
        self._readable.set()

    def compacted(self, revision: int) -> None:
        self.broken(Compacted(self.next_revision, revision))
