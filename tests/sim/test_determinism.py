"""A seed always gives the same run: in two processes with different hash seeds, and twice in one process."""

import os
import shutil
import subprocess
import sys
import time
from itertools import count, islice
from pathlib import Path

import msgspec
import pytest

import oarlock
from oarlock.host import clock
from oarlock.sim.engine.event_log import LEGEND, EventLine, EventLog
from oarlock.sim.plan import Parameters, Plan, draw
from oarlock.sim.simulation import Simulation
from tests.settings import scaled, seed_or
from tests.sim.test_seeds import WORKLOADS

SEEDS = scaled((4, 8, 11), nightly=(4, 8, 11, *range(seed_or(12), seed_or(12) + 8)))
"""At least one seed for each workload."""
SAFETY_SECONDS = 2.0
"""The plans end early, because differences between runs appear soon."""
THINK_SECONDS_MIN = scaled(0.1, nightly=0.0)
"""Busy clients cause most of the cost of a run."""

SCRIPT = """
import logging, sys
from tests.sim.test_determinism import plan_of, write_log
logging.disable(logging.CRITICAL)
for seed in sys.argv[2:]:
    with open(f"{sys.argv[1]}/{seed}.log", "w", encoding="utf-8", newline="") as file:
        print(seed, write_log(plan_of(int(seed)), file.write))
"""
ROOT = Path(__file__).resolve().parents[2]


def plan_of(seed: int) -> Plan:
    plan = draw(seed)
    seconds = min(plan.parameters.safety_seconds, SAFETY_SECONDS)
    think = max(plan.parameters.think_seconds, THINK_SECONDS_MIN)
    parameters = msgspec.structs.replace(plan.parameters, safety_seconds=seconds, think_seconds=think)
    accident = plan.accident if parameters.members == 3 else None  # larger clusters take too long
    return msgspec.structs.replace(plan, parameters=parameters, accident=accident)


def write_log(plan: Plan, write: object) -> str:
    """Run the plan and write every line, including chatty ones; returns the digest."""
    assert callable(write)
    log = EventLog(chatty=True, sink=lambda line: write(line + "\n"))
    return Simulation(plan, log=log).run().digest


def in_a_process(seeds: list[int], directory: Path, hash_seed: str, source: Path) -> str:
    """Write the logs of these seeds into the directory, in another process; returns the digests."""
    directory.mkdir()
    done = subprocess.run(
        [sys.executable, "-c", SCRIPT, str(directory), *map(str, seeds)],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": hash_seed, "TMPDIR": str(directory), "PYTHONPATH": str(source)},
        capture_output=True,
        text=True,
        timeout=250,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def first_difference(one: Path, other: Path) -> str:
    pairs = zip(one.read_text().splitlines(), other.read_text().splitlines(), strict=False)
    return next(
        (f"line {number}:\n{left}\n{right}" for number, (left, right) in enumerate(pairs) if left != right),
        "one is the beginning of the other",
    )


@pytest.mark.lengthy
@pytest.mark.processes
def test_a_seed_gives_the_same_bytes_in_processes_with_different_hash_seeds(tmp_path: Path) -> None:
    seeds = list(SEEDS)
    assert {plan_of(seed).parameters.workload for seed in seeds} == set(WORKLOADS)
    # Both processes have to import the same code, even if the working copy changes meanwhile.
    source = shutil.copytree(Path(oarlock.__file__).parent, tmp_path / "source" / "oarlock").parent
    one = in_a_process(seeds, tmp_path / "one", "1", source)
    other = in_a_process(seeds, tmp_path / "other", "4242", source)
    for seed in seeds:
        left, right = tmp_path / "one" / f"{seed}.log", tmp_path / "other" / f"{seed}.log"
        assert left.stat().st_size > 10_000, "there is something to compare"
        same = left.read_bytes() == right.read_bytes()
        assert same, f"seed {seed}: {first_difference(left, right)}"
    assert one == other


@pytest.mark.slow
def test_a_seed_gives_the_same_bytes_twice_in_one_process() -> None:
    """What one run leaves in the process does not affect the next."""
    small = (plan for plan in map(plan_of, count(32)) if plan.parameters.members == 3)
    plans = list(islice(small, scaled(2, nightly=4)))
    runs: list[list[str]] = []
    for order in (plans, plans[::-1]):
        logs = {}
        for plan in order:
            lines: list[str] = []
            write_log(plan, lines.append)
            logs[plan.seed] = "".join(lines)
        runs.append([logs[plan.seed] for plan in plans])
    assert runs[0] == runs[1]
    kinds = {EventLine.parse(line).kind for line in "".join(runs[0]).splitlines()}
    assert {"start", "role", "recv", "reply"} <= kinds <= set(LEGEND), (
        "the legend explains every kind of line"
    )


@pytest.mark.slow
def test_a_suspend_of_the_real_machine_does_not_change_a_run(monkeypatch: pytest.MonkeyPatch) -> None:
    plan = Plan(seed=1, parameters=Parameters(workload="recipes", clients=1, safety_seconds=0.5))
    usual, simulation, read = Simulation(plan).run(), Simulation(plan), time.clock_gettime

    def read_with_suspends(which: int) -> float:
        return read(which) + (1000 * simulation.world.now if which == clock._SUSPEND_CLOCK else 0)

    before = clock.suspended()
    monkeypatch.setattr(clock, "_suspended", before)  # This restores the value after the test.
    monkeypatch.setattr(time, "clock_gettime", read_with_suspends)
    assert simulation.run() == usual
    assert clock.suspended() > before, "real clients still notice the suspend"
