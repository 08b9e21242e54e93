"""Replays the commands of a state machine under test in fresh processes, and compares the results.

All replicas of a simulation run in one Python process, where equal sets of strings usually iterate in the
same order. A command that depends on set order is therefore caught only by replaying it with a different
``PYTHONHASHSEED``. The fresh process imports the class by module name, or from its test or script file. A
class defined inside a function cannot be imported, so it is not replayed in fresh processes.

At random points of a replay, the state machine is snapshotted, and a new instance is restored from the
snapshot. If `snapshot` omits part of the state, a later command returns a different result.
"""

import importlib
import importlib.util
import os
import random
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from operator import attrgetter
from pathlib import Path
from typing import Any

import msgspec

from oarlock.errors import UsageError
from oarlock.library.versions.logged_calls import executed_in
from oarlock.machine import Command, StateMachine
from oarlock.machine.adapter import MachineAdapter
from oarlock.sim.machine_tests.canonical_form import Canonical, digest
from oarlock.sim.machine_tests.execution_history import (
    CAUSES,
    ROW_ORDER,
    ExecutedCommand,
    ExecutionHistory,
    Finding,
    compare,
    hints,
)
from oarlock.sim.machine_tests.replica_under_test import ReplicaUnderTest, modules_of

HASH_SEEDS = (1, 2, 3)
"""Hash seeds of the fresh processes.

A different hash seed changes the order of two strings in a set only half of the time.
"""
_SECONDS = 120.0
_FIRST_NUMBER = 100
"""The first `FakeEnvironment` number for replays, so that no replay has the same environment as a member."""


Make = Callable[[], StateMachine]


class ImportPath(msgspec.Struct, frozen=True):
    """Where a fresh process finds the class or factory of the state machine under test."""

    module: str
    file: str
    name: str
    """Qualified name."""


class ReplayStep(msgspec.Struct, array_like=True, frozen=True):
    """A command for a fresh process to replay, with the digest of its expected outcome."""

    index: int
    time: int
    data: bytes
    digest: bytes


class ReplayJob(msgspec.Struct, frozen=True):
    """The commands for a fresh process to replay, and where to find the state machine."""

    origin: ImportPath
    path: list[str]
    runs: list[list[ReplayStep]]


class Mismatch(msgspec.Struct, frozen=True):
    """The first command whose result or state differed on replay."""

    run: int
    index: int
    result: Canonical
    state: Canonical
    used: list[str]
    restored: int = 0
    """The log index at which the state was restored from a snapshot, or 0 if it was not restored."""


def origin_of(make: Any) -> ImportPath | None:
    """Return the path by which another process can import `make`, or None if `make` is not importable."""
    name, module = getattr(make, "__qualname__", ""), sys.modules.get(getattr(make, "__module__", ""))
    if not name or "<" in name or module is None:
        return None
    return ImportPath(module.__name__, getattr(module, "__file__", None) or "", name)


def step_of(done: ExecutedCommand) -> ReplayStep:
    return ReplayStep(done.index, done.time, done.data, done.digest)


# ---- In this process


def restoring(
    make: Make, modules: tuple[str, ...], ledger: ExecutionHistory, seed: int, **options: Any
) -> None:
    """Replay a run's commands, with snapshots and restores at random points. Raises `Finding`."""
    found = _restored(make, modules, [step_of(done) for done in ledger.commands()], seed, **options)
    if found is None:
        return
    done = next(done for done in ledger.commands() if done.index == found.index)
    name = ledger.machine
    lines = compare(done, "without snapshot", "restored", found.result, found.state)
    lines.append(f"the snapshot was taken after command {ledger.place(found.restored)}")
    if executed_in(done.data):
        raise Finding(
            f"the replicas of {name} differ after command {ledger.place(found.index)}", lines, ROW_ORDER
        )
    raise Finding(
        f"{name} is not the same after it was restored from a snapshot: it differs after command "
        f"{ledger.place(found.index)}",
        [*lines, *hints(found.used)],
        f"{name}.snapshot must return everything that commands have changed, and {name}.restore must restore "
        "all of it. The order of a set may change.\n" + CAUSES,
    )


def _execute_all(make: Make, modules: tuple[str, ...], steps: Sequence[ReplayStep]) -> Mismatch | None:
    replica = ReplicaUnderTest(make, replica="replay", number=_FIRST_NUMBER, modules=modules)
    with closing(replica):
        return next(filter(None, (_execute(replica, step) for step in steps)), None)


def _restored(
    make: Make, modules: tuple[str, ...], steps: Sequence[ReplayStep], seed: int, **options: Any
) -> Mismatch | None:
    rng = random.Random(f"{seed}/restored")
    number = _FIRST_NUMBER + 1
    replica = ReplicaUnderTest(make, replica="restored", number=number, modules=modules, **options)
    if not replica.can_snapshot:
        replica.close()
        return None
    stored = 0
    for step in steps:
        if rng.random() < 0.3 and replica.applied_index:
            number += 1
            fresh = ReplicaUnderTest(make, replica="restored", number=number, modules=modules, **options)
            fresh.take_over(replica)
            replica.close()
            replica, stored = fresh, replica.applied_index
        found = _execute(replica, step)
        if found is not None:
            return msgspec.structs.replace(found, restored=stored)
    replica.close()
    return None


def _execute(replica: ReplicaUnderTest, step: ReplayStep) -> Mismatch | None:
    _, result, state = replica.execute(Command(step.index, 0, step.data, None, step.time))
    if digest((result, state)) == step.digest:
        return None
    return Mismatch(0, step.index, result, state, list(replica.environment.used))


# ---- In fresh processes


def elsewhere(origin: ImportPath, ledgers: Sequence[ExecutionHistory]) -> tuple[int, Finding] | None:
    """Execute the commands of all runs in fresh processes.

    Returns:
        The first run whose replay had a different outcome, together with the difference. The result is None
        if all replays match.

    Raises:
        UsageError: a fresh process cannot import the class.
    """
    runs = [[step_of(done) for done in ledger.commands()] for ledger in ledgers]
    work = msgspec.msgpack.encode(ReplayJob(origin, [entry or os.getcwd() for entry in sys.path], runs))
    with ExitStack() as ends:
        processes = []
        for seed in HASH_SEEDS:
            process = ends.enter_context(_start(seed, work))
            ends.callback(process.kill)
            processes.append(process)
        for process, seed in zip(processes, HASH_SEEDS, strict=True):
            found = _answer(process, origin)
            if found is not None:
                return found.run, _finding(ledgers[found.run], found, seed)
    return None


def _start(hash_seed: int, work: bytes) -> subprocess.Popen[bytes]:
    process = subprocess.Popen(
        [sys.executable, "-c", "from oarlock.sim.machine_tests.replay import main; main()"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env={**os.environ, "PYTHONHASHSEED": str(hash_seed)},
    )
    if process.stdin is not None:
        # Start all processes first, so that they work in parallel.
        with suppress(BrokenPipeError), process.stdin as pipe:
            pipe.write(work)
        process.stdin = None
    return process


def _answer(process: subprocess.Popen[bytes], origin: ImportPath) -> Mismatch | None:
    """Wait for a process and return its result. Raises `UsageError`."""
    try:
        answer, complaint = process.communicate(timeout=_SECONDS)
    except subprocess.TimeoutExpired:
        answer, complaint = b"", f"it did not finish in {_SECONDS:.0f} s".encode()
    if process.returncode != 0:
        reason = complaint.decode(errors="replace").strip().splitlines() or [f"exit {process.returncode}"]
        raise UsageError(
            f"cannot run {origin.name} of {origin.file or origin.module} in a fresh process: {reason[-1]}: "
            "make it importable, or pass fresh_processes=False to skip this test"
        )
    return msgspec.msgpack.decode(answer, type=Mismatch | None)


def _finding(ledger: ExecutionHistory, found: Mismatch, seed: int) -> Finding:
    done = next(done for done in ledger.commands() if done.index == found.index)
    here, there = ", ".join(sorted(done.replicas)), "fresh process"
    lines = compare(done, here, there, found.result, found.state)
    if found.restored:
        lines.append(
            f"there, the state was restored from a snapshot after command {ledger.place(found.restored)}"
        )
    return Finding(
        f"{ledger.machine} is not deterministic: another process gets a different result from command "
        f"{ledger.place(found.index)}",
        [
            *lines,
            f"the other process runs with PYTHONHASHSEED={seed}: a set of strings has another order there, "
            "as it has in every real process",
            *hints(found.used),
        ],
        CAUSES,
    )


def main() -> None:
    """Entry point of a fresh process: read the commands to replay, and write the first mismatch or nil."""
    work = msgspec.msgpack.decode(sys.stdin.buffer.read(), type=ReplayJob)
    answer = sys.stdout.buffer
    sys.stdout = sys.stderr  # keep the user's output out of the result
    sys.path[:] = work.path
    make = attrgetter(work.origin.name)(_load(work.origin))
    found = next(_mismatches(make, work.runs), None)
    answer.write(msgspec.msgpack.encode(found))
    answer.flush()


def _mismatches(make: Make, runs: list[list[ReplayStep]]) -> Iterator[Mismatch]:
    MachineAdapter(example := make()).close()
    modules = modules_of(type(example))
    for number, steps in enumerate(runs):
        # Use the same random numbers for each run, so that a seed that fails among many also fails alone.
        found = _execute_all(make, modules, steps) or _restored(make, modules, steps, 0)
        if found is not None:
            yield msgspec.structs.replace(found, run=number)


def _load(origin: ImportPath) -> Any:
    if origin.module != "__main__":
        try:
            module = importlib.import_module(origin.module)
        except ModuleNotFoundError:
            pass  # a test file that only pytest can import
        else:
            if not origin.file or Path(module.__file__ or "").resolve() == Path(origin.file).resolve():
                return module
    name = "oarlock_replayed" if origin.module == "__main__" else origin.module
    spec = importlib.util.spec_from_file_location(name, origin.file)
    if spec is None or spec.loader is None:
        raise UsageError(f"there is no module {origin.module}")
    module = importlib.util.module_from_spec(spec)
    sys.modules[name] = module
    spec.loader.exec_module(module)
    return module
