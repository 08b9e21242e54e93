"""Elections: one of several clients becomes the leader, and the others can follow who it is.

::

    election = client.election("scheduler")
    async with election.campaign("host-7:8080", ttl=10) as leadership:
        await schedule(leadership.token)

    async for leader in election.observe():     # in other clients
        print("now led by", leader.value)

An election is a lock (see `oarlock.client.lock`) whose holder publishes a value. Programs that use etcd's Go
package `concurrency` or `etcdctl elect` can take part in the same elections.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import TypeVar

from oarlock.client import txn
from oarlock.client.errors import Compacted, LeaseLost
from oarlock.client.keys import Key, to_bytes
from oarlock.client.lock import Lock, WaitQueues
from oarlock.client.results import KeyValue
from oarlock.client.retry import RetryDecision, judge
from oarlock.errors import OutcomeUnknown, RequestTimeout
from oarlock.rpc.grpc import RpcError

R = TypeVar("R")

_log = logging.getLogger("oarlock.client")

_FULL = "etcdserver: mvcc: database space exceeded"
"""The server's message while its store is full."""
PAUSE_SECONDS = 0.5
"""Pause before `Election.run` campaigns again, so that a call that fails at once is not sent too often."""


class Leadership:
    """The leadership that a client holds after winning an election.

    Attributes:
        key: The key with which the client takes part in the election. The client leads as long as this key
            exists.
        token: A fencing token, higher than that of every earlier leader. It lets other services refuse
            requests of an earlier leader: see `oarlock.client.lock`.
    """

    def __init__(self, client: WaitQueues, place: Lock, lease_id: int) -> None:
        self._client = client
        self._lease = lease_id
        self.key = place.key
        self.token = place.token

    async def proclaim(self, value: Key) -> None:
        """Publish another value. Raises `LeaseLost` if this client is no longer the leader."""
        done = await self._client.txn(
            when=[txn.create_revision(self.key) == self.token],
            then=[txn.put(self.key, value, lease=self._lease)],
        )
        if not done.succeeded:
            raise LeaseLost("another client leads now")


class Outages:
    """Decides whether `Election.run` campaigns again after an error, and logs each reason once."""

    def __init__(self, election: Key) -> None:
        self._election = to_bytes(election).decode("utf-8", "replace")
        self._logged = ""

    def over(self) -> None:
        """Take note that the client was elected."""
        self._logged = ""

    def explain(self, error: Exception) -> bool:
        """Return whether `error` is only a sign of an outage. Then log why the client campaigns again."""
        if not _is_outage(error):
            return False
        if str(error) != self._logged:
            self._logged = str(error)
            _log.warning("election %r: this client campaigns again: %s", self._election, error)
        return True


def _is_outage(error: Exception) -> bool:
    match error:
        case ExceptionGroup():  # from an `asyncio.TaskGroup` in the job
            return all(map(_is_outage, error.exceptions))
        case RpcError():
            return judge(error, write=False) is RetryDecision.RETRY or error.message == _FULL
        case _:
            return isinstance(error, LeaseLost | RequestTimeout | OutcomeUnknown)


class Election:
    """An election between clients, identified by its name. `Client.election` makes it."""

    def __init__(self, client: WaitQueues, name: Key) -> None:
        self._client = client
        self._name = to_bytes(name)

    @asynccontextmanager
    async def campaign(self, value: Key, *, ttl: int = 60) -> AsyncIterator[Leadership]:
        """Wait to be elected, and lead for the duration of an `async with` block.

        If its lease or key is lost, the block is cancelled and raises `LeaseLost`: see `Leases.lease`.

        Args:
            value: The value that `leader` and `observe` return to other clients, such as an address.
            ttl: Seconds after which another client is elected if this process dies.
        """
        async with self._client.lease(ttl) as lease:
            place = await self._client._wait_in_queue(self._name, value, lease)
            yield Leadership(self._client, place, lease.id)

    async def run(self, job: Callable[[Leadership], Awaitable[R]], *, value: Key = b"", ttl: int = 60) -> R:
        """Run a job at one of all clients at a time, and return its result.

        Whenever this client is elected, it calls the job. When the leadership is lost or may be lost, the job
        is cancelled, and the client campaigns again, however long an outage lasts. So the job must be ready
        to be cancelled at any `await`, and to begin again here or at another client.

        If the job raises `RequestTimeout`, `OutcomeUnknown` or `LeaseLost`, the client campaigns again, too,
        because these are signs of an outage. Any other exception ends the leadership and is raised here. A
        result is returned, unless the leadership was lost before.

        Args:
            job: A coroutine function. Its argument is the leadership, with the fencing token.
            value: The value that `leader` and `observe` return to other clients, such as an address.
            ttl: Seconds after which another client is elected if this process dies.

        Raises:
            RpcError: The server refuses to let this client campaign, for example for lack of a permission.

        Example::

            await client.election("scheduler").run(schedule, value="host-7:8080", ttl=10)
        """
        outages = Outages(self._name)
        while True:
            try:
                async with self._client.lease(ttl) as lease:
                    place = await self._client._wait_in_queue(self._name, value, lease)
                    outages.over()
                    result = await job(Leadership(self._client, place, lease.id))
                    if lease._lost is None:
                        return result
                    raise lease._lost  # the job returned in spite of its cancellation
            except Exception as error:
                if not outages.explain(error):
                    raise
            await asyncio.sleep(PAUSE_SECONDS)

    async def leader(self) -> KeyValue | None:
        """The leader's key and value, or None if there is no leader."""
        return (await self._look())[0]

    async def observe(self) -> AsyncIterator[KeyValue]:
        """Yield the key and value of the current leader and each new one, and again when the value changes.

        Short-lived states may be skipped, but the latest one is always reported.
        """
        while True:
            try:
                leader, revision = await self._look()
                if leader is None:
                    async with self._client.watch(
                        self._name + b"/", prefix=True, revision=revision + 1, deletes=False
                    ) as candidates:
                        await anext(candidates)
                    continue
                yield leader
                async with self._client.watch(leader.key, revision=revision + 1) as changes:
                    async for change in changes:
                        if change.type == "DELETE":
                            break
                        yield change.kv
            except (RequestTimeout, Compacted):
                pass  # read the leader again

    async def _look(self) -> tuple[KeyValue | None, int]:
        """The leader's key and value, and the revision at which they were read."""
        found = await self._client.get(self._name + b"/", prefix=True, sort_by="create", limit=1)
        return (found.kvs[0] if found.kvs else None), found.header.revision


class Elections(WaitQueues):
    """The part of `Client` for elections between clients.

    The elected leader is a client. It has nothing to do with the Raft leader, which is a member.
    """

    def election(self, name: Key) -> Election:
        """The election with this name. This sends no request.

        Example::

            print(await client.election("scheduler").leader())
        """
        return Election(self, name)
