"""Measures how long writes pause when the leader is killed or shut down."""

import asyncio
import signal
import statistics

from harness.systems import Target, leader_of
from oarlock.cli.loadgen.failover import measure_failover, measure_leader_transfer
from oarlock.server.processes import MemberProcess, ProcessCluster

REPEATS = 3
SETTLE_SECONDS = 0.5
"""Pause after a restart, in which the member catches up."""


async def lose_leaders(target: Target, scale: float) -> dict[str, float]:
    """Return the median pauses in milliseconds."""
    repeats = range(max(1, round(REPEATS * scale)))
    return {
        "killed": statistics.median([await _kill(target.cluster) for _ in repeats]) * 1000,
        "stopped": statistics.median([await _stop(target.cluster) for _ in repeats]) * 1000,
    }


async def _kill(cluster: ProcessCluster) -> float:
    leader = await leader_of(cluster)
    followers = [endpoint for endpoint in cluster.endpoints if endpoint != leader.endpoint]
    seconds = await measure_failover(followers, lambda: leader.signal(signal.SIGKILL))
    leader.kill()
    await _restart(leader)
    return seconds


async def _stop(cluster: ProcessCluster) -> float:
    leader = await leader_of(cluster)
    seconds = await measure_leader_transfer(cluster.endpoints, lambda: asyncio.to_thread(leader.terminate))
    await _restart(leader)
    return seconds


async def _restart(member: MemberProcess) -> None:
    member.start()
    await member.wait_ready()
    await asyncio.sleep(SETTLE_SECONDS)
