"""A deterministic simulator, which tests whole clusters: a seed determines everything that happens.

The simulated members run Oarlock's production code. The simulator replaces only their access to the outside:
the event loop, the network and the disk. Time is virtual, so nothing waits, and every run can be repeated
exactly.

- `plan`: what a seed determines
- `engine`: the simulated world, and the members in it
- `checks`: what must hold in every run
- `workloads`: what clients ask, and the models that know the right answers
- `accidents`: what misleads many members at once, such as volumes that are mounted late
- `simulation`: runs one plan with all of these
- `campaigns`: runs many seeds, stores the plans that fail, and simplifies them
- `machine_tests`: `storm`, which tests a user's own state machine
- `figures`: reproduces the figures about elections in the Raft dissertation
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from oarlock.sim.machine_tests.storm import Storm, StormFailed, storm

__all__ = ["Storm", "StormFailed", "storm"]


def __getattr__(name: str) -> object:
    """Import the public names on first use, because pytest always loads this package for its plugin."""
    if name not in __all__:
        raise AttributeError(f"module 'oarlock.sim' has no attribute {name!r}")
    from oarlock.sim.machine_tests import storm

    return getattr(storm, name)
