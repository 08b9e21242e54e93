"""Which changes a member wants in its own entry."""

from msgspec.structs import replace

from oarlock.raft import Configuration, Member
from oarlock.raft.types import Change
from oarlock.runtime.own_entry import EntryFacts, Purpose, wanted_changes
from oarlock.runtime.settings import MemberAttributes

A, B = Member(1, "a", ("http://a:1",)), Member(2, "b", ("http://b:1",))
CLUSTER = Configuration(voters=(1,), learners=(2,), members=(A, B))
FACTS = EntryFacts(2, CLUSTER, 9)


def test_a_member_wants_nothing_if_its_entry_is_right_or_missing():
    assert not wanted_changes(FACTS._replace(unpublished=MemberAttributes(name="b"), max_voters=1))
    assert not wanted_changes(FACTS._replace(own=3, claimed_urls=A.peer_urls))


def test_a_name_is_published_only_once_the_entry_is_applied():
    facts = FACTS._replace(unpublished=MemberAttributes(name="x"), max_voters=2)
    assert [*wanted_changes(facts)] == [Purpose.PUBLISH, Purpose.PROMOTE]
    assert [*wanted_changes(facts._replace(is_applied=False))] == [Purpose.PROMOTE]


def test_only_a_learner_takes_a_free_seat_and_not_during_a_joint_change():
    assert not wanted_changes(FACTS._replace(own=1, max_voters=5))
    assert not wanted_changes(FACTS._replace(configuration=replace(CLUSTER, outgoing=(3,)), max_voters=5))


def test_a_member_that_moves_takes_the_address_from_its_former_holder():
    moved = replace(B, peer_urls=A.peer_urls)
    change = Change(update=(moved, replace(A, peer_urls=())), expected_index=9)
    assert wanted_changes(FACTS._replace(claimed_urls=A.peer_urls)) == {Purpose.MOVE: change}
    assert wanted_changes(FACTS._replace(listed=[moved]))[Purpose.MOVE].update == (moved,)


def test_a_lost_voter_gets_no_address():
    cluster = replace(CLUSTER, members=(Member(1, "b (data lost, 1)"), B))
    assert not wanted_changes(EntryFacts(1, cluster, 9, claimed_urls=("http://x:1",)))


def test_a_lost_voter_takes_its_slot_back_only_if_it_now_runs_at_its_replacement_s_address():
    cluster = replace(CLUSTER, members=(Member(1, "b (data lost, 1)"), B))
    facts, elsewhere = EntryFacts(1, cluster, 9), ("http://x:1",)
    change = Change(remove=(2,), update=(Member(2, ""), replace(B, id=1)), expected_index=9)
    for urls in ({"first_urls": B.peer_urls}, {"first_urls": elsewhere, "claimed_urls": B.peer_urls}):
        assert wanted_changes(facts._replace(**urls)) == {Purpose.REPLACE: change}
    assert not wanted_changes(facts._replace(first_urls=B.peer_urls, claimed_urls=elsewhere))


def test_a_lost_voter_whose_replacement_is_gone_takes_its_name_back():
    cluster = replace(CLUSTER, members=(Member(1, "a (data lost, 1)"), B))
    assert not wanted_changes(EntryFacts(1, cluster, 9))
    wanted = wanted_changes(EntryFacts(1, cluster, 9, claimed_urls=("http://new:1",)))
    assert wanted == {Purpose.MOVE: Change(update=(Member(1, "a", ("http://new:1",)),), expected_index=9)}
