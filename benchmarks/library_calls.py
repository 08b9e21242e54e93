"""Compare the library with hashicorp/raft and PySyncObj: a state machine in three processes, over TCP.

Concurrent callers increment a counter in a loop, or place orders, which every member decodes and stores.
Oarlock and hashicorp/raft fsync each command on a majority before they respond, whereas PySyncObj keeps its
log in memory. Each peer runs with its default settings and with tuned ones, and the fastest result counts.
The floor does the I/O of a lone call, and nothing else. The first run builds library_member.go from Debian's
packages.

    .venv/bin/python benchmarks/library_calls.py
    .venv/bin/python benchmarks/library_calls.py --pysyncobj --no-hashicorp
    .venv/bin/python benchmarks/library_calls.py --load pydantic --callers 100 1000 --seconds 1
    .venv/bin/python benchmarks/library_calls.py --callers 1 --roles leader follower --checkout ../before
"""

import argparse
import asyncio
import importlib.util
import sys
from functools import partial

from harness import interleaving, members, peers
from harness.interleaving import RATE, Load, Results, System, total
from harness.report import run_benchmark, warn_if_unoptimized
from harness.systems import executable

MEMBER = "library_member.py"
FLOOR, HASHICORP, BATCHING = "floor", "hashicorp/raft", "hashicorp/raft, large batches"
PYSYNCOBJ = {
    "PySyncObj": "pysyncobj",
    "PySyncObj, no batches": "pysyncobj-unbatched",
    "PySyncObj, every 1 ms": "pysyncobj-1ms",
    "PySyncObj, every 0.1 ms": "pysyncobj-0.1ms",
}
FASTEST = {"fastest hashicorp/raft": (HASHICORP, BATCHING), "fastest PySyncObj": tuple(PYSYNCOBJ)}
"""The programs of each peer, which differ in their settings."""


def peer_systems(options: argparse.Namespace) -> dict[str, System]:
    commands = {}
    if not options.no_hashicorp:
        member = str(options.hashicorp or peers.hashicorp_raft())
        commands[HASHICORP] = member, "default", options.load
        commands[BATCHING] = member, "batching", options.load
    if options.pysyncobj:
        member = str(members.BENCHMARKS / MEMBER)
        commands |= {name: (sys.executable, member, variant) for name, variant in PYSYNCOBJ.items()}
    # The followers of hashicorp/raft do not forward commands.
    systems = {
        name: System(partial(members.start, command), lambda load: load.at_leader)
        for name, command in commands.items()
    }
    return systems if options.no_floor else systems | {FLOOR: members.floor()}


def add_fastest(results: Results) -> None:
    """Add the slices of each peer's fastest program under a name of their own."""
    for slices in results.values():
        for title, names in FASTEST.items():
            measured = [slices[name] for name in names if slices.get(name)]
            slices[title] = max(measured, key=lambda each: RATE.of(total(each)), default=[])


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add(
        "--load",
        choices=("counter", "dataclass", "pydantic", "growing"),
        default="counter",
        help="increment a counter (default), or place orders that have this kind of class; "
        "growing keeps every Pydantic order",
    )
    add("--callers", type=int, nargs="+", default=[1, 100, 1000], help="default: 1 100 1000")
    add("--roles", nargs="+", choices=["leader", "follower"], default=["leader"], help="default: leader")
    add("--snapshots", action="store_true", help="prolong concurrent loads until each member has a snapshot")
    add("--hashicorp", type=executable, help="the executable of library_member.go (default: build it)")
    add("--no-hashicorp", action="store_true", help="do not measure hashicorp/raft")
    add("--no-floor", action="store_true", help="do not measure the floor")
    add("--uvloop", action="store_true", help="run Oarlock on uvloop")
    add("--pysyncobj", action="store_true", help="also measure PySyncObj, which keeps its log in memory")
    members.add_arguments(parser, ["secret"])
    interleaving.add_arguments(parser)
    options = parser.parse_args()
    if min(options.callers) < 1:
        parser.error("--callers must be positive")
    if options.pysyncobj and options.load != "counter":
        parser.error("--pysyncobj needs --load counter")
    if options.load == "growing" and not options.no_hashicorp:
        parser.error("--load growing needs --no-hashicorp")
    if options.pysyncobj and not importlib.util.find_spec("pysyncobj"):
        parser.error(f"PySyncObj is not installed: {sys.executable} -m pip install pysyncobj")
    warn_if_unoptimized()
    # A single caller would take minutes to cause a snapshot.
    loads = {
        f"{callers:,} at the {role}": Load(
            callers, "add", role == "leader", options.snapshots and callers > 1
        )
        for callers in options.callers
        for role in options.roles
    }
    program = [MEMBER, "uvloop" if options.uvloop else "asyncio", options.load]
    systems, pairs = {}, []
    for name in options.settings:
        ours = members.oarlock_systems(name, program, name, options.checkout, snapshots=options.snapshots)
        pairs += [(name, other) for other in [*ours, FLOOR, *FASTEST] if other != name]
        systems |= ours
    results = asyncio.run(interleaving.compare(systems | peer_systems(options), loads, options))
    add_fastest(results)
    print(f"\nload: {options.load}")
    interleaving.show(results, pairs, options)


if __name__ == "__main__":
    run_benchmark(main)
