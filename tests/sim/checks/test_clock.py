"""A cluster clock that advances without a leader is detected on a member's own clock."""

import pytest

from oarlock.raft import Entry, EntryKind, Raft, Role
from oarlock.sim.checks.clock import ClockChecker
from tests.raft.alone import established
from tests.sim.checks.test_logs import core


def timestamped(raft: Raft, time: int, now: float) -> None:
    """Return a member with an entry that has this stamp, from a leader."""
    raft.now = raft.timer.heard_leader_at = now
    raft.clock.time = time


def elected(raft: Raft, time: int, now: float) -> Entry:
    """Return a member that leads, with its no-op entry."""
    raft.now, raft.role = now, Role.LEADER
    return Entry(1, raft.term, EntryKind.NOOP, b"", time)


@pytest.mark.parametrize(
    ("time", "right"),
    [(5000, True), (5500, True), (5502, True), (5503, False), (8000, False)],
)
def test_a_new_leader_counts_only_the_time_for_which_it_knew_of_a_leader(time: int, right: bool) -> None:
    violations: list[str] = []
    checker, raft = ClockChecker(violations.append), core(1, term=2)
    checker.started("n1", raft)
    timestamped(raft, 5000, now=10.0)
    checker.stepped("n1", raft)
    raft.now = raft.timer.heard_leader_at = 10.5
    checker.stepped("n1", raft)
    checker.appended("n1", raft, elected(raft, time, now=13.0))
    assert (not violations) == right
    if not right:
        assert violations[0].startswith(
            "the cluster's clock advances without a leader: n1, elected in term 2"
        )


def test_time_before_a_restart_does_not_count() -> None:
    violations: list[str] = []
    checker, raft = ClockChecker(violations.append), core(1, term=2)
    timestamped(raft, 5000, now=10.0)
    checker.started("n1", raft)
    checker.appended("n1", raft, elected(raft, 5300, now=10.3))
    assert len(violations) == 1


@pytest.mark.parametrize(("added", "right"), [(16, True), (30, False)])
def test_a_former_leader_counts_until_the_last_sign_of_a_follower(added: int, right: bool) -> None:
    violations: list[str] = []
    checker, raft = ClockChecker(violations.append), established()
    checker.started("n1", raft)
    raft.peer_active(2, raft.now + 0.016)
    raft.now += 0.2
    checker.sent("n1", raft)
    raft.now += 2
    noop = Entry(raft.log.last_index + 1, raft.term + 1, EntryKind.NOOP, b"", raft.clock.time + added)
    checker.appended("n1", raft, noop)
    assert (not violations) == right
