"""Random SQLite commands under faults, and a planted bug against each rule of `execution.on_leader`."""

import re
from typing import Any

import pytest

from oarlock.library.builds.identity import default_build
from oarlock.library.sequencing.sequencer import Sequencer
from oarlock.machine.execution.on_leader import applying, executor
from oarlock.sim.campaigns.pool import CampaignStats
from oarlock.sim.campaigns.worker import Outcome
from oarlock.sim.checks.history import Call
from oarlock.sim.plan import LEADER, Fault, LinkQuality, Parameters, Plan, draw
from oarlock.sim.simulation import Report, Simulation
from oarlock.sim.workloads.statements.audit import UNDONE, Row, problem_of_answers, problem_of_ledger
from oarlock.sim.workloads.statements.ledgers import REFUSAL
from oarlock.sim.workloads.statements.members import Builds
from oarlock.sim.workloads.statements.workload import StatementsWorkload
from oarlock.sqlite.drafts import Draft
from oarlock.sqlite.keeper import SqliteKeeper
from oarlock.sqlite.volatile import VolatileFunctions
from oarlock.sqlite.working_copy import WorkingCopy
from tests.raft.mutation import Mutation, broken
from tests.revealing_seeds import FindSeed
from tests.sim.planting import quiet

SMALL = Parameters(
    workload="statements",
    members=3,
    clients=5,
    think_seconds=0.05,
    safety_seconds=2.5,
    election_timeout=0.2,
    heartbeat_interval=0.05,
    request_timeout=0.4,
    trailing_entries=0,
    snapshot_entries=20,
    link=LinkQuality(latency=0.003, jitter=0.003),
)
DEPOSED = (Fault(1.5, "partition", (LEADER,), 0.6, 0.0),)
ACCIDENTS = (
    Fault(0.8, "kill", (LEADER,), 0.2, 0.5),
    Fault(1.4, "lose_data", (LEADER,), 0.2, 0.0),
    Fault(2.2, "power", ("n1", "n2", "n3"), 0.2, 0.0),
)


def simulate(
    seed: int, *, builds: Builds = "none", begins_old: bool = False, faults: tuple[Fault, ...] = DEPOSED
) -> Report:
    workload = StatementsWorkload(builds=builds, begins_old=begins_old)
    with quiet():
        return Simulation(Plan(seed=seed, parameters=SMALL, faults=faults), workload=workload).run()


def test_one_seed_in_32_runs_random_commands() -> None:
    assert {draw(seed).parameters.workload for seed in range(28, 320, 32)} == {"statements"}


@pytest.mark.lengthy
def test_a_run_with_reruns_fragments_and_upgrades_is_reproducible(find_seed: FindSeed) -> None:
    reports: dict[int, Report] = {}

    def has_everything(seed: int) -> bool:
        reports[seed] = report = simulate(seed, builds="named")
        assert report.failure is None
        return all(map(report.statements.get, ("reruns", "fragments", "upgrades", "slow batches", "locks")))

    seed, tally = find_seed(range(60), has_everything), CampaignStats()
    assert simulate(seed, builds="named") == reports[seed]
    for _ in range(2):
        tally.add(Outcome(plan=reports[seed].plan, report=reports[seed]))
    assert tally.statements["reruns"] == 2 * reports[seed].statements["reruns"]


@pytest.mark.slow
def test_the_automatic_build_migrates_despite_crashes_and_lost_disks(find_seed: FindSeed) -> None:
    def migrates(seed: int) -> bool:
        report = simulate(seed, builds="automatic", faults=ACCIDENTS)
        assert report.failure is None
        return bool(report.statements.get("upgrades"))

    find_seed(range(20), migrates)


@pytest.mark.mutations
def test_a_database_without_its_automatic_build_is_caught(find_seed: FindSeed) -> None:
    def reveals(seed: int) -> bool:
        return "has run on the tables of version" in (simulate(seed, builds="automatic").failure or "")

    bug = Mutation("no_build", "decision 0018", default_build, " or adapter.executor is not None", "")
    with broken(bug):
        find_seed(range(60), reveals)


@pytest.mark.sampled(1)
@pytest.mark.slow
@pytest.mark.parametrize("builds", ["none", "automatic"])
def test_an_old_cluster_begins_to_log_statements(builds: Builds) -> None:
    report = simulate(0, builds=builds, begins_old=True)
    assert (report.failure, report.statements["converted clusters"]) == (None, 1)


@pytest.mark.slow
def test_a_member_starts_with_its_kept_copy(find_seed: FindSeed) -> None:
    def keeps(seed: int) -> bool:
        report = simulate(seed)
        assert report.failure is None
        return bool(report.statements.get("starts with a kept copy"))

    find_seed(range(20), keeps)


PLANTED = [
    (
        Mutation("keeps_a_newer_copy", "the kept copy", SqliteKeeper.is_covered_by, "> 0 and", "> 0 or"),
        "another outcome|different states",
    ),
    (
        Mutation("runs_ahead_of_its_log", "rule 1", Sequencer._has_applied_log, "return ", "return True or "),
        "another outcome",
    ),
    (
        Mutation("each_member_draws", "rule 2", VolatileFunctions._draw, "self._logged is not None", "False"),
        "different states",
    ),
    (
        Mutation("retry_runs_again", "rule 3", executor._is_first_attempt, " is None", " or True"),
        "executed twice",
    ),
    (
        Mutation(
            "statements_need_their_session",
            "rule 3",
            applying.OnLeader._apply_command,
            "adapter, result = ",
            "call.session and self._adapter.sessions.use(call.session); adapter, result = ",
        ),
        "another outcome|has had no effect",
    ),
    (
        Mutation("draft_is_committed", "rule 4", Draft.__exit__, "roll_back()", 'run("commit")'),
        "another outcome|different states",
    ),
    (
        Mutation(
            "queries_see_the_draft",
            "rule 4",
            WorkingCopy.execute,
            "return self._reader.execute(sql, parameters)",
            "return self.writer.raw.execute(sql, parameters)",
        ),
        "linearizability|contradicts the answer",
    ),
]


@pytest.mark.mutations
@pytest.mark.parametrize(("mutation", "symptom"), PLANTED, ids=[each[0].name for each in PLANTED])
def test_a_planted_bug_is_caught(mutation: Mutation, symptom: str, find_seed: FindSeed) -> None:
    with broken(mutation):
        find_seed(range(60), lambda seed: bool(re.search(symptom, simulate(seed).failure or "")))


ROWS = [Row(0, 0, 1, 1, "a"), Row(1, 7, 2, 3, "b"), Row(2, 8, 2, 5, "c")]


@pytest.mark.parametrize(
    ("arguments", "answer", "problem"),
    [
        ((8,), ROWS[2].receipt, "None"),
        ((9,), f"{REFUSAL}{ROWS[1].receipt}", "None"),
        ((9,), f"{REFUSAL}{ROWS[0].receipt}", "linearizability"),
        ((), ROWS[0].receipt, "linearizability"),
        ((8,), (2, 5, "of another run"), "contradicts"),
        ((9,), ROWS[2].receipt, "contradicts"),
        ((8,), UNDONE, "has taken effect"),
    ],
)
def test_the_audit_of_an_answer_after_a_payment(arguments: Any, answer: Any, problem: str) -> None:
    first = Call("c0", None, "first", (7,), 0.0, 1.0, ROWS[1].receipt)
    second = Call("c0", None, "second", arguments, 2.0, 3.0, answer)
    assert problem in str(problem_of_answers(ROWS, [first, second]))


def test_the_audit_finds_a_lost_fee_and_a_double_payment() -> None:
    assert "does not continue" in str(problem_of_ledger([*ROWS, Row(3, 9, 2, 5, "d")]))
    assert "2 times" in str(problem_of_ledger([*ROWS, Row(3, 8, 2, 7, "d")]))


@pytest.mark.slow
def test_without_builds_older_code_refuses_its_migrated_snapshot_until_it_is_replaced() -> None:
    assert Simulation(draw(16000348)).run().failure is None
