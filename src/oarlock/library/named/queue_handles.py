"""The calls of named queues, written once for clients with and without asyncio."""

from __future__ import annotations

from typing import Any, Generic, TypeVar

import msgspec

from oarlock.batteries.queue import Queue, Task
from oarlock.errors import UsageError
from oarlock.library.durations import Duration, in_seconds
from oarlock.library.named.handles import Either, Named
from oarlock.library.named.queue_kind import STAMP
from oarlock.library.recipes.job import Job
from oarlock.library.recipes.watch import Watch
from oarlock.machine.values.results import UnreadableResult

V = TypeVar("V")


class QueueCalls(Named, Generic[V]):
    """The calls of `oarlock.batteries.PriorityQueue`. Workers use `take`."""

    _kind = "queue"

    @Either
    async def put(self, item: V, *, delay: Duration = 0.0, priority: int = 0) -> None:
        """Add an item, which becomes available after `delay`. The lowest `priority` is handed out first."""
        later = (in_seconds(delay),) if delay else ()
        encoded = self._encode(item)
        await self._store([encoded], "put", encoded, priority, *later)

    @Either
    async def waiting(self) -> int:
        """Return the number of available items."""
        return int(await self._query("waiting"))

    @Either
    async def dead_letters(self, count: int = 100) -> list[V]:
        """Return the oldest dead letters."""
        return list(map(self._item, await self._query("dead_letters", count)))

    @Either
    async def retry_dead(self) -> int:
        """Append all dead letters to the queue, and return their number."""
        return int(await self._submit("retry_dead"))

    @Either
    async def clear_dead(self) -> int:
        """Delete all dead letters, and return their number."""
        return int(await self._submit("clear_dead"))

    def _item(self, stored: bytes) -> Any:
        return self._values.decode(stored[STAMP.size :], self.name, self._retired)

    def _take(
        self, ttl: Duration, timeout: Duration | None, attempts: int | None, retry_delay: Duration
    ) -> Job[V]:
        return Job(_AsBattery(self._linearizable()), ttl, timeout, attempts, retry_delay)


class _AsBattery:
    """Lets a `Job` call a named queue with the methods of `Queue`."""

    machine: Any = Queue[Any]()

    def __init__(self, queue: QueueCalls[Any]) -> None:
        self._queue = queue
        self._access = queue._requests._access
        self.timeout = queue._requests.timeout

    @property
    def epoch(self) -> int:
        return self._queue._requests.epoch

    def within(self, seconds: float) -> _AsBattery:
        return _AsBattery(self._queue.within(seconds))

    async def submit(self, command: Any, /, *args: Any) -> Any:
        result = await self._queue._submit(command.__name__, *args)
        if not isinstance(result, Task):
            return result
        try:
            return Task(result.token, self._queue._item(result.item), result.attempt)
        except UsageError as error:
            raise UnreadableResult(str(error), msgspec.msgpack.encode(result)) from None

    async def query(self, query: Any, /, *args: Any) -> Any:
        return await self._queue._query(query.__name__, *args)

    def watch(self, query: Any, /, *args: Any) -> Watch[Any]:
        return self._queue._watch(query.__name__, *args)


class NamedQueue(QueueCalls[V]):
    """A replicated work queue, returned by `Cluster.queue`."""

    def take(
        self,
        *,
        ttl: Duration = 60.0,
        timeout: Duration | None = None,
        attempts: int | None = 5,
        retry_delay: Duration = 1.0,
    ) -> Job[V]:
        """Take one item in a block, or all items with `run`: see `oarlock.Replica.take`."""
        return self._take(ttl, timeout, attempts, retry_delay)

    def watch(self) -> Watch[int]:
        """Iterate over the number of available items."""
        return self._watch("waiting")
