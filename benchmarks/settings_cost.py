"""Measure what `build=`, `shared=True` and `secret=` cost the shop of `against_postgres.py`, at a follower.

The settings take turns in each round. The first one is the base of the ratios. With `--against`, each setting
is also compared with itself in another release. The CPU time is that of the callers and all three members.

    .venv/bin/python benchmarks/settings_cost.py
    .venv/bin/python benchmarks/settings_cost.py --blocking
    .venv/bin/python benchmarks/settings_cost.py --settings plain secret --callers 1 100
    .venv/bin/python benchmarks/settings_cost.py --settings both --against ../earlier-checkout/src
"""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
from collections import defaultdict
from functools import partial
from pathlib import Path
from statistics import mean, median

from harness import shop
from harness.report import machine, print_table, ratio_of_rounds, rounded, run_benchmark, warn_if_unoptimized
from harness.shop_runs import SETTINGS, Result, adopt_shared_members, measure, start_oarlock
from harness.systems import in_turn

CALLERS = {1: "1 caller", 32: "32 callers", 100: "100 callers"}


def compare(rounds: dict[str, list[dict[str, Result]]], base: str, others: list[str]) -> None:
    """Print the results of one system, and the ratios of the others to it."""
    for heading, field, unit in (("rate", "rate", "/s"), ("CPU time per call", "cpu", "µs")):
        rows, ratios = [], defaultdict(list)
        for load in rounds[base][0]:
            values = {name: [getattr(each[load], field) for each in rounds[name]] for name in rounds}
            cells = [ratio_of_rounds(values[name], values[base]) for name in others]
            rows.append([load, rounded(median(values[base]), unit), *cells])
            for name in others:
                ratios[name].append(median(values[name]) / median(values[base]))
        if others:
            rows.append(["mean", "", *(f"{mean(ratios[name]):.2f}" for name in others)])
        print_table([heading, base, *others], rows)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    add = parser.add_argument
    add("--settings", nargs="+", choices=SETTINGS, default=list(SETTINGS), help="default: all")
    add("--callers", nargs="+", type=int, choices=CALLERS, default=[1, 32], help="default: 1 32")
    add("--state", choices=shop.SHOPS, default="SQLite", help="default: SQLite")
    add("--blocking", action="store_true", help="call from threads, through oarlock.sync")
    add("--against", type=Path, help="the src directory of another release")
    add("--rounds", type=int, default=3, help="number of rounds (default: 3)")
    add("--seconds", type=float, default=1.5, help="longest duration of a load (default: 1.5)")
    add("--directory", type=Path, default="/var/tmp", help="a directory on a disk (default: /var/tmp)")
    parser.set_defaults(snapshots=False)
    options = parser.parse_args()
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    if options.against and not (options.against / "oarlock/__init__.py").exists():
        parser.error(f"{options.against} has no package oarlock: pass the src directory of a checkout")
    warn_if_unoptimized()
    adopt_shared_members()
    loads = [f"{call}, {CALLERS[count]}" for call in ("reads", "orders") for count in options.callers]
    systems = {}
    for name in options.settings:
        settings = json.dumps({**SETTINGS[name], "blocking": options.blocking})
        systems[name] = partial(start_oarlock, options.state, "follower", settings)
        if options.against:
            systems[f"{name}, other release"] = partial(systems[name], source=options.against.resolve())
    rounds = defaultdict(list)
    for number in range(options.rounds):
        for name in in_turn(list(systems), number):
            print(f"round {number + 1} of {options.rounds}: {name}", file=sys.stderr)
            rounds[name].append(asyncio.run(measure(systems[name], loads, options)))

    print(f"\n{machine()}; rounds: {options.rounds}")
    compare(rounds, options.settings[0], options.settings[1:])
    for name in options.settings if options.against else ():
        compare(rounds, f"{name}, other release", [name])


if __name__ == "__main__":
    run_benchmark(main)
