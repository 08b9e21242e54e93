"""Leases, locks and leaderships that are held while a `with` block runs.

::

    with client.lock("nightly-jobs", ttl=10) as lock:
        for job in jobs:
            lock.check()
            run(job, fencing_token=lock.token)

Each lock has a lease, which is renewed in the background. If the lease is lost, `check` raises `LeaseLost`:
see `oarlock.sync.held`.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from oarlock.client import Client as AsyncClient
from oarlock.client import Leadership as AsyncLeadership
from oarlock.client import Lease as AsyncLease
from oarlock.client import LeaseLost
from oarlock.client.keys import Key
from oarlock.host.clock import monotonic
from oarlock.sync.background import wait
from oarlock.sync.held import Held, OnLost

INSTEAD = "oarlock.client.Client"


class Lease(Held):
    """A lease that is renewed while a `with` block runs."""

    _async_advice = INSTEAD
    _Loss = LeaseLost

    def __init__(
        self,
        client: Callable[[], AsyncClient],
        ttl: int,
        *,
        lease_id: int = 0,
        timeout: float | None = None,
        on_lost: OnLost | None = None,
    ) -> None:
        """Called by `Client`.

        Args:
            client: Returns the asynchronous client. This function is called in the background thread.
            lease_id: An existing lease to renew; 0: a new one.
            timeout: Seconds to wait on entering the block; None: indefinitely.
        """
        super().__init__(timeout=timeout, on_lost=on_lost)
        self._client = client
        self._wanted = ttl, lease_id

    @property
    def id(self) -> int:
        """The lease ID, which attaches a key to this lease when it is passed to `put`."""
        return self._lease.id

    @property
    def ttl(self) -> int:
        """Seconds without a renewal after which the lease expires."""
        return self._lease.ttl

    def check(self) -> None:
        """Raise `LeaseLost` if the lease is lost or may have expired. This sends no request.

        The lease can still be lost a moment later: see `oarlock.client.lock` for the use of a fencing token.

        Raises:
            LeaseLost: Another client may hold the lock.
            UsageError: This process is a forked child of the one that has the lease.
        """
        super().check()
        if monotonic() >= self._lease.expires:
            raise LeaseLost(f"lease {self.id:x} could not be renewed in time")

    @asynccontextmanager
    async def _holding(self) -> AsyncIterator[None]:
        self._lease = AsyncLease(self._client(), *self._wanted)
        async with self._lease:
            await self._acquire()
            yield

    async def _acquire(self) -> None:
        """Acquire the resource that is attached to the lease."""


class Lock(Lease):
    """A lock that this process holds while a `with` block runs.

    Attributes:
        key: The key that the client has put for this lock. The client holds the lock as long as the key
            exists.
        token: The fencing token, which increases with each new holder. Pass the token to the resource that
            the lock protects, so that the resource can reject late requests from earlier holders.
    """

    key: bytes
    token: int

    def __init__(
        self,
        client: Callable[[], AsyncClient],
        ttl: int,
        name: Key,
        value: Key = b"",
        *,
        timeout: float | None = None,
        on_lost: OnLost | None = None,
    ) -> None:
        """Called by `Client`."""
        super().__init__(client, ttl, timeout=timeout or None, on_lost=on_lost)
        self._waits = timeout != 0
        self._name = name
        self._value = value

    async def _acquire(self) -> None:
        self._place = await self._client()._wait_in_queue(
            self._name, self._value, self._lease, wait=self._waits
        )
        self.key, self.token = self._place.key, self._place.token


class Leadership(Lock):
    """The leadership in an election between clients, which this process holds while a `with` block runs.

    `key` and `token` have the same meaning as in `Lock`.
    """

    def proclaim(self, value: Key) -> None:
        """Publish another value. Raises `LeaseLost` if this client is no longer the leader."""
        self.check()
        timeout = self._lease._calls._timeout
        wait(lambda: AsyncLeadership(self._client(), self._place, self.id).proclaim(value), INSTEAD, timeout)
