"""The verdict of the key-value workload notices changes in the results of a real run."""

from collections.abc import Iterator

import msgspec
import pytest

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv.commands import DELETE_RANGE, PUT
from oarlock.sim.checks import history
from oarlock.sim.checks.history import HistoryVerdict
from oarlock.sim.plan import Fault, Parameters, Plan
from oarlock.sim.simulation import Simulation
from oarlock.sim.workloads.kv import Delete, Put, ServedRead, command_of
from oarlock.sim.workloads.model_kv import KeyValuePair, KvModel
from tests.sim.workloads.passed_run import PassedRun

PLAN = Plan(
    seed=3,
    parameters=Parameters(
        clients=4,
        keys=2,
        think_seconds=0.01,
        safety_seconds=1.5,
        election_timeout=0.15,
        heartbeat_interval=0.03,
    ),
    faults=(Fault(0.7, "kill", ("n1",), 0.1),),
)


@pytest.fixture(scope="module")
def finished() -> PassedRun:
    return PassedRun(PLAN)


@pytest.fixture
def run(finished: PassedRun) -> Iterator[PassedRun]:
    """Yield a run that a test may change; everything is restored afterwards."""
    known = finished.simulation.checkers.machines._results
    before = dict(known)
    with finished.restoring(finished.workload.reads):
        yield finished
    known.update(before)


@pytest.mark.slow
def test_all_kinds_of_requests_are_made(run: PassedRun) -> None:
    assert run.judge() == HistoryVerdict()
    names = {call.name for call in run.calls if call.returned is not None}
    assert names == {"put", "cas", "delete", "get", "serializable", "stale"}
    assert {call.result["succeeded"] for call in run.calls if call.name == "cas" and call.result} == {
        True,
        False,
    }
    assert any(call.result.get("prev") for call in run.calls if call.name == "put" and call.result)


@pytest.mark.slow
def test_a_lost_write_is_noticed(run: PassedRun) -> None:
    last = run.answered("get", lambda call: call.result["kv"] is not None)
    last.result = {**last.result, "kv": None}
    judgement = run.judge()
    assert judgement.problem is not None
    assert judgement.problem.startswith("linearizability: violation, key ")
    assert judgement.page is not None
    assert judgement.page.startswith("<!DOCTYPE html>")


def test_a_wrong_previous_pair_is_noticed(run: PassedRun) -> None:
    put = run.answered("put", lambda call: bool(call.result.get("prev")))
    put.result = {**put.result, "prev": {**put.result["prev"], "value": "no such value"}}
    judgement = run.judge()
    assert judgement.problem is not None


def test_a_stale_read_of_a_state_that_never_existed_is_noticed(run: PassedRun) -> None:
    number, served = next(
        (n, served) for n, served in enumerate(run.workload.reads) if served.response.pair is not None
    )
    run.workload.reads[number] = changed(served, pair=None)
    problem = run.judge().problem
    assert problem is not None
    assert problem.startswith(
        f"{served.member} answered a get of {served.key} at revision {served.response.revision} with"
    )


def test_a_read_of_the_future_is_noticed(run: PassedRun) -> None:
    served = run.workload.reads[-1]
    run.workload.reads.append(changed(served, revision=10**6))
    assert run.judge().problem == f"{served.member} answered a get at revision 1000000, which never existed"


def changed(served: ServedRead, **fields: object) -> ServedRead:
    return msgspec.structs.replace(served, response=msgspec.structs.replace(served.response, **fields))


def test_results_of_the_store_are_compared_with_the_model(run: PassedRun) -> None:
    results = run.simulation.checkers.machines._results
    index, known = next(
        (i, known) for i, known in results.items() if known.command and known.command.data[:1] == PUT
    )
    wrong = msgspec.structs.replace(known.value, revision=known.value.revision + 1)
    results[index] = known._replace(value=wrong)
    problem = run.judge().problem
    assert problem is not None
    assert problem.startswith(f"the command at {index} returned Response(")


@pytest.mark.slow
def test_a_history_too_hard_for_the_budget_is_undecided_and_does_not_pass(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(history, "STEPS_MAX", 3)
    report = Simulation(PLAN).run()
    assert report.failure is None
    assert report.undecided
    assert not report.passed


def test_the_model_counts_revisions_as_etcd_does() -> None:
    model = KvModel()
    model.write((), ["k"])
    assert (model.revision, model.states[-1]) == (1, {})
    for key, value in (("k", "a"), ("other", "b"), ("k", "c")):
        model.write([(key, value)])
    assert [state.get("k") for state in model.states] == [
        *(None, None, KeyValuePair("a", 2, 2, 1), KeyValuePair("a", 2, 2, 1)),
        KeyValuePair("c", 2, 4, 2),
    ]
    model.write((), ["k"])
    assert (model.revision, model.states[-1].get("k")) == (5, None)
    model.write([("k", "d")])
    assert model.states[-1]["k"] == KeyValuePair("d", 6, 6, 1)


def test_commands_are_what_etcd_clients_send() -> None:
    put = command_of(Put("k", "v", previous=True))
    assert put[:1] == PUT
    assert rpc_pb2.PutRequest.FromString(put[1:]) == rpc_pb2.PutRequest(key=b"k", value=b"v", prev_kv=True)
    delete = command_of(Delete("k"))
    assert delete[:1] == DELETE_RANGE
    assert rpc_pb2.DeleteRangeRequest.FromString(delete[1:]) == rpc_pb2.DeleteRangeRequest(key=b"k")
