"""A follower that does not respond neither blocks the leader nor fills its memory."""

import asyncio
import time
from collections import Counter
from pathlib import Path

import pytest

from oarlock.cli.loadgen import Load, Operation, Report, parse_endpoint, run_load
from oarlock.cli.loadgen.requests import PUT
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel, RpcError, StatusCode
from oarlock.server.processes import MemberProcess, ProcessCluster
from tests.integration.conftest import UNSYNCED
from tests.integration.memory import Memory, rounded
from tests.integration.traffic import Traffic, agreed_hash, leader_of, write_keys
from tests.polling import PATIENCE
from tests.settings import NIGHTLY

pytestmark = pytest.mark.processes

WARM_UP_KEYS = 25_000 if NIGHTLY else 5_000
WAITING_MIB_MAX = 128
"""`RuntimeLimits.proposal_bytes_max`. A member may have two copies of each byte: one in the command, and one
that is being written or sent."""
VALUE_BYTES = 512 * 1024
CALLERS = 400
"""The clients send 200 MiB at a time. The member holds a request until it is complete and can be refused."""
ATTEMPTS = 20
"""Requests per client, until the member accepts one. This is about 1,600 MiB in total."""


async def puts(member: MemberProcess, seconds: float) -> Report:
    load = Load(
        operation=Operation.PUT, endpoints=(member.endpoint,), clients=100, connections=10, seconds=seconds
    )
    report = await run_load(load)
    assert not report.errors
    return report


@pytest.mark.lengthy
async def test_a_stopped_follower_does_not_fill_the_leaders_memory_and_catches_up(tmp_path: Path) -> None:
    async with ProcessCluster(tmp_path, flags=UNSYNCED) as cluster:
        await write_keys((await leader_of(cluster.members)).endpoint, range(WARM_UP_KEYS))
        leader = await leader_of(cluster.members)
        follower = next(member for member in cluster.members if member is not leader)
        memory = Memory(leader.pid)
        before = memory.now()
        async with memory.watched():
            follower.freeze()
            report = await puts(leader, 3)
            follower.thaw()
        print(f"leader's memory: {rounded(before)}; at its peak {rounded(memory.peak)}")
        assert report.per_second > 0
        assert memory.peak["RssAnon"] < before["RssAnon"] + 64
        await agreed_hash(cluster.endpoints)


@pytest.mark.lengthy
async def test_without_a_majority_writes_are_refused_before_memory_is_full(tmp_path: Path) -> None:
    async with ProcessCluster(tmp_path, flags=UNSYNCED) as cluster:
        leader = await leader_of(cluster.members)
        memory = Memory(leader.pid)
        before = memory.now()
        for member in cluster.members:
            if member is not leader:
                member.freeze()
        async with memory.watched():
            refused = await flood(leader)
        for member in cluster.members:
            member.thaw()
        began = time.monotonic()
        print(f"refused: {dict(refused)}")
        print(f"leader's memory: {rounded(before)}; at its peak {rounded(memory.peak)}")
        assert refused["RESOURCE_EXHAUSTED"] > 0
        assert memory.peak["RssAnon"] < before["RssAnon"] + 6 * WAITING_MIB_MAX
        traffic = Traffic(cluster.endpoints)
        async with traffic.running():
            await traffic.progress(cluster.members)
        print(f"writes went through again after {time.monotonic() - began:.1f} s")
        await traffic.check_nothing_lost(cluster.members)


async def flood(member: MemberProcess) -> Counter[str]:
    """Send more than the member may hold while nothing is committed. Return the number of each response."""
    request = rpc_pb2.PutRequest(key=b"k", value=b"v" * VALUE_BYTES).SerializeToString()
    channels = [Channel(*parse_endpoint(member.endpoint)) for _ in range(10)]
    said: Counter[str] = Counter()

    async def put(channel: Channel) -> None:
        for _ in range(ATTEMPTS):
            try:
                await channel.unary(PUT, request, timeout=PATIENCE)
            except RpcError as error:
                said[error.code.name] += 1
                if error.code is StatusCode.RESOURCE_EXHAUSTED:
                    continue
            return

    try:
        for channel in channels:
            await channel.connect()
        await asyncio.gather(*(put(channels[number % len(channels)]) for number in range(CALLERS)))
    finally:
        for channel in channels:
            await channel.close()
    return said
