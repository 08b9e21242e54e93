"""Comparison and repair under faults, and the planted bugs that the simulator has to find in them.

For many seeds: ``python -m tests.deployments.test_simulated_safeguards FIRST COUNT``.
"""

import logging
import sys

import pytest
from msgspec.structs import replace

from oarlock.library.consistency import replica_rules
from oarlock.library.consistency.repair import Repair
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.encoding.graph import Checksums
from oarlock.machine.snapshots import state_sums
from oarlock.sim.plan import draw
from oarlock.sim.simulation import Report, Simulation
from oarlock.sim.workloads.safeguards import Account, Ledger, NewLedger, SafeguardsWorkload
from tests.machine.snapshots.test_snapshot import copied
from tests.raft.mutation import Mutation, broken
from tests.revealing_seeds import FindSeed
from tests.settings import scaled, seed_or


def simulate(seed: int, *, calm: bool = False) -> tuple[Report, int]:
    plan = draw(seed, workload="safeguards")
    if calm:
        plan = replace(plan, faults=(), parameters=replace(plan.parameters, members=3, safety_seconds=4.0))
    workload = SafeguardsWorkload(annotated=not calm and seed % 2 == 1)
    return Simulation(plan, workload=workload).run(), workload.repairs


@pytest.mark.lengthy
def test_a_drifting_canary_is_repaired_under_faults() -> None:
    runs = [simulate(seed_or(0) + number) for number in range(scaled(2, nightly=100))]
    assert [report.failure for report, _ in runs if report.failure] == []
    assert any(repairs for _, repairs in runs)
    assert simulate(seed_or(0))[0].digest == runs[0][0].digest


def test_old_code_reads_a_canarys_snapshot_from_before_the_first_feature_level() -> None:
    (new := NewLedger()).account.balance = 5
    (canary := MachineAdapter(new)).backend.provisional = ["note"]
    copied(canary, MachineAdapter(old := Ledger()))
    assert old.account == Account(5)


PLANTED = [
    Mutation(
        "another_shape_is_equal",
        "common columns count",
        state_sums.comparable,
        'if "#" in column',
        'if "" in column',
    ),
    Mutation(
        "attributes_not_walked",
        "fields count",
        Checksums._split,
        "_of_records(records)",
        "_of_records([] if path else records)",
    ),
    Mutation(
        "majority_repaired",
        "only the minority is repaired",
        replica_rules.judge_state,
        "verdict = judge(configuration, member, checksums)",
        "verdict = Verdict.WRONG if key in differing else Verdict.RIGHT",
    ),
    Mutation("source_in_the_minority", "the majority is the source", replica_rules.majority, "==", "!="),
    Mutation(
        "no_newer_snapshot",
        "the offer is newer than the state",
        Repair.serve,
        "await runtime.submit(encode_close(0))",
        "pass",
    ),
]


@pytest.mark.slow
@pytest.mark.parametrize("mutation", PLANTED, ids=lambda mutation: mutation.name)
def test_a_planted_bug_is_found(mutation: Mutation, find_seed: FindSeed) -> None:
    with broken(mutation):
        seed = find_seed(range(1, 20), lambda seed: bool(simulate(seed, calm=True)[0].failure))
    assert simulate(seed, calm=True)[0].passed


if __name__ == "__main__":
    logging.disable()
    first, count = map(int, sys.argv[1:])
    failed = repaired = 0
    for seed in range(first, first + count):
        report, repairs = simulate(seed)
        failed, repaired = failed + bool(report.failure), repaired + repairs
        if report.failure:
            print(f"seed {seed}: {report.failure}", flush=True)
    print(f"{failed} of {count} seeds have failed, with {repaired} repairs")
    sys.exit(bool(failed))
