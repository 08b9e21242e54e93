"""The names under which Oarlock's exceptions travel between members and clients.

A name on the wire consists of a module and a class name, and released clients compare both. So the module is
part of a pinned name, and says nothing about where the class is defined: a class that moves keeps its entry.
A new class needs an entry, and a name that no other class has.

The errors of `oarlock.server` have no entries, because they travel as etcd's status codes.
"""

from collections.abc import Iterator
from typing import cast

from oarlock import errors
from oarlock.errors import OarlockError

_NAMES_BY_MODULE = {
    "oarlock.batteries.battery": "Full",
    "oarlock.cli.dashboard.links": "Unreachable",
    "oarlock.client.errors": "ClusterRestored Compacted LeaseLost",
    "oarlock.errors": """
        Busy ChangeRefused CommandFailed ConditionFailed CorruptLog CorruptSnapshot DataDirError DataLost
        DiskFailure DiskFull IncompatibleCode InvariantViolated LeadershipLost LockHeld LockLost LogForked
        Lost MessagesMissed NotAvailable NotLeader OarlockError OutOfSpace OutcomeUnknown QueueEmpty Reject
        RequestError RequestTimeout ResultTooLarge Retry SessionExpired SnapshotUnavailable Stopped
        StorageError UsageError WireError WrongVersion
    """,
    "oarlock.library.backup.pieces": "DamagedPiece",
    "oarlock.library.backup_store.places": "StoreFailure",
    "oarlock.library.consistency.code_rules": "ReplayDiffers",
    "oarlock.library.consistency.past": "NeedsClass",
    "oarlock.linearizability.history": "HistoryError",
    "oarlock.machine.built_in.extensions": "NotEnabled",
    "oarlock.machine.built_in.sessions": "Refused",
    "oarlock.machine.dispatcher": "Skipped",
    "oarlock.machine.executed.entries": "Diverged",
    "oarlock.machine.ports": "CaptureFailed UnreadableSnapshot",
    "oarlock.machine.snapshots.methods": "UnknownField",
    "oarlock.machine.values.results": "UnreadableResult",
    "oarlock.machine.versions": "NewerVersion",
    "oarlock.node.ports": "HaltRequired ReopenRequired",
    "oarlock.node.suspect_data": "SuspectDataError",
    "oarlock.rpc.grpc.status": "RpcError",
    "oarlock.rpc.http2.errors": "Http2ConnectionError Http2Error Http2StreamError",
    "oarlock.runtime.applier": "StandsBy",
    "oarlock.sim.campaigns.failure": "FailureFileError",
    "oarlock.sim.engine.world": "Livelock",
    "oarlock.sim.figures.election": "NoLeader",
    "oarlock.sim.machine_tests.execution_history": "Finding",
    "oarlock.sim.machine_tests.storm": "StormFailed",
    "oarlock.transport.joining": "AddressTaken",
}
MODULES = {name: module for module, names in _NAMES_BY_MODULE.items() for name in names.split()}
"""The module on the wire, by the name of the class."""


def pinned_module(kind: type) -> str | None:
    """Return the module on the wire for one of Oarlock's exception classes, and None for any other class."""
    package = kind.__module__.split(".")[:2]
    is_ours = package[0] == "oarlock" and package != ["oarlock", "server"] and issubclass(kind, OarlockError)
    return MODULES.get(kind.__qualname__) if is_ours else None


def pinned_class(module: str, name: str) -> type[OarlockError] | None:
    """Return the class that has this name on the wire, if this process has imported it."""
    if module != MODULES.get(name):
        return None
    if hasattr(errors, name):  # Under overload, searching would be a tenth of a client's work.
        return cast("type[OarlockError]", getattr(errors, name))
    named = (kind for kind in _with_subclasses(OarlockError) if kind.__qualname__ == name)
    return next(filter(pinned_module, named), None)


def _with_subclasses(kind: type[OarlockError]) -> Iterator[type[OarlockError]]:
    yield kind
    for subclass in kind.__subclasses__():
        yield from _with_subclasses(subclass)
