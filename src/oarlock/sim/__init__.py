"""A deterministic simulator for whole clusters: a seed determines everything that happens.

Simulated members run Oarlock's production code; only the event loop, network and disk are replaced. Time is
virtual, so nothing blocks, and every run is exactly reproducible.

- `plan`: the parameters and fault schedule of a run, derived from a seed
- `engine`: the simulated world and its members
- `checks`: the invariants that every run must satisfy
- `workloads`: client requests, and reference models to check the responses
- `accidents`: correlated failures, such as volumes that are mounted late
- `simulation`: runs one simulation, using the engine, the checks and a workload
- `campaigns`: runs many seeds, and saves and minimizes the fault schedules that fail
- `machine_tests`: the function `storm`, which tests a user's own state machine under faults
- `figures`: reproduces the election figures of the Raft dissertation
"""

from typing import TYPE_CHECKING

from oarlock._exports import export_lazily

if TYPE_CHECKING:
    from oarlock.sim.machine_tests.storm import Storm, StormFailed, storm
else:
    export_lazily(
        __name__,
        {
            ".machine_tests.storm": "Storm StormFailed storm",
        },
    )

__all__ = ["Storm", "StormFailed", "storm"]
