"""`Lease`: the base class of locks and queue jobs, which renew themselves during an `async with` block.

A lease lasts `ttl` seconds of cluster time from when a renewal is logged. The holder measures the TTL from
the time at which it *sent* the renewal, with a margin for clock drift. The holder therefore considers the
lease lost before the cluster expires it.

A blocking holder runs `_take` and `_give_up` in its own thread, with `run_inline`. So these and the methods
that they call only await requests and `_on_loop`, and only catch Oarlock's exceptions: any other one may come
from a signal handler.
"""

import asyncio
import math
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import Any, Protocol, Self

from oarlock.errors import LockLost, OarlockError, RequestError, RequestTimeout, UsageError
from oarlock.host.clock import clock_step, suspended
from oarlock.host.concurrency.cleanups import resumes, uninterrupted
from oarlock.host.concurrency.loop_affinity import running_loop
from oarlock.host.concurrency.relay import is_inline, relay
from oarlock.library.access import Access
from oarlock.library.durations import Duration, in_seconds
from oarlock.library.recipes.watch import OUTAGE, QueryWatch, pause_after
from oarlock.machine.clock import SECONDS_MAX

RENEW_AFTER = 1 / 3
"""The fraction of the TTL after which a lease is renewed."""
ABANDON_SECONDS = 1.0
"""Timeout for releasing a lease that is no longer needed. If the release fails, the lease expires."""
_REQUEST_SECONDS_MIN = 1.0
"""Minimum timeout of one request, which applies even if the caller's `timeout` is shorter."""
_STALE_GRANTS_MAX = 4
"""Limit on consecutive lease grants that arrive with too little of their TTL left to be used."""
TRUSTED = 0.9
"""The fraction of the TTL for which the holder considers a renewed lease valid."""
_TIMER_SECONDS = 0.001
"""How early a timer may fire."""
_CHECK_SECONDS = 0.5
"""How often a holder looks for a suspend or a restore, which no timer announces."""
_RELEASED = "it was released at the end of its block"

observers: list[Callable[[Lease], None]] = []
"""Called with each lease that is acquired. The pytest fixture uses this to take leases away."""


def trusted_seconds(ttl: float) -> float:
    """Return for how long a holder considers a renewed lease valid.

    Two steps of a coarse clock are subtracted, because both the holder's reading of the time and the leader's
    may be behind by one step.
    """
    return TRUSTED * ttl - 2 * clock_step()


class Handle(Protocol):
    """The calls of a replica or a client that the recipes use."""

    machine: Any
    _access: Access

    @property
    def timeout(self) -> float: ...

    @property
    def epoch(self) -> int: ...

    def within(self, seconds: float) -> Handle: ...

    async def submit(self, command: Any, /, *args: Any) -> Any: ...

    async def query(self, query: Any, /, *args: Any) -> Any: ...

    def watch(self, query: Any, /, *args: Any) -> QueryWatch[Any]: ...


class Lease(ABC):
    """A resource that is leased for one `async with` block. Losing the lease cancels the block.

    Attributes:
        token: The fencing token, which increases with each grant. Pass the token to the protected resource,
            so that the resource can reject late requests from earlier holders.
    """

    def __init__(self, handle: Handle, what: str, ttl: Duration, timeout: Duration | None) -> None:
        ttl, timeout = in_seconds(ttl), in_seconds(timeout)
        if not 0 < ttl <= SECONDS_MAX:
            raise UsageError(f"ttl must be more than 0 s and at most a day, not {ttl} s")
        if timeout is not None and not timeout >= 0:
            raise UsageError(f"timeout must be None or a number of seconds, 0 or more, not {timeout}")
        self.token = 0
        self._handle = handle
        self._what = what
        self._ttl = float(ttl)
        self._timeout = timeout
        self._renewed_at = -math.inf
        """When the latest successful renewal was sent, on the clock of `_now`."""
        self._stale_grants = 0
        self._used = False
        self._is_exiting = False
        """Whether the program is exiting, while a daemon thread may still be waiting for the lease."""
        self._shield: Callable[[Coroutine[Any, Any, Any]], Awaitable[Any]] = uninterrupted
        self._ended = "it has not been acquired yet"

    @abstractmethod
    async def _acquire(self, deadline: float) -> None:
        """Wait for the lease, and set `token` and `_renewed_at`. Raises `RequestTimeout` at the deadline."""

    @abstractmethod
    def _renew(self, handle: Handle) -> Awaitable[bool]:
        """Renew the lease, and return whether it was still held."""

    @property
    @abstractmethod
    def _may_hold(self) -> bool:
        """Whether an `_acquire` that has not ended in a block may have left anything in the cluster."""

    @abstractmethod
    async def _withdraw(self) -> None:
        """Undo what `_acquire` has done before a blocking caller was interrupted. This runs on the loop."""

    @abstractmethod
    def _release(self, error: BaseException | None) -> Coroutine[Any, Any, None]:
        """Release the lease. The argument is the exception that ended the block, if any."""

    @abstractmethod
    async def _release_lost(self, completed: bool) -> bool:
        """Release a lease that may have expired; return whether the `async with` block still succeeds."""

    def check(self) -> None:
        """Raise `LockLost` if the lease is lost or may have expired. This sends no request.

        The `async with` block can only be cancelled at an `await`, so call `check` after a long computation.
        """
        if self._why_lost():
            raise self._loss()

    def _loss(self) -> LockLost:
        return LockLost(f"{self._what} is lost: {self._why_lost()}")

    def _why_lost(self) -> str:
        if self._ended:
            return self._ended
        if self._is_restored:
            return "the cluster was restored or recovered"
        return "it could not be renewed in time" if self._now() >= self._expires else ""

    @property
    def _is_restored(self) -> bool:
        return self._handle.epoch > min(self._epoch, self.token)

    def _now(self) -> float:
        """Return the event loop's time, plus that of suspends, during which the cluster's clock continues."""
        return self._loop.time() + (suspended() - self._suspended)

    async def __aenter__(self) -> Self:
        if self._used:
            raise UsageError(f"this object for {self._what} was used before: each block needs a new one")
        self._used = True
        await self._take(running_loop())
        self._block = asyncio.timeout(None)
        await self._block.__aenter__()
        # Most blocks end before their first renewal, and a timer is cheaper than a task.
        self._renewing: asyncio.TimerHandle | asyncio.Task[None]
        self._renewing = self._loop.call_later(self._next_check(), self._start_renewing)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Release the lease. Raise `LockLost` if the lease was lost and the block did not raise."""
        self._renewing.cancel()
        completed = kind is None
        try:
            await self._block.__aexit__(kind, error, traceback)
        except TimeoutError:
            kind = None  # the cancellation was ours
        await self._give_up(kind, error, completed=completed)

    async def _take(self, loop: asyncio.AbstractEventLoop) -> None:
        """Acquire the lease, whose waits and renewals run on a loop."""
        self._loop, self._suspended = loop, suspended()
        await self._acquire(math.inf if self._timeout is None else loop.time() + self._timeout)
        self._epoch, self._ended = self._handle.epoch, ""
        for observe in observers:
            observe(self)

    async def _give_up(
        self, kind: type[BaseException] | None, error: BaseException | None, *, completed: bool
    ) -> None:
        """Release the lease at the end of a block, which has raised an exception unless `kind` is None."""
        # A blocking holder may be interrupted here, and then this method is called again.
        if self._ended != _RELEASED and (why := self._why_lost()):
            self._ended = why
            if not await self._shield(self._release_lost(completed)) and kind is None:
                raise self._loss() from None
            return
        self._ended = _RELEASED
        await self._shield(self._release(error if error is not None or kind is None else BaseException()))

    @property
    def _expires(self) -> float:
        return self._renewed_at + trusted_seconds(self._ttl)

    @property
    def _renewal_deadline(self) -> float:
        """When to give up a renewal that the cluster does not answer."""
        return self._expires

    @property
    def _is_fresh(self) -> bool:
        """Whether the lease has enough time left to enter the `async with` block."""
        return self._now() < self._renewed_at + 2 * RENEW_AFTER * self._ttl

    def _until(self, deadline: float) -> Handle:
        """Return the handle for one request in `_acquire`, which limits the delay during an outage."""
        seconds = max(deadline - self._loop.time(), _REQUEST_SECONDS_MIN)
        usual = self._timeout == 0 or seconds >= self._handle.timeout  # the only attempt gets its full time
        return self._handle if usual else self._handle.within(seconds)

    def _count_stale_grant(self, latency: float) -> None:
        """Raise `RequestTimeout` if grants keep arriving when most of their TTL is over."""
        self._stale_grants += 1
        if self._stale_grants >= _STALE_GRANTS_MAX:
            why = f"ttl={self._ttl:g} is too short for {self._what}, because a command takes {latency:.2g} s"
            raise RequestTimeout(self._ttl, False, why)

    def _on_loop[R](self, function: Callable[[], Awaitable[R]]) -> Awaitable[R]:
        """Run a step that needs asyncio."""
        return relay(self._loop, function)

    def _pause_after(self, error: RequestError) -> Awaitable[None]:
        return self._on_loop(partial(pause_after, error))

    def _check_wanted(self) -> None:
        """End a daemon thread that would acquire the lease after the program has released all others."""
        if self._is_exiting:
            raise SystemExit

    async def _retry(self, request: Callable[[Handle], Awaitable[bool]], deadline: float) -> bool | None:
        """Retry an idempotent request during an outage. Return None at the deadline."""
        if is_inline() and (left := deadline - self._loop.time()) > 0:
            self._sent_at = self._now()
            with suppress(*OUTAGE):
                return await request(
                    self._handle.within(left) if left < self._handle.timeout else self._handle
                )
        return await self._on_loop(partial(self._keep_trying, request, deadline))

    async def _keep_trying(
        self, request: Callable[[Handle], Awaitable[bool]], deadline: float
    ) -> bool | None:
        try:
            async with asyncio.timeout_at(deadline):
                while True:
                    self._sent_at = self._now()
                    try:
                        return await request(self._handle)
                    except OUTAGE as error:
                        await pause_after(error)
        except TimeoutError:
            return None
        except asyncio.CancelledError:
            if not resumes():
                raise
        return await self._keep_trying(request, min(deadline, self._loop.time() + ABANDON_SECONDS))

    async def _abandon(self, cleanup: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Give up a lease that no block has used. A slow cleanup continues in the background."""

        async def abandon() -> None:
            with suppress(TimeoutError):
                async with asyncio.timeout(ABANDON_SECONDS):
                    await uninterrupted(cleanup())

        await self._on_loop(abandon)

    def _until_renewal(self) -> float:
        return self._renewed_at + RENEW_AFTER * self._ttl - self._now()

    def _next_check(self) -> float:
        return min(self._until_renewal(), _CHECK_SECONDS)

    def _start_renewing(self) -> None:
        self._renewing = self._loop.create_task(self._cancel_block_when_lost())

    async def _cancel_block_when_lost(self) -> None:
        await self._keep_alive()
        self._block.reschedule(self._loop.time())

    async def _rest(self, seconds: float) -> None:
        """Wait for the next check of the lease. A subclass returns early if it learns of a loss."""
        await asyncio.sleep(seconds)

    async def _keep_alive(self) -> None:
        """Renew the lease until it is lost or released."""
        try:
            while not (why := self._why_lost()):
                if (seconds := self._next_check()) > _TIMER_SECONDS:
                    await self._rest(seconds)
                elif is_held := await self._retry(
                    self._renew, self._loop.time() + self._renewal_deadline - self._now()
                ):
                    self._renewed_at = self._sent_at
                elif is_held is None:
                    if self._renewal_deadline >= self._expires:  # Otherwise, `_why_lost` has the reason.
                        self._ended = self._ended or "it could not be renewed in time"
                else:
                    self._ended = self._why_lost() or "it has expired or was revoked"
            self._ended = why
        except OarlockError as error:
            self._ended = str(error)
