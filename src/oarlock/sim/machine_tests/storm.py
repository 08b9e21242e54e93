"""Tests a user's state machine under crashes, power cuts, partitions and other faults.

For each seed, a simulated cluster replicates the machine, first while faults are injected and then while the
cluster recovers. The storm checks that

- all replicas return the same results and are in the same state, after every command;
- fresh processes with different hash seeds, and machines restored from a snapshot, behave the same;
- the state is unchanged after a query, and after a command that raises an exception;
- the clients' history is linearizable;
- your own `check` holds after every command.

On a `SqliteMachine`, only the leader runs a command, so only its statements have to be deterministic.

The simulation also checks Raft's safety properties; a violation of those properties is a bug in Oarlock.
"""

import logging
import random
import warnings
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import closing
from typing import Any

import msgspec

from oarlock.errors import OarlockError, UsageError
from oarlock.library.builds.identity import default_build
from oarlock.machine import Machine, StateMachine
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.direct_calls import Transactional
from oarlock.sim.engine.event_log import EventLog
from oarlock.sim.machine_tests.builds import BuildUpgradeWorkload
from oarlock.sim.machine_tests.canonical_form import show
from oarlock.sim.machine_tests.execution_history import ExecutionHistory, Finding
from oarlock.sim.machine_tests.operations import Asked, Draw, Operations
from oarlock.sim.machine_tests.quiet import quiet
from oarlock.sim.machine_tests.refused_calls import refused_calls
from oarlock.sim.machine_tests.replay import elsewhere, origin_of
from oarlock.sim.machine_tests.replica_under_test import Check
from oarlock.sim.machine_tests.workload import MachineWorkload
from oarlock.sim.plan import BANDWIDTH_KINDS, KINDS, Fault, Plan, draw
from oarlock.sim.simulation import Report, Simulation

_LINES = 15
_MEMBERS_MAX = 7
_UPGRADE_CHANGES = 2
"""Extra membership changes in an upgrade test: the cluster's switch to new code depends on its membership."""


class StormFailed(OarlockError, AssertionError):
    """A user's state machine failed its test in the simulator. The message explains why."""

    _code = "storm_failed"


class Storm(msgspec.Struct, frozen=True):
    """Statistics of a successful `storm()` call, which show how thoroughly the state machine was tested."""

    machine: str
    seeds: tuple[int, ...]
    commands: int
    """Number of commands in the logs of all runs."""
    calls: int
    """Number of client calls, queries included."""
    seconds: float
    """Simulated seconds."""
    unknown: int
    """Number of commands whose outcome the client never learned."""
    fresh_processes: bool
    """Whether the commands were replayed in fresh processes, or need not be, as on a `SqliteMachine`."""
    refused: tuple[str, ...] = ()
    """The methods whose calls can fail during the deployment. `storm` has warned of each."""

    def __str__(self) -> str:
        text = (
            f"{self.machine} passed {_name_seeds(self.seeds)}: {self.commands} commands, "
            f"{self.calls} calls, {self.seconds:.0f} s simulated"
        )
        if self.unknown:
            text += f"; {self.unknown} commands without an answer"
        if not self.fresh_processes:
            text += "; not executed in fresh processes: the order of sets is not checked"
        if self.refused:
            text += f"; calls of {', '.join(self.refused)} can fail during the deployment"
        return text


def storm(
    machine: Callable[[], StateMachine | Machine],
    *,
    upgrade_to: Callable[[], StateMachine] | None = None,
    builds: bool | None = None,
    commands: Sequence[Asked] | None = None,
    queries: Sequence[Asked] | None = None,
    operations: Draw | None = None,
    check: Check | None = None,
    seeds: int | Iterable[int] = 10,
    first_seed: int | None = None,
    members: int | None = None,
    seconds: float = 4.0,
    sessions: bool = True,
    faults: Collection[str] | None = None,
    fresh_processes: bool | None = None,
    atomic: bool = True,
) -> Storm:
    """Test a state machine under faults. Prints the seeds, and raises if a check fails.

    Args:
        machine: the class, or a factory function.
        upgrade_to: a new class to deploy in a rolling upgrade, with rollbacks. Clients call the commands of
            both the old and the new class, but queries and `check` run only on the new class. A
            `UserWarning` describes each method of which a member would refuse calls meanwhile.
        builds: whether the members of that upgrade have builds, so that the two classes may compute different
            results. `sessions` and `atomic` then have no effect. By default, they have builds if a `Replica`
            without ``build=`` would.
        commands: the commands to call, or None for all. If an item of `commands` is a method, its arguments
            are generated from its annotations. An item can also be a (method, function) pair, where the
            function takes a `random.Random` and returns a tuple of the arguments, also of keyword-only ones.
        queries: which queries to call, in the same form.
        operations: an alternative to `commands` and `queries`: a function that takes a `random.Random` and
            returns a call such as ``(Counter.add, 5)``, or bytes for a `Machine`.
        check: called with the machine after every command on every member. The check fails if it returns
            False or raises.
        seeds: the number of seeds, or a list of seeds.
        first_seed: the first seed, if `seeds` is a number; random by default.
        members: the cluster size; by default three to seven, depending on the seed.
        seconds: the simulated duration of the faults, which is followed by recovery.
        sessions: whether clients use sessions to retry commands exactly-once. Without sessions, clients send
            each command once, and may not learn its outcome.
        faults: the kinds of faults to allow (see `oarlock.sim.engine.faults`), or None for all.
        fresh_processes: whether to replay all commands in processes with different hash seeds. By default,
            commands are replayed if the class is importable (not defined inside a function). Upgrade tests
            skip the replay by default, and a `SqliteMachine` needs none.
        atomic: whether a command that raises must leave the state unchanged.

    Raises:
        StormFailed: the machine failed a check. This is an `AssertionError`.
        UsageError: the machine cannot be tested with these arguments.
    """
    chosen = _seeds(seeds, first_seed)
    old: Any = None if upgrade_to is None else machine
    make: Any = upgrade_to or machine
    if old is not None and (fresh_processes or old is make):
        raise UsageError(
            "an upgrade needs two classes, and no fresh_processes: test the new class alone for those"
        )
    if builds and old is None:
        raise UsageError("builds=True tests a deployment: name the new class in upgrade_to")
    origin = None if fresh_processes is False or old is not None else origin_of(make)
    if fresh_processes and origin is None:
        raise UsageError(
            f"a fresh process cannot import {machine!r}: define it at the top level of a module, or omit "
            "fresh_processes"
        )
    made = _example(make, bool(builds))
    before = None if old is None else _example(old, bool(builds))
    is_automatic = builds is None
    if builds is None:
        builds = old is not None and _switches_by_default(old, make)
    name = type(made).__name__
    asked = Operations(made, commands, queries, operations, before)
    print(f"storm: {name}, {_name_seeds(chosen)}")
    refused = refused_calls(old, make, asked, forwards=builds, is_automatic=is_automatic) if old else {}
    for text in refused.values():
        warnings.warn(text, stacklevel=2)
    reports: list[Report] = []
    ledgers: list[ExecutionHistory] = []
    unrepeatable: set[str] = set()
    for seed in chosen:
        plan = _plan(seed, members, seconds, faults, changes=0 if old is None else _UPGRADE_CHANGES)
        workload = (
            BuildUpgradeWorkload(name, old, make, asked, check)
            if builds
            else MachineWorkload(
                make, asked, sessions=sessions, check=check, seed=seed, atomic=atomic, old=old
            )
        )
        reports.append(_run(name, plan, workload))
        ledgers.append(workload.ledger)
        unrepeatable |= workload.unrepeatable
    is_database = isinstance(made, Transactional)
    found = None if origin is None or is_database else elsewhere(origin, ledgers)
    if found is not None:
        run, finding = found
        raise StormFailed(_message(name, reports[run].plan, finding))
    done = Storm(
        name,
        tuple(chosen),
        sum(len(ledger.commands()) for ledger in ledgers),
        sum(report.calls for report in reports),
        sum(report.seconds for report in reports),
        sum(report.unknown for report in reports),
        origin is not None or is_database,
        tuple(refused),
    )
    print(done)
    if unrepeatable:
        print(f"not repeatable, so a change in them may go unnoticed: {', '.join(sorted(unrepeatable))}")
    return done


def _example(make: Any, needs_snapshots: bool) -> Any:
    """Return an instance of the class under test.

    Raises `UsageError` if the class cannot be tested, for example because its annotated types are not
    serializable.
    """
    made: Any = make() if callable(make) else None
    if not isinstance(made, StateMachine) and not hasattr(made, "apply"):
        raise UsageError(
            f"give storm a class of state machines, or a function that makes one, not {show(make)}"
        )
    with closing(MachineAdapter(made)) as adapter:
        adapter.backend.open(None, is_new=True)
        if needs_snapshots and not adapter.can_snapshot:
            raise UsageError(f"builds hand the state over in a snapshot, but {type(made).__name__} has none")
    return made


def _switches_by_default(old: Any, new: Any) -> bool:
    """Whether replicas without ``build=`` would switch builds in a deployment."""
    with closing(MachineAdapter(old())) as before, closing(MachineAdapter(new())) as after:
        for adapter in (before, after):
            adapter.backend.open(None, is_new=True)
            if not (default_build(adapter) and adapter.can_snapshot):
                return False
        return after.executor is None or before.code_version != after.code_version


def _seeds(seeds: int | Iterable[int], first: int | None) -> list[int]:
    if isinstance(seeds, int):
        # Deliberately nondeterministic: each storm tries new seeds, and prints them.
        start = random.SystemRandom().randrange(1_000_000) if first is None else first
        seeds = range(start, start + seeds)
    elif first is not None:
        raise UsageError("first_seed needs a number of seeds, not a list of them")
    chosen = list(seeds)
    if not chosen:
        raise UsageError("give at least one seed")
    return chosen


def _name_seeds(seeds: Sequence[int]) -> str:
    if len(seeds) == 1:
        return f"seed {seeds[0]}"
    if list(seeds) == list(range(seeds[0], seeds[-1] + 1)):
        return f"seeds {seeds[0]} to {seeds[-1]}"
    return f"seeds {', '.join(map(str, seeds))}"


def _plan(
    seed: int, members: int | None, seconds: float, faults: Collection[str] | None, changes: int = 0
) -> Plan:
    if members is not None and not 1 <= members <= _MEMBERS_MAX:
        raise UsageError(f"members must be 1 to {_MEMBERS_MAX}, not {members}")
    if not seconds > 0:
        raise UsageError(f"seconds must be a positive number, not {seconds}")
    kinds = [kind for kind in KINDS if kind not in BANDWIDTH_KINDS]
    unknown = [kind for kind in faults or () if kind not in kinds]
    if unknown:
        raise UsageError(f"there is no fault {unknown[0]!r}; there are {', '.join(kinds)}")
    plan = draw(seed, workload="machine")
    parameters = msgspec.structs.replace(
        plan.parameters, members=members or plan.parameters.members, safety_seconds=seconds
    )
    rng = random.Random(f"{seed}/changes")
    more = [
        Fault(at=rng.uniform(0.1, 0.7) * seconds, kind="change", amount=rng.random()) for _ in range(changes)
    ]
    drawn = sorted([*plan.faults, *more], key=lambda fault: fault.at) if more else plan.faults
    kept = tuple(fault for fault in drawn if fault.at < seconds and (faults is None or fault.kind in faults))
    return msgspec.structs.replace(plan, parameters=parameters, faults=kept)


def _run(name: str, plan: Plan, workload: MachineWorkload | BuildUpgradeWorkload) -> Report:
    """Run one simulation; may raise `StormFailed` or `UsageError`."""
    log = EventLog()
    with quiet(logging.CRITICAL):  # members are expected to fail here
        report = Simulation(plan, log=log, workload=workload).run()
    if isinstance(workload.found, UsageError):
        raise UsageError(str(workload.found))
    if workload.found is not None:
        # The last events do not explain a problem that was found after the end of the run.
        raise StormFailed(_message(name, plan, workload.found, None if report.phase == "verdict" else log))
    if report.failure is not None:
        finding = Finding(
            f"the cluster failed in its {report.phase} phase: {report.failure}",
            [],
            f"If {name} itself is not the reason, this is a bug in Oarlock: please report it, with the seed.",
        )
        raise StormFailed(_message(name, plan, finding, log))
    return report


def _message(name: str, plan: Plan, finding: Finding, log: EventLog | None = None) -> str:
    parts = [finding.headline]
    if finding.details:
        parts.append("\n".join(f"  {line}" for line in finding.details))
    if finding.advice:
        parts.append(finding.advice)
    kinds = ", ".join(dict.fromkeys(fault.kind for fault in plan.faults)) or "none"
    parts.append(
        f"Seed {plan.seed}: {plan.parameters.members} members; faults: {kinds}.\n"
        f"To run it again: storm({name}, …, seeds=[{plan.seed}])"
    )
    lines = [] if log is None else _last_lines(log)
    if lines:
        parts.append("The last events (seconds, who, what):\n" + "\n".join(lines))
    return "\n\n".join(parts)


def _last_lines(log: EventLog) -> list[str]:
    """Return the last lines of the event log, excluding the run's teardown."""
    lines = [line for line in log.lines() if " vote     " not in line]
    while lines and (lines[-1].endswith(" stop     killed") or " check    " in lines[-1]):
        lines.pop()
    return lines[-_LINES:]
