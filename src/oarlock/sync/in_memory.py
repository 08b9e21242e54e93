"""`InMemoryMember`: a real member for the tests of an application, behind the fixture `oarlock_member`."""

from collections.abc import Callable
from contextlib import closing
from typing import Any, cast

from oarlock.errors import UsageError
from oarlock.host.concurrency.background import post
from oarlock.host.ports import HOST, PortReservation
from oarlock.library.durations import Duration, in_seconds
from oarlock.library.member.local import LocalAccess
from oarlock.library.named.client import consumer
from oarlock.library.named.client.unknown_fields import partial_values
from oarlock.library.recipes import lease
from oarlock.library.recipes.job import Job
from oarlock.library.recipes.lock import ReplicaLock
from oarlock.library.remote.client import RemoteAccess, from_environment
from oarlock.library.remote.endpoints import Endpoints
from oarlock.library.remote.settings import find_endpoints
from oarlock.library.replica import Replica
from oarlock.machine import StateMachine
from oarlock.machine.built_in.lock_table import LockTable
from oarlock.sync.remote import connect

_TIMEOUT = 60.0


class InMemoryMember:
    """A cluster of one member, which stores nothing. Its methods block, even in an asynchronous test.

    Attributes:
        url: The URL at which it accepts clients.
        client: A blocking client.
    """

    def __init__(self, machine: Callable[[], StateMachine]) -> None:
        self._leases: list[lease.Lease] = []
        self._consumers: list[consumer.ConsumerCalls[Any]] = []
        self._before: dict[RemoteAccess, Endpoints] = {}
        with closing(PortReservation()) as ports:
            peer, self.url = (f"http://{HOST}:{ports.take()}" for _ in range(2))
            self._replica = Replica(
                machine(), name="test", data_dir=None, initial_cluster={"test": peer}, serve=self.url
            )
            self.client = connect(machine, self.url, request_timeout=_TIMEOUT)
            _run(self._start)

    def advance(self, seconds: Duration) -> None:
        """Move the cluster's clock forward, as if the program had paused: TTLs, delays and leases end."""
        _run(lambda: self._advance(in_seconds(seconds)))

    def revoke(self, name: str) -> None:
        """Take a lock or semaphore away from its holders, whose `check` then raises `LockLost`."""
        _run(lambda: self._revoke(name))

    def close(self) -> None:
        _run(self._close)

    async def _start(self) -> None:
        await self._replica.start()
        cast(LocalAccess, self._replica._access).frontend.reads.cacheable = False
        await self._replica.wait_for_leader(_TIMEOUT)
        lease.observers.append(self._leases.append)
        consumer.observers.append(self._note_consumer)
        for access in list(from_environment):
            self._before[access] = access.endpoints
            await access.redirect(find_endpoints(self.url, None, None))

    def _note_consumer(self, opened: consumer.ConsumerCalls[Any]) -> None:
        access = opened._requests._access
        if isinstance(access, RemoteAccess) and self.url in map(str, access.endpoints.given):
            self._consumers.append(opened)

    async def _advance(self, seconds: float) -> None:
        if not 0 <= seconds < 1e12:
            raise UsageError(f"the clock can only advance, by a finite time, not by {seconds} s")
        frontend = cast(LocalAccess, self._replica._access).frontend
        frontend.runtime.raft.clock._known_at -= seconds + 0.001  # the clock rounds to milliseconds
        for each in self._leases:
            each._renewed_at -= seconds
        for opened in self._consumers:
            opened._lease._renewed_at -= seconds
        for _ in range(2):  # the first may join an earlier tick
            await frontend.reads.tick(_TIMEOUT)

    async def _revoke(self, name: str) -> None:
        table = self._replica._built_in_locks()
        if not (owners := await table.query(LockTable.holders, name)):
            raise UsageError(f"nobody holds the lock {name!r}")
        for each in self._leases:
            if isinstance(each, ReplicaLock) and each.owner in owners:
                each._ended = "the test has revoked it"
        for owner in owners:
            await table.submit(LockTable.release, name, owner)

    async def _close(self) -> None:
        lease.observers.remove(self._leases.append)
        for each in self._leases:
            if isinstance(each, Job) and each._in_run:
                each.stop()  # or it would take its next item from the real cluster
        consumer.observers.remove(self._note_consumer)
        for opened in self._consumers:
            await opened._close(None)  # or it would continue in the real cluster
        partial_values.clear()  # one test must not cause a `WrongVersion` in the next
        for access in list(from_environment):
            await access.redirect(self._before.get(access) or find_endpoints(None, None, None))
        await self.client._client.close()
        await self._replica.close()


def _run(function: Callable[[], Any]) -> None:
    call = post(function)
    call.wait(None)
    call.result()
