"""The Lease service of one member. Time passes only when a test changes it."""

import threading
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from oarlock.client import Client
from oarlock.errors import NotLeader
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel, RpcError, StatusCode
from oarlock.server.api import lease
from oarlock.server.kv import LEASE_KEEP_ALIVE
from tests.polling import eventually
from tests.server.api.single import SingleMember


@pytest.fixture
async def member(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[SingleMember]:
    monkeypatch.setattr(lease, "POLL_SECONDS", 0.01)
    async with SingleMember(tmp_path) as running:
        yield running


@pytest.fixture
async def client(member: SingleMember) -> AsyncIterator[Client]:
    async with member.client() as opened:
        yield opened


async def keep_alive(port: int, *lease_ids: int) -> list[tuple[int, int]]:
    """Renew leases on one stream without waiting for answers; returns lease and TTL of each answer."""
    channel = Channel("127.0.0.1", port)
    await channel.connect()
    try:
        stream = channel.stream("/etcdserverpb.Lease/LeaseKeepAlive")
        for lease_id in lease_ids:
            await stream.send(rpc_pb2.LeaseKeepAliveRequest(ID=lease_id).SerializeToString())
        await stream.end_sending()
        answers = [rpc_pb2.LeaseKeepAliveResponse.FromString(each) async for each in stream.messages()]
        return [(answer.ID, answer.TTL) for answer in answers]
    finally:
        await channel.close()


async def test_a_short_ttl_is_raised_to_the_minimum_and_one_that_is_too_long_is_refused(
    client: Client,
) -> None:
    assert (await client.lease_grant(0)).ttl == 2
    assert (await client.lease_grant(9_000_000_000)).ttl == 9_000_000_000
    with pytest.raises(RpcError, match="etcdserver: too large lease TTL") as caught:
        await client.lease_grant(9_000_000_001)
    assert caught.value.code is StatusCode.OUT_OF_RANGE


async def test_leases_are_listed_one_call_at_a_time_and_only_while_a_client_waits(
    member: SingleMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    begun, go_on = list[object](), threading.Event()
    original = member.store.leases_in_thread

    def slowly(read: Any) -> Any:
        begun.append(read)
        go_on.wait(60)
        return original(read)

    monkeypatch.setattr(member.store, "leases_in_thread", slowly)
    channel = Channel("127.0.0.1", member.port)
    await channel.connect()
    method = "/etcdserverpb.Lease/LeaseLeases"
    await member.give_up_calls(method, 20)
    go_on.set()
    assert await channel.unary(method, b"")
    assert len(begun) == 2
    await channel.close()


async def test_many_renewals_of_one_client_become_few_commands(member: SingleMember, client: Client) -> None:
    ids = [(await client.lease_grant(60, lease_id=number)).id for number in range(1, 301)]
    answers = await keep_alive(member.port, *ids, 4711, -1)
    assert answers == [*((lease_id, 60) for lease_id in ids), (4711, 0), (-1, 0)]
    commands = [data for data, _, _ in member.replica.proposed if data.startswith(LEASE_KEEP_ALIVE)]
    assert len(commands) < 30


async def test_a_failed_renewal_is_reported_so_that_the_client_can_ask_another_member(
    member: SingleMember,
) -> None:
    member.replica.failure = NotLeader()
    with pytest.raises(RpcError, match="no leader") as caught:
        await keep_alive(member.port, 1, 2, 3)
    assert caught.value.code is StatusCode.UNAVAILABLE


@pytest.mark.parametrize("successes", [0, 2])
async def test_a_single_renewal_that_fails_is_reported_while_the_client_waits(
    member: SingleMember, successes: int
) -> None:
    channel = Channel("127.0.0.1", member.port)
    await channel.connect()
    stream = channel.stream("/etcdserverpb.Lease/LeaseKeepAlive")
    renewal = rpc_pb2.LeaseKeepAliveRequest(ID=1).SerializeToString()
    for _ in range(successes):
        await stream.send(renewal)
        assert await stream.receive()
    member.replica.failure = NotLeader()
    await stream.send(renewal)
    with pytest.raises(RpcError, match="no leader") as caught:
        await stream.receive()
    assert caught.value.code is StatusCode.UNAVAILABLE
    await channel.close()


async def test_a_renewal_needs_rights_as_soon_as_access_control_is_enabled(member: SingleMember) -> None:
    channel = Channel("127.0.0.1", member.port)
    await channel.connect()
    stream = channel.stream("/etcdserverpb.Lease/LeaseKeepAlive")
    renewal = rpc_pb2.LeaseKeepAliveRequest(ID=1).SerializeToString()
    await stream.send(renewal)
    assert await stream.receive()
    for method, request in (
        ("UserAdd", rpc_pb2.AuthUserAddRequest(name="root", password="secret")),
        ("UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root")),
        ("AuthEnable", rpc_pb2.AuthEnableRequest()),
    ):
        await channel.unary(f"/etcdserverpb.Auth/{method}", request.SerializeToString())
    await stream.send(renewal)
    with pytest.raises(RpcError, match="user name is empty"):
        await stream.receive()
    await channel.close()


async def test_the_remaining_time_of_a_lease_is_reported_in_whole_seconds(
    member: SingleMember, client: Client
) -> None:
    await client.lease_grant(10, lease_id=7)
    await client.put("b", "", lease=7)
    await client.put("a", "", lease=7)
    member.replica.cluster_time = 2_500
    left = await client.lease_time_to_live(7, keys=True)
    assert (left.id, left.ttl, left.granted_ttl, left.keys) == (7, 7, 10, [b"a", b"b"])
    assert (await client.lease_time_to_live(7)).keys == []
    unknown = await client.lease_time_to_live(8)
    assert (unknown.id, unknown.ttl, unknown.granted_ttl) == (8, -1, 0)


async def test_leases_that_expire_first_are_listed_first(client: Client) -> None:
    for lease_id, ttl in ((1, 30), (2, 10), (3, 20)):
        await client.lease_grant(ttl, lease_id=lease_id)
    assert await client.leases() == [2, 3, 1]


async def test_the_leader_ends_expired_leases(member: SingleMember, client: Client) -> None:
    count = 2 * lease.EXPIRE_MAX + 1
    for lease_id in range(1, count + 1):
        await client.lease_grant(5, lease_id=lease_id)
    await client.lease_grant(6, lease_id=4711)
    member.replica.leader_id = 1
    member.replica.cluster_time = 5_000
    applied = member.replica.applied_index
    assert len(await client.leases()) == count + 1

    async def gone() -> bool:
        return await client.leases() == [4711]

    with pytest.raises(TimeoutError):  # another member leads
        await eventually(gone, 0.1)
    assert member.replica.applied_index == applied
    member.replica.leader_id = member.replica.node_id
    await eventually(gone)


async def test_while_there_are_leases_the_log_records_the_time(member: SingleMember, client: Client) -> None:
    """A starting member knows no later time than the last one in its log."""
    await client.lease_grant(60)
    applied = member.replica.applied_index
    member.replica.cluster_time = 10_000

    async def told() -> bool:
        return member.replica.applied_index > applied

    await eventually(told)
    applied = member.replica.applied_index
    with pytest.raises(TimeoutError):  # one entry is enough
        await eventually(told, 0.1)
