"""Which members a leader evicts, and which may return."""

from __future__ import annotations

from msgspec.structs import replace

from oarlock.node import rules
from oarlock.node.planning import eviction, obstacle_to_return
from oarlock.raft import Configuration, Member
from oarlock.raft.membership import REMOVED_MAX, planned
from oarlock.raft.types import Eviction
from oarlock.wire.handshake import History, Join, Presence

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
