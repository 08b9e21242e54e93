"""Plans that always fail, and one that never ends, without a planted bug."""

from oarlock.sim.plan import Fault, LinkQuality, Parameters, Plan

HOPELESS = Plan(
    seed=7,
    parameters=Parameters(
        members=3,
        clients=2,
        keys=2,
        think_seconds=0.5,
        safety_seconds=2.0,
        link=LinkQuality(latency=2.0),  # a vote takes longer than an election timeout
    ),
    faults=(
        Fault(0.5, "slow_disk", ("n1",), 0.5, 0.5),
        Fault(1.0, "isolate", ("n1", "n3"), 0.25, 0.0),
    ),
)
"""No leader can be elected, so the liveness phase fails, and soon, because little happens."""

QUIET = Plan(seed=1, parameters=Parameters(clients=1, keys=1, safety_seconds=1.0, think_seconds=0.2))
"""Passes almost immediately."""

ENDLESS = Plan(seed=1, parameters=Parameters(clients=2, safety_seconds=50_000.0))
"""Takes hours of real time."""
