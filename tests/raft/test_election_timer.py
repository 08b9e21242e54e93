"""How long a member waits for a leader."""

import math
import random

from oarlock.raft.config import Config
from oarlock.raft.election_timer import ElectionTimer


def timer(*, now: float = 0.0, lease_reads: bool = False) -> ElectionTimer:
    config = Config(id=1, election_timeout=1.0, heartbeat_interval=0.1, lease_reads=lease_reads)
    return ElectionTimer(config, random.Random(1), now)


def waits(each: ElectionTimer, *, stands: bool, now: float = 10.0) -> list[float]:
    """Return the lengths of 200 waits."""
    drawn = []
    for _ in range(200):
        each.rearm(now, may_stand=True, stands=stands)
        drawn.append(each.deadline - now)
    return drawn


def test_a_wait_takes_one_to_two_election_timeouts() -> None:
    drawn = waits(timer(), stands=False)
    assert 1.0 <= min(drawn) < 1.1
    assert 1.9 < max(drawn) < 2.0


def test_a_member_that_has_just_started_asks_after_one_or_two_heartbeats_and_again_soon() -> None:
    drawn = []
    for seed in range(200):
        each = ElectionTimer(timer()._config, random.Random(seed), 10.0)
        each.begin(10.0, may_stand=True)
        drawn.append(each.deadline - 10.0)
    assert 0.1 <= min(drawn) < 0.11
    assert 0.19 < max(drawn) < 0.2
    assert max(waits(each, stands=True, now=10.9)) < 0.4
    assert min(waits(each, stands=True, now=11.0)) >= 1.0
    each.begin(10.0, may_stand=False)
    assert each.deadline == math.inf


def test_with_lease_reads_the_first_wait_has_full_length() -> None:
    each = timer(lease_reads=True)
    each.begin(0.0, may_stand=True)
    assert 1.0 <= each.deadline < 2.0
    assert min(waits(each, stands=True, now=0.5)) >= 1.0


def test_a_member_that_may_not_stand_waits_forever() -> None:
    each = timer()
    each.rearm(0.0, may_stand=False, stands=False)
    assert each.deadline == math.inf
    each.lost_leader(0.0, may_stand=False)
    assert each.deadline == math.inf


def test_a_member_waits_at_most_one_heartbeat_after_the_leader_was_lost() -> None:
    each = timer()
    each.rearm(10.0, may_stand=True, stands=False)
    each.lost_leader(10.5, may_stand=True)
    assert 10.5 <= each.deadline < 10.6


def test_a_candidate_asks_again_soon_after_the_leader_was_lost_but_not_for_long() -> None:
    each = timer()
    each.lost_leader(10.0, may_stand=True)
    assert max(waits(each, stands=True, now=10.9)) < 0.4
    assert min(waits(each, stands=False, now=10.9)) >= 1.0, "a member that follows a new leader trusts it"
    assert min(waits(each, stands=True, now=11.0)) >= 1.0, "the report may have been wrong"


def test_a_member_grants_a_lease_when_it_hears_a_leader_and_when_it_starts() -> None:
    each = timer(now=5.0, lease_reads=True)
    assert each.lease_granted_until == 6.0
    each.heard_leader(7.0)
    assert each.lease_granted_until == 8.0
    without = timer(now=5.0)
    without.heard_leader(7.0)
    assert without.lease_granted_until == -math.inf
