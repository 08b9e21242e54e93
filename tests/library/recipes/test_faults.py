"""Short simulations of the recipes, a small `tests.library.recipes.faults`, and tests of their checks."""

import logging
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from oarlock.library.recipes import lease
from oarlock.machine.built_in.sessions import Sessions
from oarlock.sim.campaigns.worker import run_plan
from oarlock.sim.plan import SAFETY_SECONDS, Plan, draw
from oarlock.sim.workloads.recipes.history import Operation, problems
from tests.library.recipes import faults
from tests.revealing_seeds import FindSeed


def plan_of(seed: int) -> Plan:
    """Return a short plan with faults, and without procedures."""
    size, seconds = 5 if seed % 5 == 0 else 3, min(SAFETY_SECONDS)
    plans = (draw(each, workload="recipes") for each in count(1000 * seed))
    plan = next(each for each in plans if each.parameters.members == size and each.faults)
    parameters = replace(plan.parameters, safety_seconds=seconds, think_seconds=0.05)
    faults = tuple(each for each in plan.faults if each.at < seconds)
    return replace(plan, parameters=parameters, faults=faults, procedures=())


@pytest.fixture
def quiet() -> Iterator[None]:
    logging.disable()
    yield
    logging.disable(logging.NOTSET)


@pytest.mark.lengthy
@pytest.mark.usefixtures("quiet")
def test_simulated_seeds_pass_and_are_reproducible() -> None:
    outcomes = [run_plan(plan_of(seed)) for seed in (7, 8, 11, 7)]
    assert [each.failure for each in outcomes if not each.passed] == []
    assert outcomes[0].report.digest == outcomes[-1].report.digest


@pytest.mark.slow
@pytest.mark.usefixtures("quiet")
@pytest.mark.parametrize(
    ("owner", "name", "bug", "symptom"),
    [
        (Sessions, "leave", lambda *_: None, "doubled"),
        (lease, "TRUSTED", 100.0, "at the same time"),
    ],
    ids=["results are not cached", "a holder outlives its lease"],
)
def test_the_simulation_finds_planted_bugs(
    owner: Any, name: str, bug: Any, symptom: str, monkeypatch: pytest.MonkeyPatch, find_seed: FindSeed
) -> None:
    monkeypatch.setattr(owner, name, bug)
    find_seed(range(1, 90), lambda seed: symptom in (run_plan(plan_of(seed)).failure or ""))


def done(id_: str, kind: Any, at: float, result: int = 0, **fields: Any) -> Operation:
    return Operation(id_, kind, at, at + 0.5, result=result, **fields)


def take(at: float, item: str, attempt: int = 1, **fields: Any) -> Operation:
    return done(f"t{at}", "take", at, int(at), item=item, attempt=attempt, **{"finishing": True, **fields})


@pytest.mark.parametrize(
    ("history", "symptom"),
    [
        ([done("a", "add", 1, 1), done("b", "read", 2, 0)], "went back"),
        ([done("a", "add", 1, 2), Operation("b", "add", 5)], "doubled"),
        ([done("a", "add", 1, 1), done("b", "add", 1, 1)], "same result"),
        ([done("a", "lock", 1, 2), done("b", "lock", 2, 1)], "went back"),
        ([done(str(n), "semaphore", n, n, held_until=9) for n in (1, 2, 3)], "at the same time"),
        ([done("a-1", "add", 1, 1), done("b-1", "stale", 3, 0, staleness=1)], "stale read"),
        ([done("a-1", "add", 1, 1), done("a-2", "stale", 2, 0, staleness=1)], "stale read"),
        ([done("x", "put", 1)], "is lost"),
        ([take(2, "x")], "nobody has put"),
        ([done("x", "put", 1), take(2, "x", finished=True), take(3, "x", 2)], "doubled"),
        ([done("x", "put", 1), done("y", "put", 2), take(3, "y"), take(4, "x")], "overtaken"),
    ],
)
def test_a_wrong_history_is_rejected(history: list[Operation], symptom: str) -> None:
    assert any(symptom in each for each in problems(history))


@pytest.mark.parametrize(("token", "found"), [(1, []), (4, ["queue: y has overtaken x"])])
def test_a_refunded_grant_counts_for_the_order_of_a_queue(token: int, found: list[str]) -> None:
    refunding = Operation("t", "take", 2.5, grants=(("x", token),))
    history = [done("x", "put", 1), done("y", "put", 2), refunding, take(3, "y"), take(5, "x")]
    assert [each for each in problems(history) if each.startswith("queue")] == found


@pytest.mark.promise
@pytest.mark.processes
@pytest.mark.usefixtures("fork_programs")
async def test_real_processes_survive_the_loss_of_the_leader(tmp_path: Path) -> None:
    history = await faults.run(tmp_path, clients=2, rounds=1, seed=1, think=0.05, longest=0.5)
    assert any(each.returned for each in history)
    assert list(problems(history)) == []
