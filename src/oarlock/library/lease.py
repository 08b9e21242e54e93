"""`Lease`: the base of locks and tasks, which are held for an `async with` block and renew themselves.

A lease lasts `ttl` seconds of cluster time from when a renewal is logged. The holder counts from when it
*sent* the renewal, with a margin for clock drift, so it considers the lease lost before the cluster does.
"""

from __future__ import annotations

import asyncio
import math
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Self

from oarlock.errors import LockLost, OarlockError, UsageError
from oarlock.library.watch import OUTAGE, PAUSE_SECONDS
from oarlock.machine.clock import SECONDS_MAX

RENEW_AFTER = 1 / 3
"""The fraction of the TTL after which a lease is renewed."""
_TRUSTED = 0.9
"""The fraction of the TTL for which the holder relies on a renewal."""


class Lease(ABC):
    """Something that is held for one `async with` block. If it is lost, the block is cancelled.

    Attributes:
        token: The fencing token, which increases with each grant. Pass it to the protected resource, so that
            the resource can reject late requests from earlier holders.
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
        """End the lease, after the block has raised an exception of this class, or none."""

    def check(self) -> None:
        """Raise `LockLost` if the lease is lost or may have expired. This sends no request.

        The block is cancelled automatically, but only at an `await`, so call this after a long computation.
        """
        if not self._ended and self._loop.time() >= self._expires:
            raise LockLost(f"{self._what} is lost: it could not be renewed in time")
        if self._ended:
            raise LockLost(f"{self._what} is lost: {self._ended}")

    async def __aenter__(self) -> Self:
        if self._used:
            raise UsageError(f"this object for {self._what} was used before: each block needs a new one")
        self._used, self._loop = True, asyncio.get_running_loop()
        await self._acquire(math.inf if self._timeout is None else self._loop.time() + self._timeout)
        self._ended = ""
        self._block = asyncio.timeout(None)
        await self._block.__aenter__()
        self._renewing = self._loop.create_task(self._keep_alive())
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Release the lease. Raise `LockLost` if it was lost and the block raised nothing else."""
        self._renewing.cancel()
        try:
            await self._block.__aexit__(kind, error, traceback)
        except TimeoutError:
            kind = None  # the cancellation was ours
        try:
            self.check()
        except LockLost as lost:
            self._ended = self._ended or "it could not be renewed in time"
            if kind is None:
                raise lost from None
            return
        self._ended = "it was released at the end of its block"
        await self._release(kind)

    @property
    def _expires(self) -> float:
        return self._renewed_at + _TRUSTED * self._ttl

    @property
    def _is_fresh(self) -> bool:
        """Whether enough of the lease is left to enter the block."""
        return self._loop.time() < self._renewed_at + 2 * RENEW_AFTER * self._ttl

    async def _retry(self, request: Callable[[], Awaitable[bool]], deadline: float) -> bool:
        """Retry an idempotent request during an outage. Raises `TimeoutError` at the deadline."""
        async with asyncio.timeout_at(deadline):
            while True:
                self._sent_at = self._loop.time()
                try:
                    return await request()
                except OUTAGE:
                    await asyncio.sleep(PAUSE_SECONDS)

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
