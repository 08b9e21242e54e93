"""A member diverges and is repaired while remote clients hold locks, and the checks find planted bugs."""

import math
from itertools import product
from typing import Any

import pytest
from msgspec.structs import replace

from oarlock.errors import UsageError
from oarlock.library.consistency import replica_rules
from oarlock.library.consistency.extension_checksums import extension_sums
from oarlock.library.consistency.replica_check import ReplicaCheck
from oarlock.library.member.components import Components
from oarlock.machine.built_in.extensions import Extensions
from oarlock.sim.campaigns.pool import CampaignStats, plans_of
from oarlock.sim.campaigns.worker import run_plan
from oarlock.sim.plan import DIVERGENCE_KINDS, Divergence, DivergenceKind, Fault, Parameters, Plan
from oarlock.sim.simulation import Simulation
from oarlock.sim.workloads.recipes import divergences, diverging_member
from tests.raft.mutation import Mutation, broken
from tests.revealing_seeds import FindSeed
from tests.sim.planting import quiet


def plan_with(*kinds: DivergenceKind, on_leader: bool = False, workload: str = "recipes") -> Plan:
    parameters = Parameters(workload=workload, clients=2, think_seconds=0.1, safety_seconds=3.0 * len(kinds))
    return Plan(
        seed=1, parameters=parameters, divergences=tuple(Divergence(0.5, kind, on_leader) for kind in kinds)
    )


def failure_of(plan: Plan) -> str:
    with quiet():
        return run_plan(plan).failure or ""


@pytest.mark.slow
def test_seeds_draw_every_divergence_on_leaders_and_followers() -> None:
    plans = list(plans_of(range(1000)))
    drawn = {(each.kind, each.on_leader) for plan in plans for each in plan.divergences}
    assert drawn == set(product(DIVERGENCE_KINDS, (False, True)))
    assert {plan.parameters.workload for plan in plans if plan.divergences and plan.faults} == {
        "recipes",
        "named",
    }


@pytest.mark.sampled(1)
@pytest.mark.slow
@pytest.mark.parametrize("on_leader", [False, True])
def test_every_divergence_is_repaired_and_counted(on_leader: bool) -> None:
    with quiet():
        outcome = run_plan(plan_with(*DIVERGENCE_KINDS, on_leader=on_leader))
    assert outcome.passed, "\n".join(outcome.lines[-30:])
    tally = CampaignStats()
    tally.add(outcome)
    assert tally.repairs == dict.fromkeys(DIVERGENCE_KINDS, 1)


@pytest.mark.slow
def test_a_ready_member_is_repaired_under_faults_reproducibly() -> None:
    faults = Fault(0.0, "lossy", (), 3.0, 0.2), Fault(0.8, "kill", ("n3",), 0.3, 0.5)
    plan = replace(plan_with("lost_locks", on_leader=True, workload="named"), faults=faults)
    with quiet():
        report, again = Simulation(plan).run(), Simulation(plan).run()
    assert (report.failure, report.repairs) == (None, ("lost_locks",))
    assert report == again


@pytest.mark.lengthy
def test_a_damaged_leader_is_restarted_if_a_replacement_waits_for_its_snapshot(
    monkeypatch: pytest.MonkeyPatch, find_seed: FindSeed
) -> None:
    usual = plan_with(workload="named").parameters
    plan = Plan(
        seed=1,
        parameters=replace(
            usual, safety_seconds=4.0, snapshot_entries=1_000_000, trailing_entries=5, priorities=(3, 0, 0)
        ),
        # One follower needs a snapshot, and the other loses its data.
        faults=(Fault(1.5, "kill", ("n2",), 2.0, 0.5), Fault(3.2, "lose_data", ("n3",), 0.3, 0.5)),
        divergences=(Divergence(3.0, "extra_lock", on_leader=True),),
    )
    with monkeypatch.context() as patch:
        patch.setattr(divergences, "_REPLACEMENT_SECONDS", math.inf)
        seed = find_seed(
            range(1, 20), lambda seed: "has not recovered" in failure_of(replace(plan, seed=seed))
        )
    assert not failure_of(replace(plan, seed=seed))


@pytest.mark.lengthy
def test_a_halted_leader_is_restarted_if_the_only_other_voter_waits_for_its_snapshot() -> None:
    (plan,) = plans_of([14300174])
    assert plan.divergences
    assert "lose_data" in [fault.kind for fault in plan.faults]
    assert not failure_of(plan)


def test_a_divergence_that_does_not_suit_the_workload_is_refused() -> None:
    for workload in ("sessions", "named"):
        with pytest.raises(UsageError, match="cannot have the divergence"):
            Simulation(plan_with("wrong_count", workload=workload)).run()


@pytest.mark.mutations
@pytest.mark.parametrize(
    ("mutation", "kind", "symptom"),
    [
        (
            Mutation("locks_not_compared", "", extension_sums, "if not extensions.level:", "if True:"),
            "extra_lock",
            "does not notice its divergence",
        ),
        (
            Mutation("locks_not_repaired", "", Extensions.install, "self.locks.load(", "slice("),
            "lost_locks",
            "are in different states",
        ),
        (
            Mutation(
                "right_member_repaired",
                "",
                replica_rules.judge_state,
                "return StateVerdict(overall, differing, sources, mismatch)",
                "return StateVerdict(Verdict.WRONG if differing and member == 1 else overall, differing,"
                " sources or [2, 3], mismatch)",
            ),
            "extra_key",
            "n1 was repaired, although its state was right",
        ),
        (
            Mutation(
                "repaired_twice",
                "",
                ReplicaCheck._get_repaired,
                "await self._repair.replace_state(self._latest_mismatch, sources)",
                "for _ in range(2): await self._repair.replace_state(self._latest_mismatch, sources)",
            ),
            "extra_key",
            "was repaired, although its state was right",
        ),
        (
            Mutation("right_members_accused", "", ReplicaCheck._report, "default(value,", "default(member,"),
            "extra_key",
            "raises a false alarm",
        ),
    ],
    ids=lambda each: getattr(each, "name", ""),
)
def test_a_planted_bug_is_caught(mutation: Mutation, kind: DivergenceKind, symptom: str) -> None:
    with broken(mutation):
        assert symptom in failure_of(plan_with(kind))


@pytest.mark.mutations
@pytest.mark.parametrize(("kind", "symptom"), [("lost_locks", "two holders"), ("wrong_count", "counter: ")])
def test_the_clients_notice_if_a_diverged_member_answers_them(
    kind: DivergenceKind, symptom: str, monkeypatch: pytest.MonkeyPatch, find_seed: FindSeed
) -> None:
    monkeypatch.setattr(diverging_member, "_CHANGES_RESULTS", ())
    plan = plan_with(kind, on_leader=True)
    find_seed(range(20), lambda seed: symptom in failure_of(replace(plan, seed=seed)))


@pytest.mark.mutations
@pytest.mark.parametrize(
    ("function", "guard", "symptom"),
    [
        (ReplicaCheck._distrust, "self.trusted.clear()", "still answers queries"),
        (ReplicaCheck._distrust, "self._runtime.set_unverified(True)", "still captures snapshots"),
        (Components._is_suspect, "self._runtime.raft.unverified", "still captures snapshots"),
    ],
)
def test_a_member_that_exposes_its_suspect_state_is_caught(function: Any, guard: str, symptom: str) -> None:
    # The simulator probes the member after each message of a peer. In a few runs, it halts between two.
    plans = (replace(plan_with("extra_lock"), seed=seed) for seed in range(5))
    with broken(Mutation("suspect_state_exposed", "", function, guard, "False")):
        assert any(symptom in failure_of(plan) for plan in plans)
