"""`Job`: waits for an item of a queue, and holds it while a worker processes it.

::

    async with replica.part(shop.orders).take() as job:
        await deliver(job.item)

    await replica.part(shop.orders).take().run(handle)    # one item after another, for ever
"""

import asyncio
import logging
import math
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from types import TracebackType
from typing import Any, Self

import msgspec

from oarlock.batteries.queue import Task
from oarlock.decoders import msgpack_decoder
from oarlock.errors import (
    LockLost,
    OarlockError,
    OutcomeUnknown,
    QueueEmpty,
    RequestError,
    RequestTimeout,
    Retry,
    UsageError,
)
from oarlock.host.concurrency.callbacks import call_async, require_finished, require_runnable
from oarlock.host.concurrency.cleanups import shielded, uninterrupted
from oarlock.host.concurrency.relay import is_inline
from oarlock.host.concurrency.termination import begin_work, end_work, is_shutdown, postponing_sigterm
from oarlock.library.access import Claim
from oarlock.library.durations import Duration, in_seconds
from oarlock.library.long_polls import GLANCE_SECONDS
from oarlock.library.recipes.job_source import BatterySource, JobSource
from oarlock.library.recipes.lease import ABANDON_SECONDS, Handle, Lease
from oarlock.library.recipes.verdicts import (
    REFUND,
    Verdict,
    awaits_deployment,
    backoff,
    judge,
    judge_unreadable,
    label_of,
    log_death,
)
from oarlock.library.recipes.watch import OUTAGE, pause_after
from oarlock.machine.values.results import UnreadableResult, split_result

_log = logging.getLogger("oarlock.library")


class _RawTask(msgspec.Struct):
    """A task of a `Queue` or of a named queue, whose item is still encoded."""

    token: int
    item: msgspec.Raw
    attempt: int
    job: int = 0


_decode_task = msgpack_decoder(_RawTask).decode
_NO_TASK = msgspec.msgpack.encode(None)
_entered: ContextVar[tuple[weakref.ref[Job[Any]], ...]] = ContextVar("oarlock_jobs", default=())
"""The jobs whose blocks the current thread or task has entered. Some may have ended since."""


def items_in_progress() -> list[Any]:
    """Return the items of the jobs in whose blocks the current thread or task is."""
    return [job.item for job in _jobs_in_progress()]


def _jobs_in_progress() -> list[Job[Any]]:
    return [job for each in _entered.get() if (job := each()) is not None and not job._ended]


class _Stop:
    """The request to stop, which all jobs of a worker share. It has no lock, because of signal handlers."""

    def __init__(self) -> None:
        self.requested = False
        self.waits: dict[asyncio.Timeout, asyncio.AbstractEventLoop] = {}

    def request(self) -> None:
        self.requested = True
        for wait, loop in self.waits.copy().items():
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(self._interrupt, wait)

    def _interrupt(self, wait: asyncio.Timeout) -> None:
        if self.waits.pop(wait, None) is not None:
            wait.reschedule(0)


class Job[T](Lease):
    """An item of a queue, for one `async with` block. See `Replica.take`.

    Attributes:
        item: The item.
        id: The ID that a named queue's `put` has returned; 0 for an item that has none.
        attempt: How many times the item has been delivered, including this delivery.
    """

    item: T
    attempt: int
    id = 0
    _label = ""
    _may_be_incomplete = False
    """See `judge`."""

    def __init__(
        self,
        queue: Handle,
        ttl: Duration,
        timeout: Duration | None,
        attempts: int | None,
        retry_delay: Duration,
        time_limit: Duration | None = None,
        source: JobSource[Any] | None = None,
    ) -> None:
        """Called by `Replica`. Without a `source`, the state machine of `queue` is a `Queue`."""
        self._source = source or BatterySource(queue)
        if attempts is not None and not (type(attempts) is int and attempts > 0):
            raise UsageError(f"attempts must be None or a positive integer, not {attempts!r}")
        if not 0 <= (retry_delay := in_seconds(retry_delay)) < math.inf:
            raise UsageError(f"retry_delay must be a number of seconds, 0 or more, not {retry_delay}")
        if (time_limit := in_seconds(time_limit)) is not None and not time_limit > 0:
            raise UsageError(f"time_limit must be None or a positive number of seconds, not {time_limit}")
        super().__init__(queue, "the job", ttl, timeout)
        self._time_limit = time_limit
        self._overdue_at = math.inf
        self._stop = _Stop()
        self._in_run = False
        self._claiming: Claim | None = None
        """The take whose item, if there is one, this object has not taken over yet."""
        self._attempts = attempts
        self._retry_delay = float(retry_delay)

    async def run(self, handle: Callable[[Job[T]], Awaitable[object]]) -> None:
        """Process items sequentially. An exception in `handle` is logged as a failed attempt.

        This method returns after `stop`, or when no item has arrived within the `timeout`. In the main thread
        of a program that has no handler for SIGTERM, that signal ends the process after the current item.
        """
        require_runnable(handle)
        with postponing_sigterm():
            while True:
                job = self._another()
                try:
                    async with job:
                        require_finished(await call_async(handle, job))
                except (Exception, asyncio.CancelledError) as error:
                    if not job._survives(error):
                        return

    def stop(self) -> None:
        """Make `run` finish its current item and return. Safe in any thread, and in a signal handler."""
        self._stop.request()

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        self._note_entered()
        return self

    def _note_entered(self) -> None:
        _entered.set(tuple(map(weakref.ref, [*_jobs_in_progress(), self])))

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Acknowledge the item, or return it to the queue if the block raised."""
        await super().__aexit__(kind, error, traceback)

    async def _give_up(
        self, kind: type[BaseException] | None, error: BaseException | None, *, completed: bool
    ) -> None:
        try:
            await super()._give_up(kind, error, completed=completed)
        finally:
            end_work(self)

    def _another(self) -> Job[T]:
        settings = self._ttl, self._timeout, self._attempts, self._retry_delay, self._time_limit
        job = type(self)(self._handle, *settings, self._source)
        job._stop, job._in_run = self._stop, True
        return job

    def _survives(self, error: BaseException) -> bool:
        """Return whether `run` continues after an exception. Re-raise it unless it concerns one item."""
        if not self.token and isinstance(error, QueueEmpty):
            return False
        if not self.token or _is_worker_stopping(error):
            raise error
        if isinstance(error, Retry):
            _log.info("attempt %d of job %s asks for a retry: %s", self.attempt, self._label, error)
        elif awaits_deployment(error):
            _log.warning("job %s waits for a deployment, which costs it no attempt: %s", self._label, error)
        else:
            _log.error("attempt %d of job %s has failed", self.attempt, self._label, exc_info=error)
        return True

    def _in_transaction(self) -> Any:
        raise UsageError("only a job of a named queue can be part of a transaction")

    # ---- The time limit

    async def _take(self, loop: asyncio.AbstractEventLoop) -> None:
        await super()._take(loop)
        if self._time_limit is not None:
            self._overdue_at = self._now() + self._time_limit

    @property
    def _overdue(self) -> str:
        return f"it has exceeded its time limit of {self._time_limit or 0:g} s"

    def _why_lost(self) -> str:
        if self._time_limit is not None and not self._ended and self._now() >= self._overdue_at:
            return self._overdue
        return super()._why_lost()

    def _until_renewal(self) -> float:
        return min(super()._until_renewal(), self._overdue_at - self._now())

    @property
    def _renewal_deadline(self) -> float:
        return min(self._expires, self._overdue_at)

    async def _keep_alive(self) -> None:
        await super()._keep_alive()
        if self._ended == self._overdue:  # The block may never end, so the failure is reported beside it.
            uninterrupted(self._fail_overdue())

    async def _fail_overdue(self) -> None:
        await self._try(self.token, self._judge_failure(f"the job has failed, because {self._overdue}"))

    # ---- Taking

    async def _acquire(self, deadline: float) -> None:
        self._maybe_taken = False
        while not self._stop.requested:
            seconds = deadline - (now := self._loop.time())
            if seconds > 0:
                available = self._source.backlog.draw(now) or await self._await_item(seconds)
            else:
                available = await self._require_item(deadline)
            self._check_wanted()
            if not available or self._stop.requested:
                continue
            if not begin_work(self) and self._in_run:  # a handler that takes more items has to finish, too
                if seconds <= 0:
                    break
                # The process ends when its other jobs are finished.
                await self._on_loop(partial(asyncio.sleep, ABANDON_SECONDS))
                continue
            try:
                if await self._claim(deadline, last=seconds <= 0):
                    return
            finally:
                if not self.token:
                    end_work(self)
        raise QueueEmpty(self._timeout or 0.0, self._maybe_taken, "the worker was stopped")

    async def _await_item(self, seconds: float) -> bool:
        """Return whether an item may be available, after at most `seconds`, or after `stop`."""
        if is_inline():
            end = self._loop.time() + seconds
            with suppress(*OUTAGE):
                if await self._watch_items(min(seconds, GLANCE_SECONDS)):
                    return True
            seconds = end - self._loop.time()
        return seconds > 0 and await self._on_loop(partial(self._await_item_or_stop, seconds))

    async def _watch_items(self, seconds: float) -> bool:
        available = await self._source.watch.wait_while(0, seconds, claim=True)
        self._source.backlog.note(available, self._loop.time())
        return bool(available)

    async def _await_item_or_stop(self, seconds: float) -> bool:
        wait = asyncio.timeout(None)
        try:
            async with wait:
                self._stop.waits[wait] = self._loop
                if not self._stop.requested:
                    return await self._watch_items(seconds)
        except TimeoutError:
            pass
        except OUTAGE as error:
            self._stop.waits.pop(wait, None)
            await pause_after(error)
        finally:
            self._stop.waits.pop(wait, None)
        return False

    async def _require_item(self, deadline: float) -> bool:
        """Raise `QueueEmpty` if no item is available, which only a linearizable read can confirm."""
        try:
            if await self._source.count_available(self._until(deadline)):
                return True
        except RequestTimeout as error:
            if not self._maybe_taken:
                raise
            raise RequestTimeout(self._timeout or 0.0, True, "the cluster does not respond") from error
        raise QueueEmpty(self._timeout or 0.0, self._maybe_taken, "the queue is empty")

    async def _claim(self, deadline: float, *, last: bool) -> bool:
        """Try to get an item. `token` is set only if the result is True."""
        self._renewed_at = self._now()
        try:
            task = await self._get(deadline)
        except OUTAGE as error:  # an item that was handed out returns after the TTL
            self._claiming = None
            self._source.backlog.forget()
            self._maybe_taken |= error.outcome_unknown
            if last:
                raise RequestTimeout(self._timeout or 0.0, self._maybe_taken, str(error)) from None
            await self._pause_after(error)
            return False
        except UnreadableResult as error:
            raw = _decode_task(error.encoded)
            self._label, self.attempt = label_of(raw.job, raw.item), raw.attempt
            verdict = judge_unreadable(error, self._label, raw.attempt, self._attempts, self._retry_delay)
            await self._try(raw.token, verdict)
            task = None
        if task is None:
            self._claiming = None
            self._source.backlog.forget()
            return False
        self.token, self.item, self.attempt = task.token, task.item, task.attempt
        self._note_taken(task)
        self._label = label_of(self.id, task.item)  # The handler may change the item.
        self._claiming = None
        latency = self._now() - self._renewed_at
        try:
            if self._is_fresh or await self._refresh():
                return True
        except asyncio.CancelledError, OarlockError:
            await self._refund()
            raise
        await self._refund()
        self._count_stale_grant(latency)
        return False

    def _note_taken(self, task: Task[T]) -> None:
        """Keep what a subclass needs of a task."""

    async def _get(self, deadline: float) -> Task[T] | None:
        """Take an item. If the caller is cancelled, try to return the item to the queue."""
        if is_inline():  # After an interruption, `_withdraw` finds the item.
            return await self._submit_get(deadline)
        getting = self._loop.create_task(self._submit_get(deadline))
        try:
            return await shielded(getting)
        except asyncio.CancelledError:
            await self._abandon(partial(self._give_back, getting))
            raise

    async def _submit_get(self, deadline: float) -> Task[T] | None:
        # A large item may take longer than a request's timeout to arrive, and is of use until its TTL ends.
        self._claiming = claim = Claim(self._ttl)
        return await claim.during(self._source.take(self._until(deadline), self._ttl, self._attempts))

    @property
    def _may_hold(self) -> bool:
        return bool(self.token) or self._claiming is not None

    async def _withdraw(self) -> None:
        token = self.token
        try:
            with suppress(OarlockError):  # the task then expires
                encoded = None if token or self._claiming is None else await self._claiming.recover()
                if encoded is not None and encoded != _NO_TASK:
                    token = _decode_task(split_result(encoded)[0]).token
            if token:
                await self._try(token, REFUND)
        finally:
            end_work(self)

    async def _give_back(self, getting: Awaitable[Task[T] | None]) -> None:
        with suppress(OarlockError):  # the task then expires
            if (task := await getting) is not None:
                await self._try(task.token, REFUND)

    async def _refresh(self) -> bool:
        """Renew the item's lease after a slow take, so that this delivery attempt is not wasted."""
        if await self._retry(self._renew, self._loop.time() + self._ttl):
            self._renewed_at = self._sent_at
        return self._is_fresh

    async def _refund(self) -> None:
        """Give back an item that no handler has seen, without counting the attempt."""
        token, self.token = self.token, 0
        await self._abandon(partial(self._try, token, REFUND))

    # ---- Renewing and releasing

    def _renew(self, handle: Handle) -> Awaitable[bool]:
        return self._source.renew(handle, self.token, self._ttl)

    def _release(self, error: BaseException | None) -> Coroutine[Any, Any, None]:
        if error is None:
            return self._acknowledge()
        if _is_worker_stopping(error):  # which is not the item's fault
            return self._try(self.token, REFUND)
        return self._try(self.token, self._judge_failure(error))

    def _judge_failure(self, error: BaseException | str) -> Verdict:
        return judge(error, self.attempt, self._attempts, backoff(self._retry_delay, self.attempt))

    async def _try(self, token: int, verdict: Verdict) -> None:
        """Report an attempt that has not succeeded, for a limited time."""
        maybe_applied = False

        async def settle(handle: Handle) -> bool:
            nonlocal maybe_applied
            try:
                return await self._source.settle(handle, token, 0, verdict) or maybe_applied
            except RequestError as error:
                maybe_applied |= error.outcome_unknown
                raise

        # A refund is needed when the TTL is shorter than a request, so the TTL alone would cancel it.
        seconds = min(self._handle.timeout, max(self._ttl, ABANDON_SECONDS))
        with suppress(OarlockError):  # the task then expires
            is_settled = await self._retry(settle, self._loop.time() + seconds)
            if is_settled and verdict.outcome == "bury":
                log_death(self._label, self.attempt, verdict.error)

    async def _release_lost(self, completed: bool) -> bool:
        if self._ended == self._overdue:
            await self._fail_overdue()
            return False
        if completed:
            await self._acknowledge()
        return completed

    async def _acknowledge(self, *, maybe_applied: bool = False) -> None:
        verdict = judge(None, self.attempt, self._attempts, may_be_incomplete=self._may_be_incomplete)

        async def done(handle: Handle) -> bool:
            nonlocal maybe_applied
            try:
                return await self._source.settle(handle, self.token, self.id, verdict)
            except RequestError as error:
                maybe_applied |= error.outcome_unknown
                raise

        if is_done := await self._retry(done, self._loop.time() + max(self._handle.timeout, self._ttl)):
            return
        maybe_applied |= is_done is None
        if self._is_restored:
            raise LockLost("the job is lost: the cluster was restored or recovered")
        if not maybe_applied:
            raise LockLost("the job is lost: it has expired or was removed")
        if self._now() >= self._expires:  # until then, no other worker can have been given the item
            raise OutcomeUnknown(
                "the job could not be acknowledged in time, so its item may be handed out again"
            )


def _is_worker_stopping(error: BaseException) -> bool:
    """Return whether an exception has a cause outside the item, such as a signal or a cancellation."""
    if isinstance(error, asyncio.CancelledError):  # a handler also gets one by awaiting a cancelled future
        task = asyncio.current_task() if asyncio._get_running_loop() else None
        return task is not None and task.cancelling() > 0
    return is_shutdown(error)
