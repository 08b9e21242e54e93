"""The leadership is transferred to members that have applied their log, on virtual time."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from oarlock.errors import IncompatibleCode
from oarlock.library.member.tie_breaker import pass_leadership_on
from oarlock.library.versions.peer_table import PeerTable
from oarlock.library.versions.rollout import Rollout
from oarlock.raft.types import Change, Member
from oarlock.runtime.applier import StandsBy
from tests.runtime.cluster import Cluster, Node
from tests.runtime.virtual_time import until

pytestmark = pytest.mark.slow


@asynccontextmanager
async def three() -> AsyncIterator[tuple[Node, Node, Node]]:
    """Yield the leader, the follower that Raft alone would choose as its successor, and the other one."""
    async with Cluster(election_timeout=0.5) as cluster:
        tasks = []
        for node in cluster.nodes.values():
            # Channels have no connections, without which no report counts.
            node.runtime.is_connected = lambda peer, own=node.id: not cluster.is_cut(own, peer)
            table = PeerTable(node.runtime)
            tasks.append(node.runtime.spawn(Rollout(table, SimpleNamespace(version=1, code_version=1)).run()))
            tasks.append(node.runtime.spawn(table.run()))
        leader = await cluster.leader()
        first, second = (each for each in cluster.nodes.values() if each is not leader)
        try:
            yield leader, first, second
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)


async def write_for(seconds: float, node: Node) -> None:
    for _ in range(int(seconds * 10)):
        await node.runtime.submit(b"x", None, 5)
        await asyncio.sleep(0.1)


async def fall_behind(follower: Node, leader: Node, seconds: float = 2) -> None:
    follower.runtime._applier.pause()
    await write_for(seconds, leader)
    assert follower.runtime.raft.log.last_index == leader.runtime.raft.log.last_index


async def prefer(follower: Node, leader: Node) -> None:
    await leader.runtime.change_membership(
        Change(update=(Member(follower.id, f"m{follower.id}", priority=5),)), 5
    )


async def test_a_member_with_a_priority_leads_only_once_it_has_applied_its_backlog():
    async with three() as (leader, slow, other):
        await fall_behind(slow, leader)
        await prefer(slow, leader)
        term = leader.runtime.term
        await write_for(5, other)
        assert leader.runtime.term == term
        slow.runtime._applier.unpause()
        await write_for(3, other)  # It need not wait until the cluster is idle.
        assert other.runtime.leader_id == slow.id


async def test_a_member_that_was_cut_off_is_not_judged_by_what_it_had_applied_then():
    async with three() as (leader, slow, other):
        await write_for(3, leader)
        slow.cluster.cut_off.add(slow.id)
        slow.runtime._applier.pause()
        await prefer(slow, leader)
        await write_for(2, leader)
        slow.cluster.cut_off.clear()
        await asyncio.sleep(5)
        assert slow.runtime.raft.commit_index == leader.runtime.raft.commit_index
        assert other.runtime.leader_id == leader.id


async def test_a_leader_that_stops_passes_over_a_member_with_a_backlog():
    async with three() as (leader, slow, other):
        await fall_behind(slow, leader)
        assert await leader.runtime.hand_over() == other.id


async def test_if_all_have_a_backlog_a_leader_that_stops_chooses_the_shortest():
    async with three() as (leader, slow, other):
        await fall_behind(slow, leader)
        await fall_behind(other, leader)
        assert await leader.runtime.hand_over() == other.id


async def test_a_tie_breaker_leads_until_another_member_has_applied_its_backlog():
    async with three() as (leader, slow, other):
        await fall_behind(slow, leader)
        await fall_behind(other, leader)
        passing = leader.runtime.spawn(pass_leadership_on(leader.runtime))
        await asyncio.sleep(3)
        assert leader.runtime.leader_id == leader.id
        other.runtime._applier.unpause()
        await until(lambda: leader.runtime.leader_id == other.id)
        passing.cancel()


async def test_a_backlog_prevents_neither_an_election_nor_a_transfer_to_a_named_member():
    async with three() as (leader, slow, other):
        await fall_behind(slow, leader)
        await fall_behind(other, leader)
        await leader.stop()
        await until(lambda: bool(leader.cluster.leaders()))
        elected, follower = (slow, other) if leader.cluster.leaders() == [slow.id] else (other, slow)
        await asyncio.sleep(2)
        assert await elected.runtime.transfer_leadership(follower.id) == follower.id


@pytest.mark.parametrize(("reason", "leads"), [(StandsBy, True), (IncompatibleCode, False)])
async def test_a_halted_member_gets_the_leadership_only_if_it_stands_by(reason, leads):
    async with three() as (leader, halted, _):
        await write_for(2, leader)
        halted.runtime.halt(reason("its code differs"))
        await asyncio.sleep(0.5)
        term = leader.runtime.term
        await prefer(halted, leader)
        await asyncio.sleep(5)
        expected = (halted.id, term + 1) if leads else (leader.id, term)
        assert (leader.runtime.leader_id, leader.runtime.term) == expected
