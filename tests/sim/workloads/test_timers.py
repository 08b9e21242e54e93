"""Timers under faults and deployments, and the planted bugs that the workload has to find."""

import pytest
from msgspec.structs import replace

from oarlock.library.member.time_of_day import TimeOfDay
from oarlock.library.member.timer_host import MemberTimers
from oarlock.library.member.timers import TimerTask
from oarlock.sim.plan import draw
from oarlock.sim.simulation import Report, Simulation
from oarlock.sim.workloads.slow_timer import REQUEST_TIMEOUT, SlowTimerWorkload
from oarlock.sim.workloads.timers import YEAR, TimersWorkload
from tests.raft.mutation import Mutation, broken
from tests.sim.planting import quiet

pytestmark = pytest.mark.slow


def run(seed: int, clock_error: float | None = 0.0) -> Report:
    plan = draw(seed, workload="builds")
    plan = replace(plan, parameters=replace(plan.parameters, workload="timers"))
    with quiet():
        return Simulation(plan, workload=TimersWorkload(clock_error)).run()


def run_slow_timer(seed: int) -> Report:
    plan = draw(seed, workload="builds")
    parameters = replace(plan.parameters, workload="timers", request_timeout=REQUEST_TIMEOUT)
    with quiet():
        return Simulation(replace(plan, parameters=parameters), workload=SlowTimerWorkload()).run()


@pytest.mark.lengthy
def test_each_alarm_rings_and_a_run_is_reproducible() -> None:
    reports = [run(seed, YEAR) for seed in (4, 4)]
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


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("clock_error", "failure"), [(YEAR, "was early"), (-YEAR, "not answered")])
def test_a_member_that_goes_by_its_wrong_clock_is_found(clock_error: float, failure: str) -> None:
    with broken(Mutation("timer", "", TimeOfDay._corrected, "else low", "else own")):
        assert any(failure in (run(seed, clock_error).failure or "") for seed in (4, 2, 5))


def test_a_slow_timer_runs_one_call_at_a_time() -> None:
    assert run_slow_timer(4).failure is None


def test_a_slow_timer_that_is_repeated_after_the_request_timeout_is_found() -> None:
    with (
        broken(Mutation("timer", "", MemberTimers.submit, "ticket.only_in = runtime.term", "pass")),
        broken(Mutation("timer", "", TimerTask._fire, "if self._is_in_doubt:", "if False:")),
    ):
        assert any("before the last had ended" in (run_slow_timer(seed).failure or "") for seed in (4, 2, 5))
