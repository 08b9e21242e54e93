"""Simulates remote clients and the recipes under faults.

python -m tests.remote.simulate --first 1 --count 1000
python -m tests.remote.simulate --first 17 --count 1 --log
"""

from __future__ import annotations

import argparse
import logging
import sys
import time

from oarlock.sim.campaigns.worker import run_plan
from oarlock.sim.workloads.recipes.workload import plan_of


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--first", type=int, default=1)
    parser.add_argument("--count", type=int, default=1000)
    parser.add_argument("--log", action="store_true", help="print the end of the event log of failed seeds")
    options = parser.parse_args()
    logging.disable()
    failed = answered = 0
    for seed in range(options.first, options.first + options.count):
        outcome = run_plan(plan_of(seed))
        answered += outcome.report.answered if outcome.report else 0
        if not outcome.passed:
            failed += 1
            print(
                *(outcome.lines if options.log else ()),
                f"seed {seed}: {outcome.failure}",
                sep="\n",
                flush=True,
            )
    seconds = time.process_time() / options.count
    print(f"{options.count} seeds, {failed} failed, {answered} operations, {seconds:.2f} s of CPU per seed")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
