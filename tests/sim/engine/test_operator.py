"""The operator: its requests while the cluster works, their bounds, and their outcomes."""

import random
import re
from collections.abc import Callable

import pytest

from oarlock.raft import Configuration
from oarlock.raft.types import Change
from oarlock.sim.engine.event_log import EventLog
from oarlock.sim.engine.operator import VOTERS_MAX, VOTERS_MIN, Operator, can_lose, voters_after
from oarlock.sim.plan import Fault, FaultKind, Parameters, Plan
from oarlock.sim.simulation import Simulation


def run(
    kinds: tuple[FaultKind, ...], *, members: int = 5, seed: int = 1, faults: int = 24, early: float = 0.0
) -> list[str]:
    """Return the event log of a run with these faults in turn, which has to pass.

    There are 0.5 seconds between two faults. Every second one begins `early` seconds before that.
    """
    chance = random.Random(seed)
    plan = Plan(
        seed=seed,
        parameters=Parameters(
            members=members,
            clients=1,
            think_seconds=0.1,
            request_timeout=0.5,
            safety_seconds=0.5 * faults + 1,
        ),
        faults=tuple(
            Fault(
                1 + 0.5 * number - early * (number % 2),
                kinds[number % len(kinds)],
                ("n2",),
                0.3,
                chance.random(),
            )
            for number in range(faults)
        ),
    )
    log = EventLog(keep_all=True)
    report = Simulation(plan, log=log).run()
    assert report.failure is None
    return list(log.lines())


def asked(lines: list[str], pattern: str) -> list[str]:
    """Return the operator's lines that match."""
    return [line[27:] for line in lines if line[18:26].strip() == "admin" and re.search(pattern, line)]


@pytest.fixture(scope="module", params=[1, 2])
def changes(request: pytest.FixtureRequest) -> list[str]:
    """The event log of a run whose only faults are membership changes."""
    return run(("change",), seed=request.param)


@pytest.mark.sampled(1)
@pytest.mark.slow
def test_membership_is_changed_in_many_ways_and_within_bounds(changes: list[str]) -> None:
    done = "\n".join(asked(changes, ": done"))
    assert "add n" in done
    assert "remove n" in done
    assert len(asked(changes, ": done")) >= 8
    assert any("outgoing" in line for line in changes), "two at once: by joint consensus"
    voters = [re.search("voters ([n0-9 ]+)", line) for line in changes if " config " in line]
    sizes = [match[1].count("n") for match in voters if match]
    assert min(sizes) >= VOTERS_MIN
    assert max(sizes) <= VOTERS_MAX + 1, "one more may be on its way in"


@pytest.mark.slow
def test_added_members_take_part_and_removed_ones_stop(changes: list[str]) -> None:
    added = [
        name for line in asked(changes, "add .*: done") for name in re.findall(r"n\d+", line.split(",")[0])
    ]
    removed = [
        name
        for line in asked(changes, "remove .*: done")
        for name in re.findall(r"n\d+", line.split("remove")[1].split(",")[0])
    ]
    for name in added:
        assert any(re.search(rf" {name} +ready ", line) for line in changes)
    for name in removed:
        assert any(re.search(rf" {name} +stop +removed", line) for line in changes), name
    assert added
    assert removed


@pytest.mark.slow
def test_leadership_is_transferred() -> None:
    lines = run(("transfer",), members=3, faults=6)
    assert len(asked(lines, "transfer leadership to n2: done")) >= 1
    assert len(asked(lines, "transfer leadership to anyone: done")) >= 1


@pytest.mark.slow
def test_a_member_that_dies_during_a_request_does_not_block_the_operator() -> None:
    lines = run(("change", "power"), members=3, early=0.499)
    assert asked(lines, "does not answer|RequestTimeout")
    assert len(asked(lines, ": done")) >= 3


def at_first_change(monkeypatch: pytest.MonkeyPatch, act: Callable[[Operator], None]) -> None:
    """Do something when the operator is about to request its first change."""
    change, seen = Operator.change, list[bool]()

    def first(operator: Operator, fault: Fault) -> None:
        if not seen:
            seen.append(True)
            act(operator)
        change(operator, fault)

    monkeypatch.setattr(Operator, "change", first)


@pytest.mark.slow
def test_a_member_with_damaged_data_is_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    def damage(operator: Operator) -> None:
        member = operator._cluster.members["n2"]
        member.kill()
        member.lost = True

    at_first_change(monkeypatch, damage)
    replaced = asked(run(("change",), members=3), "(add n4|remove n2).*: done")
    assert "add n4" in replaced[0]
    assert "remove n2" in replaced[1]


@pytest.mark.slow
def test_members_may_lose_data_only_if_every_possible_configuration_keeps_a_quorum(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def look(operator: Operator) -> None:
        cluster = operator._cluster
        members = list(cluster.members.values())
        lost = []
        for member in members:
            if can_lose(cluster, [], member):
                member.lost = True
                lost.append(member.name)
            if len(lost) == 1:
                # Of four voters, three have to run: that is impossible if n1 is broken and another one fails.
                assert can_lose(cluster, [], members[1])
                assert not can_lose(cluster, [Change(remove=(5,), expected_index=1)], members[1])
        assert lost == ["n1", "n2"]
        for member in members:
            member.lost = False

    at_first_change(monkeypatch, look)
    run(("change",), faults=1)


def test_the_voters_after_a_change_are_predicted() -> None:
    before = Configuration(voters=(1, 2, 3), learners=(4,))
    assert voters_after(before, Change(promote=(4,), demote=(1,), remove=(2,))) == (3, 4)
    assert voters_after(before, Change(remove=(4,))) == (1, 2, 3)
