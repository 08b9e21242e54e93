"""Deployments with builds under faults, and the planted bugs that the workload has to find."""

from __future__ import annotations

import pytest

from oarlock.library.consistency import build_rules
from oarlock.machine.built_in.tenure import Tenure
from oarlock.raft import snapshots
from oarlock.sim.plan import Parameters, Plan, draw
from oarlock.sim.simulation import Simulation
from oarlock.sim.workloads.builds.workload import BuildsWorkload
from tests.raft.mutation import Mutation, broken
from tests.revealing_seeds import FindSeed
from tests.sim.planting import quiet

SMALL = Parameters(
    workload="builds", members=3, clients=3, think_seconds=0.03, safety_seconds=4.0, trailing_entries=0
)


def test_one_seed_in_sixteen_deploys_builds_to_up_to_five_members() -> None:
    drawn = [draw(seed).parameters for seed in range(5, 320, 16)]
    assert {each.workload for each in drawn} == {"builds"}
    assert max(each.members for each in drawn) == 5


@pytest.mark.slow
def test_a_run_switches_builds_and_is_reproducible() -> None:
    plan, workload = Plan(seed=1, parameters=SMALL), BuildsWorkload()
    with quiet():
        report, again = Simulation(plan, workload=workload).run(), Simulation(plan).run()
    assert report.failure is None
    assert report == again
    assert len({*workload.executed_by.values()}) > 1


@pytest.mark.slow
def test_a_member_that_lags_in_a_new_cluster_also_waits_for_the_first_build() -> None:
    """With this seed, the member would get a snapshot before any build is logged."""
    with quiet():
        assert Simulation(draw(9113493)).run().failure is None


@pytest.mark.mutations
@pytest.mark.parametrize(
    ("mutation", "symptom"),
    [
        (Mutation("every_build_executes", "", Tenure.allows, "return ", "return True or "), "two builds"),
        (
            Mutation("nobody_stands_by", "", build_rules.may_apply, "return ", "return True or "),
            "only the build",
        ),
        (Mutation("nothing_is_void", "", Tenure.voids, "return ", "return False and "), "executed"),
        (
            Mutation("no_snapshot_at_the_switch", "", build_rules.custody_in, "due = index if", "due = 0 if"),
            "after everything was healed",
        ),
        (
            Mutation("standby_trims_its_log", "", snapshots.trim, "not raft.snapshots.may_write()", "False"),
            "can write no snapshot",
        ),
    ],
    ids=lambda each: getattr(each, "name", ""),
)
def test_a_planted_bug_is_caught(mutation: Mutation, symptom: str, find_seed: FindSeed) -> None:
    def reveals(seed: int) -> bool:
        return symptom in (Simulation(Plan(seed=seed, parameters=SMALL)).run().failure or "")

    with broken(mutation), quiet():
        find_seed(range(30), reveals)
