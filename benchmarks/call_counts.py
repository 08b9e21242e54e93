"""Count the Python calls of a named queue's operations, in a blocking client and in a ready member.

The cluster has one member, and the client makes one call at a time. The counts include all threads and the
standard library, but not the work of timers, so they hardly depend on the machine or its load. The CPU time
is measured without counting.

    .venv/bin/python benchmarks/call_counts.py
    .venv/bin/python benchmarks/call_counts.py --previous ../before/.venv/bin/python --rounds 5
    .venv/bin/python benchmarks/call_counts.py --operations 0 --list put    # the calls by function
"""

import argparse
import json
import subprocess
import sys
from pathlib import Path
from statistics import median
from typing import Any

from harness.report import machine, print_table, ratio, ratio_of_rounds, rounded

PROGRAM = Path(__file__).parent / "harness/counted_calls.py"
LOADS = {
    "put": "`put`",
    "job": "take and acknowledge, with a `Job`",
    "consumer": "the same with a `Consumer`",
    "consumer-ack": "the same with `take(ack=...)`",
}
SIDES = ("client", "member")
TODAY, PREVIOUS = "today", "previous"

Rounds = dict[str, list[Any]]
"""What the program has printed in each round, by version."""


def measure(python: str, operations: int) -> Any:
    command = [python, "-P", str(PROGRAM), "measure", json.dumps([operations])]
    return json.loads(subprocess.check_output(command))


def calls_of(rounds: list[Any], load: str, side: str) -> dict[str, float]:
    """Return the calls per operation by function, from the round with the fewest."""
    return min((each[load][side]["calls"] for each in rounds), key=lambda calls: sum(calls.values()))


def show_totals(results: Rounds) -> None:
    rows = []
    for load, title in LOADS.items():
        for side in SIDES:
            totals = [sum(calls_of(rounds, load, side).values()) for rounds in results.values()]
            compared = [ratio(*totals)] if PREVIOUS in results else []
            rows.append([f"{title}: {side}", *(f"{total:.0f}" for total in totals), *compared])
    print_table(["Python calls", *results, *["ratio"] * (PREVIOUS in results)], rows)


def show_cpu_times(results: Rounds) -> None:
    rows = []
    for load, title in LOADS.items():
        for side in SIDES:
            times = [[each[load][side]["cpu"] for each in rounds] for rounds in results.values()]
            compared = [ratio_of_rounds(*times)] if PREVIOUS in results else []
            rows.append([f"{title}: {side}", *(rounded(median(each), "µs") for each in times), *compared])
    print_table(["CPU time", *results, *["ratio"] * (PREVIOUS in results)], rows)


def show_functions(results: Rounds, load: str, side: str) -> None:
    columns = [calls_of(rounds, load, side) for rounds in results.values()]
    functions = sorted(set().union(*columns))
    rows = [[function, *(f"{column.get(function, 0):g}" for column in columns)] for function in functions]
    print_table([f"{LOADS[load]}: {side}", *results], rows)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--previous", metavar="PYTHON", help="also measure the release that this interpreter has installed")
    add("--rounds", type=int, default=1, help="number of rounds (default: 1)")
    add("--operations", type=int, default=100, help="how many to time for each load (default: 100)")
    add("--list", nargs="+", choices=LOADS, default=[], help="list the calls of these loads by function")
    options = parser.parse_args()
    if options.rounds < 1 or options.operations < 0:
        parser.error("--rounds must be positive, and --operations must not be negative")
    pythons = {TODAY: sys.executable} | ({PREVIOUS: options.previous} if options.previous else {})
    results: Rounds = {name: [] for name in pythons}
    for _ in range(options.rounds):
        for name, python in pythons.items():
            results[name].append(measure(python, options.operations))
    print(f"{machine()}; rounds: {options.rounds}")
    for load in options.list:
        for side in SIDES:
            show_functions(results, load, side)
    show_totals(results)
    if options.operations:
        show_cpu_times(results)


if __name__ == "__main__":
    try:
        main()
    except (subprocess.SubprocessError, OSError) as error:
        sys.exit(f"benchmark: {error}")
