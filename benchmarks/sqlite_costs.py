"""Measure the CPU time of SQL's date functions in a command, and of a burst of small inserts.

A scan is one DELETE in a direct call of a command, and is compared with plain SQLite. A burst is one `gather`
at a follower, with all three members in one process. With `--against`, other interpreters take turns with
this one, each with the Oarlock that it has installed.

    .venv/bin/python benchmarks/sqlite_costs.py
    .venv/bin/python benchmarks/sqlite_costs.py --inserts 19000 --against ../earlier-checkout/.venv/bin/python
"""

import argparse
import json
import subprocess
import sys
from contextlib import closing
from statistics import median

from harness import sqlite_costs_round
from harness.report import (
    MISSING,
    machine,
    print_table,
    ratio_of_rounds,
    rounded,
    run_benchmark,
    warn_if_unoptimized,
)
from harness.systems import executable, in_turn

from oarlock.server.processes import HOST, PortReservation

Round = dict[str, dict[str, float]]


def measure(python: str, inserts: int) -> Round:
    with closing(PortReservation()) as ports:
        urls = [f"http://{HOST}:{ports.take()}" for _ in range(3)]
        command = [python, "-I", sqlite_costs_round.__file__, str(inserts), *urls]
        process = subprocess.run(command, stdout=subprocess.PIPE, check=False)
    if process.returncode:
        sys.exit(f"benchmark: the round has failed in {python}, which needs Oarlock 0.7 or later")
    return dict(json.loads(process.stdout))


def scan_cell(rounds: list[Round], condition: str) -> str:
    if condition not in rounds[0]["command"]:
        return MISSING
    ours, plain = (median(each[where][condition] for each in rounds) for where in ("command", "plain"))
    return f"{rounded(ours, 'ns')}, {rounded(ours / plain, 'times')}"


def report(rounds: dict[str, list[Round]], inserts: int) -> None:
    print_table(
        ["CPU time per row, and over plain SQLite", *rounds],
        (
            [name, *(scan_cell(each, name) for each in rounds.values())]
            for name in sqlite_costs_round.CONDITIONS
        ),
    )
    cpu, failed = (
        [[each["burst"][field] for each in own] for own in rounds.values()] for field in ("cpu", "failed")
    )
    rows = [
        ["CPU time per insert", *(rounded(median(each), "µs") for each in cpu)],
        ["failed in the worst round", *(f"{max(each):,}" for each in failed)],
    ]
    if len(cpu) > 1:
        rows.append(["our CPU time over theirs", "", *(ratio_of_rounds(cpu[0], each) for each in cpu[1:])])
    print_table([f"{inserts:,} gathered inserts", *rounds], rows)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    add = parser.add_argument
    add("--against", nargs="+", type=executable, default=[], metavar="PYTHON", help="other interpreters")
    add("--inserts", type=int, default=10_000, help="size of the burst (default: 10000)")
    add("--rounds", type=int, default=3, help="number of rounds (default: 3)")
    options = parser.parse_args()
    if options.rounds < 1 or options.inserts < 1:
        parser.error("--rounds and --inserts must be positive")
    warn_if_unoptimized()
    pythons = {"this interpreter": sys.executable} | {str(each): str(each) for each in options.against}
    rounds: dict[str, list[Round]] = {name: [] for name in pythons}
    for number in range(options.rounds):
        for name in in_turn(list(pythons), number):
            print(f"round {number + 1} of {options.rounds}: {name}", file=sys.stderr)
            rounds[name].append(measure(pythons[name], options.inserts))

    print(f"\n{machine()}; rounds: {options.rounds}")
    report(rounds, options.inserts)


if __name__ == "__main__":
    run_benchmark(main)
