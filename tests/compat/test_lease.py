"""The client's leases, locks and elections work on both servers and together with etcdctl."""

import asyncio
from asyncio.subprocess import PIPE
from contextlib import suppress

import pytest

from oarlock.client import Client, LeaseLost, txn
from oarlock.rpc.grpc import RpcError
from oarlock.server.processes import ProcessCluster
from tests.polling import eventually

pytestmark = pytest.mark.processes


async def test_a_lease_and_its_keys_exist_as_long_as_the_block(client: Client, prefix: str) -> None:
    async with client.lease(ttl=9) as lease:
        await client.put(prefix, "x", lease=lease.id)
        least = lease.ttl

        async def renewed() -> bool:
            """Whether the lease was renewed."""
            nonlocal least
            left = (await client.lease_time_to_live(lease.id)).ttl
            least = min(least, left)
            return left > least

        for _ in range(2):
            least = lease.ttl
            await eventually(renewed)
        assert (await client.get(prefix)).kvs[0].lease == lease.id
        assert lease.id in await client.leases()
        left = await client.lease_time_to_live(lease.id, keys=True)
        assert (left.granted_ttl, left.keys) == (lease.ttl, [prefix.encode()])
    assert (await client.get(prefix)).kvs == []
    assert (await client.lease_time_to_live(lease.id)).ttl == -1


async def test_the_block_is_cancelled_when_its_lease_is_lost(client: Client) -> None:
    async def hold_a_revoked_one() -> None:
        # If a pause outlasts the TTL, the lease is lost for another reason, before a renewal can be refused.
        async with asyncio.timeout(60), client.lease(ttl=6) as lease:
            with suppress(RpcError):  # the process has already exited
                await client.lease_revoke(lease.id)
            await asyncio.Event().wait()

    with pytest.raises(LeaseLost, match="expired or revoked"):
        await hold_a_revoked_one()
    task = asyncio.current_task()
    assert task is not None
    assert task.cancelling() == 0


async def test_an_existing_lease_can_be_kept_alive(client: Client) -> None:
    granted = await client.lease_grant(30, lease_id=4711)
    with pytest.raises(RpcError, match="lease already exists"):
        await client.lease_grant(30, lease_id=4711)
    async with client.lease_keep_alive(granted.id) as lease:
        assert lease.ttl == 30
    assert granted.id in await client.leases()
    await client.lease_revoke(granted.id)
    with pytest.raises(LeaseLost):
        await client.lease_renew(granted.id)


async def test_clients_hold_a_lock_one_after_the_other_with_growing_tokens(
    client: Client, prefix: str
) -> None:
    holders = 0
    tokens: list[int] = []

    async def work() -> None:
        nonlocal holders
        async with client.lock(prefix) as lock:
            holders += 1
            assert holders == 1
            held = await client.txn(
                when=[txn.create_revision(lock.key) == lock.token], then=[txn.put(f"{prefix}x", "safe")]
            )
            assert held.succeeded
            tokens.append(lock.token)
            holders -= 1

    await asyncio.gather(*(work() for _ in range(10)))
    assert tokens == sorted(set(tokens))
    assert (await client.get(f"{prefix}/", prefix=True)).kvs == []


async def test_a_client_that_stops_waiting_leaves_the_queue(client: Client, prefix: str) -> None:
    async with client.lock(prefix):
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.5), client.lock(prefix):
                pass
        assert (await client.get(f"{prefix}/", prefix=True)).count == 1


async def test_the_client_and_etcdctl_exclude_each_other(
    client: Client, server: ProcessCluster, prefix: str, etcdctl_binary: str
) -> None:
    async def in_line(count: int) -> None:
        async def there() -> bool:
            return (await client.get(f"{prefix}/", prefix=True)).count == count

        await eventually(there)

    async def hold() -> int:
        async with client.lock(prefix) as lock:
            return lock.token

    async with client.lock(prefix):
        etcdctl = await asyncio.create_subprocess_exec(
            *(etcdctl_binary, "--endpoints", server.endpoints[0], "lock", prefix), stdout=PIPE
        )
        await in_line(2)
    assert etcdctl.stdout is not None
    assert (await etcdctl.stdout.readline()).startswith(prefix.encode())
    ours = asyncio.create_task(hold())
    await in_line(2)
    assert not ours.done()
    etcdctl.terminate()
    await etcdctl.wait()
    assert await asyncio.wait_for(ours, 60)


async def test_an_election_has_one_leader_and_observers_see_it(client: Client, prefix: str) -> None:
    election = client.election(prefix)
    assert await election.leader() is None
    seen: list[bytes] = []

    async def observe() -> None:
        async for leader in election.observe():
            seen.append(leader.value)
            if leader.value == b"two":
                break

    observer = asyncio.create_task(observe())
    async with election.campaign("one") as first:
        second = election.campaign("two")
        elected = asyncio.create_task(second.__aenter__())

        async def told() -> bool:
            return seen[-1:] == [b"one"]

        await eventually(told)
        await first.proclaim("one and a half")
        leader = await election.leader()
        assert leader is not None
        assert (leader.key, leader.value, leader.create_revision) == (
            first.key,
            b"one and a half",
            first.token,
        )
        assert not elected.done()
    assert (await elected).token > first.token
    await asyncio.wait_for(observer, 60)
    assert seen[0] == b"one"
    assert seen[-1] == b"two"
    with pytest.raises(LeaseLost):
        await first.proclaim("too late")
    await second.__aexit__(None, None, None)
    assert await election.leader() is None
