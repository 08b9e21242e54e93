"""Equal containers under one DNS name keep one cluster and all its writes, whatever the orchestrator does."""

from __future__ import annotations

import asyncio

import pytest

from oarlock.node import healing
from tests.raft.mutation import Mutation, broken
from tests.settings import scaled
from tests.sim.fleet import Failure, Fleet

pytestmark = pytest.mark.slow


@pytest.fixture
def fleet():
    """A fleet with disks, and without containers."""
    fleet = Fleet(1)
    fleet.has_disks, fleet.max_voters = True, 3
    yield fleet
    fleet.world.end()


def start(fleet, names):
    for name in names:
        fleet.add(name)
    fleet.settle()


@pytest.mark.parametrize("seed", scaled([3], nightly=range(100)))
def test_the_cluster_heals_and_loses_nothing(seed):
    Fleet(seed).run()


def test_a_dead_voter_is_evicted_although_there_is_room_for_more_voters(fleet):
    fleet.max_voters = 5
    start(fleet, "abc")
    fleet.delete(fleet.containers[0])
    start(fleet, "d")


def test_a_member_that_returns_after_its_eviction_is_not_healthy_beside_a_dead_voter(fleet):
    start(fleet, "abcd")
    voters = fleet.containers[0].runtime.configuration.voters
    evicted, dead, other = [each for each in fleet.containers if each.runtime.node_id in voters]
    evicted.kill()
    fleet.until(lambda: "it is listed" if len(other.runtime.committed_configuration.ids) > 3 else "")
    fleet.delete(dead)
    evicted.start()
    fleet.until(evicted.problem)
    assert evicted.runtime.node_id in other.runtime.configuration.voters
    fleet.settle()  # It has its client URL again, too.


def test_a_run_fails_if_dns_hides_members_from_each_other(fleet):
    for name in "abcdef":
        fleet.add(name)
    addresses, look_up = [each.host.name for each in fleet.containers], fleet.look_up

    async def half(name, port):
        own = addresses[:3] if asyncio.get_running_loop().name in "abc" else addresses[3:]
        return [each for each in await look_up(name, port) if each[4][0] in own]

    fleet.look_up = half
    with pytest.raises(Failure, match="two clusters"):
        fleet.wait(60.0)


def test_a_run_fails_if_a_voter_without_a_successor_is_evicted(fleet):
    start(fleet, "abc")
    fleet.containers[0].kill()
    clause = "len(configuration.voters) > voters"
    with broken(Mutation(clause, clause, healing.eviction, clause, "True")):  # noqa: SIM117
        with pytest.raises(Failure, match="let the number of voters fall"):
            fleet.wait(90.0)
