"""Seeds draw the recipes with an operator's procedures, whose checks find planted bugs."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from oarlock.batteries import Locks
from oarlock.library.named.client.handles import Named
from oarlock.library.recipes.lease import Lease
from oarlock.library.recipes.lock import ReplicaLock
from oarlock.library.remote.protocol.failover import Failover
from oarlock.library.requests import Requests
from oarlock.machine.built_in.extensions import Extensions
from oarlock.raft.cluster_clock import ClusterClock
from oarlock.sim.campaigns.pool import CampaignStats, plans_of
from oarlock.sim.campaigns.worker import run_plan
from oarlock.sim.plan import PROCEDURES, Fault, Parameters, Plan, Procedure
from tests.raft.mutation import Mutation, broken
from tests.revealing_seeds import FindSeed
from tests.sim.planting import quiet

PLAN = Plan(seed=1, parameters=Parameters(workload="recipes", clients=1, safety_seconds=0.5))
RESTORE, FORCE = ("restore_all",), ("force_new_cluster",)
WITH_TTL = "self.name, *((*args[:2], {}) if command.__name__ == 'dict_set' else args))"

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
        ReplicaLock._release_lost,
        "await self._leave(",
        "float(",
        RESTORE,
        "cannot be acquired",
    ),
    "holder not told": (Lease._why_lost, "self._is_restored", "False", FORCE, "has not learned"),
    "client stays behind": (Failover.objection, "self.in_outage", "False", RESTORE, "has not learned"),
}


@pytest.mark.parametrize("workload", ["recipes", "named"])
def test_seeds_draw_every_procedure_and_restore_one_backup_twice(workload: str) -> None:
    plans = list(plans_of(range(400), workload=workload))
    assert {each for plan in plans for each in plan.procedures} == set(PROCEDURES)
    assert any(plan.procedures.count("restore_all") > 1 for plan in plans)


@pytest.mark.lengthy
@pytest.mark.parametrize("workload", ["recipes", "named"])
def test_clients_outlast_all_procedures_which_are_counted_and_reproducible(workload: str) -> None:
    plan = replace(
        PLAN, parameters=replace(PLAN.parameters, workload=workload), procedures=(*PROCEDURES, "restore_all")
    )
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
    function: Callable[..., object],
    old: str,
    new: str,
    procedures: tuple[Procedure, ...],
    symptom: str,
    find_seed: FindSeed,
) -> None:
    plan = replace(PLAN, procedures=procedures)
    with quiet(), broken(Mutation("planted", "", function, old, new)):
        find_seed(range(20), lambda seed: symptom in (run_plan(replace(plan, seed=seed)).failure or ""))


@pytest.mark.mutations
@pytest.mark.parametrize("procedures", [RESTORE, FORCE])
@pytest.mark.parametrize(
    ("function", "old", "new", "symptom"),
    [
        (Extensions.begin_epoch, "self.locks.last_token = self.epoch.number", "pass", "lock: "),
        (Locks._grant, "running_epoch()", "0", "battery: "),
    ],
)
def test_tokens_that_fall_are_caught(
    function: Callable[..., object], old: str, new: str, symptom: str, procedures: tuple[Procedure, ...]
) -> None:
    trusting = Mutation("trusting", "", ReplicaLock._wait_in_queue, "token < self._handle.epoch", "False")
    with quiet(), broken(Mutation("planted", "", function, old, new)), broken(trusting):
        assert symptom in (run_plan(replace(PLAN, procedures=procedures)).failure or "")


@pytest.mark.mutations
@pytest.mark.parametrize("procedures", [RESTORE, FORCE])
def test_tokens_of_a_queue_that_fall_are_caught(
    procedures: tuple[Procedure, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oarlock.batteries.queue.running_epoch", lambda: 0)
    with quiet():
        assert "queue: " in (run_plan(replace(PLAN, procedures=procedures)).failure or "")


@pytest.mark.mutations
@pytest.mark.parametrize(
    ("function", "old", "new", "symptom"),
    [
        (Requests.stale, "in_seconds(max_staleness)", "100.0", "stale read"),
        (Named._submit, "self.name, *args)", WITH_TTL.format(0.01), "expired early"),
        (Named._submit, "self.name, *args)", WITH_TTL.format(None), "the last reads"),
    ],
    ids=["staleness too long", "TTL too short", "TTL dropped"],
)
def test_wrong_bounds_and_ttls_are_caught(
    function: Callable[..., object], old: str, new: str, symptom: str, find_seed: FindSeed
) -> None:
    parameters = Parameters(workload="named", clients=6, safety_seconds=5.0)
    faults = tuple(Fault(1.0 + number, "isolate", (f"n{number}",), 0.9) for number in (1, 2, 3))
    plan = Plan(seed=0, parameters=parameters, faults=faults)
    with quiet(), broken(Mutation("planted", "", function, old, new)):
        find_seed(range(20), lambda seed: symptom in (run_plan(replace(plan, seed=seed)).failure or ""))
