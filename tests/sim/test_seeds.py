"""Simulations of each workload pass with fixed seeds. `make sim` and the nightly job try new ones."""

from collections.abc import Iterator
from itertools import count, islice
from typing import get_args

import pytest

from oarlock.sim.campaigns.worker import run_plan
from oarlock.sim.plan import ACCIDENTS, DRAWN_WORKLOADS, FaultKind, Plan, draw
from tests.settings import scaled, seed_or
from tests.sim.planting import quiet

WORKLOADS = ("kv", "sessions", "etcd")
SEEDS = scaled(3, nightly=20)
"""Number of seeds for each workload."""
FIRST_SEED = 1_003_729
"""Chosen so that a few plans include every kind of fault and every accident."""
SAFETY_SECONDS = 4.0
"""Longest safety phase of the seeds that are run here; campaigns cover the others."""


def short_plans(workload: str, first_seed: int) -> Iterator[Plan]:
    plans = (plan for plan in map(draw, count(first_seed)) if plan.parameters.workload == workload)
    return islice((plan for plan in plans if plan.parameters.safety_seconds <= SAFETY_SECONDS), SEEDS)


@pytest.mark.sampled(1)
@pytest.mark.slow
@pytest.mark.parametrize("workload", WORKLOADS)
def test_the_seeds_pass(workload: str) -> None:
    undecided: list[int] = []
    for plan in short_plans(workload, seed_or(FIRST_SEED)):
        with quiet():
            outcome = run_plan(plan)
        if outcome.undecided:
            undecided.append(plan.seed)
        elif not outcome.passed:
            tail = "\n".join(outcome.lines[-30:])
            pytest.fail(f"{outcome.failure}\n{tail}\n\noarlock sim replay {plan.seed} --log", pytrace=False)
    assert len(undecided) <= SEEDS // 10, f"undecided: seeds {undecided}; oarlock sim replay {undecided[0]}"


@pytest.mark.sampled(2)
@pytest.mark.promise
@pytest.mark.parametrize("workload", DRAWN_WORKLOADS)
def test_one_short_seed_passes(workload: str) -> None:
    plans = (draw(seed, workload=workload) for seed in count(FIRST_SEED))
    plan = next(each for each in plans if each.faults and each.parameters.safety_seconds <= SAFETY_SECONDS)
    with quiet():
        outcome = run_plan(plan)
    assert outcome.passed, outcome.failure


def test_the_fixed_seeds_include_every_accident_and_every_kind_of_fault() -> None:
    plans = [plan for workload in WORKLOADS for plan in short_plans(workload, FIRST_SEED)]
    assert {plan.accident for plan in plans} == set(ACCIDENTS)
    assert {fault.kind for plan in plans for fault in plan.faults} == set(get_args(FaultKind))


@pytest.mark.slow
def test_a_slow_watcher_does_not_read_the_closed_store_of_a_removed_member() -> None:
    with quiet():
        outcome = run_plan(draw(26_411_261))
    assert outcome.passed, outcome.failure


@pytest.mark.slow
def test_an_initial_member_may_be_removed_before_it_has_reached_a_peer() -> None:
    with quiet():
        outcome = run_plan(draw(50_001_900))
    assert outcome.passed, outcome.failure


@pytest.mark.slow
def test_a_restarted_member_clears_its_alarm_although_no_client_calls_it() -> None:
    with quiet():
        outcome = run_plan(draw(50_002_072))
    assert outcome.passed, outcome.failure


@pytest.mark.lengthy
def test_a_heartbeat_that_arrives_with_timeout_now_counts_as_contact_with_the_leader() -> None:
    with quiet():
        outcome = run_plan(draw(54_100_457))
    assert outcome.passed, outcome.failure
