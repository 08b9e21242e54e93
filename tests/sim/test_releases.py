"""Clusters whose members run the previous release and this one in turn, under every fault."""

import logging
from collections.abc import Iterator
from itertools import count, islice
from pathlib import Path

import msgspec
import pytest

from oarlock.server.kv import Store
from oarlock.sim.campaigns.worker import run_plan
from oarlock.sim.checks import machines
from oarlock.sim.engine import cluster
from oarlock.sim.engine.event_log import EventLog
from oarlock.sim.engine.faults import _LAST_RECORD_BELOW
from oarlock.sim.plan import Plan, draw
from oarlock.sim.simulation import Simulation
from tests.older_release import PEER_RELEASES, extract
from tests.settings import scaled, seed_or
from tests.sim.releases.member import MixedMember
from tests.sim.releases.package import before, install, uninstall
from tests.sim.releases.translation import View, equal
from tests.sim.test_seeds import SAFETY_SECONDS

pytestmark = pytest.mark.peers

FIRST_SEED = 1_000_000
SEEDS = scaled(1, nightly=20)
"""Number of seeds for each state machine."""


@pytest.fixture(scope="module", params=PEER_RELEASES)
def earlier(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Make the previous release importable."""
    directory = tmp_path_factory.mktemp("release")
    install(extract(directory, request.param), directory)
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)
    uninstall(directory)


@pytest.fixture
def mixed(earlier: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let each process of a simulated member run either release."""
    monkeypatch.setattr(cluster, "SimMember", MixedMember)
    monkeypatch.setattr(machines, "_equal", equal)


def without_accident(plan: Plan) -> Plan:
    """Leave out the accident, the large command, and bit rot in the last record of a log.

    The checkers expect this release's response to them.
    """
    faults = tuple(each for each in plan.faults if each.kind != "rot" or each.amount >= _LAST_RECORD_BELOW)
    parameters = msgspec.structs.replace(plan.parameters, large_command_timeouts=0.0)
    return msgspec.structs.replace(plan, parameters=parameters, faults=faults, accident=None)


def plans(workload: str) -> Iterator[Plan]:
    """Yield plans from the first seed on, without the longest ones."""
    for plan in (draw(seed, workload=workload) for seed in count(seed_or(FIRST_SEED))):
        if plan.parameters.safety_seconds <= SAFETY_SECONDS:
            yield without_accident(plan)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("workload", ["kv", "sessions"])
def test_members_of_both_releases_form_one_cluster(mixed: None, workload: str) -> None:
    for plan in islice(plans(workload), SEEDS):
        outcome = run_plan(plan)
        if not (outcome.passed or outcome.undecided):
            tail = "\n".join(outcome.lines[-30:])
            pytest.fail(f"{outcome.failure}\n{tail}\n\nrepeat it with SEED={plan.seed}", pytrace=False)


@pytest.mark.parametrize("seed", [22500154, 22500337])
def test_a_member_is_replaced_in_a_mixed_cluster(mixed: None, seed: int) -> None:
    log = EventLog(keep_all=True)
    outcome = run_plan(without_accident(draw(seed, workload=("kv", "sessions")[seed % 2])), log)
    assert outcome.passed, outcome.failure
    assert any("returns as" in line for line in log.lines())
    assert any("with the previous release" in line for line in log.lines())


@pytest.mark.peers
def test_a_seed_gives_the_same_run_with_both_releases(mixed: None) -> None:
    plan = next(plans("kv"))
    first, second = run_plan(plan).report, run_plan(plan).report
    assert first is not None
    assert first == second


@pytest.mark.peers
def test_a_logged_command_does_the_same_in_both_releases(earlier: None, tmp_path: Path) -> None:
    """The commands are those of today's clients and members, with transactions, leases, users and alarms."""
    simulation = Simulation(next(plans("etcd")))
    assert simulation.run().failure is None
    stores = [Store.open(tmp_path / "today"), View(before("server.kv").Store.open(tmp_path / "earlier"))]
    commands = [command for command, _ in simulation.checkers.applied_commands()]
    assert len(commands) > 10
    for command in commands:
        command = msgspec.structs.replace(command, request=None)  # an object of today's classes
        today, earlier = (store.apply([command], command.index)[0] for store in stores)
        assert equal(today, earlier), machines.describe(command.data)
    assert machines.digest_of(stores[0]) == machines.digest_of(stores[1])
    for store in stores:
        store.close()
