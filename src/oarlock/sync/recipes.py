"""Locks, jobs and watches of a replica or a remote client, for programs without an event loop.

A block cannot be cancelled if its lock or job is lost, so call `check` before each step: see
`oarlock.sync.held`.
"""

import asyncio
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Self

from oarlock.errors import LockHeld, RequestTimeout
from oarlock.host.concurrency.callbacks import call_blocking, require_blocking, require_finished
from oarlock.host.concurrency.termination import postponing_sigterm
from oarlock.library.durations import Duration, in_seconds
from oarlock.library.recipes.job import Job as AsyncJob
from oarlock.library.recipes.lock import ReplicaLock as AsyncLock
from oarlock.library.recipes.running import is_interruption, log_end
from oarlock.library.recipes.verdicts import restart_delay
from oarlock.library.recipes.watch import QueryWatch as AsyncWatch
from oarlock.sync.background import unless_allowed, wait
from oarlock.sync.held_lease import INSTEAD as INSTEAD
from oarlock.sync.held_lease import HeldLease
from oarlock.sync.items import Items


class ReplicaLock(HeldLease[AsyncLock]):
    """A lock, or one permit of a semaphore, for one `with` block or a job. See `Replica.lock`."""

    @property
    def name(self) -> str:
        return self._lease.name

    @property
    def owner(self) -> str:
        """Identifies this holder: its host name, its process ID and a random suffix."""
        return self._lease.owner

    def run[R](self, job: Callable[[ReplicaLock], R]) -> R:
        """Run a job while holding the lock, and return its result.

        This method works like `oarlock.ReplicaLock.run`, except that a blocking job cannot be cancelled. The
        job has to call `check` on its argument before each step. If the lock is lost before the job returns,
        the job's result is discarded, and the job is restarted when this process has the lock again.
        """
        require_blocking(job, INSTEAD)
        while True:
            lock = ReplicaLock(self._lease._another(), self._on_lost)
            try:
                with lock:
                    return call_blocking(job, lock)
            except Exception as error:
                if not (lock.token and is_interruption(error)):
                    if lock.token or not isinstance(error, LockHeld):
                        log_end(f"the lock {self.name!r}", error)
                    raise
                delay = restart_delay(error)
            time.sleep(delay)


class Job[T](HeldLease[AsyncJob[T]]):
    """An item of a queue, for one `with` block. See `Replica.take`."""

    @property
    def item(self) -> T:
        return self._lease.item

    @property
    def id(self) -> int:
        """The ID that `put` has returned; 0 for an item that has none."""
        return self._lease.id

    @property
    def attempt(self) -> int:
        """How many times the item has been delivered, including this delivery."""
        return self._lease.attempt

    def _in_transaction(self) -> Any:
        return self._lease._in_transaction()

    def __enter__(self) -> Self:
        super().__enter__()
        self._lease._note_entered()
        return self

    def run(self, handle: Callable[[Job[T]], object]) -> None:
        """Process items from the queue sequentially: see `oarlock.Job.run`."""
        require_blocking(handle, INSTEAD)
        with postponing_sigterm():
            while True:
                job = Job(self._lease._another(), self._on_lost)
                try:
                    with job:
                        require_finished(call_blocking(handle, job))
                except (Exception, asyncio.CancelledError) as error:
                    if not job._lease._survives(error):
                        return

    def stop(self) -> None:
        """Make `run` finish its current item and return. Safe in any thread, and in a signal handler."""
        self._lease.stop()


class QueryWatch[R]:
    """An endless iterator over the results of a query, returned by `Replica.watch`."""

    def __init__(self, watch: AsyncWatch[R]) -> None:
        self._watch = watch
        self._items = Items(_Boxed(watch), asyncio.Lock(), INSTEAD)

    def __iter__(self) -> QueryWatch[R]:
        return self

    def __next__(self) -> R:
        return self._items.next()[0]

    def next(self, timeout: Duration) -> R:
        """Wait up to `timeout` seconds for the next result. Raises `RequestTimeout` if there is none."""
        boxed = self._items.poll(timeout := in_seconds(timeout))
        if boxed is None:
            raise RequestTimeout(timeout, False, "the result has not changed")
        return boxed[0]

    def wait_while(self, value: R, timeout: Duration | None, *, claim: bool = False) -> R:
        """Wait until the result differs from `value`, and return it: see `oarlock.QueryWatch.wait_while`."""
        ask = partial(self._watch.wait_while, value, timeout, claim=claim)
        return wait(ask, unless_allowed(self._watch._access, INSTEAD), in_seconds(timeout))


class _Boxed[R]:
    """Wraps results in tuples, because None is a valid result."""

    def __init__(self, watch: AsyncWatch[R]) -> None:
        self._watch = watch

    def __aiter__(self) -> _Boxed[R]:
        return self

    async def __anext__(self) -> tuple[R]:
        return (await anext(self._watch),)
