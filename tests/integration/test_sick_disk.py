"""A leader whose fdatasync does not return."""

import asyncio
import sys
import time
from pathlib import Path

import pytest

from oarlock.server.processes import MemberProcess, ProcessCluster, http_get, http_status
from tests.integration.traffic import Traffic, agreed_hash, leader_of, status_of
from tests.polling import comes_below, comes_true, eventually

pytestmark = pytest.mark.processes

ELECTION_TIMEOUT = 1.0
"""The default, in seconds."""
PROGRAM = (sys.executable, str(Path(__file__).with_name("hanging_member.py")))


async def test_a_leader_with_a_hanging_disk_is_replaced_and_returns_as_a_follower(tmp_path: Path) -> None:
    async with ProcessCluster(tmp_path, program=PROGRAM) as cluster:
        traffic = Traffic(cluster.endpoints, pause=0.005)

        async def replaced() -> float:
            await traffic.progress(cluster.members)
            sick = await leader_of(cluster.members)
            healthy = [member for member in cluster.members if member is not sick]
            switch = tmp_path / f"hang.{sick.name}"
            switch.touch()
            began = time.monotonic()
            await leader_of(healthy)
            seconds = time.monotonic() - began
            await traffic.progress(cluster.members)
            gap = traffic.longest_gap(began, time.monotonic())
            print(f"replaced after {seconds * 1000:.0f} ms; no write for {gap * 1000:.0f} ms")

            await comes_true(lambda: only_the_sick_is_not_ready(sick, healthy))
            await does_not_stand(sick, healthy)
            await traffic.progress(cluster.members)

            switch.unlink()
            assert await role_when_well(sick) == "follower"
            await traffic.progress(cluster.members)
            return seconds

        async with traffic.running():
            await comes_below(3 * ELECTION_TIMEOUT, replaced)
        await agreed_hash(cluster.endpoints)
        await traffic.check_nothing_lost(cluster.members)


async def only_the_sick_is_not_ready(sick: MemberProcess, healthy: list[MemberProcess]) -> None:
    code, page = await http_get(sick.client_port, "/readyz")
    assert code == 503
    assert b"[-]disk failed: this member's disk hangs" in page
    assert await http_status(sick.client_port, "/livez") == 200
    assert [await http_status(member.client_port, "/readyz") for member in healthy] == [200, 200]


async def does_not_stand(sick: MemberProcess, healthy: list[MemberProcess]) -> None:
    """Check that the member starts no election, although it knows no leader for several election timeouts."""
    leader = await leader_of(healthy)
    leader.freeze()
    roles = set()
    end = time.monotonic() + 3 * ELECTION_TIMEOUT
    while time.monotonic() < end:
        found = await status_of(sick)
        roles.add(found["role"])
        await asyncio.sleep(0.02)
    leader.thaw()
    assert found["disk"]["stalled"]
    assert roles == {"follower"}


async def role_when_well(member: MemberProcess) -> str:
    role = ""

    async def well() -> bool:
        nonlocal role
        found = await status_of(member)
        role = found["role"]
        return found["disk"]["oldest_write_age"] is None

    await eventually(well)
    return role
