"""Every run of the tests tries the same forty seeds, so that none fails by chance. Campaigns try new ones."""

from __future__ import annotations

import logging
import os
from collections.abc import Iterator
from itertools import count, islice

import pytest

from oarlock.sim.campaigns.worker import run_plan
from oarlock.sim.plan import draw

SEEDS = 40
PARTS = 4
"""Number of parts, so that several cores share the work."""
SAFETY_SECONDS = 4.0
"""Longest safety phase of the seeds that are run here; campaigns cover the others."""
FIRST = "OARLOCK_SIM_FIRST_SEED"
"""Environment variable with the first seed, to try other ones."""


@pytest.fixture(autouse=True)
def quiet() -> Iterator[None]:
    """Disable logging, because members that lose their disks report many errors."""
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


def first_seed() -> int:
    return int(os.environ.get(FIRST, 1_000_000))


@pytest.mark.parametrize("part", range(PARTS))
def test_the_seeds_pass(part: int) -> None:
    first = first_seed()
    undecided: list[int] = []
    short = (plan for plan in map(draw, count(first)) if plan.parameters.safety_seconds <= SAFETY_SECONDS)
    for plan in islice(short, part, SEEDS, PARTS):
        seed = plan.seed
        outcome = run_plan(plan)
        if outcome.undecided:
            undecided.append(seed)
            continue
        if not outcome.passed:
            tail = "\n".join(outcome.lines[-30:])
            pytest.fail(f"{outcome.failure}\n{tail}\n\noarlock sim replay {seed} --log", pytrace=False)
    assert len(undecided) <= 1, f"too hard to judge: seeds {undecided}; oarlock sim replay {undecided[0]}"
