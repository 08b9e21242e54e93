"""How long writes are interrupted when the leader is shut down or killed."""

import asyncio
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from oarlock.server.processes import MemberProcess, ProcessCluster
from tests.integration.conftest import UNSYNCED
from tests.integration.traffic import Traffic, leader_of
from tests.settings import TIMED, scaled

pytestmark = pytest.mark.processes

ELECTION_TIMEOUT = 1.0 if TIMED else 50.0
"""Seconds: the default in a timed run, otherwise so long that the machine's speed does not matter."""
FLAGS = (*UNSYNCED, "--election-timeout", f"{ELECTION_TIMEOUT * 1000:.0f}")


async def check_interruptions(
    cluster: ProcessCluster, end: Callable[[MemberProcess], bool], limit: float, successes: int
) -> None:
    """Check that writes go on within `limit` seconds after the leader has ended, in `successes` rounds.

    Two more rounds may fail, because the machine may be busy.

    Args:
        end: Ends the leader, and returns whether that went as expected. If not, the round has failed.
    """
    gaps: list[float] = []
    failures = 0
    traffic = Traffic(cluster.endpoints, clients=4, pause=0.01)
    async with traffic.running():
        while len(gaps) - failures < successes:
            leader = await leader_of(cluster.members)
            await traffic.progress(cluster.members)
            began = time.monotonic()
            expected = await asyncio.to_thread(end, leader)
            await traffic.progress(cluster.members)
            gaps.append(traffic.longest_gap(began, time.monotonic()))
            failures += not expected or gaps[-1] >= limit
            assert failures <= 2, f"writes were interrupted for {gaps} s\n{leader.log_tail()}"
            leader.start()
            await leader.wait_ready(page="/readyz")
    await traffic.check_nothing_lost(cluster.members)
    print(f"writes were interrupted for {', '.join(f'{gap * 1000:.0f}' for gap in gaps)} ms")


async def test_a_stopped_leader_is_replaced_without_an_election_timeout(tmp_path: Path) -> None:
    def stop(leader: MemberProcess) -> bool:
        """Return whether TimeoutNow made another member leader before this one stopped."""
        before = leader.log_file.stat().st_size
        assert leader.terminate() == 0, leader.log_tail()
        return b"transferred leadership to" in leader.log_file.read_bytes()[before:]

    async with ProcessCluster(tmp_path, flags=FLAGS) as cluster:
        await check_interruptions(cluster, stop, ELECTION_TIMEOUT / 2, successes=scaled(2, nightly=4))


async def test_a_killed_leader_is_replaced_without_an_election_timeout(tmp_path: Path) -> None:
    """Its peers notice that the connection is closed and that the port refuses new ones."""

    def kill(leader: MemberProcess) -> bool:
        leader.kill()
        return True

    async with ProcessCluster(tmp_path, flags=FLAGS) as cluster:
        await check_interruptions(cluster, kill, ELECTION_TIMEOUT, successes=scaled(2, nightly=3))
