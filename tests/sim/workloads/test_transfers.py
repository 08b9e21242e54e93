"""The workload `named` finds planted bugs in transactions, keys and budgets."""

import pytest
from msgspec.structs import replace

from oarlock.library.named.state import steps
from oarlock.library.named.state.kinds import DictKind, Keyed, Structure
from oarlock.library.named.state.structures import Structures
from oarlock.sim.plan import Parameters, Plan, draw
from oarlock.sim.simulation import Simulation
from oarlock.sim.workloads.recipes.transfers import Transfers
from tests.raft.mutation import Mutation, broken
from tests.sim.planting import quiet

PLAN = Plan(seed=1, parameters=Parameters(workload="named", clients=3, safety_seconds=3.0))

BUGS = {
    "a budget fails in the middle": (
        Structures.transaction,
        "draft.check_budgets()",
        "return Outcome(run_all(self, prepared), [])",
        "transfers: ",
    ),
    "conditions are ignored": (steps.rehearse_all, "unmet.append((place, found))", "pass", "transfers: "),
    "the last step is dropped": (
        steps.run_all,
        "result = each.method(",
        "result = 0 if each is steps[-1] and each.spec.name == 'counter_add' else each.method(",
        "orders are open",
    ),
    "add always succeeds": (Structures.dict_add, "return is_new", "return True", "the key"),
    "the TTL is not kept": (DictKind.set, "until < math.inf", "False", "the key"),
    "a page omits its first key": (Keyed.page, "max(first, prefix)", "max(first, prefix) + ' '", "the key"),
    "a write without growth is refused": (Structure.need_room, "growth > 0", "growth >= 0", "adds nothing"),
    "the budget is checked too late": (Structure.need_room, " + growth > ", " > ", "exceeded the budget"),
}


@pytest.mark.mutations
@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_is_found(name: str) -> None:
    function, old, new, failure = BUGS[name]
    with broken(Mutation(name, name, function, old, new)), quiet():
        reports = (Simulation(replace(PLAN, seed=seed)).run() for seed in range(1, 6))
        assert failure in next((each.failure for each in reports if each.failure), "")


@pytest.mark.lengthy
def test_the_clients_complete_every_kind_of_operation_before_and_after_a_restore(monkeypatch) -> None:
    completed, perform = set(), Transfers.perform

    async def noting(self: Transfers, kind: str = "") -> bool:
        if is_done := await perform(self, kind):
            completed.add((kind, bool(self._cluster.epoch)))
        return is_done

    monkeypatch.setattr(Transfers, "perform", noting)
    assert draw(14).parameters.workload == "named"
    short = replace(PLAN.parameters, clients=1, safety_seconds=0.5)
    with quiet():
        report = Simulation(replace(PLAN, parameters=short, procedures=("restore_all",))).run()
    assert report.failure is None
    kinds = ("order", "move", "consume", "audit", "use_keys", "budget")
    assert completed >= {(kind, is_restored) for kind in kinds for is_restored in (False, True)}
