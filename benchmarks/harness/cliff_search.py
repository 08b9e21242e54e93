"""Measures each kind of call at each size, and looks for jumps. `cliffs.py` runs this in each interpreter.

Its arguments are groups of calls. It prints one line of JSON for each kind.
"""

import json
import os
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from .meters import cpu_seconds, peak_megabytes, reset_peak, resident_megabytes
from .sized_calls import GROUPS, MIB, Kind

FACTOR = 4.0
"""How much more twice the size may cost. Above 2, this allows for the processor's caches, and page faults."""
SLACK_SECONDS, SLACK_MEGABYTES = 0.001, 16.0
"""A step may cost this much in addition: handing a call to a thread, or growing the heap, is no cliff."""
PAGE_FAULT_SECONDS = 0.003
"""It may also cost this much for each MiB, because malloc takes a large block from the kernel every time."""
COPIES = 4
"""A call counts as needing this many times its size, because memory that was freed earlier hides its use."""
REPEATS = 4
"""How often a jump has to show again before it counts."""
PAUSE_SECONDS = 1.0
"""The first repeat follows at once, and the pause before each further one is longer by this much."""
_BATCH_SECONDS, _BATCH_BYTES = 0.01, 2 * MIB
"""A measurement ends once its calls have taken this much CPU time, or have carried this much data."""


class Cost(NamedTuple):
    """What a call costs the caller and the members.

    Attributes:
        seconds: The CPU time of all processes together.
        megabytes: The largest rise in the resident memory of a process.
    """

    seconds: float
    megabytes: float


def measure(kind: Kind, size: int) -> Cost:
    call, processes = kind.prepare(size), [os.getpid(), *kind.members]
    for pid in processes:
        reset_peak(pid)
    resident = {pid: resident_megabytes(pid) for pid in processes}
    began, seconds, calls = sum(map(cpu_seconds, processes)), 0.0, 0
    while seconds < _BATCH_SECONDS and calls * size < _BATCH_BYTES:
        batch = max(calls // 2, 1)  # Reading the clocks costs as much as a small call.
        for _ in range(batch):
            call()
        seconds, calls = sum(map(cpu_seconds, processes)) - began, calls + batch
    return Cost(seconds / calls, max(peak_megabytes(pid) - resident[pid] for pid in processes))


def jumps(smaller: int, before: Cost, after: Cost) -> set[str]:
    """Return what has grown out of proportion from the size `smaller` to the next one."""
    found = set()
    if after.seconds > FACTOR * before.seconds + SLACK_SECONDS + PAGE_FAULT_SECONDS * 2 * smaller / MIB:
        found.add("CPU time")
    if after.megabytes > FACTOR * max(before.megabytes, COPIES * smaller / MIB) + SLACK_MEGABYTES:
        found.add("memory")
    return found


def search(
    sizes: Sequence[int], cost_of: Callable[[int], Cost], sleep: Callable[[float], None]
) -> tuple[dict[int, Cost], dict[int, set[str]]]:
    """Return the cost of each size, and the sizes at which it jumps, with what jumps there.

    A snapshot, a garbage collection or a busy machine can make a measurement too high. So both sizes of a
    step that looks like a jump are measured again, and their lowest costs count. There are pauses between the
    repeats, because one such disturbance can last for dozens of measurements.
    """
    cost_of(sizes[0])  # The first call connects, and imports modules.
    costs = {size: cost_of(size) for size in sizes}
    for smaller, larger in pairwise(sizes):
        for repeat in range(REPEATS):
            if not jumps(smaller, costs[smaller], costs[larger]):
                break
            sleep(repeat * PAUSE_SECONDS)
            for size in (smaller, larger):
                costs[size] = Cost(*map(min, costs[size], cost_of(size)))
    steps = {larger: jumps(smaller, costs[smaller], costs[larger]) for smaller, larger in pairwise(sizes)}
    return costs, {size: found for size, found in steps.items() if found}


def main(groups: Sequence[str]) -> None:
    for group in groups:
        with tempfile.TemporaryDirectory(prefix="oarlock-cliffs-") as directory:
            for kind in GROUPS[group](Path(directory)):
                costs, cliffs = search(kind.sizes, partial(measure, kind), time.sleep)
                steps = [[size, *cost, sorted(cliffs.get(size, ()))] for size, cost in costs.items()]
                print(json.dumps([kind.name, steps]), flush=True)


if __name__ == "__main__":
    main(sys.argv[1:])
