"""Compares systems in many short slices, so that a difference of 5 % shows on a machine whose speed drifts.

All clusters are started first. They then take turns in random order, and only one of them runs at a time: the
others are suspended with SIGSTOP. A ratio compares the slices of one turn, which are seconds apart.

A median ignores whatever happens in fewer than half of the slices, such as a full garbage collection. So a
load with many records needs longer slices. The absolute figures are those of all slices together.
"""

import argparse
import asyncio
import math
import os
import random
import signal
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NamedTuple

from harness import process_trees
from harness.long_runs import run_through_snapshot
from harness.report import MISSING, machine, print_table, ratio_of_pairs, rounded
from oarlock.server.processes import PortReservation

WARM_UP_SECONDS = 0.5
"""How long each load runs on a new cluster before it is measured."""
RESUME_SECONDS = 0.05
"""How long a load runs before each slice, while the members catch up with their timers."""


class Load(NamedTuple):
    callers: int
    call: str
    """What the callers do, in the words of the members' program."""
    at_leader: bool = True
    through_snapshot: bool = False
    """Whether a slice lasts until each member has written a snapshot."""


RunLoad = Callable[[Load, float], Awaitable[tuple[int, float]]]
"""Runs a load for some seconds, and returns the number of calls and the time that they took."""


class System(NamedTuple):
    start: Callable[[AsyncExitStack, Path, list[int]], Awaitable[RunLoad]]
    """Starts a cluster, as children of this process, in a directory and on three ports."""
    runs: Callable[[Load], bool] = lambda load: True


class Slice(NamedTuple):
    calls: int
    seconds: float
    cpu_seconds: float
    """Of the callers and all members."""
    wake_ups: int


class Measure(NamedTuple):
    heading: str
    unit: str
    of: Callable[[Slice], float]


RATE = Measure("rate", "/s", lambda each: each.calls / each.seconds)
CPU_TIME = Measure("CPU time per call", "µs", lambda each: each.cpu_seconds / each.calls * 1e6)
WAKE_UPS = Measure("wake-ups per call", "", lambda each: each.wake_ups / each.calls)

Results = dict[str, dict[str, list[Slice]]]
"""The slices of each load and system. Those at the same position are from the same turn."""


@dataclass
class _Cluster:
    run: RunLoad
    directory: Path
    pids: set[int]

    @contextmanager
    def resumed(self) -> Iterator[None]:
        process_trees.signal_trees(self.pids, signal.SIGCONT)
        try:
            yield
        finally:
            process_trees.signal_trees(self.pids, signal.SIGSTOP)

    async def measure(self, load: Load, seconds: float) -> Slice:
        run = partial(self.run, load)
        with self.resumed():
            await run(RESUME_SECONDS)
            pids = process_trees.with_descendants(self.pids)
            slept = process_trees.wake_ups_of([os.getpid(), *pids])
            # The callers of some systems are in this process.
            used = process_trees.cpu_of(pids) + time.process_time()
            if load.through_snapshot:
                calls, elapsed = await run_through_snapshot(run, seconds, self.directory)
            else:
                calls, elapsed = await run(seconds)
            used = time.process_time() - used
            pids = process_trees.with_descendants(self.pids)
            used += process_trees.cpu_of(pids)
            counts = process_trees.wake_ups_of([os.getpid(), *pids])
        return Slice(calls, elapsed, used, sum(count - slept.get(key, 0) for key, count in counts.items()))


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options that `compare` reads."""
    add = parser.add_argument
    add("--rounds", type=_positive(int), default=2, help="how often to start new clusters (default: 2)")
    add("--slices", type=_positive(int), default=10, help="of each load in a round (default: 10)")
    add("--seconds", type=_positive(float), default=0.3, help="duration of a slice (default: 0.3)")
    add("--directory", type=Path, default="/var/tmp", help="a directory on a disk (default: /var/tmp)")


def _positive(kind: Callable[[str], float]) -> Callable[[str], float]:
    def number(text: str) -> float:
        if not 0 < (value := kind(text)) < math.inf:
            raise argparse.ArgumentTypeError(f"{text} is not positive")
        return value

    return number


async def compare(
    systems: Mapping[str, System], loads: Mapping[str, Load], options: argparse.Namespace
) -> Results:
    """Measure each load on each system that can run it."""
    process_trees.adopt_shared_members()
    # A suspended member cannot notice that this process has gone, so SIGTERM has to clean up as Ctrl-C does.
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, sys.exit, 128 + signal.SIGTERM)
    results: Results = {title: {name: [] for name in systems} for title in loads}
    for number in range(options.rounds):
        async with AsyncExitStack() as stack:
            clusters = {
                name: await _start(system, stack, options.directory)
                for name, system in systems.items()
                if any(map(system.runs, loads.values()))
            }
            for title, load in loads.items():
                print(f"round {number + 1} of {options.rounds}: {title}", file=sys.stderr)
                names = [name for name in clusters if systems[name].runs(load)]
                for name in names:
                    with clusters[name].resumed():
                        await clusters[name].run(load, min(options.seconds, WARM_UP_SECONDS))
                for _ in range(1 if load.through_snapshot else options.slices):
                    for name in random.sample(names, len(names)):
                        results[title][name].append(await clusters[name].measure(load, options.seconds))
    return results


async def _start(system: System, stack: AsyncExitStack, parent: Path) -> _Cluster:
    """Start a cluster, and suspend it."""
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="oarlock-bench-", dir=parent)))
    stack.callback(process_trees.kill_shared_members)
    others = process_trees.children_of(os.getpid())
    ports = stack.enter_context(closing(PortReservation()))
    run = await system.start(stack, directory, [ports.take() for _ in range(3)])
    pids = process_trees.children_of(os.getpid()) - others
    stack.callback(process_trees.signal_trees, pids, signal.SIGCONT)  # so that it can be stopped
    process_trees.signal_trees(pids, signal.SIGSTOP)
    return _Cluster(run, directory, pids)


def total(slices: Sequence[Slice]) -> Slice:
    return Slice(*map(sum, zip(*slices, strict=True)))


def show(results: Results, pairs: Sequence[tuple[str, str]], options: argparse.Namespace) -> None:
    """Print the figures of each system over all its slices, and the ratios of these pairs of systems."""
    print(f"\n{machine()}; rounds: {options.rounds}; slices: {options.slices} of {options.seconds} s")
    names = [name for name in next(iter(results.values())) if any(each[name] for each in results.values())]
    pairs = [pair for pair in pairs if set(pair) <= set(names)]
    for heading, unit, value in (RATE, CPU_TIME, WAKE_UPS):
        figures, ratios = [], []
        for title, slices in results.items():
            cells = [rounded(value(total(slices[name])), unit) if slices[name] else MISSING for name in names]
            figures.append([title, *cells])
            cells = [ratio_of_pairs(*([*map(value, slices[name])] for name in pair)) for pair in pairs]
            ratios.append([title, *cells])
        print_table([heading, *names], figures)
        if pairs and value is not WAKE_UPS.of:
            print_table([heading, *map(" / ".join, pairs)], ratios)
