"""When the healer takes a member for gone, whom it lets return, and when a new member is healthy."""

import asyncio

import pytest
from msgspec.structs import replace

from oarlock.node.healing import Healer
from oarlock.raft import Config, Configuration, Role
from oarlock.raft.membership import MEMBERS_MAX
from tests.node.scripted import Scripted, on_virtual_time, presence


def healing(**state):
    """Return a member whose healer runs until the end of the test."""
    member = Scripted(**state)
    member.healer = Healer(member, member, member, 3, 3)
    member.task = asyncio.create_task(member.healer.run())
    return member


async def changes_within(member, seconds):
    member.changes = []
    await asyncio.sleep(seconds)
    assert not member.task.done()
    return member.changes


@pytest.mark.parametrize(
    ("state", "seconds"),
    [
        ({"exited": (3,)}, 5),
        ({"silent": (3,)}, 30),
        ({"hung": (3,)}, 30.5),
        ({"silent": (3,), "config": Config(id=1, election_timeout=25.0)}, 50),
    ],
)
@on_virtual_time
async def test_one_learner_that_has_caught_up_is_promoted_when_the_patience_ends(state, seconds):
    member = healing(learners=(4, 5, 6), behind=(4,), **state)
    assert not await changes_within(member, seconds - 0.2)
    assert not member.surveys
    changes = await changes_within(member, 1)
    assert {(each.promote, each.expected_index) for each in changes} == {((5,), member.configuration_index)}


@pytest.mark.parametrize(("trouble", "seconds"), [("exited", 4), ("silent", 29)])
@on_virtual_time
async def test_a_sign_of_life_renews_the_patience(trouble, seconds):
    member = healing(learners=(4,))
    for peers in ((3,), (), (3,)):
        setattr(member, trouble, peers)
        assert not await changes_within(member, seconds)


@on_virtual_time
async def test_a_pause_of_the_leader_does_not_count_against_the_others():
    member = healing(learners=(4, 5), exited=(3,), silent=(5,))
    await asyncio.sleep(1)
    asyncio.get_running_loop().stand_still(700)
    assert not await changes_within(member, 2)
    assert not member.healer.gone


@on_virtual_time
async def test_a_follower_changes_nothing_and_calls_a_member_gone_after_ten_minutes():
    member = healing(learners=(4,), exited=(3,), role=Role.FOLLOWER)
    assert not await changes_within(member, 599)
    assert not member.healer.gone
    assert not await changes_within(member, 2)
    assert member.healer.gone == [3]


@on_virtual_time
async def test_a_caller_is_added_once_and_only_after_its_eviction_has_ended():
    member = healing(being_evicted=(4,))
    member.on_claim(presence(4))
    assert not await changes_within(member, 2)
    member.being_evicted = ()
    assert not await changes_within(member, 2)
    member.on_claim(presence(4))
    assert [each.add for each in await changes_within(member, 2)] == [(presence(4).member,)]


@pytest.mark.parametrize("state", [{"role": Role.FOLLOWER}, {"learners": (4,)}], ids=str)
@on_virtual_time
async def test_a_call_to_a_follower_or_from_a_member_is_not_kept_for_later(state):
    member = healing(**state)
    member.on_claim(presence(4))
    member.role = Role.LEADER
    member.configure((1, 2, 3))
    assert not await changes_within(member, 2)


@on_virtual_time
async def test_the_callers_are_bounded():
    member = healing()
    for number in range(4, MEMBERS_MAX + 9):
        member.on_claim(presence(number))
    assert len(await changes_within(member, MEMBERS_MAX)) == MEMBERS_MAX


@on_virtual_time
async def test_callers_that_cannot_return_are_reported_once_and_block_nobody(caplog):
    member, numbers = healing(), range(5, MEMBERS_MAX + 9)
    member.configuration = replace(member.configuration, removed=(*numbers,))
    for number in (5, *numbers):
        member.on_claim(presence(number))
        assert not await changes_within(member, 1)
    assert len(caplog.messages) == len({*caplog.messages}) == MEMBERS_MAX
    member.on_claim(presence(4, last_removed=5))
    assert await changes_within(member, 1)


@pytest.mark.parametrize(
    ("state", "is_healthy"),
    [
        ({"silent": (3,)}, True),
        ({"has_caught_up": False}, False),
        ({"committed_configuration": Configuration((2, 3))}, False),
        ({"voters": (1, 2, 3, 4)}, True),
        ({"voters": (1, 2, 3, 4), "silent": (3,)}, False),
        ({"voters": (2, 3, 4), "learners": (1,)}, True),
        ({"silent": (3,), "committed_configuration": Configuration((2, 3, 4), learners=(1,))}, False),
    ],
)
@on_virtual_time
async def test_a_new_member_is_healthy_with_a_seat_or_with_all_voters(state, is_healthy):
    assert (not healing(**state).healer.problem()) is is_healthy


@on_virtual_time
async def test_the_death_of_a_voter_makes_no_survivor_unhealthy():
    member = healing(voters=(2, 3, 4), learners=(1,), role=Role.FOLLOWER)
    await asyncio.sleep(1)
    member.exited = (3,)
    assert not member.healer.problem()
