"""The calls of named queues, written once for clients with and without asyncio."""

import logging
from collections.abc import AsyncIterator, Iterable
from typing import get_args

from oarlock.errors import UsageError
from oarlock.library.durations import Duration, in_seconds
from oarlock.library.named.client.handles import Either, EitherIterator, Named
from oarlock.library.named.client.named_job import NamedJob, NamedSource
from oarlock.library.named.state.job_info import JobInfo, describe
from oarlock.library.named.state.job_messages import Page, check_keys
from oarlock.library.named.state.job_queue import TIMESTAMP, JobState
from oarlock.library.named.state.structures import Structures
from oarlock.library.recipes.job import Job
from oarlock.library.recipes.watch import QueryWatch

_log = logging.getLogger("oarlock.library")


class QueueCalls[V](Named):
    """The calls of `oarlock.batteries.PriorityQueue`. Workers use `take`."""

    _kind = "queue"
    _source: NamedSource | None = None
    """Is shared by the jobs that this handle takes."""

    @Either
    async def put(self, item: V, *, delay: Duration = 0.0, priority: int = 0, key: str | None = None) -> int:
        """Add a job, and return its ID.

        Args:
            delay: When the job becomes available.
            priority: The lowest one is handed out first.
            key: While a job with this key is waiting, delayed or running, add nothing, and return its ID.
        """
        later = (in_seconds(delay),) if delay else ()
        encoded = self._encode(item)
        if key is not None:
            check_keys([key], 1)
        return await self._requests.submit(Structures.queue_add, self.name, encoded, key, priority, *later)

    @Either
    async def put_many(
        self,
        items: Iterable[V],
        *,
        delay: Duration = 0.0,
        priority: int = 0,
        keys: Iterable[str | None] | None = None,
    ) -> list[int]:
        """Add up to 1,000 jobs, all or none, and return their IDs. `keys` has one key for each: see `put`."""
        batch = self._batch(items, keys)
        return await self._requests.submit(
            Structures.queue_add_all, self.name, *batch, priority, in_seconds(delay)
        )

    @EitherIterator
    async def jobs(self, state: JobState) -> AsyncIterator[list[JobInfo[V]]]:
        """Iterate over the "waiting", "delayed", "running" or "dead" jobs, which are read in pages.

        A job that is in the state during the whole iteration appears exactly once.
        """
        if state not in get_args(JobState):
            raise UsageError(f"the state of a job is one of {get_args(JobState)}, not {state!r:.50}")
        page: Page = await self._query(Structures.queue_jobs, state, None)
        yield self._describe(page)
        while page.next is not None:
            page = await self._query(Structures.queue_jobs, state, page.next)
            yield self._describe(page)

    @Either
    async def job(self, id: int) -> JobInfo[V] | None:
        """Return the job with this ID, or None if it has ended."""
        return next(iter(self._describe(await self._query(Structures.queue_job, id))), None)

    @Either
    async def retry(self, id: int) -> bool:
        """Make a delayed job available now, or a dead one with new attempts. Return False for any other."""
        return await self._submit(Structures.queue_retry, id)

    @Either
    async def delete(self, id: int) -> bool:
        """Delete a job in any state, and return whether it existed."""
        return await self._submit(Structures.queue_delete, id)

    @Either
    async def waiting(self) -> int:
        """Return the number of available items."""
        return await self._query(Structures.queue_waiting)

    @Either
    async def dead_letters(self, count: int = 100) -> list[V]:
        """Return the oldest dead letters. Those that do not fit the type are logged, and left out."""
        items, errors = [], []
        for stored in await self._query(Structures.queue_dead_letters, count):
            try:
                items.append(self._item(stored))
            except UsageError as error:
                errors.append(error)
        if errors:
            _log.warning(
                "%d dead letters are left out because this process cannot read them, "
                'but `jobs("dead")` has them: %s',
                len(errors),
                errors[0],
            )
        return items

    @Either
    async def retry_dead(self) -> int:
        """Append all dead letters to the queue, and return their number."""
        return await self._submit(Structures.queue_retry_dead)

    @Either
    async def clear_dead(self) -> int:
        """Delete all dead letters, and return their number."""
        return await self._submit(Structures.queue_clear_dead)

    def _item(self, stored: bytes) -> V:
        item: V = self._values.decode(stored[TIMESTAMP.size :], self.name, self._retired)
        return item

    def _describe(self, page: Page) -> list[JobInfo[V]]:
        return [describe(each, page.time, self._item) for each in page.jobs]

    def _batch(
        self, items: Iterable[V], keys: Iterable[str | None] | None
    ) -> tuple[list[bytes], list[str | None]]:
        if isinstance(items, str | bytes) or isinstance(keys, str):
            raise UsageError("put_many takes a list of items, and a list of keys, not one string")
        encoded = self._encode_all(items)
        listed: list[str | None] = [None] * len(encoded) if keys is None else list(keys)
        check_keys(listed, len(encoded))
        return encoded, listed

    def _take(
        self,
        ttl: Duration,
        timeout: Duration | None,
        attempts: int | None,
        retry_delay: Duration,
        time_limit: Duration | None,
    ) -> Job[V]:
        requests = self._requests._with(self._requests.machine, "")  # Its reads are linearizable.
        if self._source is None:
            # With this handle's own method, a reference cycle would keep a dropped client connected.
            self._source = NamedSource(requests, self.name, self._with(requests)._item)
        return NamedJob(requests, ttl, timeout, attempts, retry_delay, time_limit, self._source)


class NamedQueue[V](QueueCalls[V]):
    """A replicated work queue, returned by `Cluster.queue`."""

    def take(
        self,
        *,
        ttl: Duration = 60.0,
        timeout: Duration | None = None,
        attempts: int | None = 5,
        retry_delay: Duration = 1.0,
        time_limit: Duration | None = None,
    ) -> Job[V]:
        """Take one item in a block, or all items with `run`: see `oarlock.Replica.take`.

        Args:
            time_limit: How long a block may last. The attempt then fails, and the job is lost to the block.
        """
        return self._take(ttl, timeout, attempts, retry_delay, time_limit)

    def watch(self) -> QueryWatch[int]:
        """Iterate over the number of available items."""
        return self._watch(Structures.queue_waiting)
