"""Plants a bug in production code, and counts the simulations until one of them finds it.

A planted bug is a `Mutation` (an edit of one function's source, see `tests.raft.mutation`) that the simulator
has to find. Only a checker's report counts: neither an error that shows that the edited code is invalid (such
as a `NameError`), nor a seed that fails without the bug.

There are two ways to look for it:

- `hunt` uses the default plans of the seeds 0, 1, 2, …, as `oarlock sim` does.
- `caught` begins with the stored plan that found the bug before. That is fast, and does not depend on the
  plans that `draw` makes of seeds, so every run of the test suite uses it.
"""

import logging
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import cache
from itertools import chain
from pathlib import Path

import msgspec

from oarlock.sim.plan import Accident, Plan, draw
from oarlock.sim.simulation import Report, Simulation
from tests.raft.mutation import NONSENSE, Mutation, broken

PLANS = Path(__file__).parent / "planted"

Needs = Callable[[Plan], bool]


@dataclass(frozen=True)
class Planted:
    """One bug that the simulator has to find."""

    mutation: Mutation
    part: str
    """The package that it breaks: raft, replica, storage, kv, etcd or machine."""
    needs: Needs | None = None
    """Whether a plan can reveal the bug at all. Seeds whose plans cannot are counted, but not run."""
    nonsense: bool = False
    """Whether this bug appears as a Python error in production, too."""
    also: tuple[Mutation, ...] = ()
    """Other rules that must be broken with it, because each hides a violation of the other."""
    accident: Accident | None = None
    """The accident that reveals the bug. It replaces the faults of each plan."""

    @property
    def name(self) -> str:
        return self.mutation.name

    @property
    def path(self) -> Path:
        """File with the plan that reveals the bug."""
        return PLANS / f"{self.name}.json"


@dataclass(frozen=True)
class Hunt:
    """Result of looking for one bug."""

    name: str
    seed: int | None
    """Seed of the first simulation that found the bug; None: none did."""
    tried: int
    report: Report | None
    nonsense: tuple[str, ...] = ()
    """Failures that do not count."""


def has(*kinds: str) -> Needs:
    """Match plans with a fault of one of these kinds."""
    return lambda plan: any(fault.kind in kinds for fault in plan.faults)


def runs(workload: str) -> Needs:
    """Match plans with this workload."""
    return lambda plan: plan.parameters.workload == workload


def simulate(plan: Plan) -> Report:
    return Simulation(plan).run()


def simulate_broken(planted: Planted, plan: Plan) -> Report:
    """Run a plan with the bug in the code."""
    with ExitStack() as stack:
        for mutation in (planted.mutation, *planted.also):
            stack.enter_context(broken(mutation))
        stack.enter_context(quiet())
        return simulate(plan)


def counts(planted: Planted, report: Report) -> bool:
    """Whether a failure is a checker's report of the bug."""
    return report.failure is not None and (planted.nonsense or not NONSENSE.search(report.failure))


def hunt(planted: Planted, seeds: Iterable[int]) -> Hunt:
    """Run the seeds' default plans until one fails that passes without the bug."""
    nonsense: list[str] = []
    tried = 0
    for seed in seeds:
        plan = drawn(planted, seed)
        tried += 1
        if planted.needs is not None and not planted.needs(plan):
            continue
        try:
            report = simulate_broken(planted, plan)
        except Exception as error:  # a checker that raises an error has found nothing
            nonsense.append(f"seed {seed}: {type(error).__name__}: {error}")
            continue
        if report.failure is None:
            continue
        if not counts(planted, report):
            nonsense.append(f"seed {seed}: {report.failure}")
            continue
        if _clean(plan):
            return Hunt(planted.name, seed, tried, report, tuple(nonsense))
        nonsense.append(f"seed {seed}: fails without the bug, too")
    return Hunt(planted.name, None, tried, None, tuple(nonsense))


@cache
def _clean(plan: Plan) -> bool:
    """Whether the plan passes without the bug."""
    with quiet():
        try:
            return simulate(plan).passed
        except Exception:  # an error of the simulator itself
            return False


def drawn(planted: Planted, seed: int) -> Plan:
    """Return the default plan of a seed, with either its faults or the accident that a bug needs."""
    if planted.accident is None:
        return msgspec.structs.replace(draw(seed), accident=None, procedures=())
    parameters = msgspec.structs.replace(draw(seed, workload="kv").parameters, safety_seconds=0.3, clients=1)
    return Plan(seed=seed, parameters=parameters, accident=planted.accident)


def stored(planted: Planted) -> Plan:
    """Return the stored plan that revealed the bug."""
    return msgspec.json.decode(planted.path.read_bytes(), type=Plan)


def store(planted: Planted, plan: Plan) -> None:
    PLANS.mkdir(exist_ok=True)
    planted.path.write_bytes(msgspec.json.format(msgspec.json.encode(plan), indent=1) + b"\n")


def caught(planted: Planted, seeds: int, draws: int) -> Report | None:
    """Return the first report that finds the bug, or None.

    Tries the stored plan with its own seed and the next few. If the simulator has changed so much that they
    no longer reveal the bug, the default plans of the first seeds follow, short ones first.
    """
    plan = stored(planted)
    plans = [msgspec.structs.replace(plan, seed=plan.seed + number) for number in range(seeds)]
    drawn_plans = [drawn(planted, seed) for seed in range(draws)]
    drawn_plans.sort(key=lambda each: each.parameters.safety_seconds)
    fit = (each for each in drawn_plans if planted.needs is None or planted.needs(each))
    for each in chain(plans, fit):
        report = simulate_broken(planted, each)
        if counts(planted, report):
            return report
    return None


@contextmanager
def quiet() -> Iterator[None]:
    """Disable logging, because members are expected to report errors here."""
    before = logging.root.manager.disable
    logging.disable(logging.CRITICAL)
    try:
        yield
    finally:
        logging.disable(before)
