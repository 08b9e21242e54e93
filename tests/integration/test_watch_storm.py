"""Watches receive every revision once and in order, even if members are killed or down."""

import asyncio
import math
import random
from functools import partial
from pathlib import Path

import pytest

from oarlock.client import Client, txn
from oarlock.errors import OutcomeUnknown, RequestTimeout
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel
from oarlock.server.processes import HOST, ProcessCluster
from tests.integration.conftest import UNSYNCED
from tests.integration.traffic import leader_of, status_of, write_keys
from tests.polling import PATIENCE, eventually
from tests.settings import scaled, seed_or

pytestmark = pytest.mark.processes

WATCHES = 200
KILLS = scaled(4, nightly=20)
PREFIX, LAST = "k/", "k/last"


async def follow(client: Client, begun: asyncio.Event) -> list[int]:
    """Return the revisions that a watch receives, up to the last one. There are no writes to other keys."""
    revisions: list[int] = []
    async with client.watch(PREFIX, prefix=True, revision=2) as watch:
        begun.set()
        while True:
            event = await anext(watch)
            revisions.append(event.kv.mod_revision)
            if event.kv.key == LAST.encode():
                return revisions
            for _ in range(int(event.kv.value) - 1):  # the other events of the transaction
                other = await anext(watch)
                assert (other.kv.mod_revision, other.kv.value) == (event.kv.mod_revision, event.kv.value)


async def write(client: Client, chance: random.Random) -> None:
    """Write transactions of one to three puts until cancelled. Each value is the number of puts."""
    while True:
        size = chance.randint(1, 3)
        puts = [txn.put(f"{PREFIX}{key}", str(size)) for key in chance.sample(range(100), size)]
        try:
            await client.txn(then=puts)
        except OutcomeUnknown, RequestTimeout:
            pass  # the watches will show whether it was applied
        await asyncio.sleep(0.04)


async def has_moved(client: Client, before: int) -> bool:
    return await revision(client) >= before + 5


async def revision(client: Client) -> int:
    return (await client.get("none")).header.revision


@pytest.mark.timeout(600)
async def test_watches_receive_every_revision_although_members_are_killed(tmp_path: Path) -> None:
    seed = seed_or(1)
    print(f"SEED={seed}")
    chance = random.Random(seed)
    async with ProcessCluster(tmp_path, flags=UNSYNCED) as cluster:
        endpoints = cluster.endpoints
        clients = [Client(endpoints[first:] + endpoints[:first], timeout=PATIENCE) for first in range(3)]
        begun = [asyncio.Event() for _ in range(WATCHES)]
        watches = [
            asyncio.create_task(follow(clients[number % 3], event)) for number, event in enumerate(begun)
        ]
        for event in begun:
            await event.wait()
        writer = asyncio.create_task(write(clients[0], chance))
        for number in range(KILLS):
            before = await revision(clients[1])
            leader = await leader_of(cluster.members)
            leads = number % 2 > 0
            victim = chance.choice([each for each in cluster.members if (each is leader) == leads])
            victim.kill()
            await asyncio.sleep(chance.uniform(0, 0.3))
            victim.start()
            await victim.wait_ready()
            await eventually(partial(has_moved, clients[1], before))
        writer.cancel()
        last = (await clients[2].put(LAST, "")).header.revision
        async with asyncio.timeout(PATIENCE):
            told = await asyncio.gather(*watches)
        for client in clients:
            await client.close()
    assert told == [list(range(2, last + 1))] * WATCHES
    assert last > KILLS * 5


async def test_watches_continue_after_their_member_received_a_snapshot(tmp_path: Path) -> None:
    """The member is down until the others have compacted their logs, so it receives a snapshot."""
    async with ProcessCluster(tmp_path, flags=(*UNSYNCED, "--snapshot-count", "500")) as cluster:
        leader = await leader_of(cluster.members)
        member = next(member for member in cluster.members if member is not leader)
        channel = Channel(HOST, member.client_port)
        await channel.connect()
        stream = channel.stream("/etcdserverpb.Watch/Watch")
        create = rpc_pb2.WatchCreateRequest(key=b"key/", range_end=b"key0", start_revision=2)
        await stream.send(rpc_pb2.WatchRequest(create_request=create).SerializeToString())
        await write_keys(leader.endpoint, range(100))
        member.freeze()
        others = [each for each in cluster.members if each is not member]
        written = 100
        # The member's socket takes entries until the leader decides on a snapshot. It needs that one only if
        # the leader has also dropped the entries after those.
        last_sent: dict[int, int] = {}  # by term, because a pause may cause an election
        while True:
            status = await status_of(await leader_of(others))
            [progress] = [peer["progress"] for peer in status["peers"] if peer["name"] == member.name]
            if progress and progress["state"] == "snapshot":
                last_sent.setdefault(status["term"], status["last_index"])
            if status["first_index"] > last_sent.get(status["term"], math.inf) + 1:
                break
            await write_keys(leader.endpoint, range(written, written + 1000), clients=8)
            written += 1000
        member.thaw()
        await member.wait_ready(page="/readyz")
        await write_keys(leader.endpoint, range(written, written + 100))
        async with Client(cluster.endpoints, timeout=PATIENCE) as client:
            last = await revision(client)
        revisions: list[int] = []
        async with asyncio.timeout(PATIENCE):
            while not revisions or revisions[-1] < last:
                message = await stream.receive()
                assert message is not None
                response = rpc_pb2.WatchResponse.FromString(message)
                revisions += [event.kv.mod_revision for event in response.events]
        await channel.close()
        assert "installed a snapshot of" in member.log_file.read_text()
    assert revisions == list(range(2, last + 1))
