"""Leases: the server deletes the keys attached to a lease unless a client keeps renewing the lease.

::

    async with client.lease(ttl=10) as lease:
        await client.put("workers/7", "here", lease=lease.id)
        await work()

While the `async with` block runs, the lease is renewed in the background. When the block ends, the lease is
revoked and the key deleted. If the lease cannot be renewed in time, the block is cancelled at its current
`await` and raises `LeaseLost`. Code that depends on a lease therefore stops when the lease is lost.
"""

import asyncio
import threading
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any

from oarlock.client.calls import Calls
from oarlock.client.errors import LeaseLost
from oarlock.client.results import LeaseGrantResponse, LeaseTimeToLiveResponse, header
from oarlock.errors import OarlockError, UsageError
from oarlock.host.clock import suspended
from oarlock.host.concurrency.cleanups import resumes, uninterrupted
from oarlock.host.concurrency.loop_affinity import LoopAffinity

RENEWALS_PER_TTL = 3
"""Renewing three times per TTL, as Go's client does, tolerates two consecutive failed renewals."""
SUSPEND_POLL_SECONDS = 0.5
"""How soon a lease notices that the machine was suspended, during which timers stand still."""


def _now() -> float:
    """Return the time on a clock that, like the server's, continues while this machine is suspended."""
    return asyncio.get_running_loop().time() + suspended()


async def _sleep_until(time: float) -> None:
    while (left := time - _now()) > 0:  # noqa: ASYNC110 (no event reports a suspend)
        await asyncio.sleep(min(left, SUSPEND_POLL_SECONDS))


class Lease:
    """A lease that a client renews while an `async with` block runs.

    Use `Client.lease` for a new lease, and `Client.lease_keep_alive` for an existing one.

    Attributes:
        id: The lease's ID. `Client.put(…, lease=id)` attaches a key to the lease.
        ttl: Seconds after which the lease expires unless it is renewed.
    """

    def __init__(self, calls: Leases, ttl: int, lease_id: int) -> None:
        self._calls = calls
        self._ours = not lease_id
        self._lost: LeaseLost | None = None
        self._entered = threading.Lock()
        """Held during the block. Nothing waits for it."""
        self._deadline = 0.0
        self.id = lease_id
        self.ttl = ttl

    @property
    def expires(self) -> float:
        """When the lease expires unless it is renewed, on the event loop's clock (`loop.time()`)."""
        return self._deadline - suspended()

    @expires.setter
    def expires(self, time: float) -> None:
        self._deadline = time + suspended()

    async def __aenter__(self) -> Lease:
        """Grant or renew the lease. Raises `LeaseLost` if the lease to renew no longer exists."""
        if not self._entered.acquire(blocking=False):
            raise UsageError("this Lease is in use: each `async with` block needs another one")
        try:
            await self._begin()
        except BaseException:
            self._entered.release()
            raise
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._own_loop.check()
        try:
            await self._end(kind)
        finally:
            self._entered.release()

    async def _begin(self) -> None:
        self._lost = None
        self._own_loop = LoopAffinity("this lease", "client.lease_revoke(lease.id)", "create another one")
        began = _now()
        if self._ours:
            granted = await self._calls.lease_grant(self.ttl)
            self.id, self.ttl = granted.id, granted.ttl
            await self._calls._revoke_abandoned()
            if _now() - began > self.ttl / RENEWALS_PER_TTL:
                began = _now()  # the grant was slow, so the server's TTL may have started much later
                self.ttl = await self._calls.lease_renew(self.id)
        else:
            self.ttl = await self._calls.lease_renew(self.id)
        # Conservative: the server's TTL started after the request was sent.
        self._deadline = began + self.ttl
        self._body = asyncio.current_task()
        self._cancels_before = self._body.cancelling() if self._body else 0
        self._guards: list[asyncio.Task[None]] = []
        self._guard(self._keep_alive())
        self._guard(self._notice_suspends())

    async def _end(self, kind: type[BaseException] | None) -> None:
        for guard in self._guards:
            guard.cancel()
        try:
            if kind is None and self._lost is None and _now() >= self._deadline:
                await self._calls.lease_renew(self.id)  # the block kept the loop from renewing
        except OarlockError as error:
            raise LeaseLost(f"lease {self.id:x} could not be renewed in time") from error
        finally:
            if self._ours and self._lost is None:
                await uninterrupted(self._revoke(self.id))
        await asyncio.wait(self._guards)
        if self._lost is not None:
            if self._ours:
                self._calls._abandoned.append(self.id)
            # As in `asyncio.timeout`: only this lease's own cancellation is converted to an error.
            still = self._body.uncancel() if self._body else 0
            cancelled = kind is not None and issubclass(kind, asyncio.CancelledError)
            if kind is None or (cancelled and still <= self._cancels_before):
                raise self._lost from self._lost.__cause__

    async def _revoke(self, lease: int) -> None:
        try:
            try:
                await self._calls.lease_revoke(lease)
            except asyncio.CancelledError:
                if not resumes():
                    raise
                async with asyncio.timeout(1):  # the loop is ending
                    await self._calls.lease_revoke(lease)
        except OarlockError, TimeoutError:
            self._calls._abandoned.append(lease)

    def _guard(self, coroutine: Coroutine[Any, Any, None]) -> None:
        """Run a background task that monitors the lease until the `async with` block exits."""
        self._guards.append(asyncio.create_task(coroutine))

    def _lose(self, error: LeaseLost) -> None:
        """Stop renewing the lease, and cancel the `async with` block so that it raises `error`."""
        if self._lost is not None:
            return
        self._lost = error
        for guard in self._guards:
            guard.cancel()
        if self._body is not None:
            self._body.cancel()

    async def _notice_suspends(self) -> None:
        """Lose the lease if it expires during a suspend, which the timeout of a renewal does not count."""
        # Slightly late, so that a renewal that times out reports its own error.
        while _now() < (limit := self._deadline + SUSPEND_POLL_SECONDS):
            await _sleep_until(limit)
        self._lose(LeaseLost(f"lease {self.id:x} could not be renewed in time"))

    async def _keep_alive(self) -> None:
        """Renew the lease until it is lost."""
        try:
            while True:
                await _sleep_until(self._deadline - self.ttl + self.ttl / RENEWALS_PER_TTL)
                began = _now()
                self.ttl = await self._calls.lease_renew(self.id, timeout=max(self._deadline - began, 0))
                self._deadline = began + self.ttl
        except LeaseLost as error:
            self._lose(error)
        except OarlockError as error:
            lost = LeaseLost(f"lease {self.id:x} could not be renewed: {error}")
            lost.__cause__ = error
            self._lose(lost)


class Leases(Calls):
    """The part of `Client` for leases.

    `lease` and `lease_keep_alive` renew a lease in the background. The `lease_grant` and `lease_renew`
    methods are for programs that renew their leases themselves.
    """

    def lease(self, ttl: int) -> Lease:
        """Hold a new lease for the duration of an `async with` block. See `oarlock.client.lease`.

        Args:
            ttl: Seconds after which the lease's keys are deleted if this process dies.

        Example::

            async with client.lease(ttl=10) as lease:
                await client.put("workers/7", "here", lease=lease.id)
        """
        return Lease(self, ttl, 0)

    def lease_keep_alive(self, lease_id: int) -> Lease:
        """Renew an existing lease for the duration of an `async with` block, without revoking it at the end.

        Example::

            async with client.lease_keep_alive(lease_id): ...
        """
        return Lease(self, 0, lease_id)

    async def lease_grant(
        self, ttl: int, *, lease_id: int = 0, timeout: float | None = None
    ) -> LeaseGrantResponse:
        """Grant a lease of `ttl` seconds. Without `lease_id`, the server chooses the ID.

        Example::

            lease = await client.lease_grant(60)
        """
        # Without an ID the call is safe to retry: an unused lease expires after its TTL.
        response = await self._send(
            "Lease/LeaseGrant", write=bool(lease_id), timeout=timeout, TTL=ttl, ID=lease_id
        )
        return LeaseGrantResponse(header(response.header), response.ID, response.TTL)

    async def lease_revoke(self, lease_id: int, *, timeout: float | None = None) -> None:
        """Revoke a lease, and delete its keys."""
        await self._send("Lease/LeaseRevoke", write=True, timeout=timeout, ID=lease_id)

    async def lease_renew(self, lease_id: int, *, timeout: float | None = None) -> int:
        """Renew a lease once.

        Returns:
            The new TTL in seconds.

        Raises:
            LeaseLost: The lease does not exist or has expired.
        """
        # With one request and one response, the stream is a unary call on the wire, and can fail over.
        response = await self._send("Lease/LeaseKeepAlive", timeout=timeout, ID=lease_id)
        if response.TTL <= 0:
            raise LeaseLost(f"lease {lease_id:x} expired or revoked")
        return int(response.TTL)

    async def lease_time_to_live(
        self, lease_id: int, *, keys: bool = False, timeout: float | None = None
    ) -> LeaseTimeToLiveResponse:
        """Return a lease's remaining TTL and, with `keys`, the keys attached to it."""
        response = await self._send("Lease/LeaseTimeToLive", timeout=timeout, ID=lease_id, keys=keys)
        return LeaseTimeToLiveResponse(
            header(response.header), response.ID, response.TTL, response.grantedTTL, list(response.keys)
        )

    async def leases(self, *, timeout: float | None = None) -> list[int]:
        """Return the IDs of all leases."""
        return [lease.ID for lease in (await self._send("Lease/LeaseLeases", timeout=timeout)).leases]

    async def _revoke_abandoned(self) -> None:
        """Revoke the leases that this client lost in an outage, instead of waiting for them to expire."""
        for _ in range(len(self._abandoned)):
            # The lease has expired, or will; or another thread has taken it from the list.
            with suppress(OarlockError, IndexError):
                await self.lease_revoke(self._abandoned.pop())
