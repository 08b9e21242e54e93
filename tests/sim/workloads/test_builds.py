"""Deployments with builds under faults, and the planted bugs that the workload has to find."""

import re

import pytest
from msgspec.structs import replace

from oarlock.library.builds import identity
from oarlock.library.builds import rules as build_rules
from oarlock.library.deployment.rehearsal import Rehearsal
from oarlock.machine.built_in.tenure import Build, Tenure
from oarlock.raft import snapshots
from oarlock.sim.campaigns.pool import CampaignStats
from oarlock.sim.campaigns.worker import Outcome
from oarlock.sim.plan import LinkQuality, Parameters, Plan, draw
from oarlock.sim.simulation import Report, Simulation
from oarlock.sim.workloads.builds.edits import EditsWorkload
from oarlock.sim.workloads.builds.tills import TILLS
from oarlock.sim.workloads.builds.workload import BuildsWorkload
from oarlock.storage import DataDir
from tests.raft.mutation import Mutation, broken
from tests.revealing_seeds import FindSeed
from tests.sim.planting import quiet

SMALL = Parameters(
    workload="builds",
    members=3,
    clients=2,
    think_seconds=0.08,
    safety_seconds=3.0,
    trailing_entries=0,
    snapshot_entries=20,
    link=LinkQuality(latency=0.005, jitter=0.005),
)
"""The links are slow, so that calls fall between the steps of a switch."""


def deploy(build: str, seed: int) -> Report:
    """Go back and forth between the first build and another."""
    workload = BuildsWorkload()
    workload.deployer.builds = ["first", build]
    with quiet():
        return Simulation(Plan(seed=seed, parameters=SMALL), workload=workload).run()


def test_one_seed_in_sixteen_deploys_builds_to_up_to_five_members() -> None:
    drawn = [draw(seed).parameters for seed in range(5, 320, 16)]
    assert {each.workload for each in drawn} == {"builds"}
    assert max(each.members for each in drawn) == 5


@pytest.mark.slow
def test_a_run_switches_builds_and_is_reproducible(find_seed: FindSeed) -> None:
    reports: dict[int, Report] = {}

    def has_everything(seed: int) -> bool:
        reports[seed] = deploy("cents", seed)
        assert reports[seed].failure is None
        return {"succeeded upgrades", "failed upgrades", "stalled deployments"} <= reports[seed].builds.keys()

    seed, tally = find_seed(range(60), has_everything), CampaignStats()
    assert deploy("cents", seed) == reports[seed]
    for _ in range(2):
        tally.add(Outcome(plan=reports[seed].plan, report=reports[seed]))
    assert tally.builds["succeeded upgrades"] == 2


@pytest.mark.slow
def test_a_member_that_lags_in_a_new_cluster_also_waits_for_the_first_build() -> None:
    """With this seed, the member would get a snapshot before any build is logged."""
    plan = draw(9113493)
    with quiet():
        assert Simulation(replace(plan, parameters=replace(plan.parameters, members=5))).run().failure is None


PLANTED = [
    (
        Mutation("every_build_executes", "", Tenure.allows, "return ", "return True or "),
        "second",
        "two builds",
    ),
    (
        Mutation("nobody_stands_by", "", build_rules.may_apply, "return ", "return True or "),
        "second",
        "only the build",
    ),
    (Mutation("nothing_is_void", "", Tenure.voids, "return ", "return False and "), "second", "executed"),
    (
        Mutation("no_snapshot_at_the_switch", "", build_rules.custody_in, "due = index if", "due = 0 if"),
        "second",
        "after everything was healed",
    ),
    (
        Mutation("standby_trims_its_log", "", snapshots.trim, "not raft.snapshots.may_write()", "False"),
        "second",
        "can write no snapshot",
    ),
    (
        Mutation("unmigrated_state_serves", "", build_rules.may_serve, " and not is_unmigrated", ""),
        "cents",
        "before its upgrades",
    ),
    (
        Mutation("no_rehearsal", "", Rehearsal.run, "not adapter.upgrades_up_to(", "True or ("),
        "fragile",
        "fragile has come into force",
    ),
    (
        Mutation("rehearsal_not_undone", "", Rehearsal._upgrade_and_rewind, "finally:", "except ():"),
        "cents",
        "two effects|does not continue",
    ),
    (
        Mutation("sources_ignored", "", Build.matches, "self.sources == sources", "True"),
        "first/edited",
        "two builds",
    ),
    (
        Mutation("failure_ignored", "", build_rules.unfit, "each.failure or ", ""),
        "second",
        "has not stalled|after everything was healed",
    ),
]


@pytest.mark.mutations
@pytest.mark.parametrize(("mutation", "build", "symptom"), PLANTED, ids=[each[0].name for each in PLANTED])
def test_a_planted_bug_is_caught(mutation: Mutation, build: str, symptom: str, find_seed: FindSeed) -> None:
    with broken(mutation):
        find_seed(range(60), lambda seed: bool(re.search(symptom, deploy(build, seed).failure or "")))


@pytest.mark.slow
def test_the_first_queries_of_a_new_cluster_wait_for_its_upgrades() -> None:
    workload = BuildsWorkload()
    workload.deployer.builds = ["cents", "cents"]
    plan = Plan(seed=2, parameters=replace(SMALL, clients=12, safety_seconds=0.5))
    with quiet():
        assert Simulation(plan, workload=workload).run().failure is None


def edit(builds: list[str], seed: int, members: int = 3) -> Report:
    """Deploy some edits without ``build=``."""
    plan = Plan(seed=seed, parameters=replace(SMALL, workload="edits", members=members))
    with quiet():
        return Simulation(plan, workload=EditsWorkload(builds)).run()


def test_one_seed_in_32_deploys_edits_also_with_crashes_and_lost_disks() -> None:
    drawn = [draw(seed) for seed in range(13, 1600, 32)]
    assert {each.parameters.workload for each in drawn} == {"edits"}
    assert {each.parameters.members for each in drawn} == {3, 4, 5}
    assert {"kill", "power", "lose_data"} <= {fault.kind for each in drawn for fault in each.faults}


@pytest.mark.slow
@pytest.mark.parametrize("members", [3, 4])
def test_an_edit_takes_no_answer_back(members: int) -> None:
    assert edit(["first", "second"], 1, members).failure is None


@pytest.mark.slow
def test_an_edit_takes_no_answer_back_if_each_host_has_its_own_build() -> None:
    report = edit(["logging", "logging/dear"], 1)
    assert report.failure is None
    assert report.builds["tenures by source files"]
    assert report.builds["lost hosts"] == 1


@pytest.mark.mutations
def test_a_bug_that_ignores_the_source_files_is_caught(find_seed: FindSeed) -> None:
    def is_caught(seed: int) -> bool:
        return "two builds" in (edit(["logging", "logging/dear"], seed).failure or "")

    with broken(
        Mutation("no_files", "", build_rules.on_basis, "if _has_member_of_0_11(reports):", "if True:")
    ):
        find_seed(range(60), is_caught)


@pytest.mark.mutations
def test_a_bug_that_turns_the_automatic_build_off_is_caught(find_seed: FindSeed) -> None:
    mutation = Mutation("no_automatic_build", "", identity.default_build, "return ", 'return "" and ')
    with broken(mutation):
        find_seed(range(60), lambda seed: "two builds" in (edit(["first", "second"], seed).failure or ""))


@pytest.mark.mutations
def test_a_bug_that_trusts_the_records_after_a_power_failure_is_caught(find_seed: FindSeed) -> None:
    mutation = Mutation("reboot_ignored", "", DataDir._prepare_for_use, "|= not (", "|= False and (")
    with broken(mutation):
        seed = find_seed(
            range(60), lambda seed: "two effects" in (edit(["first", "second"], seed).failure or "")
        )
    report = edit(["first", "second"], seed)
    assert report.failure is None
    assert report.builds["starts with lost records"] >= 3


@pytest.mark.slow
def test_a_broken_build_stalls_on_members_that_have_no_snapshot_of_a_tenure() -> None:
    workload = EditsWorkload([*TILLS])
    workload.deployer.blackout_share = 0.0
    report = Simulation(draw(15800045), workload=workload).run()
    assert report.failure is None
    assert "stalled deployments" in report.builds
