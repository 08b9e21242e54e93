"""A pytest plugin that remembers which seed has revealed each planted bug.

Any change of the code can shift the schedules of the simulator, and a search through other seeds is slow.
The test still passes then. `--rewrite` stores the seed that it has found, which makes it quick again.
"""

import json
from collections.abc import Callable, Iterable
from pathlib import Path

import pytest

from oarlock.host.unix import fcntl

STORED = Path(__file__).with_suffix(".json")

FindSeed = Callable[[Iterable[int], Callable[[int], bool]], int]


@pytest.fixture
def find_seed(request: pytest.FixtureRequest, rewrite: bool) -> FindSeed:
    """A function that returns one of the seeds that reveals the bug, and fails the test if there is none."""
    name = request.node.name

    def find(seeds: Iterable[int], reveals: Callable[[int], bool]) -> int:
        stored = _stored_seed(name)
        for seed in sorted(seeds, key=lambda seed: seed < stored):
            if reveals(seed):
                if rewrite and seed != stored:
                    _store(name, seed)
                return seed
        pytest.fail("no seed reveals the bug")

    return find


def _stored_seed(name: str) -> int:
    with STORED.open() as file:
        fcntl.flock(file, fcntl.LOCK_SH)  # Another worker may be storing its seed.
        return json.load(file).get(name, 0)


def _store(name: str, seed: int) -> None:
    with STORED.open("r+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        seeds = json.load(file) | {name: seed}
        file.seek(0)
        file.write(json.dumps(seeds, indent=1, sort_keys=True) + "\n")
        file.truncate()
