"""Sorts millions of items without holding the GIL for long, so that a worker thread can load a state."""

from collections.abc import Iterable
from heapq import merge
from itertools import islice
from typing import Any

_RUN_ITEMS = 16_384


def sorted_in_steps(items: Iterable[Any]) -> list[Any]:
    """Do the same as `sorted`, but let other threads run every few milliseconds."""
    left = iter(items)
    runs: list[list[Any]] = []
    while run := sorted(islice(left, _RUN_ITEMS)):
        if runs and not run[0] < runs[-1][-1]:  # Most items are stored in their order.
            runs[-1] += run
        else:
            runs.append(run)
    if len(runs) <= 1:
        return runs[0] if runs else []
    return list(merge(*runs))
