"""`SlowQueries`: keeps the slow queries on a database off the event loop.

A query begins on the event loop, because a thread would cost more than most queries do. If it takes long, it
is interrupted, and runs again in a thread. There it sees the state of the moment at which the thread began.
That moment lies between the read barrier and the response, so the read is still linearizable.

The simulator's clock stands still during a query, so it never gets here.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import closing, suppress
from contextvars import copy_context
from functools import partial

from oarlock.errors import Busy, RequestTimeout
from oarlock.host.concurrency.threads import start_thread
from oarlock.host.pauses import slow_query
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.backends.base import Pin, QueryInterrupted
from oarlock.machine.blocks import async_block
from oarlock.machine.clock import QueryClock
from oarlock.machine.versions import at_version

THREADS_MAX = 4
PENDING_MAX = 500
"""How many slow queries may run or wait. They must not use up the `REQUESTS_MAX` of a client that writes."""
_PATIENCE_SECONDS_MIN, _PATIENCE_SECONDS_MAX = 0.0005, 0.02
"""How long a query may run on the event loop: right after an interruption, and usually."""
_PATIENCE_SHARE = 0.2
"""How fast the patience returns. It limits the time that a stream of slow queries wastes on the loop."""
_LOOKS_MIN = 8
"""A query that has done less work than this is only late because the process was paused."""
_RETRY_SECONDS = 0.05
_TOO_SLOW = "the query is too slow, or waits behind other slow ones: give it an index, or a longer timeout"


class SlowQueries:
    """Interrupts the slow queries of one member, and runs them in threads.

    Args:
        clock: Returns the time in seconds, and advances during a callback of the event loop.
        check_readable: Raises if the state must not be read.

    Attributes:
        has_interrupted: Whether a query was slow in this iteration of the event loop. Others are then
            interrupted at their first statement, so that a burst of slow ones cannot keep the loop.
    """

    def __init__(
        self, machine: MachineAdapter, clock: Callable[[], float], check_readable: Callable[[], None]
    ) -> None:
        self._machine, self._clock, self._check_readable = machine, clock, check_readable
        self._loop = asyncio.get_running_loop()
        self._threads = asyncio.Semaphore(THREADS_MAX)
        self._turn = asyncio.Lock()
        self.has_interrupted = False
        self._pending = self._looks = 0
        self._deadline = self._interrupted_at = float("-inf")

    def attempt[T](self, query: Callable[[], T]) -> T:
        """Run a query inside `MachineAdapter.read`. Raises `QueryInterrupted` if it is slow."""
        self._looks = 0
        return self._machine.backend.interruptibly(query, self._is_late)

    def skip_attempt[T](self, query: Callable[..., T], **options: object) -> T:
        """Interrupt a query before it begins on the event loop, and run it anywhere else."""
        # A failover can bring many quick queries under suspicion, and those must not get `Busy`.
        if asyncio._get_running_loop() is self._loop and self._pending < PENDING_MAX / 2:
            raise QueryInterrupted
        return query(**options)

    def _is_late(self) -> bool:
        self._looks += 1
        if self._looks == 1:  # Most queries end before the second look.
            return self.has_interrupted
        now = self._clock()
        if self._looks == 2:
            patience = _PATIENCE_SHARE * (now - self._interrupted_at)
            self._deadline = now + min(max(patience, _PATIENCE_SECONDS_MIN), _PATIENCE_SECONDS_MAX)
        if self._looks < _LOOKS_MIN or now < self._deadline:
            return False
        self._interrupted_at, self.has_interrupted = now, True
        self._loop.call_soon(setattr, self, "has_interrupted", False)
        return True

    async def wait_for_attempt(self, timeout: float) -> None:
        """Wait until `has_interrupted` is false, so that a quick query needs no thread."""
        async with _within(timeout), self._turn:
            while self.has_interrupted:  # noqa: ASYNC110 (it ends with the next iteration)
                await asyncio.sleep(0)

    async def run[T](self, name: str, query: Callable[[], T], timeout: float) -> T:
        """Run a query in a thread, until the timeout or until this call is cancelled."""
        if self._pending >= PENDING_MAX:
            raise Busy(f"{PENDING_MAX} slow queries are already pending: give them an index, or retry later")
        self._pending += 1
        try:
            async with _within(timeout):
                while True:
                    with suppress(QueryInterrupted):  # The database is being migrated or replaced.
                        return await self._run_once(name, query)
                    await asyncio.sleep(_RETRY_SECONDS)
        finally:
            self._pending -= 1

    async def _run_once[T](self, name: str, query: Callable[[], T]) -> T:
        results: list[T] = []
        errors: list[BaseException] = []
        has_ended = asyncio.Event()

        def end() -> None:
            self._threads.release()  # A query that ignores its interruption keeps its place until here.
            has_ended.set()

        def work(pin: Pin, version: int, clock: QueryClock) -> None:
            read = partial(self._machine.read, at_version(version)(query), clock)
            with slow_query(name):  # A frozen exception cannot pass through it.
                try:
                    with closing(pin):
                        results.append(pin.read(read))
                except BaseException as error:
                    errors.append(error)
            with suppress(RuntimeError):  # The event loop has been closed.
                self._loop.call_soon_threadsafe(end)

        await self._threads.acquire()
        try:
            pin = self._start(work)
        except BaseException:
            self._threads.release()
            raise
        try:
            await has_ended.wait()
        finally:
            pin.stop()
        if errors:
            raise errors.pop()
        return results.pop()

    def _start(self, work: Callable[[Pin, int, QueryClock], None]) -> Pin:
        """Pass the present state to a new thread. The loop's executor is left to the work of commands."""
        self._check_readable()
        machine = self._machine
        pin = machine.backend.pin()
        target = partial(work, pin, machine.version, QueryClock(machine.time))
        try:
            start_thread(partial(copy_context().run, target), "oarlock-query")
        except RuntimeError as error:
            pin.close()
            raise Busy(f"a slow query needs a thread, but cannot get one ({error}): retry later") from None
        return pin


@async_block
async def _within(timeout: float) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(timeout) as limit:
            yield
    except TimeoutError:
        if not limit.expired():  # The query itself has raised it.
            raise
        raise too_slow(timeout) from None


def too_slow(timeout: float) -> RequestTimeout:
    return RequestTimeout(max(round(timeout, 2), 0.0), False, _TOO_SLOW)
