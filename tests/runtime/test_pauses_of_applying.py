"""A member that applies nothing for a while, because its state is being captured, on virtual time."""

import asyncio

from tests.runtime.cluster import ELECTION_TIMEOUT, Cluster
from tests.runtime.virtual_time import until


async def test_a_paused_leader_keeps_leading_and_committing_and_then_applies_everything_in_order() -> None:
    async with Cluster(3) as cluster:
        leader, follower = await cluster.leader(), await cluster.follower()
        await leader.runtime.submit(b"first")
        term, unpause = leader.runtime.term, leader.runtime.pause_applying()
        for number in range(5):
            await follower.runtime.submit(b"%d" % number)
            await asyncio.sleep(ELECTION_TIMEOUT)
        assert (leader.machine.commands, leader.runtime.term) == ([b"first"], term)
        unpause()
        await until(lambda: len(leader.machine.commands) == 6)
        assert leader.machine.commands == follower.machine.commands


async def test_a_pause_keeps_the_state_of_an_index_in_the_middle_of_a_batch() -> None:
    async with Cluster(1) as cluster:
        node = await cluster.leader()
        await node.runtime.submit(b"first")
        runtime, index, apply, unpause = node.runtime, node.runtime.applied_index + 3, node.machine.apply, []

        def apply_and_pause(commands, applied_index):
            if applied_index == index:
                unpause.append(runtime.pause_applying())
            return apply(commands, applied_index)

        node.machine.apply = apply_and_pause
        runtime.end_batch_at(index)
        calls = asyncio.gather(*(runtime.submit(b"%d" % number) for number in range(8)))
        await asyncio.sleep(ELECTION_TIMEOUT)
        assert (runtime.applied_index, len(node.machine.commands)) == (index, 4)
        unpause[0]()
        await calls
        assert node.machine.commands == [b"first", *(b"%d" % number for number in range(8))]
