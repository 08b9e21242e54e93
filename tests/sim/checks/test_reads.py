"""Stale reads, and leaders that violate a lease."""

from types import SimpleNamespace
from typing import Any, cast

import pytest

from oarlock.raft import Config, Role
from oarlock.raft.leader_state import LeaderState
from oarlock.sim.checks.logs import LogChecker
from oarlock.sim.checks.reads import CLOCK_FACTOR, ReadChecker
from oarlock.sim.engine.faults import DRIFT_MAX
from oarlock.sim.engine.member import SimMember
from tests.sim.checks.test_logs import core, entry


class Heard:
    def __init__(self) -> None:
        self.violations: list[str] = []
        self.logs = LogChecker(self.violations.append)
        self.checker = ReadChecker(self.logs, self.violations.append)


@pytest.fixture
def heard() -> Heard:
    """Return checkers that know of commits at 1, 2 and 3 seconds."""
    heard = Heard()
    raft = core(1, *[entry(index, 1) for index in range(1, 4)])
    for index in (1, 2, 3):
        heard.logs.advanced("n1", raft, index, float(index))
    return heard


def member_at(applied_index: int) -> SimMember:
    machine = SimpleNamespace(applied_index=applied_index)
    return cast(SimMember, SimpleNamespace(label="n2", machine=machine))


def leader(name: str, term: int, now: float, lease_from: float, **config: Any) -> SimMember:
    raft = core(int(name[1:]), term=term)
    raft.config = Config(id=raft.id, lease_reads=config.pop("lease_reads", True), election_timeout=1.0)
    raft.role = Role.LEADER
    raft.leading = LeaderState({}, 1, 0.0, 0.1)
    raft.leading.lease_from = lease_from
    raft.leading.lease_given_up = config.pop("given_up", False)
    process = SimpleNamespace(time=lambda: now)
    return cast(
        SimMember,
        SimpleNamespace(
            label=name, runtime=SimpleNamespace(raft=raft), host=SimpleNamespace(process=process)
        ),
    )


def test_a_read_must_see_everything_committed_before_its_request(heard: Heard) -> None:
    least = heard.checker.least(now=3.5)
    heard.checker.served(member_at(3), least)
    assert heard.violations == []
    heard.checker.served(member_at(2), least)
    assert heard.violations == [
        "stale read: n2 serves a read from its state at index 2, but 3 was committed before the read "
        "was requested"
    ]


def test_bounded_staleness_is_measured_on_the_members_clock(heard: Heard) -> None:
    assert heard.checker.least(now=3.5, max_staleness=0.5 / CLOCK_FACTOR) == 3
    assert heard.checker.least(now=3.5, max_staleness=1.0 / CLOCK_FACTOR) == 2
    assert heard.checker.least(now=3.5, max_staleness=100.0) <= 0


def test_clock_drift_stays_within_the_allowance_for_bounded_staleness() -> None:
    assert 1 / (1 - DRIFT_MAX) <= CLOCK_FACTOR


def test_no_other_leader_may_be_elected_during_a_lease(heard: Heard) -> None:
    old, new = leader("n1", 3, now=10.0, lease_from=9.5), leader("n2", 4, now=0.0, lease_from=-9.0)
    heard.checker.elected(new, 4, [old, new])
    assert len(heard.violations) == 1
    assert heard.violations[0].startswith(
        "lease: n2 was elected in term 4, and n1, which leads term 3, may serve reads by its lease for "
        "another 0."
    )


def test_a_lease_must_not_be_extended_when_another_member_leads(heard: Heard) -> None:
    old, new = leader("n1", 3, now=10.0, lease_from=8.9), leader("n2", 4, now=0.0, lease_from=-9.0)
    heard.checker.elected(new, 4, [old, new])
    heard.checker.stepped(old)
    assert heard.violations == []
    cast(Any, old).runtime.raft.leading.lease_from = 9.5
    heard.checker.stepped(new)
    assert heard.violations == []
    heard.checker.stepped(old)
    assert len(heard.violations) == 1


@pytest.mark.parametrize(
    "old",
    [
        leader("n1", 3, now=10.0, lease_from=8.9),
        leader("n1", 3, now=10.0, lease_from=9.5, given_up=True),
        leader("n1", 3, now=10.0, lease_from=9.5, lease_reads=False),
    ],
    ids=["over", "given up", "none"],
)
def test_a_leader_without_a_lease_does_not_prevent_an_election(heard: Heard, old: SimMember) -> None:
    new = leader("n2", 4, now=0.0, lease_from=-9.0)
    heard.checker.elected(new, 4, [old, new])
    assert heard.violations == []
