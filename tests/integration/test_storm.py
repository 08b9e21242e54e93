"""Random members are killed, frozen and restarted under load, and then all data is checked.

`traffic` describes the checks. The environment variable `SEED` chooses other faults.
"""

import asyncio
import random
from itertools import product
from pathlib import Path

import pytest

from oarlock.server.processes import ProcessCluster
from tests.integration.conftest import UNSYNCED
from tests.integration.traffic import Traffic, leader_of
from tests.settings import scaled, seed_or

pytestmark = pytest.mark.processes

ROUNDS = scaled(1, nightly=5) * tuple(product(("kill", "freeze", "restart"), ("leader", "any member")))
"""Each round's fault and its target; the seed determines their order."""
QUICK = ("--heartbeat-interval", "50", "--election-timeout", "500")
"""Flags that replace a leader sooner, so that short faults are enough."""


async def disturb(cluster: ProcessCluster, traffic: Traffic, chance: random.Random) -> None:
    for number, (fault, target) in enumerate(chance.sample(ROUNDS, len(ROUNDS)), 1):
        member = chance.choice(cluster.members)
        if target == "leader":
            member = await leader_of(cluster.members)
        await traffic.progress(cluster.members)
        print(f"round {number}: {fault} {member.name}, {len(traffic.acknowledged)} acknowledged")
        if fault == "kill":
            member.kill()
            await asyncio.sleep(chance.uniform(0.0, 1.0))
            member.start()
        elif fault == "freeze":
            member.freeze()
            await asyncio.sleep(chance.uniform(0.1, 1.5))
            member.thaw()
        else:
            await asyncio.to_thread(member.terminate)
            member.start()
        await traffic.progress(cluster.members)
        await member.wait_ready()


@pytest.mark.promise
@pytest.mark.timeout(600)
async def test_nothing_acknowledged_is_lost_and_reads_are_linearizable(tmp_path: Path) -> None:
    seed = seed_or(1)
    print(f"SEED={seed}")
    async with ProcessCluster(tmp_path, flags=(*UNSYNCED, *QUICK)) as cluster:
        traffic = Traffic(cluster.endpoints, seed=seed)
        async with traffic.running():
            await disturb(cluster, traffic, random.Random(seed))
        await traffic.check_nothing_lost(cluster.members)
    assert len(traffic.acknowledged) >= len(ROUNDS) * 20
    assert traffic.reads >= len(ROUNDS) * 10
