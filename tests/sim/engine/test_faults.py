"""Faults of a plan that overlap each other."""

import pytest

from oarlock.sim.engine.event_log import EventLog
from oarlock.sim.plan import LEADER, Fault, Parameters, Plan
from oarlock.sim.simulation import Simulation


def losses(*faults: Fault) -> list[float]:
    """Return the share of packets that links lose, halfway through each second of a run with these faults."""
    plan = Plan(seed=1, parameters=Parameters(safety_seconds=5.0, clients=1), faults=faults)
    simulation, found = Simulation(plan), list[float]()
    began = simulation._safety

    def look_on(cluster: object) -> None:
        for number in range(5):
            simulation.world.at(number + 0.5, lambda: found.append(simulation.cluster.network.quality.loss))
        began(simulation.cluster)

    simulation._safety = look_on  # type: ignore[method-assign]
    assert simulation.run().passed
    return found


@pytest.mark.slow
def test_lossy_links_recover_when_the_last_of_two_overlapping_faults_ends() -> None:
    one = Fault(1.0, "lossy", (), 2.0, 0.2)
    other = Fault(2.0, "lossy", (), 2.0, 0.4)
    assert losses(one, other) == [0.0, 0.1, 0.2, 0.2, 0.0]


def test_the_log_names_no_target_for_a_fault_without_one() -> None:
    # There is no leader yet at the very beginning.
    faults = (Fault(0.001, "slow_disk", (LEADER,), 0.5, 0.5), Fault(0.002, "lossy", (), 0.5, 0.1))
    log = EventLog()
    plan = Plan(seed=1, parameters=Parameters(safety_seconds=1.0, clients=1), faults=faults)
    assert Simulation(plan, log=log).run().passed
    slow, lossy = [line for line in log.lines() if " fault " in line and " for " in line]
    assert "slow_disk nobody for" in slow
    assert "lossy all links for" in lossy
