"""Clients repeat commands only in sessions, where each command is executed once."""

import functools
from collections.abc import Iterator

import pytest

from oarlock.errors import StorageError
from oarlock.library.versions.rollout import Rollout
from oarlock.sim.machine_tests.operations import Operations
from oarlock.sim.machine_tests.replica_under_test import ReplicaUnderTest
from oarlock.sim.machine_tests.workload import MachineWorkload
from oarlock.sim.plan import LEADER, Fault, Parameters, Plan
from oarlock.sim.simulation import Report, Simulation
from tests.sim.storm_machines import Counter

CUTS = tuple(Fault(0.6 * n, "isolate", (LEADER,), 0.4) for n in range(1, 4))


@functools.cache
def first_run(*, sessions: bool) -> tuple[Report, MachineWorkload]:
    return run(sessions=sessions)


def run(*, sessions: bool, cls: type[Counter] = Counter) -> tuple[Report, MachineWorkload]:
    parameters = Parameters(
        members=3,
        workload="machine",
        clients=4,
        safety_seconds=2.5,
        election_timeout=0.15,
        request_timeout=0.2,
        think_seconds=0.01,
    )
    workload = MachineWorkload(cls, Operations(cls(), [(Counter.add, lambda _: 1)]), sessions=sessions)
    report = Simulation(Plan(seed=2, parameters=parameters, faults=CUTS), workload=workload).run()
    assert report.failure is None
    return report, workload


def final_value(workload: MachineWorkload) -> int:
    return int(workload.ledger.commands()[-1].state)


@pytest.mark.slow
def test_in_a_session_every_command_is_finally_answered_and_executed_once() -> None:
    report, workload = first_run(sessions=True)
    assert report.unknown == 0
    commands = [done for done in workload.ledger.commands() if done.users]
    once = {done.data for done in commands}
    assert len(commands) > len(once), "no command was repeated: the test shows nothing"
    assert final_value(workload) == len(once)


@pytest.mark.slow
def test_without_sessions_clients_try_once_and_some_outcomes_stay_unknown() -> None:
    report, workload = first_run(sessions=False)
    assert report.unknown > 0
    assert final_value(workload) == len(workload.ledger.commands())


@pytest.mark.slow
def test_equal_plans_give_equal_runs() -> None:
    assert run(sessions=True)[0].digest == first_run(sessions=True)[0].digest


class Versioned(Counter, version=2):
    pass


@pytest.mark.slow
def test_a_timeout_gets_its_reason_from_the_rollout(monkeypatch: pytest.MonkeyPatch) -> None:
    reasons, explain = [], Rollout.explain_wait

    def spy(rollout: Rollout) -> str:
        reasons.append(explain(rollout))
        return reasons[-1]

    monkeypatch.setattr(Rollout, "explain_wait", spy)
    assert run(sessions=False, cls=Versioned)[0].unknown > 0
    assert reasons


def test_a_snapshot_that_the_member_abandons_is_not_reported_as_a_fault_of_the_machine() -> None:
    def chunks() -> Iterator[bytes]:
        yield b""
        raise StorageError("the snapshot is abandoned")

    with pytest.raises(StorageError, match="abandoned"):
        ReplicaUnderTest(Counter, replica="n1", number=1, modules=()).prepare(chunks())
