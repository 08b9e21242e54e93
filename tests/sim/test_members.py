"""Simulations with members that add themselves, that leave, and that have no disk."""

import pytest

from oarlock.node.self_adding import has_added_itself
from oarlock.sim.plan import LEADER, NEWCOMER, Fault, Parameters, Plan, draw
from oarlock.sim.simulation import Simulation
from tests.sim.planting import quiet


def test_only_every_fourth_seed_draws_them() -> None:
    for seed in range(48):
        assert any(fault.kind == "add_self" for fault in draw(seed).faults) == (seed % 4 == 3)
    plans = [draw(seed) for seed in range(3, 48, 4)]
    assert any(plan.parameters.without_disk for plan in plans)
    assert {plan.parameters.all_add_self for plan in plans} == {False, True}
    assert any(fault.kind == "leave" for plan in plans for fault in plan.faults)
    assert any(fault.targets == (NEWCOMER,) for plan in plans for fault in plan.faults)


@pytest.mark.slow
def test_a_learner_replaces_the_leader_that_leaves_and_members_without_a_disk_return() -> None:
    parameters = Parameters(
        workload="sessions",
        clients=1,
        think_seconds=0.3,
        election_timeout=0.3,
        safety_seconds=5.0,
        max_voters=3,
        without_disk=(1, 2, 3, 4, 5, 6),
    )
    faults = (
        Fault(1.0, "add_self", ("n1",), amount=0.1),
        Fault(1.5, "kill", ("n2",), 0.1, 0.4),
        Fault(2.5, "kill", (NEWCOMER,), 0.1, 0.4),
        Fault(4.0, "leave", (LEADER,)),
    )
    seen = []

    class Recording(Simulation):
        def _verdict(self, cluster) -> None:
            seen.append(cluster.configuration())
            super()._verdict(cluster)

    with quiet():
        report = Recording(Plan(seed=1, parameters=parameters, faults=faults)).run()
    assert report.passed, report.failure
    (configuration,) = seen
    assert sorted(map(has_added_itself, configuration.voters)) == [False, False, True]
    assert 2 in configuration.removed
    assert any(map(has_added_itself, configuration.removed))
