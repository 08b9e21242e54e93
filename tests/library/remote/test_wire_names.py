"""Oarlock's exceptions have pinned names on the wire, wherever their classes are defined."""

import msgspec
import pytest

import oarlock
from oarlock.library.remote.failures import Failure, known_to
from oarlock.library.remote.wire_names import MODULES, pinned_class
from oarlock.machine.built_in.sessions import Refused
from tests.library.remote.exception_samples import error_classes, label

RELEASED = """
    batteries.battery.Full cli.dashboard.links.Unreachable client.errors.ClusterRestored
    client.errors.Compacted client.errors.LeaseLost errors.Busy errors.ChangeRefused errors.CommandFailed
    errors.ConditionFailed errors.CorruptLog errors.CorruptSnapshot errors.DataDirError errors.DataLost
    errors.DiskFailure errors.DiskFull errors.IncompatibleCode errors.InvariantViolated errors.LeadershipLost
    errors.LockHeld errors.LockLost errors.LogForked errors.Lost errors.MessagesMissed errors.NotAvailable
    errors.NotLeader errors.OarlockError errors.OutOfSpace errors.OutcomeUnknown errors.QueueEmpty
    errors.Reject errors.RequestError errors.RequestTimeout errors.ResultTooLarge errors.Retry
    errors.SessionExpired errors.SnapshotUnavailable errors.Stopped errors.StorageError errors.UsageError
    errors.WireError errors.WrongVersion library.consistency.code_rules.ReplayDiffers
    linearizability.history.HistoryError machine.built_in.extensions.NotEnabled
    machine.built_in.sessions.Refused machine.dispatcher.Skipped machine.ports.CaptureFailed
    machine.ports.UnreadableSnapshot machine.values.results.UnreadableResult machine.versions.NewerVersion
    node.ports.HaltRequired node.ports.ReopenRequired node.suspect_data.SuspectDataError
    rpc.grpc.status.RpcError rpc.http2.errors.Http2ConnectionError rpc.http2.errors.Http2Error
    rpc.http2.errors.Http2StreamError sim.campaigns.failure.FailureFileError sim.engine.world.Livelock
    sim.figures.election.NoLeader sim.machine_tests.execution_history.Finding
    sim.machine_tests.storm.StormFailed transport.joining.AddressTaken machine.snapshots.methods.UnknownField
    runtime.applier.StandsBy library.backup_store.places.StoreFailure library.consistency.past.NeedsClass
    machine.executed.entries.Diverged library.backup.pieces.DamagedPiece
"""
"""The names on the wire. Add new ones here, but never change one."""
FIND = known_to([oarlock.StateMachine()])


def test_the_names_on_the_wire_never_change() -> None:
    names = {f"{module}.{name}".removeprefix("oarlock.") for name, module in MODULES.items()}
    assert names == set(RELEASED.split())


@pytest.mark.slow
def test_every_error_has_its_own_name_on_the_wire() -> None:
    classes = [each for each in error_classes() if not label(each).startswith("server.")]
    assert sorted(each.__qualname__ for each in classes) == sorted(MODULES)
    for each in classes:
        assert pinned_class(MODULES[each.__qualname__], each.__qualname__) is each


def test_a_class_that_moves_keeps_its_name(monkeypatch: pytest.MonkeyPatch) -> None:
    before = Failure.of(Refused("later"))
    monkeypatch.setattr(Refused, "__module__", "oarlock.elsewhere")
    assert Failure.of(Refused("later")) == before
    assert type(before.exception(FIND)) is Refused


class Busy(oarlock.Busy):
    """An application's exception with the name of one of ours."""


def test_an_application_s_class_is_not_taken_for_ours() -> None:
    failure = Failure.of(Busy("mine"))
    assert failure.module == __name__
    assert type(failure.exception()) is Busy
    assert type(msgspec.structs.replace(failure, module="oarlock.errors").exception()) is oarlock.Busy
