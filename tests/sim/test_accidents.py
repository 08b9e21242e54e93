"""Accidents are drawn often enough, and counted. `mutations_node` shows that their checks can fail."""

from collections import Counter

import msgspec
import pytest

from oarlock.sim.campaigns.pool import CampaignStats, plans_of
from oarlock.sim.campaigns.worker import run_plan
from oarlock.sim.plan import ACCIDENTS, Accident, draw
from tests.sim.planting import quiet
from tests.sim.sample_plans import QUIET


@pytest.mark.slow
def test_each_accident_follows_more_than_one_in_eight_seeds_without_procedures() -> None:
    plans = [plan for plan in plans_of(range(3_000), short=True) if not plan.parameters.without_disk]
    counts = Counter(
        plan.accident
        for plan in plans
        if not plan.procedures and plan.parameters.workload not in ("fleet", "builds", "edits", "statements")
    )
    assert set(counts) == set(ACCIDENTS)
    assert min(counts.values()) > counts.total() / 8


def test_a_users_state_machine_meets_no_accident() -> None:
    assert draw(1, workload="machine").accident is None


@pytest.mark.slow
@pytest.mark.parametrize("accident", ACCIDENTS)
def test_a_cluster_survives_an_accident_which_is_counted(accident: Accident) -> None:
    with quiet():
        outcome = run_plan(msgspec.structs.replace(QUIET, accident=accident))
    assert outcome.passed, "\n".join(outcome.lines[-30:])
    tally = CampaignStats()
    tally.add(outcome)
    assert tally.accidents == {accident: 1}


@pytest.mark.slow
def test_voters_elect_a_leader_although_a_learner_has_the_newest_disk_snapshot() -> None:
    with quiet():
        outcome = run_plan(draw(26_102_697))
    assert outcome.plan.accident == "rewind"
    assert outcome.passed, "\n".join(outcome.lines[-30:])
