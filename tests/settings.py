"""Environment variables that turn the deterministic test run into a longer or stricter one.

- `NIGHTLY=1`: randomized tests run more seeds and rounds. Members start as in production (`fork_server`),
  background clients never slow down (`pace`), and tests run in all shared `setups`.
- `SEED=n`: randomized tests use new seeds, starting at n, and Hypothesis draws new examples.
- `RELEASE=1`: the trials of `tests/systems` are longer (`.ci/run release`).
- `TIMED=1`: time limits that depend on the machine are enforced (`make timings`).
- `CI`: a failed download fails the test instead of skipping it.
"""

from __future__ import annotations

import os
from typing import NoReturn, TypeVar

import pytest

T = TypeVar("T")

NIGHTLY = bool(os.environ.get("NIGHTLY"))
RELEASE = bool(os.environ.get("RELEASE"))
TIMED = bool(os.environ.get("TIMED"))
SEED = int(os.environ["SEED"]) if os.environ.get("SEED") else None


def scaled(usual: T, *, nightly: T) -> T:
    """Choose the amount of work for this run, such as a number of seeds."""
    return nightly if NIGHTLY else usual


def seed_or(fixed: int) -> int:
    """Return `SEED` if it is set, otherwise the test's fixed seed."""
    return fixed if SEED is None else SEED


def download_failed(reason: str) -> NoReturn:
    """Skip the current test, or fail it in CI."""
    if os.environ.get("CI"):
        pytest.fail(reason, pytrace=False)
    pytest.skip(reason)
