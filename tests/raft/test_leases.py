"""Lease reads (dissertation 6.4.1): when a leader may answer without asking the others."""

from typing import Any

import pytest

from oarlock.raft.messages import AppendEntries, AppendEntriesReply, PreVote, RequestVote
from oarlock.raft.raft import Raft
from oarlock.raft.types import Configuration
from tests.raft.alone import core, elected, established, sent


def served_at_once(raft: Raft, now: float) -> bool:
    raft.read(7, now)
    ready: Any = raft.ready()
    return bool(ready.reads)


def leading(echoed: float, **config: Any) -> Raft:
    """Return a leader whose round 2 began at time 0, and which follower 2 confirmed after `echoed`
    seconds."""
    raft = established(**{"lease_reads": True, "clock_drift_bound": 0.1, **config})
    raft.timeout(raft.deadline)
    sent(raft)
    raft.step(AppendEntriesReply(2, 2, 1, True, 2, 2), raft.now + echoed)
    return raft


@pytest.mark.parametrize(
    ("config", "after", "at_once"),
    [
        ({}, 0.89, True),
        ({}, 0.91, False),
        ({"clock_drift_bound": 0.5}, 0.49, True),
        ({"clock_drift_bound": 0.5}, 0.51, False),
        ({"clock_drift_bound": 0.0}, 0.99, True),
        ({"lease_reads": False}, 0.0, False),
    ],
)
def test_6_4_1_a_lease_lasts_an_election_timeout_less_the_clock_drift(
    config: dict[str, Any], after: float, at_once: bool
) -> None:
    raft = leading(0.0, **config)
    assert served_at_once(raft, raft.now + after) is at_once


def test_6_4_1_a_lease_begins_with_the_round_and_not_with_its_confirmation() -> None:
    raft = leading(0.5)
    assert served_at_once(raft, raft.now + 0.35)
    raft = leading(0.5)
    assert not served_at_once(raft, raft.now + 0.45)


def test_6_4_1_one_answer_of_five_members_is_no_quorum() -> None:
    raft = established(size=5, lease_reads=True)
    start = raft.now
    for _ in range(4):
        raft.timeout(raft.deadline)
        round_now = next(message.round for message in sent(raft) if message.to == 2)
        raft.step(AppendEntriesReply(2, 2, 1, True, 2, round_now), raft.now)
    assert raft.now - start == pytest.approx(0.8)
    assert not served_at_once(raft, start + 0.95)


def test_6_4_1_no_lease_before_the_first_commit_of_the_term() -> None:
    """The leader does not know yet what earlier leaders committed (6.4)."""
    raft = elected(1, lease_reads=True)
    sent(raft)
    raft.step(AppendEntriesReply(2, 2, 1, True, 2, 1), raft.now)  # repeats the round, but lacks the no-op
    raft.read(7, raft.now)
    ready = raft.ready()
    assert ready is None or not ready.reads
    raft.step(AppendEntriesReply(2, 2, 1, True, 3, 1), raft.now)
    ready = raft.ready()
    assert ready is not None
    assert [state.context for state in ready.reads] == [7]


def test_6_4_1_after_asking_a_member_to_stand_a_leader_has_no_lease_in_this_term() -> None:
    raft = leading(0.0)
    assert served_at_once(raft, raft.now)
    raft.transfer_leadership(3, raft.now)
    sent(raft)
    assert not served_at_once(raft, raft.now)
    while raft.transferring:
        raft.timeout(raft.deadline)
        for message in sent(raft):
            if isinstance(message, AppendEntries):
                raft.step(AppendEntriesReply(2, message.to, 1, True, 2, message.round), raft.now)
    assert not served_at_once(raft, raft.now), "its request may still arrive"


@pytest.mark.parametrize("kind", [PreVote, RequestVote])
def test_6_4_1_a_voter_refuses_other_candidates_for_an_election_timeout_after_hearing_a_leader(
    kind: Any,
) -> None:
    """Even if the voter has learned that this leader was deposed: the leader may still serve reads."""
    raft = core(term=2, lease_reads=True)
    raft.step(AppendEntries(2, 2, 1, 1, 1, 1), 5.0)
    raft.become_follower(3, 0, "test")
    sent(raft)
    raft.step(kind(4, 3, 1, 99, 6), 5.9)
    assert [reply.granted for reply in sent(raft)] == [False]
    raft.step(kind(4, 3, 1, 99, 6), 6.1)
    assert [reply.granted for reply in sent(raft)] == [True]


def test_6_4_1_a_vote_in_the_current_term_is_refused_as_well() -> None:
    raft = core(term=2, lease_reads=True)
    raft.step(AppendEntries(2, 2, 1, 1, 1, 1), 5.0)
    raft.become_follower(3, 0, "test")
    sent(raft)
    raft.step(RequestVote(3, 3, 1, 99, 6), 5.5)
    assert [reply.granted for reply in sent(raft)] == [False]


def test_6_4_1_a_member_that_has_just_started_refuses_votes_for_an_election_timeout() -> None:
    raft = core(term=2, lease_reads=True)
    raft.step(PreVote(3, 3, 1, 99, 6), 0.9)
    assert [reply.granted for reply in sent(raft)] == [False]
    raft.step(PreVote(3, 3, 1, 99, 6), 1.1)
    assert [reply.granted for reply in sent(raft)] == [True]
    without = core(term=2)
    without.step(PreVote(3, 3, 1, 99, 6), 0.1)
    assert [reply.granted for reply in sent(without)] == [True]


def test_6_4_1_the_only_voter_waits_for_the_end_of_a_lease() -> None:
    """Member 1 removes itself. Then 2 is the only voter, but it has granted 1 a lease, and restarts."""
    alone = Configuration(voters=(1,))
    assert core(lease_reads=True, configuration=alone).deadline == 1.0
    assert core(configuration=alone).deadline == 0.0


def test_6_4_1_a_candidate_that_the_leader_chose_is_not_refused() -> None:
    raft = core(term=2, lease_reads=True)
    raft.step(AppendEntries(2, 2, 1, 1, 1, 1), 5.0)
    raft.step(RequestVote(3, 3, 1, 99, 6, transfer=True), 5.1)
    assert [reply.granted for reply in sent(raft) if hasattr(reply, "granted")] == [True]


def test_a_lost_leader_causes_no_early_election_with_lease_reads() -> None:
    for leases in (True, False):
        raft = core(term=2, lease_reads=leases)
        raft.step(AppendEntries(2, 2, 1, 1, 1, 1), 5.0)
        raft.peer_lost(2, 5.1)
        assert (raft.deadline < 5.5) is not leases


def test_the_only_voter_reads_without_a_lease() -> None:
    raft = core(size=1)
    raft.timeout(raft.deadline)
    sent(raft)
    assert served_at_once(raft, raft.now)


def test_6_4_1_a_leader_whose_clock_may_be_a_step_behind_ends_its_lease_a_step_earlier() -> None:
    raft = leading(0.0, clock_step=0.02)
    began = raft.now
    assert served_at_once(raft, began + 0.87)
    assert not served_at_once(raft, began + 0.89)


def test_6_4_1_a_voter_whose_clock_may_have_been_a_step_behind_waits_a_step_longer() -> None:
    raft = core(term=2, lease_reads=True, clock_step=0.5)
    for _ in range(20):
        raft.step(AppendEntries(2, 2, 1, 1, 1, 1), 5.0)
        assert raft.deadline >= 6.5
    sent(raft)
    raft.step(PreVote(4, 3, 1, 99, 6), 6.4)
    assert [reply.granted for reply in sent(raft)] == [False]
    raft.step(PreVote(4, 3, 1, 99, 6), 6.6)
    assert [reply.granted for reply in sent(raft)] == [True]
