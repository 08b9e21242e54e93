"""The simulator pauses members that tolerate it, and notices both too little and too much patience."""

from itertools import islice

import pytest

from oarlock.raft import pauses
from oarlock.sim.engine.transport import SimTransport
from oarlock.sim.plan import Parameters, Plan, draw
from oarlock.sim.simulation import Simulation
from tests.sim.planting import quiet

pytestmark = pytest.mark.slow


def failures(**more):
    parameters = Parameters(workload="sessions", clients=1, safety_seconds=1, pause_tolerance=6, **more)
    for seed in range(20):
        with quiet():
            report = Simulation(Plan(seed=seed, parameters=parameters)).run()
        yield report.failure


def test_seeds_draw_the_tolerance_with_and_without_lease_reads():
    drawn = [draw(seed).parameters for seed in range(100)]
    assert {each.lease_reads for each in drawn if each.pause_tolerance} == {False, True}


@pytest.mark.parametrize("lease_reads", [False, True])
def test_pauses_cause_no_election(lease_reads):
    assert list(islice(failures(lease_reads=lease_reads), 2)) == [None, None]


@pytest.mark.parametrize(
    ("owner", "name", "bug", "text"),
    [
        (pauses, "peer_paused", lambda *_: None, "caused an election"),
        (pauses, "was_paused", lambda *_: None, "caused an election"),
        (SimTransport, "probe", lambda *_: True, "is cut off, but still has followers"),
    ],
)
def test_a_planted_bug_is_found(monkeypatch, owner, name, bug, text):
    monkeypatch.setattr(owner, name, bug)
    assert text in next(filter(None, failures()))
