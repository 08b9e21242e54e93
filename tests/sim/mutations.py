"""The bugs that the simulator has to find, and a command that looks for a plan that finds each of them.

    python -m tests.sim.mutations --measure [--jobs 2] [--seeds 300] [--only NAME …] [--out found.jsonl]

`--measure` runs the seeds 0, 1, 2, … with each bug that `--out` does not list as found, until a run fails.
It writes one line of JSON per bug to `--out`, and stores the plan that found the bug in tests/sim/planted/,
where the test suite reads it.
"""

import argparse
import sys
import time
from collections.abc import Iterator, Sequence
from multiprocessing import get_context
from pathlib import Path

import msgspec

from tests.sim.mutations_core import CORE
from tests.sim.mutations_etcd import ETCD
from tests.sim.mutations_node import NODE
from tests.sim.mutations_replica import REPLICA
from tests.sim.planting import Hunt, Planted, hunt, store

PLANTED: tuple[Planted, ...] = (*CORE, *REPLICA, *ETCD, *NODE)
ROUND = 16
"""Seeds that each bug gets in the first round."""


class Line(msgspec.Struct):
    """The result of looking for one bug, as `--out` stores it."""

    name: str
    part: str
    rule: str
    seed: int | None
    tried: int
    seconds: float
    """Processor time."""
    phase: str = ""
    failure: str = ""
    nonsense: tuple[str, ...] = ()


def by_name(name: str) -> Planted:
    return next(planted for planted in PLANTED if planted.name == name)


def _hunted(task: tuple[str, int, int]) -> tuple[Hunt, float]:
    name, first, last = task
    begun = time.process_time()
    return hunt(by_name(name), range(first, last)), time.process_time() - begun


def measure(names: Sequence[str], seeds: int, jobs: int) -> Iterator[Line]:
    """Hunt the bugs of these names in `jobs` processes: first with a few seeds, then with more.

    Yields a line for each bug that was found, and finally one for each that was not.
    """
    left = {name: Line(name, by_name(name).part, by_name(name).mutation.rule, None, 0, 0.0) for name in names}
    first, last = 0, min(ROUND, seeds)
    while left and first < seeds:
        tasks = [(name, first, last) for name in left]
        with get_context("spawn").Pool(jobs) as pool:
            for found, seconds in pool.imap_unordered(_hunted, tasks):
                line = left[found.name]
                line.tried += found.tried
                line.seconds = round(line.seconds + seconds, 1)
                line.nonsense += found.nonsense
                if found.report is not None:
                    line.seed, line.phase, line.failure = (
                        found.seed,
                        found.report.phase,
                        found.report.failure or "",
                    )
                    store(by_name(found.name), found.report.plan)
                    yield left.pop(found.name)
        first, last = last, min(last * 3, seeds)
    yield from left.values()


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.sim.mutations")
    parser.add_argument("--measure", action="store_true", help="hunt the bugs")
    parser.add_argument("--jobs", type=int, default=2)
    parser.add_argument("--seeds", type=int, default=300, help="number of seeds for each bug")
    parser.add_argument("--only", nargs="*", help="names of the bugs; default: all")
    parser.add_argument("--out", type=Path, default=Path("planted.jsonl"))
    options = parser.parse_args()
    if options.measure:
        before = latest(options.out) if options.out.exists() else []
        done = [line.name for line in before if line.seed is not None]
        names = options.only or [planted.name for planted in PLANTED if planted.name not in done]
        with options.out.open("ab") as out:
            for line in measure(names, options.seeds, options.jobs):
                out.write(msgspec.json.encode(line) + b"\n")
                out.flush()
                where = "not found in" if line.seed is None else f"seed {line.seed},"
                print(f"{line.name}: {where} {line.tried} seeds, {line.seconds} s: {line.failure[:100]}")
                for text in line.nonsense[:2]:
                    print(f"    does not count: {text[:160]}")
                sys.stdout.flush()


def latest(path: Path) -> list[Line]:
    """Return the latest line of each bug that is still planted."""
    lines = [msgspec.json.decode(line, type=Line) for line in path.read_bytes().splitlines()]
    known = {line.name: line for line in lines}
    return [known[planted.name] for planted in PLANTED if planted.name in known]


if __name__ == "__main__":
    main()
