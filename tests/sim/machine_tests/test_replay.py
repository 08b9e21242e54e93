"""The commands of a run are executed again: in other processes, and on restored machines."""

import sys
from pathlib import Path

import pytest

from oarlock import UsageError
from oarlock.machine import Command
from oarlock.machine.values.calls import encode_call
from oarlock.sim.machine_tests.execution_history import ExecutionHistory, Finding
from oarlock.sim.machine_tests.replay import ImportPath, _mismatches, elsewhere, origin_of, restoring, step_of
from oarlock.sim.machine_tests.replica_under_test import ReplicaUnderTest, modules_of
from tests.sim.storm_machines import Counter, Forgetful, HashOfAText


def executed(machine: type, *calls: tuple[object, ...]) -> ExecutionHistory:
    ledger = ExecutionHistory(machine.__name__)
    trial = ReplicaUnderTest(machine, replica="n1", number=1, modules=modules_of(machine), ledger=ledger)
    for index, (method, *arguments) in enumerate(calls, 1):
        data = encode_call(method, tuple(arguments), {})  # type: ignore[arg-type]
        trial.apply([Command(index, 1, data)], index)
    return ledger


def test_a_top_level_class_has_an_origin_and_a_local_one_has_none() -> None:
    class Local(Counter):
        pass

    origin = origin_of(Counter)
    assert origin is not None
    assert (origin.module, origin.name) == ("tests.sim.storm_machines", "Counter")
    assert origin_of(Local) is None
    assert origin_of(lambda: Counter()) is None


@pytest.mark.processes
def test_a_run_with_a_different_result_in_a_fresh_process_is_named() -> None:
    origin = origin_of(HashOfAText)
    assert origin is not None
    good = executed(HashOfAText, (HashOfAText.join, "a"))
    bad = executed(HashOfAText, (HashOfAText.join, "a"), (HashOfAText.place, "b"))
    assert elsewhere(origin, [good]) is None
    found = elsewhere(origin, [good, bad])
    assert found is not None
    run, finding = found
    assert run == 1
    assert "command 2, place('b'), at log index 2" in finding.headline
    assert any("PYTHONHASHSEED" in line for line in finding.details)


@pytest.mark.processes
def test_scripts_and_files_that_cannot_be_imported_by_name_are_found_by_path(tmp_path: Path) -> None:
    file = tmp_path / "test_somewhere.py"
    file.write_text("from tests.sim.storm_machines import Counter\nprint('noise')\n")
    ledger = executed(Counter, (Counter.add, 1))
    for module in ("__main__", "test_somewhere"):
        assert elsewhere(ImportPath(module, str(file), "Counter"), [ledger]) is None


@pytest.mark.processes
def test_a_missing_class_is_reported(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=r"cannot run Counter of nowhere.py in a fresh process: .*nowhere"):
        elsewhere(ImportPath("nowhere", "nowhere.py", "Counter"), [executed(Counter, (Counter.add, 1))])
    assert "nowhere" not in sys.modules


@pytest.mark.slow
def test_state_that_a_snapshot_omits_shows_in_a_later_result() -> None:
    calls = [(Forgetful.add, 1)] * 12
    with pytest.raises(
        Finding, match="Forgetful is not the same after it was restored from a snapshot"
    ) as caught:
        restoring(Forgetful, modules_of(Forgetful), executed(Forgetful, *calls), 1)
    assert any(line.startswith("the snapshot was taken after command") for line in caught.value.details)
    restoring(Counter, modules_of(Counter), executed(Counter, *[(Counter.add, 1)] * 12), 1)


@pytest.mark.slow
def test_a_difference_found_among_many_runs_is_also_found_alone() -> None:
    steps = [step_of(done) for done in executed(Forgetful, *[(Forgetful.add, 1)] * 12).commands()]
    found = [next(_mismatches(Forgetful, [*[[]] * others, steps])) for others in range(8)]
    assert [each.run for each in found] == list(range(8))
    assert len({(each.index, each.restored) for each in found}) == 1
