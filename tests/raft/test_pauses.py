"""Timeouts stand still while a process is known to be paused, for a limited time."""

import pytest

from oarlock.raft import Role, pauses
from oarlock.raft.messages import Heartbeat, PreVote
from tests.raft.alone import acknowledge, core, established, reads, sent

TOLERANCE = 12.0
LEADER = 2


def following():
    raft = core(pause_tolerance=TOLERANCE)
    raft.step(Heartbeat(2, LEADER, 1, 0, 1), 0.0)
    sent(raft)
    return raft


def seconds_in_role(raft, *paused, for_seconds=100.0):
    """Report silent peers as paused for a while, and return when the member gives up on them."""
    role, began, now = raft.role, raft.now, raft.now
    while raft.role is role and now < began + 100:
        now += 0.1
        for peer in paused if now < began + for_seconds else ():
            pauses.peer_paused(raft, peer, now)
        raft.timeout(now)
        sent(raft)
    return now - began


def grants_pre_vote(raft, candidate, now):
    raft.step(PreVote(term=3, sender=candidate, to=1, last_log_index=9, last_log_term=2), now)
    return sent(raft)[-1].granted


def test_a_follower_waits_for_a_paused_leader_up_to_the_tolerance():
    assert seconds_in_role(following(), LEADER) == pytest.approx(
        TOLERANCE + seconds_in_role(following()), abs=0.11
    )


def test_a_host_that_dies_during_a_pause_is_noticed_as_soon_as_any_other():
    assert 4.8 < seconds_in_role(following(), LEADER, for_seconds=4) < 6.1


def test_the_pause_of_another_follower_excuses_nothing():
    assert seconds_in_role(following(), 3) < 2.1


def test_a_leader_that_has_exited_is_not_excused():
    raft = following()
    pauses.peer_paused(raft, LEADER, 3.0)
    raft.peer_lost(LEADER, 3.0)
    pauses.was_paused(raft, 1.0, 3.0)
    assert grants_pre_vote(raft, 3, 3.0)
    assert seconds_in_role(raft, LEADER) < 0.31


def test_only_the_paused_leader_itself_gets_a_pre_vote():
    raft = following()
    pauses.peer_paused(raft, LEADER, 5.0)
    assert not grants_pre_vote(raft, 3, 5.5)
    assert grants_pre_vote(raft, LEADER, 5.5)
    assert grants_pre_vote(raft, 3, 6.1)


def test_a_pause_before_the_last_heartbeat_postpones_nothing():
    raft = following()
    raft.step(Heartbeat(2, LEADER, 1, 0, 2), 8.0)
    deadline = raft.deadline
    pauses.was_paused(raft, 8.0, 8.0)
    assert raft.deadline == deadline


def test_a_leader_waits_for_a_paused_majority_up_to_the_tolerance():
    assert TOLERANCE < seconds_in_role(established(pause_tolerance=TOLERANCE), 2) < TOLERANCE + 1.4
    assert seconds_in_role(established(pause_tolerance=TOLERANCE, size=5), 2) < 1.4


@pytest.mark.parametrize(("seconds", "role"), [(10, Role.LEADER), (14, Role.FOLLOWER)])
def test_a_leader_blames_its_own_pause_neither_on_its_followers_nor_on_its_disk(seconds, role):
    raft = established(pause_tolerance=TOLERANCE)
    raft.propose([b"x"], raft.now)
    sent(raft, store=False)
    now = raft.now + seconds
    raft.step(PreVote(term=3, sender=2, to=1, last_log_index=9, last_log_term=2), now)
    assert not sent(raft, store=False)[-1].granted
    pauses.was_paused(raft, seconds, now)
    raft.timeout(now)
    assert raft.role is role
    assert not raft.durable.stalled(now)
    assert raft.durable.stalled(now + 1.1)


def test_an_excuse_confirms_neither_the_leadership_nor_a_lease():
    raft = established(pause_tolerance=TOLERANCE, lease_reads=True)
    now = raft.now + 5
    pauses.was_paused(raft, 5, now)
    pauses.peer_paused(raft, 2, now)
    raft.timeout(now)
    raft.read(7, now)
    assert (raft.role, raft.leads(now), reads(raft)) == (Role.LEADER, False, [])
    acknowledge(raft, 2)
    assert raft.leads(now)


def test_the_cluster_clock_skips_the_pause_of_its_leader_once():
    raft = established(pause_tolerance=TOLERANCE)
    for _ in range(40):
        raft.timeout(raft.deadline)
        sent(raft)
        acknowledge(raft, 2, 3)
    before, now = raft.clock.read(raft.now), raft.now + 3
    pauses.was_paused(raft, 3, now)
    raft.timeout(now)
    index = raft.propose([b"x"], now)
    assert raft.log.entry(index).time == pytest.approx(before, abs=250)


def test_the_cluster_clock_stands_still_while_the_majority_is_paused():
    raft = established(pause_tolerance=TOLERANCE)
    before = raft.clock.read(raft.now)
    for _ in range(50):
        pauses.peer_paused(raft, 2, raft.deadline)
        raft.timeout(raft.deadline)
        index = raft.propose([b"x"], raft.now)
        sent(raft)
    assert raft.log.entry(index).time - before <= 1200
