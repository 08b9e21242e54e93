"""Elections: one of several clients becomes the leader, and the others can observe the result.

::

    election = client.election("scheduler")
    async with election.campaign("host-7:8080", ttl=10) as leadership:
        await schedule(leadership.token)

    async for leader in election.observe():     # in other clients
        print("now led by", leader.value)

An election is a lock (see `oarlock.client.lock`) whose holder publishes a value. Programs that use etcd's Go
package `concurrency` or `etcdctl elect` can participate in the same elections.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from oarlock.client import txn
from oarlock.client.errors import Compacted, LeaseLost
from oarlock.client.keys import Key, to_bytes
from oarlock.client.lock import Lock, WaitQueues
from oarlock.client.results import KeyValue
from oarlock.client.retry import RetryDecision, classify
from oarlock.errors import OutcomeUnknown, RequestTimeout
from oarlock.rpc.grpc import RpcError

_log = logging.getLogger("oarlock.client")

_NO_SPACE = "etcdserver: mvcc: database space exceeded"
"""The server's error while its storage quota is exhausted."""
PAUSE_SECONDS = 0.5
"""Delay before `Election.run` campaigns again, to avoid a busy loop when calls fail immediately."""


class Leadership:
    """The leadership that a client holds after winning an election.

    Attributes:
        key: The client's key in the election. The client is the leader as long as this key exists.
        token: A fencing token, higher than that of every earlier leader. Other services can use the token to
            reject requests from a stale leader: see `oarlock.client.lock`.
    """

    def __init__(self, client: WaitQueues, place: Lock, lease_id: int) -> None:
        self._client = client
        self._lease = lease_id
        self.key = place.key
        self.token = place.token

    async def proclaim(self, value: Key) -> None:
        """Publish a new value. Raises `LeaseLost` if this client is no longer the leader."""
        done = await self._client.txn(
            when=[txn.create_revision(self.key) == self.token],
            then=[txn.put(self.key, value, lease=self._lease)],
        )
        if not done.succeeded:
            raise LeaseLost("another client is now the leader")


class OutageTracker:
    """Decides whether `Election.run` campaigns again after an error, and logs each distinct error once."""

    def __init__(self, election: Key) -> None:
        self._election = to_bytes(election).decode("utf-8", "replace")
        self._logged = ""

    def over(self) -> None:
        """Record that the client was elected."""
        self._logged = ""

    def explain(self, error: Exception) -> bool:
        """Return whether `error` indicates a transient outage, and log any such error."""
        if not _is_outage(error):
            return False
        if str(error) != self._logged:
            self._logged = str(error)
            _log.warning("election %r: campaigning again: %s", self._election, error)
        return True


def _is_outage(error: Exception) -> bool:
    match error:
        case ExceptionGroup():  # from an `asyncio.TaskGroup` in the job
            return all(map(_is_outage, error.exceptions))
        case RpcError():
            return classify(error, write=False) is RetryDecision.RETRY or error.message == _NO_SPACE
        case _:
            return isinstance(error, LeaseLost | RequestTimeout | OutcomeUnknown)


class Election:
    """An election between clients, identified by its name. Created by `Client.election`."""

    def __init__(self, client: WaitQueues, name: Key) -> None:
        self._client = client
        self._name = to_bytes(name)

    @asynccontextmanager
    async def campaign(self, value: Key, *, ttl: int = 60) -> AsyncIterator[Leadership]:
        """Wait to be elected, and hold the leadership for the duration of an `async with` block.

        If the leader's lease or election key is lost, the `async with` block is cancelled and raises
        `LeaseLost`: see `Leases.lease`.

        Args:
            value: The value that `leader` and `observe` return to other clients, such as an address.
            ttl: Seconds after which another client is elected if this process dies.
        """
        async with self._client.lease(ttl) as lease:
            lock = await self._client._wait_in_queue(self._name, value, lease)
            yield Leadership(self._client, lock, lease.id)

    async def run[R](
        self, job: Callable[[Leadership], Awaitable[R]], *, value: Key = b"", ttl: int = 60
    ) -> R:
        """Run a job only while this client is the elected leader, and return the job's result.

        Whenever this client is elected, it calls the job. When the leadership is lost or may have been lost,
        the job is cancelled and the client campaigns again. The client keeps campaigning for as long as an
        outage lasts. Write the job so that it can be cancelled at any `await`, and restarted later on any
        client.

        If the job raises `RequestTimeout`, `OutcomeUnknown`, `LeaseLost` or a transient `RpcError` (no
        leader, for example, or no space), the client also campaigns again, because these exceptions indicate
        an outage. Any other exception ends the leadership and propagates. The job's result is returned only
        if this client was the leader for the job's entire run.

        Args:
            job: A coroutine function. The function receives the `Leadership` object, which has the fencing
                token.
            value: The value that `leader` and `observe` return to other clients, such as an address.
            ttl: Seconds after which another client is elected if this process dies.

        Raises:
            RpcError: The server rejects the campaign, for example because permission is denied.

        Example::

            await client.election("scheduler").run(schedule, value="host-7:8080", ttl=10)
        """
        outages = OutageTracker(self._name)
        while True:
            try:
                async with self._client.lease(ttl) as lease:
                    lock = await self._client._wait_in_queue(self._name, value, lease)
                    outages.over()
                    result = await job(Leadership(self._client, lock, lease.id))
                    if lease._lost is None:
                        return result
                    raise lease._lost  # the job returned despite being cancelled
            except Exception as error:
                if not outages.explain(error):
                    raise
            await asyncio.sleep(PAUSE_SECONDS)

    async def leader(self) -> KeyValue | None:
        """Return the leader's key and value, or None if there is no leader."""
        return (await self._read_leader())[0]

    async def observe(self) -> AsyncIterator[KeyValue]:
        """Yield the leader's key and value, initially and whenever the leader or its value changes.

        A short-lived leader or value may be skipped, but the latest one is always reported.
        """
        while True:
            try:
                leader, revision = await self._read_leader()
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
            except RequestTimeout, Compacted:
                pass  # read the leader again

    async def _read_leader(self) -> tuple[KeyValue | None, int]:
        """Return the leader's key and value, and the revision at which they were read."""
        found = await self._client.get(self._name + b"/", prefix=True, sort_by="create", limit=1)
        return (found.kvs[0] if found.kvs else None), found.header.revision


class Elections(WaitQueues):
    """The part of `Client` for elections between clients.

    The elected leader is a client, and is unrelated to the Raft leader.
    """

    def election(self, name: Key) -> Election:
        """Return the election with this name, without sending a request.

        Example::

            print(await client.election("scheduler").leader())
        """
        return Election(self, name)
