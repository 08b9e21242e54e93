"""`Job`: waits for an item of a `Queue`, and holds it while a worker processes it.

::

    async with replica.part(shop.orders).take() as job:
        await deliver(job.item)

    await replica.part(shop.orders).take().run(handle)    # one item after another, for ever
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from oarlock.batteries.queue import Queue, Task
from oarlock.errors import LockLost, OarlockError, OutcomeUnknown, RequestError, RequestTimeout, UsageError
from oarlock.host.callbacks import NeverRuns, call_async
from oarlock.library.recipes.lease import ABANDON_SECONDS, Lease
from oarlock.library.recipes.watch import OUTAGE, PAUSE_SECONDS, wait_while_zero
from oarlock.machine import encode_query

if TYPE_CHECKING:
    from oarlock.library.requests import Requests

T = TypeVar("T")

_log = logging.getLogger("oarlock.library")

_DOUBLINGS_MAX = 10
"""The retry delay doubles with each failed attempt, up to this many times."""


class Job(Lease, Generic[T]):
    """An item of a queue, for one `async with` block. See `Replica.take`.

    Attributes:
        item: The item.
        attempt: How many times the item has been delivered, including this delivery.
    """

    item: T
    attempt: int

    def __init__(
        self,
        queue: Requests[Any],
        ttl: float,
        timeout: float | None,
        attempts: int | None,
        retry_delay: float,
    ) -> None:
        """Called by `Replica`."""
        if not isinstance(queue.machine, Queue):
            name = type(queue.machine).__name__
            raise UsageError(f"take needs a Queue, not {name}: use replica.part(machine.queue).take()")
        if attempts is not None and not (type(attempts) is int and attempts > 0):
            raise UsageError(f"attempts must be None or an integer from 1, not {attempts!r}")
        if not 0 <= retry_delay < math.inf:
            raise UsageError(f"retry_delay must be a number of seconds from 0, not {retry_delay}")
        super().__init__("the job", ttl, timeout)
        self._queue = queue
        self._attempts = attempts
        self._retry_delay = float(retry_delay)

    async def run(self, handle: Callable[[Job[T]], Awaitable[object]]) -> None:
        """Process items sequentially. An exception in `handle` is logged as a failed attempt.

        This method returns when no item has arrived within the `timeout`. Without a timeout, it runs until it
        is cancelled.
        """
        while True:
            job = self._another()
            try:
                async with job:
                    await call_async(handle, job)
            except Exception as error:
                if not job._survives(error):
                    return

    def _another(self) -> Job[T]:
        return Job(self._queue, self._ttl, self._timeout, self._attempts, self._retry_delay)

    def _survives(self, error: Exception) -> bool:
        """Return whether `run` continues after an exception. Re-raise it if no item was being processed."""
        if isinstance(error, NeverRuns):
            raise error
        if self.token:
            _log.error("attempt %d of job %d has failed", self.attempt, self.token, exc_info=error)
        elif not self._drained:
            raise error
        return bool(self.token)

    async def _acquire(self, deadline: float) -> None:
        queue, clock, self._drained = self._queue, self._loop.time, False
        call = encode_query(queue.machine, Queue.waiting, (), {}, prefix=queue._prefix)
        linearizable, maybe_taken = queue._with(queue.machine, queue._prefix), False
        while True:
            if (seconds := deadline - clock()) > 0:
                available = await wait_while_zero(queue._access, call, seconds, rationed=True)
            else:  # only a linearizable read can confirm that the queue is empty
                limited = linearizable.within(self._request_seconds(queue._timeout, deadline))
                try:
                    available = await limited.query(Queue.waiting)
                except RequestTimeout as error:
                    if not maybe_taken:
                        raise
                    raise RequestTimeout(
                        self._timeout or 0.0, True, "the cluster does not respond"
                    ) from error
                if not available:
                    self._drained = True
                    raise RequestTimeout(self._timeout or 0.0, maybe_taken, "the queue is empty")
            if not available:
                continue
            self._renewed_at = clock()
            try:
                task = await self._get(deadline)
            except OUTAGE as error:  # an item that was handed out returns after the TTL
                maybe_taken |= error.outcome_unknown
                if seconds <= 0:
                    raise RequestTimeout(self._timeout or 0.0, maybe_taken, str(error)) from None
                await asyncio.sleep(PAUSE_SECONDS)
                continue
            if task is not None:
                self.token, self.item, self.attempt = task.token, task.item, task.attempt
                latency = clock() - self._renewed_at
                try:
                    if self._is_fresh or await self._refresh():
                        return
                except asyncio.CancelledError:
                    await self._refund()
                    raise
                await self._refund()
                self._count_stale_grant(latency)

    async def _get(self, deadline: float) -> Task[T] | None:
        """Call `Queue.get`. If the caller is cancelled, try to return the item to the queue."""
        queue, seconds = self._queue, self._request_seconds(self._queue._timeout, deadline)
        limited = queue if seconds == queue._timeout else queue.within(seconds)
        getting: asyncio.Task[Task[T] | None]
        getting = self._loop.create_task(limited.submit(Queue.get, self._ttl, self._attempts))
        try:
            return await asyncio.shield(getting)
        except asyncio.CancelledError:
            with suppress(TimeoutError, OarlockError):  # the task then expires
                async with asyncio.timeout(ABANDON_SECONDS):
                    if (task := await getting) is not None:
                        await queue.submit(Queue.give_back, task.token, None, True)
            raise

    async def _refresh(self) -> bool:
        """Renew the item's lease after a slow `Queue.get`, so that this delivery attempt is not wasted."""
        with suppress(TimeoutError):
            if await self._retry(self._renew, self._loop.time() + self._ttl):
                self._renewed_at = self._sent_at
        return self._is_fresh

    async def _refund(self) -> None:
        """Give back an item that no handler has seen, without counting the attempt."""
        token, self.token = self.token, 0
        with suppress(TimeoutError, OarlockError):  # the task then expires
            async with asyncio.timeout(ABANDON_SECONDS):
                await self._queue.submit(Queue.give_back, token, None, True)

    def _renew(self) -> Awaitable[bool]:
        return self._queue.submit(Queue.extend, self.token, self._ttl)

    async def _release(self, kind: type[BaseException] | None) -> None:
        if kind is None:
            return await self._acknowledge()
        submit: Any = self._queue.submit
        if _is_worker_stopping(kind):  # which is not the item's fault
            request = partial(submit, Queue.give_back, self.token, None, True)
        elif self._attempts is not None and self.attempt >= self._attempts:
            request = partial(submit, Queue.bury, self.token)
        else:
            delay = self._retry_delay * 2 ** min(self.attempt - 1, _DOUBLINGS_MAX)
            request = partial(submit, Queue.give_back, self.token, delay)
        with suppress(TimeoutError, OarlockError):  # the task then expires
            await self._retry(request, self._loop.time() + min(self._queue._timeout, self._ttl))

    async def _release_lost(self, completed: bool) -> bool:
        if completed:  # `Queue.done` succeeds unless another worker has been given the item
            await self._acknowledge()
        return completed

    async def _acknowledge(self) -> None:
        maybe_applied = False

        async def done() -> bool:
            nonlocal maybe_applied
            try:
                return await self._queue.submit(Queue.done, self.token)
            except RequestError as error:
                maybe_applied |= error.outcome_unknown
                raise

        try:
            if await self._retry(done, self._loop.time() + max(self._queue._timeout, self._ttl)):
                return
        except TimeoutError:
            maybe_applied = True
        if not maybe_applied:
            raise LockLost("the job is lost: it has expired or was removed")
        if self._loop.time() >= self._expires:  # until then, no other worker can have been given the item
            raise OutcomeUnknown(
                "the job could not be acknowledged in time, so its item may be handed out again"
            )


def _is_worker_stopping(kind: type[BaseException]) -> bool:
    """Return whether an exception comes from outside the handler: Ctrl-C, or the task's cancellation."""
    if issubclass(kind, asyncio.CancelledError):  # a handler also gets one by awaiting a cancelled future
        task = asyncio.current_task()
        return task is not None and task.cancelling() > 0
    return issubclass(kind, KeyboardInterrupt | NeverRuns)
