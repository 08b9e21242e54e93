"""`Lease`: the base class of locks and queue jobs, which renew themselves during an `async with` block.

A lease lasts `ttl` seconds of cluster time from when a renewal is logged. The holder measures the TTL from
the time at which it *sent* the renewal, with a margin for clock drift. The holder therefore considers the
lease lost before the cluster expires it.
"""

from __future__ import annotations

import asyncio
import math
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Self

from oarlock.errors import LockLost, OarlockError, RequestTimeout, UsageError
from oarlock.library.recipes.watch import OUTAGE, PAUSE_SECONDS
from oarlock.machine.clock import SECONDS_MAX

RENEW_AFTER = 1 / 3
"""The fraction of the TTL after which a lease is renewed."""
ABANDON_SECONDS = 1.0
"""Timeout for releasing a lease that is no longer needed. If the release fails, the lease expires."""
_REQUEST_SECONDS_MIN = 1.0
"""Minimum timeout of one request, which applies even if the caller's `timeout` is shorter."""
_STALE_GRANTS_MAX = 4
"""Limit on consecutive lease grants that arrive with too little of their TTL left to be used."""
_TRUSTED = 0.9
"""The fraction of the TTL for which the holder considers a renewed lease valid."""


class Lease(ABC):
    """A resource that is leased for one `async with` block. Losing the lease cancels the block.

    Attributes:
        token: The fencing token, which increases with each grant. Pass the token to the protected resource,
            so that the resource can reject late requests from earlier holders.
    """

    def __init__(self, what: str, ttl: float, timeout: float | None) -> None:
        if not 0 < ttl <= SECONDS_MAX:
            raise UsageError(f"ttl must be more than 0 s and at most a day, not {ttl} s")
        if timeout is not None and not timeout >= 0:
            raise UsageError(f"timeout must be None or a number of seconds from 0, not {timeout}")
        self.token = 0
        self._what = what
        self._ttl = float(ttl)
        self._timeout = timeout
        self._renewed_at = -math.inf
        """When the latest successful renewal was sent, on the event loop's clock."""
        self._stale_grants = 0
        self._used = False
        self._ended = "it has not been acquired yet"

    @abstractmethod
    async def _acquire(self, deadline: float) -> None:
        """Wait for the lease, and set `token` and `_renewed_at`. Raises `RequestTimeout` at the deadline."""

    @abstractmethod
    def _renew(self) -> Awaitable[bool]:
        """Renew the lease, and return whether it was still held."""

    @abstractmethod
    async def _release(self, kind: type[BaseException] | None) -> None:
        """Release the lease. The argument is the class of the exception that ended the block, if any."""

    @abstractmethod
    async def _release_lost(self, completed: bool) -> bool:
        """Release a lease that may have expired; return whether the `async with` block still succeeds."""

    def check(self) -> None:
        """Raise `LockLost` if the lease is lost or may have expired. This sends no request.

        The `async with` block can only be cancelled at an `await`, so call `check` after a long computation.
        """
        if self._ended or self._loop.time() >= self._expires:
            raise self._loss()

    def _loss(self) -> LockLost:
        return LockLost(f"{self._what} is lost: {self._ended or 'it could not be renewed in time'}")

    async def __aenter__(self) -> Self:
        if self._used:
            raise UsageError(f"this object for {self._what} was used before: each block needs a new one")
        self._used, self._loop = True, asyncio.get_running_loop()
        await self._acquire(math.inf if self._timeout is None else self._loop.time() + self._timeout)
        self._ended = ""
        self._block = asyncio.timeout(None)
        await self._block.__aenter__()
        # Most blocks end before their first renewal, and a timer is cheaper than a task.
        self._renewing: asyncio.TimerHandle | asyncio.Task[None]
        self._renewing = self._loop.call_at(self._renewed_at + RENEW_AFTER * self._ttl, self._start_renewing)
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
        try:
            self.check()
        except LockLost as lost:
            self._ended = self._ended or "it could not be renewed in time"
            if not await self._release_lost(completed) and kind is None:
                raise lost from None
            return
        self._ended = "it was released at the end of its block"
        await self._release(kind)

    @property
    def _expires(self) -> float:
        return self._renewed_at + _TRUSTED * self._ttl

    @property
    def _is_fresh(self) -> bool:
        """Whether the lease has enough time left to enter the `async with` block."""
        return self._loop.time() < self._renewed_at + 2 * RENEW_AFTER * self._ttl

    def _request_seconds(self, usual: float, deadline: float) -> float:
        """Return the timeout for one request in `_acquire`, which limits the delay during an outage."""
        if self._timeout == 0:  # the only attempt gets its full time
            return usual
        return min(usual, max(deadline - self._loop.time(), _REQUEST_SECONDS_MIN))

    def _count_stale_grant(self, latency: float) -> None:
        """Raise `RequestTimeout` if grants keep arriving when most of their TTL is over."""
        self._stale_grants += 1
        if self._stale_grants >= _STALE_GRANTS_MAX:
            why = f"ttl={self._ttl:g} is too short for {self._what}, because a command takes {latency:.2g} s"
            raise RequestTimeout(self._ttl, False, why)

    async def _retry(self, request: Callable[[], Awaitable[bool]], deadline: float) -> bool:
        """Retry an idempotent request during an outage. Raises `TimeoutError` at the deadline."""
        async with asyncio.timeout_at(deadline):
            while True:
                self._sent_at = self._loop.time()
                try:
                    return await request()
                except OUTAGE:
                    await asyncio.sleep(PAUSE_SECONDS)

    def _start_renewing(self) -> None:
        self._renewing = self._loop.create_task(self._keep_alive())

    async def _keep_alive(self) -> None:
        try:
            while True:
                await asyncio.sleep(self._renewed_at + RENEW_AFTER * self._ttl - self._loop.time())
                if self._loop.time() >= self._expires:
                    raise TimeoutError
                if not await self._retry(self._renew, self._expires):
                    self._ended = "it has expired or was revoked"
                    break
                self._renewed_at = self._sent_at
        except TimeoutError:
            self._ended = "it could not be renewed in time"
        except OarlockError as error:
            self._ended = str(error)
        self._block.reschedule(self._loop.time())
