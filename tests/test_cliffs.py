"""What `benchmarks/cliffs.py` counts as a cliff."""

from collections import Counter

import pytest
from benchmarks.harness.cliff_search import REPEATS, Cost, search
from benchmarks.harness.sized_calls import KIB, MIB, sizes_up_to

SIZES = sizes_up_to(64 * MIB)


def proportional(size: int) -> Cost:
    return Cost(0.001 + 0.02 * size / MIB, 4 * size / MIB)


def skip_pause(seconds: float) -> None:
    pass


def test_a_cost_in_proportion_to_the_size_has_no_cliff() -> None:
    assert search(SIZES, proportional, skip_pause) == ({size: proportional(size) for size in SIZES}, {})


@pytest.mark.parametrize(("extra", "what"), [(Cost(0.01, 0), "CPU time"), (Cost(0, 32), "memory")])
def test_a_fixed_cost_above_some_size_is_a_cliff(extra: Cost, what: str) -> None:
    def cost_of(size: int) -> Cost:
        usual = proportional(size)
        return Cost(*map(sum, zip(usual, extra, strict=True))) if size > 16 * KIB else usual

    assert search(SIZES, cost_of, skip_pause)[1] == {32 * KIB: {what}}


def test_a_jump_that_does_not_show_every_time_is_no_cliff() -> None:
    measured = Counter[int]()

    def cost_of(size: int) -> Cost:
        measured[size] += 1
        return Cost(1.0, 500) if size == 4 * KIB and measured[size] <= REPEATS else proportional(size)

    assert search(SIZES, cost_of, skip_pause)[1] == {}


def test_a_disturbance_that_lasts_for_seconds_is_no_cliff() -> None:
    pauses: list[float] = []

    def cost_of(size: int) -> Cost:
        return Cost(1.0, 500) if size >= 4 * KIB and sum(pauses) < 2 else proportional(size)

    assert search(SIZES, cost_of, pauses.append)[1] == {}
