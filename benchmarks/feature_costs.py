"""Measure each feature through each interface, to find one that costs more than its calls explain.

One caller at the leader uses a feature in a loop. A value is a list of one row, or of 500. Each figure is a
multiple of the plain command with the same value and interface, except for those of commands and queries.

A lock takes two commands. A queue's item takes three, to put, take and acknowledge it. A watch takes a
command, and a query for the new result.

    .venv/bin/python benchmarks/feature_costs.py
    .venv/bin/python benchmarks/feature_costs.py --states objects --interfaces shared --features queue watch
"""

import argparse
import asyncio

from harness import interleaving, members
from harness.interleaving import CPU_TIME, RATE, Load, Slice, System, total
from harness.report import machine, print_table, ratio, rounded, run_benchmark, warn_if_unoptimized

STATES, SIZES = ["objects", "SQLite"], [1, 500]
PLAIN, FEATURES = ["command", "query"], ["session_command", "lock", "queue", "watch"]
INTERFACES = {"local": "secret", "shared": "secret+shared", "remote": "secret+shared"}
"""The settings of the members. The client of a shared member is in another process, like a remote one."""


def systems_of(state: str, interface: str) -> dict[str, System]:
    program = ["harness/feature_member.py", state, "remote" if interface == "remote" else "in-process"]
    systems = {}
    for style, more in (("asyncio", ""), ("blocking", "+blocking")):
        name = f"{state}, {interface}, {style}"
        systems |= members.oarlock_systems(name, program, INTERFACES[interface] + more, [])
    return systems


def measure(state: str, interface: str, options: argparse.Namespace) -> dict[str, dict[str, Slice]]:
    """Return the totals of each feature, by the title of their row."""
    loads = {
        f"{feature} {size}": Load(1, f"{feature} {size}")
        for size in SIZES
        for feature in [*PLAIN, *options.features]
        if (feature, state) != ("queue", "SQLite") and (feature, size) != ("lock", SIZES[-1])
    }
    systems = systems_of(state, interface)
    results = asyncio.run(interleaving.compare(systems, loads, options))
    rows: dict[str, dict[str, Slice]] = {}
    for title, slices in results.items():
        feature, size = title.split()
        for name in systems:
            rows.setdefault(f"{name}, {size}", {})[feature] = total(slices[name])
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--states", nargs="+", choices=STATES, default=STATES, help="default: both")
    parser.add_argument(
        "--interfaces", nargs="+", choices=INTERFACES, default=INTERFACES, help="default: all"
    )
    parser.add_argument("--features", nargs="+", choices=FEATURES, default=FEATURES, help="default: all")
    interleaving.add_arguments(parser)
    parser.set_defaults(rounds=1, slices=3)
    options = parser.parse_args()
    warn_if_unoptimized()
    rows = {}
    for state in options.states:
        for interface in options.interfaces:
            rows |= measure(state, interface, options)
    print(f"\n{machine()}")
    for heading, value in (("time", lambda each: 1e6 / RATE.of(each)), ("CPU time", CPU_TIME.of)):
        lines = []
        for title, totals in rows.items():
            costs = {feature: value(each) for feature, each in totals.items()}
            ratios = [ratio(costs.get(feature), costs["command"]) for feature in options.features]
            lines.append([title, *(rounded(costs[feature], "µs") for feature in PLAIN), *ratios])
        print_table([heading, *PLAIN, *options.features], lines)


if __name__ == "__main__":
    run_benchmark(main)
