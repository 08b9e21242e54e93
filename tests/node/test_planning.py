"""Who gets the vote of a member that stops or is down, whom a leader evicts, and who may return."""

import pytest
from msgspec.structs import replace

from oarlock.node import rules
from oarlock.node.planning import (
    ClusterFacts,
    eviction,
    healing_changes,
    is_replaced,
    obstacle_to_return,
    parting_changes,
)
from oarlock.raft import Configuration, Member
from oarlock.raft.membership import REMOVED_MAX, planned
from oarlock.raft.types import Change, Eviction
from oarlock.wire.handshake import History, Join, Landmark, Presence

MEMBERS = tuple(Member(number, f"n{number}") for number in (1, 2, 3, 4))
CLUSTER = Configuration(voters=(1, 2, 3), learners=(4,), members=MEMBERS)


def test_a_voter_is_evicted_only_after_another_has_taken_its_place():
    assert eviction(CLUSTER, [3], 3) is None
    assert eviction(replace(CLUSTER, voters=(1, 2, 3, 4), learners=()), [3], 3) == Eviction(remove=(3,))


def test_a_sole_founder_keeps_the_last_proof_that_it_has_had_a_peer():
    assert eviction(Configuration(voters=(1,), learners=(2,), members=MEMBERS[:2]), [2], 1) is None


def test_an_evicted_member_may_return_unless_its_name_is_taken():
    after = planned(CLUSTER, eviction(CLUSTER, [4], 3), lambda learner: True)
    assert after.ids == (1, 2, 3)
    assert obstacle_to_return(after, Presence(MEMBERS[3])) == ""
    assert "its name" in obstacle_to_return(after, Presence(Member(4, "n1")))


def test_a_member_stays_out_if_it_was_removed_or_that_may_be_forgotten():
    cluster = replace(CLUSTER, removed=tuple(range(100, 100 + REMOVED_MAX)))
    assert obstacle_to_return(cluster, Presence(Member(101, "x"), last_removed=100)) == "it was removed"
    assert "forgotten" in obstacle_to_return(cluster, Presence(Member(9, "x"), last_removed=99))
    assert obstacle_to_return(cluster, Presence(Member(9, "x"), last_removed=100)) == ""
    assert obstacle_to_return(cluster, Presence(Member(9, "x"), History(1))) == ""  # It has no entries yet.


def test_a_member_with_damaged_data_is_added_again_only_if_it_was_not_removed():
    join = Join(1, 1, (), "x", lost=True, newcomer=8, by_name=True, former=9)
    assert rules.answer_join(join, None, ()) is rules.JoinVerdict.ADD
    assert rules.answer_join(join, None, (9,)) is rules.JoinVerdict.UNKNOWN


ONE, TWO, THREE, FOUR = (Presence(each, expected=3) for each in MEMBERS)
FACTS = ClusterFacts(ONE, CLUSTER, 9, (TWO, THREE, FOUR))
EXCHANGE = Change(promote=(4,), demote=(3,), expected_index=9)
FOUR_VOTERS = replace(CLUSTER, voters=(1, 2, 3, 4), learners=())


def with_lost_voter(name):
    return replace(CLUSTER, members=(*MEMBERS[:2], Member(3, f"{name} (data lost, 3)"), MEMBERS[3]))


def test_a_leader_acts_only_on_members_that_are_down():
    assert healing_changes(FACTS) == healing_changes(FACTS._replace(exited=[4])) == []
    for down in ({"exited": [3]}, {"gone": [3]}, {"exited": [3], "gone": [3]}):
        assert healing_changes(FACTS._replace(**down)) == [EXCHANGE]
    assert healing_changes(FACTS._replace(gone=[4])) == [Eviction(remove=(4,), expected_index=9)]


def test_after_a_long_silence_a_lost_voter_is_exchanged_and_a_learner_needs_no_disk():
    assert healing_changes(FACTS._replace(configuration=with_lost_voter("x"), gone=[3])) == [EXCHANGE]
    assert healing_changes(FACTS._replace(found=[replace(FOUR, has_disk=False)], gone=[3])) == [EXCHANGE]


def test_a_silent_voter_gets_no_successor_if_enough_others_remain():
    facts = FACTS._replace(configuration=replace(CLUSTER, voters=(1, 2, 3, 5)), gone=[3])
    assert healing_changes(facts) == [Eviction(remove=(3,), expected_index=9)]
    assert healing_changes(facts._replace(max_voters=5))[0] == EXCHANGE


def test_a_lost_voter_keeps_its_slot_for_a_while():
    assert healing_changes(FACTS._replace(configuration=with_lost_voter("x"), exited=[3])) == []


def test_a_lost_voter_that_was_silent_may_return_unless_its_replacement_has_its_name():
    for name, obstacle in (("x", ""), ("n4", "another member has its name")):
        cluster = with_lost_voter(name)
        after = planned(cluster, eviction(cluster, [3], 2), lambda learner: True)
        assert 3 not in after.ids
        assert obstacle_to_return(after, Presence(Member(3, name))) == obstacle


def test_a_founder_that_remembers_a_removal_evicts_its_last_learner():
    assert eviction(Configuration(voters=(1,), learners=(2,), members=MEMBERS[:2], removed=(7,)), [2], 1)


def test_a_leader_adds_only_the_callers_that_may_return():
    caller = Presence(Member(7, "x"), History(1, landmarks=(Landmark(2, 2),)))
    facts = FACTS._replace(callers=[caller])
    assert healing_changes(facts) == [Change((caller.member,), learners=True, expected_index=9)]
    for removed in ((7,), tuple(range(100, 100 + REMOVED_MAX))):
        assert healing_changes(facts._replace(configuration=replace(CLUSTER, removed=removed))) == []


@pytest.mark.parametrize("flaw", [{"may_vote": False}, {"expected": 0}, {"has_disk": False}])
def test_a_vote_goes_only_to_a_learner_that_can_keep_it(flaw):
    assert parting_changes(FACTS) == [Change(promote=(4,), demote=(1,))]
    facts = FACTS._replace(found=(TWO, THREE, replace(FOUR, **flaw)), exited=[3])
    assert parting_changes(facts) == healing_changes(facts) == []


def test_members_without_disks_pass_votes_to_each_other():
    assert parting_changes(
        FACTS._replace(own=replace(ONE, has_disk=False), found=[replace(FOUR, has_disk=False)])
    )


def test_a_replacement_takes_no_vote_but_that_of_its_predecessor():
    assert parting_changes(FACTS._replace(configuration=with_lost_voter("n4"))) == []


def test_a_spare_voter_gives_up_its_vote_only_if_enough_voters_with_disks_stay():
    facts = FACTS._replace(configuration=FOUR_VOTERS)
    assert parting_changes(facts) == [Change(demote=(1,), expected_index=9)]
    for other in (replace(THREE, is_stopping=True), replace(THREE, has_disk=False), Presence(Member(7, "x"))):
        assert parting_changes(facts._replace(found=(TWO, other))) == []


@pytest.mark.parametrize(
    ("cluster", "caller", "verdicts"),
    [
        (CLUSTER, Member(3, "n3", ("elsewhere",)), (False, False)),
        (CLUSTER, Member(7, "n3"), (False, True)),
        (replace(CLUSTER, removed=(7,)), Member(7, "n3"), (True, True)),
        (replace(CLUSTER, removed=(7,)), Member(7, "x"), (False, False)),
        (with_lost_voter("n4"), Member(3, "n4"), (False, False)),
        (with_lost_voter("n4"), Member(3, "n4", ("elsewhere",)), (False, True)),
        (with_lost_voter("x"), Member(3, "x"), (False, True)),
    ],
)
def test_only_a_removal_or_the_latest_configuration_shows_that_a_caller_was_replaced(
    cluster, caller, verdicts
):
    assert (
        tuple(is_replaced(cluster, Presence(caller), is_current=each) for each in (False, True)) == verdicts
    )
