"""Timers under faults and deployments, and the planted bugs that the workload has to find."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from oarlock.library.member.timer_host import MemberTimers
from oarlock.library.member.timers import TimerTask
from oarlock.sim.plan import draw
from oarlock.sim.simulation import Report, Simulation
from tests.raft.mutation import Mutation, broken
from tests.sim.planting import quiet

pytestmark = pytest.mark.slow


def run(seed: int) -> Report:
    plan = draw(seed, workload="builds")
    with quiet():
        return Simulation(replace(plan, parameters=replace(plan.parameters, workload="timers"))).run()


def test_each_alarm_rings_and_a_run_is_reproducible() -> None:
    reports = [run(seed) for seed in (4, 4)]
    assert reports[0].failure is None
    assert reports[0].digest == reports[1].digest


@pytest.mark.parametrize(
    ("function", "old", "new", "failure"),
    [
        (TimerTask._confirm, "else self._machine.time", "else self._machine.time + 0.05", "was early"),
        (TimerTask._confirm, "self._host.wall_clock() if", "self._host.wall_clock() + 1 if", "was early"),
        (
            MemberTimers.is_in_charge,
            "return is_ready",
            "return runtime.term < 2 and is_ready",
            "not answered",
        ),
    ],
)
def test_a_planted_bug_is_found(function: object, old: str, new: str, failure: str) -> None:
    with broken(Mutation("timer", "", function, old, new)):
        assert any(failure in (run(seed).failure or "") for seed in (4, 2, 5))
