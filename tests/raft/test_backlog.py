"""Slow links: heartbeats that overtake entries, and messages that are still arriving."""

import pytest

from oarlock.raft.backlog import overtake
from oarlock.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    HeartbeatReply,
    PreVote,
    PreVoteReply,
    Propose,
    ReadIndex,
    RequestVote,
    TimeoutNow,
)
from oarlock.raft.roles import Role
from oarlock.raft.types import Entry
from tests.raft.alone import acknowledge, core, established, reads, sent


def following(**settings):
    """Return a follower of member 2 in term 2, whose log ends with that leader's uncommitted entry 2."""
    raft = core(**settings)
    raft.step(AppendEntries(2, 2, 1, 1, 1, 1, (Entry(2, 2),)), 0.0)
    sent(raft)
    return raft


def receive_for(raft, peer, seconds):
    """Let a message from a peer go on arriving, and return what the member sends meanwhile."""
    messages, began = [], raft.now
    for step in range(1, round(10 * seconds) + 1):
        raft.timeout(began + step / 10)
        raft.peer_active(peer, raft.now)
        messages += sent(raft)
    return messages


def grants_pre_vote(raft, sender):
    raft.step(PreVote(raft.term + 1, sender, 1, 9, raft.term), raft.now)
    [reply] = [each for each in sent(raft) if isinstance(each, PreVoteReply)]
    return reply.granted


def test_commands_stay_in_order_and_the_latest_round_goes_ahead():
    first = AppendEntries(2, 1, 2, 1, 1, 1, (Entry(2, 2),), round=4)
    second = AppendEntries(2, 1, 2, 2, 2, 2, round=5)
    assert overtake([first, second]) == ([Heartbeat(2, 1, 2, commit_index=2, round=5)], [first, second])
    small, command = (
        [ReadIndex(2, 2, 1, 7), AppendEntriesReply(2, 2, 1, True, 2)],
        Propose(2, 2, 1, 1, (b"x",)),
    )
    assert overtake([command, *small]) == (small, [command])


def test_a_follower_keeps_a_leader_whose_message_is_arriving_and_tells_it():
    raft = following()
    assert set(receive_for(raft, 2, 5.0)) == {HeartbeatReply(2, 1, 2, round=0)}
    assert (raft.role, raft.leader_id) == (Role.FOLLOWER, 2)
    assert not grants_pre_vote(raft, 3)
    assert raft.deadline <= raft.now + 2.0


def test_bytes_from_another_follower_do_not_postpone_an_election():
    assert any(isinstance(each, PreVote) for each in receive_for(following(), 3, 2.1))


def test_a_voter_waits_for_the_first_entries_of_the_member_that_it_has_elected():
    raft = core()
    raft.step(RequestVote(2, 2, 1, 1, 1), 0.0)
    sent(raft)
    assert set(receive_for(raft, 2, 5.0)) == {HeartbeatReply(2, 1, 2, round=0)}


def test_a_follower_that_has_timed_out_keeps_its_leader_once_the_bytes_flow_again():
    raft = following()
    raft.timeout(raft.deadline)
    assert raft.role is Role.PRE_CANDIDATE
    sent(raft)
    assert set(receive_for(raft, 2, 5.0)) == {HeartbeatReply(2, 1, 2, round=0)}
    assert not grants_pre_vote(raft, 3)
    assert grants_pre_vote(raft, 2)


def test_a_leader_that_has_stepped_down_can_be_elected_while_its_entries_are_still_arriving():
    raft = following()
    receive_for(raft, 2, 1.0)
    assert grants_pre_vote(raft, 2)


def test_a_partial_message_grants_no_lease():
    raft = following(lease_reads=True)
    granted_until = raft.timer.lease_granted_until
    receive_for(raft, 2, 5.0)
    assert raft.timer.lease_granted_until == granted_until


def test_a_partial_message_keeps_the_quorum_but_confirms_nothing():
    raft = established(lease_reads=True)
    assert Heartbeat(2, 1, 2, commit_index=0, round=0) in receive_for(raft, 2, 5.0)
    assert raft.role is Role.LEADER
    assert not raft.leads(raft.now)
    raft.read(7, raft.now)
    raft.peer_active(2, raft.now)
    assert reads(raft) == []
    raft.timeout(raft.now + 1.0)
    assert raft.role is Role.FOLLOWER


def test_a_report_of_progress_keeps_the_leader_but_gives_it_no_lease():
    raft = established(lease_reads=True)
    for _ in range(25):
        raft.timeout(raft.deadline)
        raft.step(HeartbeatReply(2, 2, 1, round=0), raft.now)
    assert raft.leads(raft.now)
    raft.read(7, raft.now)
    assert reads(raft) == []
    raft.step(HeartbeatReply(2, 2, 1, raft.leading.round), raft.now)
    assert reads(raft) == [(7, 2)]


@pytest.mark.parametrize(("term", "committed"), [(2, 2), (3, 1)])
def test_a_heartbeat_commits_only_a_log_that_ends_with_an_entry_of_its_leader(term, committed):
    """The leader of term 3 may have another entry at index 2."""
    raft = following()
    raft.step(Heartbeat(term, 2, 1, commit_index=9, round=6), 0.1)
    assert sent(raft) == [HeartbeatReply(term, 1, 2, round=6)]
    assert raft.commit_index == committed


@pytest.mark.parametrize(("is_slow", "milliseconds"), [(True, 1000), (False, 8000)])
def test_the_cluster_clock_stops_while_a_commit_waits_for_a_slow_link(is_slow, milliseconds):
    """Otherwise a lease would expire while its renewal waits behind a large entry."""
    raft = established()
    large = raft.log.entry(raft.propose([b"large"], raft.now))
    for _ in range(40):
        raft.timeout(raft.deadline)
        raft.step(HeartbeatReply(2, 2, 1, 0) if is_slow else AppendEntriesReply(2, 2, 1, True, 2), raft.now)
    renewal = raft.log.entry(raft.propose([b"renewal"], raft.now))
    assert renewal.time - large.time == pytest.approx(milliseconds, abs=2)
    sent(raft)
    acknowledge(raft, 2)
    later = raft.log.entry(raft.propose([b"later"], raft.now + 0.5))
    assert later.time - renewal.time == pytest.approx(500, abs=2)


def crawl(raft, seconds):
    """Let time pass while both followers report that the leader's entries are still arriving."""
    end = raft.now + seconds
    while raft.now < end:
        raft.timeout(raft.deadline)
        for peer in (2, 3):
            raft.step(HeartbeatReply(2, peer, 1, 0), raft.now)
        sent(raft)


def write_slowly(raft, seconds):
    raft.propose([b"large"], raft.now)
    crawl(raft, seconds)


def test_one_large_command_is_no_reason_to_hand_over_however_long_it_takes():
    raft = established()
    large = raft.propose([b"large", b"small"], raft.now)
    crawl(raft, 60.0)
    raft.step(AppendEntriesReply(2, 2, 1, True, large), raft.now)
    crawl(raft, 0.3)
    assert not raft.transferring


def test_a_leader_whose_commits_stay_slow_hands_over_to_the_voter_that_gets_the_entries_first():
    raft = established()
    write_slowly(raft, 8.0)
    acknowledge(raft, 2)
    write_slowly(raft, 20.0)
    assert raft.transferring == 2
    acknowledge(raft, 3)
    raft.timeout(raft.deadline)
    assert TimeoutNow(2, 1, 3) in sent(raft)


def test_a_member_does_not_hand_over_again_soon():
    """If all links are slow, the leadership would otherwise circle for ever."""
    raft = established()
    for _ in range(2):
        write_slowly(raft, 8.0)
        acknowledge(raft, 2)
    crawl(raft, 2.0)
    assert raft.handed_over_at > 0
    for _ in range(5):
        write_slowly(raft, 8.0)
        assert not raft.transferring
        acknowledge(raft, 2)


@pytest.mark.parametrize(("interval", "persists"), [(0.5, True), (5.0, False)])
def test_a_follower_knows_when_its_commands_have_been_slow_to_arrive_for_a_long_time(interval, persists):
    raft = following()
    for number in range(42):
        assert not raft.slow_forwarding.persists(raft.now) or number > 40
        raft.step(Heartbeat(2, 2, 1, commit_index=0, round=0), number * interval)
    assert raft.slow_forwarding.persists(raft.now) is persists
    assert not raft.slow_forwarding.persists(raft.now + 1.0)


def test_a_slow_link_that_the_quorum_does_not_need_neither_stops_the_clock_nor_causes_a_transfer():
    """The commits wait for the disk of member 2, and member 3 has the slow link."""
    raft = established()
    for _ in range(3):
        entry = raft.log.entry(raft.propose([b"small"], raft.now))
        for _ in range(40):
            raft.timeout(raft.deadline)
            raft.step(AppendEntriesReply(2, 2, 1, True, 2), raft.now)
            raft.step(HeartbeatReply(2, 3, 1, 0), raft.now)
            sent(raft)
        assert raft.clock.read(raft.now) - entry.time == pytest.approx(8000, abs=2)
        assert not raft.transferring
        acknowledge(raft, 2)
