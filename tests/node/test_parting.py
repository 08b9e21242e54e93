"""When a stopping member passes its vote on, waits, warns or just leaves."""

import asyncio

import pytest

from oarlock.node.parting import PASSING_SECONDS, may_pass_vote, pass_vote_on
from oarlock.raft import Configuration
from oarlock.raft.types import Change
from tests.node.scripted import Scripted, now, on_virtual_time

FOUR, FIVE = (1, 2, 3, 4), (1, 2, 3, 4, 5)
LEARNER = {"voters": (2, 3, 4), "learners": (1,)}
JOINT = {"voters": (1, 2, 4), "outgoing": (1, 2, 3)}


async def seconds_to_stop(member):
    began = now()
    await pass_vote_on(member, member)
    return round(now() - began)


@pytest.mark.parametrize(
    "state",
    [
        {"learners": (4,), "silent": (4,)},
        {"learners": (4,), "idle": (4,)},
        {"learners": (4,), "behind": (4,)},
        {"learners": (4,), "silent": (4,), "exited": (3,)},
        {"learners": (4,), "silent": (2, 3, 4)},
        {"learners": (4, 5), "silent": (4, 5), "stopping": (2, 3)},
        {"learners": (4, 5), "silent": (4,), "idle": (5,), "stopping": (2, 3)},
        {"voters": (1,), "learners": (2,), "silent": (2,)},
        {"voters": FIVE, "silent": (4, 5), "stopping": (2, 3)},
        {**JOINT, "learners": (5,)},
        {**LEARNER, "committed_configuration": Configuration(FOUR)},
    ],
    ids=str,
)
@on_virtual_time
async def test_a_voter_waits_while_the_others_may_yet_do_without_it(state, caplog):
    member = Scripted(**state)
    assert may_pass_vote(member, 3)
    assert await seconds_to_stop(member) == PASSING_SECONDS
    assert not member.changes
    assert "no other member has taken it" in caplog.text


@pytest.mark.parametrize(
    ("state", "warns"),
    [
        ({}, False),
        ({"silent": (3,)}, False),
        ({"exited": (3,)}, True),
        ({"stopping": (3,)}, True),
        ({"learners": (4,), "exited": (4,)}, False),
        ({"learners": (4,), "exited": (2, 3)}, True),
        ({"learners": (4, 5, 6), "exited": (2, 3), "silent": (5, 6)}, True),
        ({"learners": (4,), "stopping": (2, 3, 4)}, False),
        ({"learners": (4,), "stopping": (2, 3), "idle": (4,)}, False),
        ({"learners": (4,), "stopping": (2, 3), "silent": (4,)}, True),
        ({"voters": FOUR, "stopping": (2, 3), "silent": (4,)}, True),
        ({**JOINT, "stopping": (2, 3, 4)}, False),
        (LEARNER, False),
    ],
    ids=str,
)
@on_virtual_time
async def test_a_member_leaves_at_once_if_waiting_cannot_help(state, warns, caplog):
    member = Scripted(**state)
    assert await seconds_to_stop(member) == 0
    assert not member.changes
    assert ("stops with its vote" in caplog.text) is warns


@on_virtual_time
async def test_the_vote_goes_to_the_first_learner_that_has_caught_up():
    member = Scripted(learners=(4, 5, 6), behind=(4,))
    assert await seconds_to_stop(member) == 0
    assert member.changes == [Change(promote=(5,), demote=(1,))]


@pytest.mark.parametrize("end", ["failed", "removed"])
@on_virtual_time
async def test_a_member_that_has_ended_proposes_nothing(end):
    member = Scripted(learners=(4,))
    getattr(member, end).set_result("")
    assert await seconds_to_stop(member) == 0
    assert not member.changes


@on_virtual_time
async def test_a_member_that_loses_its_vote_during_the_survey_does_not_warn(caplog):
    member = Scripted(learners=(4,), exited=(2, 3))
    asyncio.get_running_loop().call_soon(member.configure, (2, 3, 4), (1,))
    assert await seconds_to_stop(member) == 0
    assert not caplog.text


@pytest.mark.parametrize(("exited", "seconds"), [((), 3), ((2, 3), 0)])
@on_virtual_time
async def test_a_learner_stays_while_a_majority_may_act_on_its_offer(exited, seconds):
    member = Scripted(**LEARNER, exited=exited)
    member.departure.offered_until = now() + 3
    assert may_pass_vote(member, 3)
    assert await seconds_to_stop(member) == seconds


@on_virtual_time
async def test_the_last_worker_is_held_only_for_a_vote_that_can_move():
    assert may_pass_vote(Scripted(**JOINT), 3)
    assert not may_pass_vote(Scripted(), 3)
    assert not may_pass_vote(Scripted(learners=(4,), exited=(4,)), 3)
    assert not may_pass_vote(Scripted((2, 3, 4), (1, 5)), 3)
