"""Compare Oarlock with the newest available etcd, under etcd's own load generator.

Each system runs as a three-member cluster on this machine. The systems take turns over several rounds, so
that background noise affects all of them. The benchmark prints the medians as Markdown tables, and exits
with 1 if a request failed. The first run gets etcd and its load generator from Debian's archive.

    make bench
    .venv/bin/python benchmarks/against_etcd.py puts-1 --rounds 1        # one load, in a few seconds
    .venv/bin/python benchmarks/against_etcd.py --checkout ../before     # another version of Oarlock, too
"""

import argparse
import json
import math
import statistics
import sys
import tempfile
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

import uvloop
from harness import peers
from harness.debian import run
from harness.generator import Requests
from harness.loads import LOADS, WARM_UP, Load
from harness.report import machine, print_table, ratio_of_rounds, rounded, run_benchmark, warn_if_unoptimized
from harness.systems import System, Target, checkout, etcd_program, executable, in_checkout, in_turn, running

from oarlock.errors import OarlockError
from oarlock.server.processes import OARLOCK

OURS, ETCD, TUNED_ETCD = "Oarlock", "etcd", "etcd with --listen-client-http-urls"


@dataclass
class Comparison:
    """Runs loads on several systems, and collects the results."""

    systems: Sequence[System]
    generator: Path | None
    scale: float
    directory: Path | None
    results: dict[str, dict[str, list[dict[str, float]]]] = field(
        default_factory=lambda: defaultdict(lambda: defaultdict(list))
    )
    """The figures of each round, by load and system."""
    failures: list[str] = field(default_factory=list)

    async def run(self, loads: Sequence[Load], rounds: int) -> None:
        for secure in (False, True):
            if shared := [load for load in loads if load.secure == secure and not load.rows]:
                systems = [system for system in self.systems if secure or not system.http_port]
                for number in range(rounds):
                    print(f"round {number + 1} of {rounds}", file=sys.stderr)
                    for system in in_turn(systems, number):
                        await self._run_cluster(system, shared)
        for load in loads:
            for system in self.systems:
                if load.rows and not system.http_port:
                    await self._run_cluster(system, [load])

    async def _run_cluster(self, system: System, loads: Sequence[Load]) -> None:
        """Run `loads` on a new cluster. A failure skips the remaining loads on that cluster."""
        step = "start"
        with tempfile.TemporaryDirectory(
            prefix="oarlock-bench-", dir=self.directory or peers.data_directory()
        ) as directory:
            try:
                async with running(system, Path(directory), loads[0].secure) as target:
                    if self.generator and not loads[0].rows:
                        await WARM_UP.send(self.generator, target, min(self.scale, 1))
                    for load in loads:
                        step = load.name
                        figures = await self._measure(load, target)
                        self.results[load.name][system.name].append(figures)
                        shown = "  ".join(f"{name} {value:,.1f}" for name, value in figures.items())
                        print(f"  {load.name:13}{system.name:9} {shown}", file=sys.stderr)
            except (OarlockError, OSError) as error:
                self.failures.append(f"{system.name}, {step}: {error}")
                print(f"  FAILED: {self.failures[-1]}", file=sys.stderr)

    async def _measure(self, load: Load, target: Target) -> dict[str, float]:
        if not isinstance(load.work, Requests):
            return await load.work(target, self.scale)
        assert self.generator
        return await load.work.send(self.generator, target, self.scale)

    def rounds(self, load: Load, system: str, figure: str) -> list[float]:
        """Return a figure of each round. For etcd, use the configuration with the higher rate."""
        return self._rounds(
            load, TUNED_ETCD if system == ETCD and self.tuned_etcd_wins(load) else system, figure
        )

    def tuned_etcd_wins(self, load: Load) -> bool:
        tuned, plain = (
            statistics.median(self._rounds(load, each, "rate") or [0]) for each in (TUNED_ETCD, ETCD)
        )
        return tuned > plain

    def _rounds(self, load: Load, system: str, figure: str) -> list[float]:
        return [figures[figure] for figures in self.results[load.name].get(system, ()) if figure in figures]


def show(comparison: Comparison, loads: Sequence[Load]) -> None:
    """Print the tables. The ratios compare each version of Oarlock with the last system, normally etcd."""
    names = [system.name for system in comparison.systems if not system.http_port]
    columns = [*names, *(f"{name} / {names[-1]}" for name in names[:-1])]

    def row(load: Load, figure: str, title: str, unit: str) -> list[str]:
        values = [comparison.rounds(load, name, figure) for name in names]
        ratios = (ratio_of_rounds(value, values[-1]) for value in values[:-1])
        return [
            title,
            *(rounded(statistics.median(value) if value else None, unit) for value in values),
            *ratios,
        ]

    for heading, figure, unit in (
        ("rate", "rate", "/s"),
        ("CPU time of all members per request", "cpu", "µs"),
    ):
        rows = [row(load, figure, load.title, unit) for load in loads if not load.rows]
        print_table([heading, *columns], rows)
    print_table(["load", *columns], [row(load, *each) for load in loads for each in load.rows])
    if tuned := [load.name for load in loads if comparison.tuned_etcd_wins(load)]:
        print(f"\nFor {' and '.join(tuned)}, the tables show {TUNED_ETCD}, which was faster.")


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__,
        epilog="loads:\n" + "\n".join(f"  {load.name:14}{load.title}" for load in LOADS),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("loads", nargs="*", metavar="LOAD", help="the loads to run (default: all)")
    add("--rounds", type=int, default=3, help="rounds of the loads that report a rate (default: 3)")
    add("--scale", type=float, default=1.0, help="factor for the numbers of requests and listed keys")
    add("--checkout", type=checkout, action="append", default=[], help="also measure this checkout")
    add("--etcd", type=executable, help="the etcd to compare with (default: the newest available)")
    add("--no-etcd", action="store_true", help="measure only Oarlock")
    add("--generator", type=executable, help="etcd's tools/benchmark (default: build it)")
    add(
        "--directory",
        type=lambda text: Path(text).absolute(),
        help="directory for the data (default: ~/.cache/oarlock-bench)",
    )
    add("--json", type=Path, help="also write every round's unrounded figures to this file")
    options = parser.parse_args()
    if unknown := set(options.loads) - {load.name for load in LOADS}:
        parser.error(f"unknown load {min(unknown)!r}; choose from {', '.join(load.name for load in LOADS)}")
    if options.rounds < 1 or not 0 < options.scale < math.inf:
        parser.error("--rounds and --scale must be positive")
    if options.directory and not options.directory.is_dir():
        parser.error(f"{options.directory} is not a directory")
    names = [OURS, ETCD, *(directory.name for directory in options.checkout)]
    if len(set(names)) < len(names):
        parser.error("each checkout needs a distinct directory name, which becomes its column's title")
    return options


def main() -> int:
    options = parse_arguments()
    warn_if_unoptimized()
    loads = [load for load in LOADS if load.name in options.loads or not options.loads]
    systems = [System(OURS, OARLOCK), *(System(each.name, in_checkout(each)) for each in options.checkout)]
    setup = machine()
    if not options.no_etcd:
        etcd = options.etcd or peers.etcd()
        version = peers.etcd_version(etcd)
        print(f"comparing with etcd {version} ({etcd})", file=sys.stderr)
        setup += f", etcd {version}"
        systems.append(System(ETCD, etcd_program(etcd)))
        if "--listen-client-http-urls" in run("sh", "-c", '"$0" --help 2>&1', etcd):
            systems.append(System(TUNED_ETCD, etcd_program(etcd), http_port=True))
    comparison = Comparison(systems, options.generator, options.scale, options.directory)
    if not comparison.generator and any(isinstance(load.work, Requests) for load in loads):
        try:
            comparison.generator = peers.generator()
        except OarlockError as error:
            print("warning: skipping the loads that need etcd's load generator", file=sys.stderr)
            comparison.failures.append(str(error))
            loads = [load for load in loads if not isinstance(load.work, Requests)]
    uvloop.run(comparison.run(loads, options.rounds))
    print(f"\n{setup}; rounds for the rates: {options.rounds}, scale: {options.scale:g}")
    show(comparison, loads)
    for failure in comparison.failures:
        print(f"\nFAILED: {failure}")
    if options.json:
        options.json.write_text(json.dumps(comparison.results, indent=1))
    return 1 if comparison.failures else 0


if __name__ == "__main__":
    run_benchmark(main)
