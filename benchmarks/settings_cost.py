"""Measure what `secret=`, `shared=True` and blocking calls cost the shop of `against_postgres.py`.

The callers are at a follower. The first of the settings is the base of the ratios. With `--checkout`, each of
them is also compared with itself in that checkout. The CPU time is that of the callers and all three members.

    .venv/bin/python benchmarks/settings_cost.py
    .venv/bin/python benchmarks/settings_cost.py --settings plain secret --callers 1 100
    .venv/bin/python benchmarks/settings_cost.py --settings shared+blocking --checkout ../before
"""

import argparse
import asyncio

from harness import interleaving, members, shop
from harness.interleaving import Load
from harness.report import run_benchmark, warn_if_unoptimized

CALLS = [shop.READ, shop.ORDER]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--callers", nargs="+", type=int, default=[1, 32], help="default: 1 32")
    parser.add_argument("--calls", nargs="+", choices=CALLS, default=CALLS, help="default: both")
    parser.add_argument("--state", choices=shop.SHOPS, default="SQLite", help="default: SQLite")
    members.add_arguments(parser, ["plain", "secret", "shared", "blocking", "shared+blocking"])
    interleaving.add_arguments(parser)
    options = parser.parse_args()
    if min(options.callers) < 1:
        parser.error("--callers must be positive")
    warn_if_unoptimized()
    loads = {
        f"{call}s, {callers} caller{'s' * (callers > 1)}": Load(callers, call, at_leader=False)
        for call in options.calls
        for callers in options.callers
    }
    systems, pairs = {}, [(name, options.settings[0]) for name in options.settings[1:]]
    for name in options.settings:
        ours = members.oarlock_systems(name, ["harness/shop.py", options.state], name, options.checkout)
        pairs += [(name, other) for other in ours if other != name]
        systems |= ours
    interleaving.show(asyncio.run(interleaving.compare(systems, loads, options)), pairs, options)


if __name__ == "__main__":
    run_benchmark(main)
