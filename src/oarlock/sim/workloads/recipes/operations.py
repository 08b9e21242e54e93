"""What a client of the workload `recipes` does, in a simulation or in a real process."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from random import Random
from typing import Any

from oarlock.batteries.queue import Task
from oarlock.errors import CommandFailed, LockLost, RequestError
from oarlock.library.handle import ClusterHandle
from oarlock.library.recipes.lease import Lease
from oarlock.library.remote.client import Cluster
from oarlock.sim.workloads.recipes.history import PERMITS, Operation
from oarlock.sim.workloads.recipes.targets import OnNames, OnParts

_KINDS: tuple[Any, ...] = (*["add", "read", "lock", "semaphore", "take"] * 2, "battery", "put", "put_later")
_STALENESS = (0.05, 0.3, 1.0)
_ROUNDING_SECONDS = 0.002
_FAILURES = 0.15
"""The share of jobs whose handler raises."""


class _HandlerFailed(Exception):
    """The deliberate failure of a job."""


@contextmanager
def _recording_grants(job: Any, operation: Operation) -> Iterator[None]:
    """Note all grants of a job, because the order of a queue also shows in those that it refunds."""
    note_taken = job._note_taken

    def record(task: Task[str]) -> None:
        operation.grants += ((task.item, task.token),)
        note_taken(task)

    job._note_taken = record
    try:
        yield
    finally:
        del job._note_taken  # A reference cycle would make the run depend on the garbage collector.


class Operations:
    """Randomly chooses and performs the operations of one client.

    Args:
        record: Called with an operation before it starts, and again after each update.
        ttl: The TTL of locks and jobs, which also bounds each wait.
        hold: The mean number of seconds for which a lock or a job is held.
    """

    def __init__(
        self,
        handle: ClusterHandle[Any],
        name: str,
        random: Random,
        clock: Callable[[], float],
        record: Callable[[Operation], None],
        *,
        ttl: float,
        hold: float,
    ) -> None:
        self._handle = handle
        self._name = name
        self._random = random
        self._clock = clock
        self._record = record
        self._ttl = ttl
        self._hold = hold
        self._count = 0
        self._target = OnNames(handle) if isinstance(handle, Cluster) else OnParts(handle)

    async def perform(self, kind: Any = None) -> bool:
        """Perform one operation, by default a random one, and return whether it has completed."""
        self._count += 1
        operation = Operation(
            f"{self._name}-{self._count}", kind or self._random.choice(_KINDS), self._clock()
        )
        self._record(operation)
        try:
            await self._perform(operation)
        except CommandFailed:
            raise
        except RequestError as error:
            operation.failed = operation.returned is None and not error.outcome_unknown
        except LockLost, _HandlerFailed:
            pass
        self._record(operation)
        return operation.returned is not None

    async def finish(self) -> None:
        """Drain the queue, let all keys expire and read the counter, after all other clients have stopped."""
        while True:
            with suppress(RequestError):
                if await self._target.is_drained() and await self.perform("read"):
                    return
                await self.perform("take")
            await asyncio.sleep(0.001)

    def lock(self, kind: str, name: str, ttl: float, timeout: float | None) -> Lease:
        """Return a lock of one of the kinds in `PERMITS`."""
        if kind == "battery":
            return self._target.locks.lock(name, ttl=ttl, timeout=timeout)
        return self._handle.semaphore(f"{kind} {name}", PERMITS[kind], ttl=ttl, timeout=timeout)

    async def _perform(self, operation: Operation) -> None:
        target, ttl, random = self._target, self._ttl, self._random
        if operation.kind == "add":
            self._returned(operation, await target.add())
            if random.random() < 0.3:
                await self._check_expiry(operation.id, self._hold * 5)
        elif operation.kind == "stale":
            operation.staleness = random.choice(_STALENESS)
            self._returned(operation, await target.total(operation.staleness))
        elif operation.kind == "read" and random.random() < 0.5:
            self._returned(operation, await target.total())
        elif operation.kind == "read":
            watch = target.watch()
            with suppress(TimeoutError):
                async with asyncio.timeout(ttl):
                    self._returned(operation, await anext(watch))
                epoch = self._handle.epoch
                async with asyncio.timeout(self._hold * 5):
                    if (value := await anext(watch)) <= operation.result:
                        self._fail(f"a watch went back from {operation.result} to {value}", epoch)
        elif operation.kind in ("put", "put_later"):
            await target.put(operation.id, self._hold * (operation.kind == "put_later"))
            self._returned(operation, 0)
        elif operation.kind == "take":
            await self._take(operation)
        else:
            async with self.lock(operation.kind, operation.kind, ttl, 2 * ttl) as lock:
                await self._use(operation, lock)

    async def _take(self, operation: Operation) -> None:
        job = self._target.jobs.take(ttl=self._ttl, timeout=self._hold * 5, attempts=None, retry_delay=0.01)
        with _recording_grants(job, operation):
            async with job:
                operation.item, operation.attempt = job.item, job.attempt
                await self._use(operation, job)
                if self._random.random() < _FAILURES:
                    raise _HandlerFailed
                operation.finishing = True
                self._record(operation)
        operation.finished, operation.ended_by = True, self._clock() if job.id else 0.0

    async def _check_expiry(self, key: str, ttl: float) -> None:
        """Set a key with a TTL, and check that it does not expire early."""
        earliest = self._clock() + ttl - _ROUNDING_SECONDS
        await self._target.remember(key, ttl)
        epoch = self._handle.epoch
        await asyncio.sleep(self._random.uniform(0.0, ttl))
        if await self._target.recall(key) is None and self._clock() < earliest:
            self._fail(f"the key {key} has expired early", epoch)

    def _fail(self, problem: str, epoch: int) -> None:
        """Report a lost write, unless the client has since learned of a restore, which undoes writes."""
        if self._handle.epoch == epoch:
            raise AssertionError(problem)

    def _returned(self, operation: Operation, result: int) -> None:
        operation.returned, operation.result = self._clock(), result
        self._record(operation)

    async def _use(self, operation: Operation, lease: Lease) -> None:
        """Hold a lease, sometimes across renewals, and record the last time at which it was known valid."""
        self._returned(operation, lease.token)
        long = self._random.random() < self._hold / self._ttl
        for _ in range(10 if long else 1):
            await asyncio.sleep(self._ttl / 5 if long else self._random.expovariate(1 / self._hold))
            now = self._clock()
            lease.check()
            operation.held_until = now
            self._record(operation)
