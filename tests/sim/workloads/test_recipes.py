"""Seeds draw the recipes with an operator's procedures, whose checks find planted bugs."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from oarlock.batteries import Locks, Queue
from oarlock.library.recipes.lease import Lease
from oarlock.library.recipes.lock import Lock
from oarlock.library.remote.failover import FailoverLink
from oarlock.machine.extensions import Extensions
from oarlock.raft.cluster_clock import ClusterClock
from oarlock.sim.campaigns.pool import CampaignStats, plans_of
from oarlock.sim.campaigns.worker import run_plan
from oarlock.sim.plan import PROCEDURES, Parameters, Plan, Procedure
from tests.raft.mutation import Mutation, broken
from tests.sim.planting import quiet

PLAN = Plan(seed=1, parameters=Parameters(workload="recipes", clients=1, safety_seconds=0.5))
RESTORE, FORCE = ("restore_all",), ("force_new_cluster",)

BUGS = {
    "clock forgotten at a stop": (
        ClusterClock.adopt,
        "time > self.time",
        "False",
        ("rolling_stop",),
        "clock by -",
    ),
    "clock forgotten at a kill": (
        ClusterClock.adopt,
        "time > self.time",
        "False",
        ("rolling_kill",),
        "clock by -",
    ),
    "clock runs fast": (ClusterClock.adopt, "/ 1000", "/ 500", ("rolling_stop",), "moves the cluster clock"),
    "epoch guessed": (
        Extensions.begin_epoch,
        "if self.epoch.cluster_id ==",
        "microseconds = 10**9\n    if self.epoch.cluster_id ==",
        RESTORE * 2,
        "reject this client",
    ),
    "locks stay held": (
        Lock._release_lost,
        "self._is_restored",
        "False",
        PROCEDURES[:3],
        "cannot be acquired",
    ),
    "holder not told": (Lease._why_lost, "self._is_restored", "False", FORCE, "has not learned"),
    "client stays behind": (FailoverLink._objection, "self.in_outage", "False", RESTORE, "has not learned"),
}


def test_seeds_draw_every_procedure_and_restore_one_backup_twice() -> None:
    plans = list(plans_of(range(200), workload="recipes"))
    assert {each for plan in plans for each in plan.procedures} == set(PROCEDURES)
    assert any(plan.procedures.count("restore_all") > 1 for plan in plans)


def test_clients_outlast_all_procedures_which_are_counted_and_reproducible() -> None:
    plan = replace(PLAN, procedures=(*PROCEDURES, "restore_all"))
    with quiet():
        outcome, again = run_plan(plan), run_plan(plan)
    assert outcome.passed, "\n".join(outcome.lines[-30:])
    assert outcome.report == again.report
    tally = CampaignStats()
    tally.add(outcome)
    assert tally.accidents == dict.fromkeys(PROCEDURES, 1)


@pytest.mark.mutations
@pytest.mark.parametrize(("function", "old", "new", "procedures", "symptom"), BUGS.values(), ids=BUGS)
def test_a_planted_bug_is_caught(
    function: Callable[..., object], old: str, new: str, procedures: tuple[Procedure, ...], symptom: str
) -> None:
    with quiet(), broken(Mutation("planted", "", function, old, new)):
        assert symptom in (run_plan(replace(PLAN, procedures=procedures)).failure or "")


@pytest.mark.mutations
@pytest.mark.parametrize("procedures", [RESTORE, FORCE])
@pytest.mark.parametrize(
    ("function", "old", "new", "symptom"),
    [
        (Extensions.begin_epoch, "self.locks.last_token = self.epoch.number", "pass", "lock: "),
        (Locks._grant, "running_epoch()", "0", "battery: "),
        (Queue.get, "running_epoch()", "0", "queue: "),
    ],
)
def test_tokens_that_fall_are_caught(
    function: Callable[..., object], old: str, new: str, symptom: str, procedures: tuple[Procedure, ...]
) -> None:
    trusting = Mutation("trusting", "", Lock._wait_in_queue, "token < self._handle.epoch", "False")
    with quiet(), broken(Mutation("planted", "", function, old, new)), broken(trusting):
        assert symptom in (run_plan(replace(PLAN, procedures=procedures)).failure or "")
