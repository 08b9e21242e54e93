"""A cluster grows from one member to five and shrinks to three, under load and with kills.

A joining member knows the address of one other member. The environment variable `SEED` makes other
choices.
"""

import asyncio
import random
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from oarlock.client import Client
from oarlock.server.processes import MemberProcess, ProcessCluster
from tests.integration.conftest import UNSYNCED
from tests.integration.traffic import Traffic, agreed_hash, leader_of, status_of
from tests.polling import PATIENCE, comes_below, comes_true
from tests.settings import TIMED, seed_or

pytestmark = pytest.mark.processes

GAP_MAX = 2.0
"""Seconds without a write while the members change: two default election timeouts."""


class Growth:
    """A cluster while its membership changes. `members` are the current members."""

    def __init__(self, cluster: ProcessCluster, seed: int) -> None:
        self.cluster = cluster
        self.chance = random.Random(seed)
        self.members = list(cluster.members)
        self.traffic = Traffic(cluster.endpoints, pause=0.005, seed=seed)

    # ---- Membership changes

    async def add(self, asks: MemberProcess | None = None) -> MemberProcess:
        """Add a member, and start it with the address of another one."""
        added = self.cluster.new_member(asks or self.chance.choice(self.members))
        async with Client(self.endpoints) as client:
            await client.member_add([added.peer_url], timeout=PATIENCE)
        added.start()
        return added

    async def joined(self, added: MemberProcess) -> None:
        """Wait until all members know that the new one is a voter."""
        await added.wait_ready(page="/readyz")
        self.members.append(added)
        self.traffic.endpoints.append(added.endpoint)
        await self.settled()

    async def remove(self, member: MemberProcess) -> None:
        self.members.remove(member)
        node_id = (await status_of(member))["id"]
        async with Client(self.endpoints) as client:
            await client.member_remove(int(node_id, 16), timeout=PATIENCE)
        code = await asyncio.to_thread(member.wait, PATIENCE)
        assert code == 0, f"a removed member stops, and is not to be started again\n{member.log_tail()}"
        self.traffic.endpoints.remove(member.endpoint)
        await self.settled()

    async def grow(self) -> None:
        await self.joined(await self.add())

    async def shrink(self) -> None:
        leader = await self.leader()
        await self.remove(next(member for member in self.members if member is not leader))

    async def shrink_without_the_leader(self) -> None:
        await self.remove(await self.leader())

    async def measured(
        self, change: Callable[[], Awaitable[None]], undo: Callable[[], Awaitable[None]]
    ) -> None:
        """Change the membership without a kill, which must not interrupt writes.

        If they were interrupted in a timed run, the change is undone and tried again.
        """

        async def gap() -> float:
            await self.traffic.progress(self.cluster.members)
            began = time.monotonic()
            await change()
            await self.traffic.progress(self.cluster.members)
            found = self.traffic.longest_gap(began, time.monotonic())
            print(f"{change.__name__} to {len(self.members)}: no write for {found * 1000:.0f} ms")
            if TIMED and found >= GAP_MAX:
                await undo()
            return found

        await comes_below(GAP_MAX, gap)

    # ---- Faults

    async def kill_one(self) -> None:
        """Kill a member and start it again."""
        member = await self.leader() if self.chance.random() < 0.5 else self.chance.choice(self.members)
        await self.traffic.progress(self.cluster.members)
        print(f"kill {member.name}")
        member.kill()
        await asyncio.sleep(self.chance.uniform(0.0, 1.0))
        member.start()
        await self.traffic.progress(self.cluster.members)
        await member.wait_ready(page="/readyz")

    # ---- State

    @property
    def endpoints(self) -> list[str]:
        return [member.endpoint for member in self.members]

    async def leader(self) -> MemberProcess:
        return await leader_of(self.members)

    async def settled(self) -> None:
        """Wait until every member has a committed configuration with exactly these voters."""

        async def known() -> None:
            for member in self.members:
                found = (await status_of(member))["configuration"]
                assert self.is_settled(found), f"{member.name} has {found}\n{member.log_tail()}"

        await comes_true(known)

    def is_settled(self, configuration: Any) -> bool:
        votes = len(configuration["voters"])
        return bool(configuration["committed"] and not configuration["joint"] and votes == len(self.members))


@pytest.mark.timeout(600)
async def test_nothing_is_lost_while_a_cluster_grows_from_one_to_five_and_shrinks_to_three(
    tmp_path: Path,
) -> None:
    seed = seed_or(1)
    print(f"SEED={seed}")
    async with ProcessCluster(tmp_path, size=1, flags=UNSYNCED) as cluster:
        growth = Growth(cluster, seed)
        async with growth.traffic.running():
            for _ in range(2):
                await growth.measured(growth.grow, undo=growth.shrink)
                await growth.kill_one()
            await growth.joined(await grown_while_the_leader_dies(growth))
            await growth.measured(growth.grow, undo=growth.shrink)
            await growth.kill_one()
            await growth.measured(growth.shrink_without_the_leader, undo=growth.grow)
            await growth.kill_one()
            await growth.measured(growth.shrink, undo=growth.grow)
            await growth.kill_one()
            await growth.settled()
        await growth.traffic.check_nothing_lost(growth.members)
        await agreed_hash(growth.endpoints)
    print(f"{len(growth.traffic.acknowledged)} writes, {growth.traffic.reads} reads")


async def grown_while_the_leader_dies(growth: Growth) -> MemberProcess:
    """The next leader completes the change, because it is in the log. The new member is killed, too."""
    leader = await growth.leader()
    await growth.traffic.progress(growth.cluster.members)
    added = await growth.add(asks=next(member for member in growth.members if member is not leader))
    print(f"kill {leader.name}, which adds {added.name}")
    leader.kill()
    await growth.traffic.progress(growth.cluster.members)
    await added.wait_ready()
    added.kill()
    leader.start()
    added.start()
    await leader.wait_ready(page="/readyz")
    return added
