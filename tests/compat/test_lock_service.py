"""The Lock and Election services answer as etcd's do, except where a test says otherwise."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from google.protobuf.message import Message

from oarlock.client import Client
from oarlock.rpc.etcd_pb import election_pb2, lock_pb2
from oarlock.rpc.grpc import Channel, RpcError, StatusCode
from oarlock.server.processes import ProcessCluster
from tests.polling import eventually

pytestmark = pytest.mark.processes

_Leader = election_pb2.LeaderKey


class Services:
    """Typed calls of the Lock and Election services."""

    def __init__(self, channel: Channel) -> None:
        self.channel = channel

    async def _call[Response: Message](
        self, method: str, request: Message, response: type[Response], timeout: float = 60
    ) -> Response:
        return response.FromString(
            await self.channel.unary(method, request.SerializeToString(), timeout=timeout)
        )

    async def lock(self, name: str, lease: int = 0, timeout: float = 60) -> lock_pb2.LockResponse:
        request = lock_pb2.LockRequest(name=name.encode(), lease=lease)
        return await self._call("/v3lockpb.Lock/Lock", request, lock_pb2.LockResponse, timeout)

    async def unlock(self, key: bytes) -> int:
        """Put a key and return the revision."""
        request = lock_pb2.UnlockRequest(key=key)
        done = await self._call("/v3lockpb.Lock/Unlock", request, lock_pb2.UnlockResponse)
        return done.header.revision

    async def campaign(self, name: str, value: str, lease: int) -> _Leader:
        request = election_pb2.CampaignRequest(name=name.encode(), value=value.encode(), lease=lease)
        response = election_pb2.CampaignResponse
        return (await self._call("/v3electionpb.Election/Campaign", request, response)).leader

    async def leader(self, name: str) -> bytes:
        """Return the error's message."""
        request = election_pb2.LeaderRequest(name=name.encode())
        found = await self._call("/v3electionpb.Election/Leader", request, election_pb2.LeaderResponse)
        return found.kv.value

    async def proclaim(self, leader: _Leader | None, value: str) -> None:
        request = election_pb2.ProclaimRequest(leader=leader, value=value.encode())
        await self._call("/v3electionpb.Election/Proclaim", request, election_pb2.ProclaimResponse)

    async def resign(self, leader: _Leader | None) -> None:
        request = election_pb2.ResignRequest(leader=leader)
        await self._call("/v3electionpb.Election/Resign", request, election_pb2.ResignResponse)


@pytest.fixture
async def services(server: ProcessCluster) -> AsyncIterator[Services]:
    host, port = server.endpoints[0].split(":")
    channel = Channel(host, int(port))
    await channel.connect()
    yield Services(channel)
    await channel.close()


async def waiting(client: Client, name: str, count: int) -> None:
    async def there() -> bool:
        return (await client.get(f"{name}/", prefix=True)).count == count

    await eventually(there)


async def test_a_lock_is_held_until_it_is_unlocked(services: Services, client: Client, prefix: str) -> None:
    one, two = (await client.lease_grant(60)).id, (await client.lease_grant(60)).id
    held = await services.lock(prefix, one)
    assert held.key == b"%b/%x" % (prefix.encode(), one)
    assert held.header.revision == (await client.get(held.key)).kvs[0].create_revision
    again = await services.lock(prefix, one)
    assert again == held
    other = asyncio.create_task(services.lock(prefix, two))
    await waiting(client, prefix, 2)
    assert not other.done()
    revision = await services.unlock(held.key)
    assert (await other).key == b"%b/%x" % (prefix.encode(), two)
    assert (await other).header.revision == revision
    assert await services.unlock((await other).key) == revision + 1
    assert await services.unlock((await other).key) == revision + 1


async def test_the_clients_locks_and_the_services_exclude_each_other(
    services: Services, client: Client, prefix: str
) -> None:
    async with client.lock(prefix) as lock:
        served = asyncio.create_task(services.lock(prefix))
        await waiting(client, prefix, 2)
        assert not served.done()
    key = (await served).key
    assert (await client.get(key)).kvs[0].create_revision > lock.token
    await services.unlock(key)


async def test_a_cancelled_call_leaves_the_queue(services: Services, client: Client, prefix: str) -> None:
    await services.lock(prefix)
    with pytest.raises(RpcError, match=r"context deadline exceeded|CANCELLED"):  # the latter by etcd 3.6
        await services.lock(prefix, timeout=0.3)
    await waiting(client, prefix, 1)


async def test_losing_the_place_in_the_queue_is_an_error(
    services: Services, client: Client, prefix: str
) -> None:
    held = await services.lock(prefix)
    lease = (await client.lease_grant(60)).id
    other = asyncio.create_task(services.lock(prefix, lease))
    await waiting(client, prefix, 2)
    await client.lease_revoke(lease)
    await services.unlock(held.key)
    with pytest.raises(RpcError, match="mutex: session is expired"):
        await other


async def test_failures_have_the_code_unknown_and_a_message(services: Services, prefix: str) -> None:
    nobody = _Leader(name=b"x", key=prefix.encode(), rev=5, lease=1)
    for call, text in (
        (services.lock(prefix, 4711), "etcdserver: requested lease not found"),
        (services.unlock(b""), "etcdserver: key is not provided"),
        (services.campaign(prefix, "x", 4711), "etcdserver: requested lease not found"),
        (services.leader(prefix), "election: no leader"),
        (services.proclaim(None, "x"), '"leader" field must be provided'),
        (services.proclaim(nobody, "x"), "election: not leader"),
        (services.proclaim(_Leader(lease=1), "x"), "etcdserver: key is not provided"),
        (services.resign(None), '"leader" field must be provided'),
    ):
        with pytest.raises(RpcError) as caught:
            await call
        assert (caught.value.code, caught.value.message) == (StatusCode.UNKNOWN, text)
    await services.resign(nobody)


async def test_an_election_from_campaign_to_resignation(
    services: Services, client: Client, prefix: str
) -> None:
    stream = services.channel.stream("/v3electionpb.Election/Observe")
    await stream.send(election_pb2.LeaderRequest(name=prefix.encode()).SerializeToString())
    await stream.end_sending()

    async def heard() -> bytes:
        message = await stream.receive()
        assert message is not None
        return election_pb2.LeaderResponse.FromString(message).kv.value

    one, two = (await client.lease_grant(60)).id, (await client.lease_grant(60)).id
    first = await services.campaign(prefix, "one", one)
    assert (first.name, first.lease) == (prefix.encode(), one)
    assert first.rev == (await client.get(first.key)).kvs[0].create_revision
    assert await heard() == b"one"
    assert await services.campaign(prefix, "one again", one) == first
    assert await heard() == b"one again"
    rival = asyncio.create_task(services.campaign(prefix, "two", two))
    await waiting(client, prefix, 2)
    await services.proclaim(first, "the last word")
    assert await heard() == b"the last word"
    assert await services.leader(prefix) == b"the last word"
    assert not rival.done()
    await services.resign(first)
    second = await rival
    assert second.rev > first.rev
    assert await heard() == b"two"
    with pytest.raises(RpcError, match="election: not leader"):
        await services.proclaim(first, "too late")
    await services.resign(second)
    stream.cancel()


async def test_a_campaign_with_an_expired_lease_does_not_win(
    services: Services, server: ProcessCluster, client: Client, prefix: str
) -> None:
    """etcd lets the campaign win with a key that no longer exists; Oarlock refuses it."""
    leader = await services.campaign(prefix, "one", 0)
    lease = (await client.lease_grant(60)).id
    rival = asyncio.create_task(services.campaign(prefix, "two", lease))
    await waiting(client, prefix, 2)
    await client.lease_revoke(lease)
    await services.resign(leader)
    if "etcd" in server.members[0].command[0]:
        assert (await client.get((await rival).key)).kvs == []
    else:
        with pytest.raises(RpcError, match="election: not leader"):
            await rival
