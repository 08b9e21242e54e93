"""The workload `named` finds planted bugs in job histories, consumers and subscriptions."""

import pytest
from msgspec.structs import replace

from oarlock.library.named.client.consumer import ConsumerCalls
from oarlock.library.named.state.consumer_commands import ConsumerCommands
from oarlock.library.named.state.job_queue import JobEntry, JobQueue
from oarlock.sim.plan import Parameters, Plan
from oarlock.sim.simulation import Simulation
from oarlock.sim.workloads.recipes.consumers import Consumers
from oarlock.sim.workloads.recipes.workload import RecipesWorkload
from tests.raft.mutation import Mutation, broken
from tests.revealing_seeds import FindSeed
from tests.sim.planting import quiet

PLAN = Plan(seed=1, parameters=Parameters(workload="named", clients=3, safety_seconds=3.0))
RESTORE = replace(PLAN, parameters=replace(PLAN.parameters, safety_seconds=0.5), procedures=("restore_all",))

BUGS = {
    "a retry gives a job another ID": (
        JobEntry.moved,
        "replace(past, ",
        "replace(past, job=id_, ",
        PLAN,
        "its ID",
    ),
    "an error is not recorded": (JobQueue.record_error, "error=error, ", "", PLAN, "history is wrong"),
    "a key is forgotten": (JobQueue._note_live, "if history.key:", "if False:", PLAN, "a duplicate"),
    "a restore reuses IDs": (JobQueue.add, "running_epoch()", "0", RESTORE, "was given to"),
    "a take is not undone": (
        ConsumerCommands.consumer_undo,
        "record.serial == serial",
        "False",
        PLAN,
        "stranded",
    ),
    "the lease does not cover a job": (
        ConsumerCommands._take_jobs,
        "math.inf",
        "now() + 0.05",
        PLAN,
        "held twice",
    ),
    "a job overtakes messages": (
        ConsumerCommands.consumer_take,
        "if cursors else",
        "if serial % 2 else",
        PLAN,
        "without",
    ),
    "a message is repeated": (
        ConsumerCalls._unpack,
        "= messages.first + len(messages.items)",
        "= messages.first",
        PLAN,
        "arrived twice",
    ),
    "a subscriber is not told": (
        ConsumerCalls._resume,
        "self._missed[name] = None",
        "pass",
        RESTORE,
        "without",
    ),
}


@pytest.fixture(autouse=True)
def without_transfers(monkeypatch) -> None:
    """Leave out the transactions, which would only slow these tests down."""
    monkeypatch.setattr(RecipesWorkload, "transfers", lambda *_: None)


@pytest.mark.mutations
@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_is_found(name: str, find_seed: FindSeed) -> None:
    function, old, new, plan, symptom = BUGS[name]

    def reveals(seed: int) -> bool:
        failure = Simulation(replace(plan, seed=seed)).run().failure or ""
        return "consumers: " in failure and symptom in failure

    with broken(Mutation(name, name, function, old, new)), quiet():
        find_seed(range(1, 31), reveals)


@pytest.mark.lengthy
def test_every_kind_of_operation_completes_before_and_after_a_restore(monkeypatch) -> None:
    completed, perform = set(), Consumers.perform

    async def noting(self: Consumers, kind: str = "") -> bool:
        if is_done := await perform(self, kind):
            completed.add((kind, bool(self._cluster.epoch)))
        return is_done

    monkeypatch.setattr(Consumers, "perform", noting)
    with quiet():
        assert Simulation(RESTORE).run().failure is None
    kinds = ("broadcast", "put", "take", "audit", "settle")
    assert completed >= {(kind, is_restored) for kind in kinds for is_restored in (False, True)}
