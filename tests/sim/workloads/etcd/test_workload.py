"""The verdict of the workload `etcd` notices changes in the results of a real run."""

from collections.abc import Iterator

import msgspec
import pytest

from oarlock.sim.checks.history import Call, HistoryVerdict
from oarlock.sim.plan import Fault, Parameters, Plan
from tests.sim.workloads.passed_run import PassedRun

pytestmark = pytest.mark.slow

PLAN = Plan(
    seed=3,
    parameters=Parameters(
        workload="etcd",
        clients=4,
        keys=2,
        think_seconds=0.01,
        safety_seconds=2.5,
        election_timeout=0.15,
        heartbeat_interval=0.03,
    ),
    faults=(Fault(0.7, "kill", ("n1",), 0.1),),
)


def succeeded(call: Call) -> bool:
    return not call.result.error


@pytest.fixture(scope="module")
def finished() -> PassedRun:
    return PassedRun(PLAN)


@pytest.fixture
def run(finished: PassedRun) -> Iterator[PassedRun]:
    """Yield a run that a test may change; everything is restored afterwards."""
    with finished.restoring(finished.workload._evidence.reads):
        yield finished


@pytest.mark.slow
def test_all_kinds_of_etcd_requests_are_made(run: PassedRun) -> None:
    assert run.judge() == HistoryVerdict()
    names = {call.name for call in run.calls if call.returned is not None}
    assert {
        "Txn",
        "Grant",
        "Renew",
        "Revoke",
        "ExpireDueLeases",
        "Compact",
        "WatchAll",
        "Read",
        "SetAuthEnabled",
        "Alarm",
    } <= names
    response = [served.response for served in run.workload._evidence.reads if served.read.revision]
    assert {"", "Compacted"} <= {each.error for each in response}


@pytest.mark.slow
def test_an_answer_that_differs_from_the_log_is_noticed(run: PassedRun) -> None:
    renewal = run.answered("Renew", succeeded)
    renewal.result = msgspec.structs.replace(renewal.result, ttl=renewal.result.ttl + 1)
    problem = run.judge().problem
    assert problem is not None
    assert problem.startswith("a client received Response(")


@pytest.mark.slow
def test_a_failed_change_that_was_executed_is_noticed(run: PassedRun) -> None:
    grant = run.answered("Grant", succeeded)
    grant.returned, grant.failed = None, True
    problem = run.judge().problem
    assert problem is not None
    assert problem.startswith("Grant(")


@pytest.mark.slow
def test_a_transaction_that_takes_effect_before_its_request_is_noticed(run: PassedRun) -> None:
    change = run.answered("Txn", succeeded)
    change.called = change.returned = run.simulation.world.now
    problem = run.judge().problem
    assert problem is not None
    assert "took effect at index" in problem


@pytest.mark.slow
def test_a_lease_that_a_member_lacks_is_noticed(run: PassedRun) -> None:
    number, served = next(
        (n, served) for n, served in enumerate(run.workload._evidence.reads) if served.leases
    )
    run.workload._evidence.reads[number] = msgspec.structs.replace(served, leases=served.leases[1:])
    problem = run.judge().problem
    assert problem is not None
    assert problem.startswith(f"{served.member} has the leases (")


@pytest.mark.slow
def test_a_wrong_answer_about_the_past_is_noticed(run: PassedRun) -> None:
    number, served = next(
        (n, served) for n, served in enumerate(run.workload._evidence.reads) if served.response.error
    )
    run.workload._evidence.reads[number] = msgspec.structs.replace(
        served, response=msgspec.structs.replace(served.response, error="", revision=5)
    )
    problem = run.judge().problem
    assert problem is not None
    assert problem.startswith(f"{served.member} answered Read(")


@pytest.mark.slow
def test_a_read_that_was_not_permitted_is_noticed(run: PassedRun) -> None:
    reads = run.workload._evidence.reads
    number, served = next((n, served) for n, served in enumerate(reads) if served.response.error == "DENIED")
    response = msgspec.structs.replace(served.response, error="", revision=2)
    reads[number] = msgspec.structs.replace(served, response=response)
    problem = run.judge().problem
    assert problem is not None
    assert problem.startswith(f"{served.member} answered Read(")
    assert "error='DENIED'" in problem


@pytest.mark.slow
def test_an_alarm_that_a_member_lacks_is_noticed(run: PassedRun) -> None:
    reads = run.workload._evidence.reads
    reads[-1] = msgspec.structs.replace(reads[-1], alarms=(("NOSPACE", 1),))
    problem = run.judge().problem
    assert problem is not None
    assert "has the alarms" in problem
