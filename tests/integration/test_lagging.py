"""Members that need a snapshot: one that was down for long, a new one, and one that lost its store.

They share a cluster of three members with 25,000 keys of 1.8 kB. m1 is always the leader. m3 was down while
the keys were written. The others reach m1 and m2 through proxies, which count the bytes of snapshots.
"""

import asyncio
import json
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import msgspec
import pytest

from oarlock.client import Client
from oarlock.errors import OarlockError
from oarlock.server.processes import MemberProcess, PortReservation, ProcessCluster
from tests.integration.conftest import UNSYNCED
from tests.integration.memory import Memory, rounded
from tests.integration.proxy import Connection, Proxy
from tests.integration.traffic import Traffic, agreed_hash, status_of, write_keys
from tests.polling import PATIENCE, eventually

pytestmark = pytest.mark.processes

WARM_UP_KEYS = 5_000
"""Writes before the memory is measured with which later values are compared."""
KEYS = 25_000
VALUE_BYTES = 1_800
"""Two keys fill one page of the store."""
MEMORY_RATIO_MAX = 1.5
ELECTION_TIMEOUT = 4
"""Seconds. A process that is suspended for a second or two does not cause an election."""


class Scene:
    """The cluster, and measurements from its preparation."""

    def __init__(self, cluster: ProcessCluster, proxies: list[Proxy], memory: Memory) -> None:
        self.cluster = cluster
        self.leaders_proxy, self.proxy = proxies
        self.memory = memory
        self.warm = memory.now()

    @property
    def leader(self) -> MemberProcess:
        return self.cluster.members[0]

    @property
    def lagging(self) -> MemberProcess:
        return self.cluster.members[2]

    async def lagging_is_missed(self) -> bool:
        """Wait for an election timeout: for so long, the leader keeps entries for a silent member."""
        peers = (await status_of(self.leader))["peers"]
        progress = next(peer["progress"] for peer in peers if peer["name"] == self.lagging.name)
        return bool(progress["heard_age"] > ELECTION_TIMEOUT)


@asynccontextmanager
async def set_scene(directory: Path) -> AsyncIterator[Scene]:
    ports = PortReservation()
    flags = (*UNSYNCED, "--heartbeat-interval", "500", "--election-timeout", f"{ELECTION_TIMEOUT * 1000}")
    cluster = ProcessCluster(directory, flags=flags)
    proxies = [Proxy(member, ports.take()) for member in cluster.members[:2]]
    try:
        for proxy in proxies:
            await proxy.start()
        async with cluster:
            await make_leader(cluster, cluster.members[0])
            await write_keys(cluster.endpoints[0], range(WARM_UP_KEYS), VALUE_BYTES)
            made = Scene(cluster, proxies, Memory(cluster.members[0].pid))
            made.lagging.kill()
            await eventually(made.lagging_is_missed)
            async with made.memory.watched():
                began = time.monotonic()
                await write_keys(cluster.endpoints[0], range(WARM_UP_KEYS, WARM_UP_KEYS + KEYS), VALUE_BYTES)
                print(f"{KEYS} keys in {time.monotonic() - began:.1f} s")
            yield made
    finally:
        for proxy in proxies:
            await proxy.close()
        ports.close()


async def make_leader(cluster: ProcessCluster, member: MemberProcess) -> None:
    async def leads() -> bool:
        status = await status_of(member)
        if status["role"] != "leader":
            async with Client(cluster.endpoints) as client:
                with suppress(OarlockError):
                    await client.move_leader(int(status["id"], 16))
        return bool(status["role"] == "leader")

    await eventually(leads)


async def caught_up(member: MemberProcess) -> None:
    """Wait until a member can read what was committed before the call."""
    await member.wait_ready(2 * PATIENCE, page="/readyz")


def installed(member: MemberProcess) -> int:
    """Return how many snapshots a member has fetched and installed."""
    return member.log_file.read_text().count("installed a snapshot of")


@pytest.mark.lengthy
@pytest.mark.timeout(600)
async def test_members_catch_up_by_snapshots(tmp_path: Path) -> None:
    """These are one test, because several workers would each have to write the keys."""
    async with set_scene(tmp_path) as scene:
        await check_an_interrupted_snapshot_resumes(scene)
        await check_a_new_member_gets_a_snapshot(scene)
        await check_a_member_rebuilds_its_store_from_its_own_snapshot_and_log(scene)
        assert not scene.leaders_proxy.transfers, "the leader sent no snapshot"


async def check_an_interrupted_snapshot_resumes(scene: Scene) -> None:
    cluster, proxy, lagging = scene.cluster, scene.proxy, scene.lagging
    before = scene.memory.now()
    traffic = Traffic(cluster.endpoints[:2], clients=4, pause=0.005)
    async with scene.memory.watched(), traffic.running():
        began = time.monotonic()
        broken = proxy.cut_after(15 << 20)
        lagging.start()
        await asyncio.wait_for(broken.wait(), 2 * PATIENCE)
        # The transfer resumes automatically, even after the process was killed in the middle.

        def kill(connection: Connection) -> None:
            lagging.kill()

        killed = proxy.cut_after(15 << 20, kill)
        await asyncio.wait_for(killed.wait(), 2 * PATIENCE)
        assert not installed(lagging)
        lagging.start()
        await caught_up(lagging)
        print(f"caught up {time.monotonic() - began:.1f} s after its first start")
        await traffic.progress(cluster.members)
    assert (await status_of(scene.leader))["role"] == "leader"
    assert installed(lagging) == 1
    snapshot = (await status_of(lagging))["snapshot"]
    transfers = [f"{sent / 2**20:.0f}" for sent in proxy.transfers]
    print(f"a snapshot of {snapshot['size'] / 2**20:.0f} MiB, sent in pieces of {', '.join(transfers)} MiB")
    assert len(proxy.transfers) >= 3
    # Only the bytes in the sockets were sent twice.
    assert sum(proxy.transfers) < 1.25 * snapshot["size"]
    assert proxy.transfers[-1] < 0.75 * snapshot["size"]
    await agreed_hash(cluster.endpoints)
    await traffic.check_nothing_lost(cluster.members)
    print(f"leader's memory: warm {rounded(scene.warm)}; then {rounded(before)}")
    print(f"    at its peak {rounded(scene.memory.peak)}")
    assert scene.memory.peak["RssAnon"] < MEMORY_RATIO_MAX * scene.warm["RssAnon"]
    # The rest are pages of the store's file, which the kernel can reclaim.
    assert scene.memory.peak["VmRSS"] < MEMORY_RATIO_MAX * before["VmRSS"]


async def check_a_new_member_gets_a_snapshot(scene: Scene) -> None:
    cluster = scene.cluster
    assert (await status_of(scene.leader))["first_index"] > 1
    traffic = Traffic(cluster.endpoints[:2], clients=4, pause=0.005)
    async with traffic.running(), Client(cluster.endpoints) as client:
        added = cluster.new_member()
        await client.member_add([added.peer_url], timeout=PATIENCE)
        added.start()
        await caught_up(added)
        await traffic.progress(cluster.members)
    assert installed(added) == 1
    await agreed_hash(cluster.endpoints)
    await traffic.check_nothing_lost(cluster.members)


async def check_a_member_rebuilds_its_store_from_its_own_snapshot_and_log(scene: Scene) -> None:
    """After a power failure, the store may be damaged, so the member deletes it."""
    member = scene.lagging
    transfers, before = len(scene.proxy.transfers), installed(member)
    assert before, "its log begins after the snapshot"
    member.kill()
    last_use = scene.cluster.directory / member.name / "LAST_USE"
    content = json.loads(last_use.read_text())
    last_use.write_bytes(msgspec.json.encode({**content, "boot_id": "another"}))
    member.start()
    await caught_up(member)
    assert "the store is rebuilt" in member.log_file.read_text()
    assert (len(scene.proxy.transfers), installed(member)) == (transfers, before), (
        "it received nothing from other members"
    )
    await agreed_hash(scene.cluster.endpoints)
