"""Double the size of arguments and results from 64 bytes to their limit, and fail if a call's cost jumps.

It measures the Oarlock that is installed for an interpreter. Another release only serves for comparison::

    .venv/bin/python benchmarks/cliffs.py [GROUP ...] [--python PATH] [--previous PATH]

The exit code is 1 if there is a cliff, and 2 if the measurement fails. `harness/cliff_search.py` defines a
cliff, and `harness/sized_calls.py` has the calls.
"""

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from harness.report import machine, print_table, rounded

GROUPS = ("embedded", "remote", "named", "etcd")
SHOWN_SIZES = (64, 32 << 10, 1 << 20)
"""The table has these sizes, and the largest one of each kind."""
SECONDS_MAX = 1200
"""After this time, a measurement counts as hanging."""


class Step(NamedTuple):
    """The cost of a call of one size, and what has jumped since the size before."""

    size: int
    seconds: float
    megabytes: float
    jumps: list[str]


def measure(python: str, groups: Sequence[str]) -> dict[str, list[Step]] | None:
    """Return the steps of each kind of call; None if the measurement has failed, and has printed why."""
    # A virtual environment's interpreter is a symbolic link, which must not be resolved.
    command = [os.path.abspath(shutil.which(python) or python), "-m", "harness.cliff_search", *groups]
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    try:
        process = subprocess.Popen(
            command, cwd=Path(__file__).parent, env=environment, stdout=subprocess.PIPE, process_group=0
        )
    except OSError as error:
        print(f"{python}: {error.strerror}", file=sys.stderr)
        return None
    with process:
        try:
            output, _ = process.communicate(timeout=SECONDS_MAX)
        except subprocess.TimeoutExpired:
            print(f"{python}: the measurement has not ended within {SECONDS_MAX} s", file=sys.stderr)
            return None
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)  # The group includes the members.
    if process.returncode:
        return None
    kinds = map(json.loads, output.splitlines())
    return {name: [Step(*each) for each in steps] for name, steps in kinds}


def size_text(size: int) -> str:
    for unit, shift in (("MiB", 20), ("KiB", 10)):
        if size >> shift:
            return f"{round(size / (1 << shift), 1):g} {unit}"
    return f"{size} B"


def row(name: str, steps: list[Step], previous: list[Step]) -> list[str]:
    before = {step.size: step.seconds for step in previous}

    def time_text(step: Step) -> str:
        ratio = f" ({rounded(step.seconds / before[step.size])})" if step.size in before else ""
        return rounded(step.seconds * 1000) + ratio

    times = [time_text(step) for step in steps if step.size in SHOWN_SIZES or step is steps[-1]]
    memory = f"{steps[-1].megabytes:.0f}" + (f" (was {previous[-1].megabytes:.0f})" if previous else "")
    factor, size = max((after.seconds / step.seconds, after.size) for step, after in pairwise(steps))
    return [name, *times, size_text(steps[-1].size), memory, f"{factor:.1f} at {size_text(size)}"]


def cliffs(kinds: dict[str, list[Step]]) -> Iterator[str]:
    def cost_text(step: Step) -> str:
        return f"{size_text(step.size)} takes {rounded(step.seconds * 1000)} ms and {step.megabytes:.0f} MiB"

    for name, steps in kinds.items():
        for before, after in pairwise(steps):
            if after.jumps:
                what = " and ".join(after.jumps)
                yield f"A cliff in {what}: {name}: {cost_text(before)}, but {cost_text(after)}"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("groups", nargs="*", metavar="GROUP", help=f"{', '.join(GROUPS)}; by default, all")
    parser.add_argument("--python", metavar="PATH", default=sys.executable, help="the interpreter to judge")
    parser.add_argument("--previous", metavar="PATH", help="an interpreter with the previous release")
    options = parser.parse_args()
    if unknown := [each for each in options.groups if each not in GROUPS]:
        parser.error(f"there is no group {unknown[0]!r}: choose from {', '.join(GROUPS)}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the members are killed, too
    print(machine(), flush=True)
    if (kinds := measure(options.python, options.groups or GROUPS)) is None:
        return 2
    previous = measure(options.previous, options.groups or GROUPS) if options.previous else {}
    if previous is None:
        print("The previous release could not be measured.")
    print("Milliseconds of CPU time for one call, in the caller and the members together.")
    if previous:
        print("In parentheses: the ratio to the previous release.")
    titles = [
        "call",
        *map(size_text, SHOWN_SIZES),
        "largest",
        "its size",
        "its MiB of memory",
        "steepest step",
    ]
    print_table(titles, [row(name, steps, (previous or {}).get(name, [])) for name, steps in kinds.items()])
    found = list(cliffs(kinds))
    print("", *found or ["There are no cliffs."], sep="\n")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
