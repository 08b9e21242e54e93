from collections.abc import Callable

import pytest

from oarlock.errors import UsageError
from oarlock.sim.campaigns.shrink import Shrinker
from oarlock.sim.campaigns.worker import Outcome, run_plan
from oarlock.sim.plan import LEADER, Fault, Parameters, Plan, draw
from tests.sim.sample_plans import HOPELESS, QUIET


def judged(fails: Callable[[Plan], str | None]) -> Callable[[Plan], Outcome]:
    return lambda plan: Outcome(plan=plan, failure=fails(plan))


async def shrunk(plan: Plan, fails: Callable[[Plan], str | None], jobs: int = 1) -> Shrinker:
    """Shrink a plan, where a rule decides which plans fail."""

    async def run(plan: Plan) -> Outcome:
        return judged(fails)(plan)

    shrinker = Shrinker(judged(fails)(plan), run, jobs=jobs)
    assert (await shrinker.shrink()) is shrinker.best
    return shrinker


def large_plan() -> Plan:
    """Return a plan with many faults of many kinds."""
    return next(
        plan
        for plan in map(draw, range(1000))
        if len(plan.faults) > 20 and len({fault.kind for fault in plan.faults}) > 4
    )


@pytest.mark.parametrize("jobs", [1, 2, 5])
async def test_parts_that_the_failure_does_not_need_are_removed(jobs: int) -> None:
    plan = large_plan()
    one, *_, other = sorted({fault.kind for fault in plan.faults})
    needed = {one, other}

    def fails(plan: Plan) -> str | None:
        enough = needed <= {fault.kind for fault in plan.faults} and plan.parameters.clients >= 2
        return "election safety: n1 and n2" if enough else None

    shrinker = await shrunk(plan, fails, jobs)
    best = shrinker.best.plan
    assert sorted(fault.kind for fault in best.faults) == sorted(needed)
    assert best.parameters.clients == 2
    named = [int(name[1:]) for fault in best.faults for name in fault.targets if name != LEADER]
    assert (best.parameters.members, best.parameters.keys) == (max(named, default=1), 1)
    assert best.parameters.link == Parameters().link
    assert best.parameters.disk == Parameters().disk
    assert shrinker.runs < 1000


async def test_a_parameter_that_the_failure_needs_stays() -> None:
    plan = large_plan()
    parameters = Parameters(members=5, snapshot_entries=40, priorities=(2, 1))
    shrinker = await shrunk(
        Plan(seed=1, parameters=parameters, faults=plan.faults),
        lambda plan: "x: y" if plan.parameters.snapshot_entries < 100 else None,
    )
    assert shrinker.best.plan.parameters.snapshot_entries == 40
    assert shrinker.best.plan.parameters.priorities == ()
    assert shrinker.best.plan.faults == ()


async def test_a_plan_with_another_kind_of_failure_is_not_kept() -> None:
    plan = large_plan()

    def fails(plan: Plan) -> str | None:
        if len(plan.faults) >= 10:
            return f"election safety: n{len(plan.faults)} and n2"
        return "leader completeness: n1 leads" if plan.faults else None

    shrinker = await shrunk(plan, fails)
    assert len(shrinker.best.plan.faults) == 10


async def test_other_seeds_are_tried_when_the_first_brings_no_more_improvement() -> None:
    """A smaller plan gives a different run, so the failure may need another seed."""

    def fails(plan: Plan) -> str | None:
        lucky = plan.seed != 3 or len(plan.faults) == 2
        return "x" if plan.faults and lucky else None

    plan = Plan(seed=3, faults=(Fault(1.0, "kill", ("n1",), 1.0), Fault(2.0, "kill", ("n2",), 1.0)))
    shrinker = await shrunk(plan, fails)
    assert len(shrinker.best.plan.faults) == 1
    assert shrinker.best.plan.seed != 3


async def test_faults_that_no_longer_apply_are_dropped() -> None:
    """A missing member has no faults, and nothing breaks after the end."""
    plan = Plan(
        seed=1,
        parameters=Parameters(members=7, safety_seconds=10.0),
        faults=(
            Fault(1.0, "power", ("n1", "n6", "leader"), 1.0),
            Fault(2.0, "kill", ("n7",), 1.0),
            Fault(9.0, "lossy", (), 1.0),
        ),
    )

    def fails(plan: Plan) -> str | None:
        whole = plan.parameters.members >= 3 and any(fault.kind == "power" for fault in plan.faults)
        return "x" if whole else None

    shrinker = await shrunk(plan, fails)
    (fault,) = shrinker.best.plan.faults
    assert shrinker.best.plan.parameters.members == 3
    assert set(fault.targets) <= {"n1", "n2", "n3", "leader"}
    assert fault.at < shrinker.best.plan.parameters.safety_seconds <= 10.0


async def test_shrinking_can_be_stopped_with_the_best_result_so_far() -> None:
    plan = large_plan()
    runs = 0

    async def run(plan: Plan) -> Outcome:
        nonlocal runs
        runs += 1
        return Outcome(plan=plan, failure="x" if len(plan.faults) > 5 else None)

    shrinker = Shrinker(Outcome(plan=plan, failure="x"), run, stop=lambda: runs >= 4)
    best = await shrinker.shrink()
    assert runs == 4
    assert 5 < len(best.plan.faults) < len(plan.faults)


async def test_a_plan_that_passes_cannot_be_shrunk() -> None:
    with pytest.raises(UsageError, match="seed 1 passes"):
        Shrinker(Outcome(plan=QUIET), lambda plan: run(plan))


async def run(plan: Plan) -> Outcome:
    return run_plan(plan)


@pytest.mark.slow
async def test_a_real_failure_is_shrunk_and_keeps_its_kind() -> None:
    outcome = run_plan(HOPELESS)
    told: list[Outcome] = []
    shrinker = Shrinker(outcome, run, on_better=lambda better, runs: told.append(better))
    best = await shrinker.shrink()
    assert best.plan.faults == ()
    assert best.plan.parameters.members < 3
    assert best.plan.parameters.link.latency == 2.0
    assert best.failure is not None
    assert outcome.failure is not None
    assert best.failure.partition(":")[0] == outcome.failure.partition(":")[0]
    assert told[-1] is best
