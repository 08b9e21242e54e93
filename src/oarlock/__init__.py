"""Raft consensus for Python: replicates a state machine durably and linearizably.

This package exports the names that most programs need: `Replica`, `StateMachine`, `command`, `query` and the
exceptions. Names are imported lazily, so that importing only the exceptions is fast.

PYTEST_DONT_REWRITE: without this word, pytest warns if this module was imported before pytest started.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from oarlock.errors import (
        Busy,
        ChangeReason,
        ChangeRefused,
        CommandFailed,
        ConditionFailed,
        CorruptLog,
        CorruptSnapshot,
        DataDirError,
        DataLost,
        DiskFailure,
        DiskFull,
        IncompatibleCode,
        LeadershipLost,
        LockHeld,
        LockLost,
        Lost,
        MessagesMissed,
        NoRoom,
        NotLeader,
        OarlockError,
        OutcomeUnknown,
        OutOfSpace,
        QueueEmpty,
        Reject,
        RequestError,
        RequestTimeout,
        ResultTooLarge,
        Retry,
        SessionExpired,
        Stopped,
        StorageError,
        UsageError,
        WrongVersion,
    )
    from oarlock.library.changes import StateChange
    from oarlock.library.consistency.replay import replay
    from oarlock.library.events import ClusterChange
    from oarlock.library.members import MemberInfo
    from oarlock.library.named.channel_handles import NamedChannel
    from oarlock.library.named.consumer import Consumer, Delivery
    from oarlock.library.named.handles import NamedCounter, NamedDict, NamedSet
    from oarlock.library.named.job_info import JobInfo
    from oarlock.library.named.queue_handles import NamedQueue
    from oarlock.library.named.step_handles import Step
    from oarlock.library.named.transaction import Transaction
    from oarlock.library.recipes.job import Job
    from oarlock.library.recipes.leadership import ReplicaLeadership
    from oarlock.library.recipes.lock import Lock, ReplicaLock
    from oarlock.library.recipes.watch import QueryWatch, Watch
    from oarlock.library.remote.client import Cluster, RemoteClient, connect
    from oarlock.library.replica import Replica
    from oarlock.library.restore import restore
    from oarlock.library.session import Session
    from oarlock.machine import StateMachine, after_restore, command, machine_version, now, query, upgrade
    from oarlock.monitoring.health import Health
    from oarlock.node.force_new_cluster import RecoveredMember, Survivor, recover
    from oarlock.runtime import RuntimeLimits, SnapshotPolicy, Status
    from oarlock.tls import Certificates

__version__ = "0.4.0"

__all__ = [
    "Busy",
    "Certificates",
    "ChangeReason",
    "ChangeRefused",
    "Cluster",
    "ClusterChange",
    "CommandFailed",
    "ConditionFailed",
    "Consumer",
    "CorruptLog",
    "CorruptSnapshot",
    "DataDirError",
    "DataLost",
    "Delivery",
    "DiskFailure",
    "DiskFull",
    "Health",
    "IncompatibleCode",
    "Job",
    "JobInfo",
    "LeadershipLost",
    "Lock",
    "LockHeld",
    "LockLost",
    "Lost",
    "MemberInfo",
    "MessagesMissed",
    "NamedChannel",
    "NamedCounter",
    "NamedDict",
    "NamedQueue",
    "NamedSet",
    "NoRoom",  # compat: 0.1
    "NotLeader",
    "OarlockError",
    "OutOfSpace",
    "OutcomeUnknown",
    "QueryWatch",
    "QueueEmpty",
    "RecoveredMember",
    "Reject",
    "RemoteClient",
    "Replica",
    "ReplicaLeadership",
    "ReplicaLock",
    "RequestError",
    "RequestTimeout",
    "ResultTooLarge",
    "Retry",
    "RuntimeLimits",
    "Session",
    "SessionExpired",
    "SnapshotPolicy",
    "StateChange",
    "StateMachine",
    "Status",
    "Step",
    "Stopped",
    "StorageError",
    "Survivor",  # compat: 0.1
    "Transaction",
    "UsageError",
    "Watch",
    "WrongVersion",
    "__version__",
    "after_restore",
    "command",
    "connect",
    "machine_version",
    "now",
    "query",
    "recover",
    "replay",
    "restore",
    "upgrade",
]

_HOMES = {
    "Certificates": "oarlock.tls",
    "Cluster": "oarlock.library.remote.client",
    "ClusterChange": "oarlock.library.events",
    "Consumer": "oarlock.library.named.consumer",
    "Delivery": "oarlock.library.named.consumer",
    "Health": "oarlock.monitoring.health",
    "Job": "oarlock.library.recipes.job",
    "JobInfo": "oarlock.library.named.job_info",
    "Lock": "oarlock.library.recipes.lock",
    "MemberInfo": "oarlock.library.members",
    "NamedChannel": "oarlock.library.named.channel_handles",
    "NamedCounter": "oarlock.library.named.handles",
    "NamedDict": "oarlock.library.named.handles",
    "NamedQueue": "oarlock.library.named.queue_handles",
    "NamedSet": "oarlock.library.named.handles",
    "Step": "oarlock.library.named.step_handles",
    "Transaction": "oarlock.library.named.transaction",
    "QueryWatch": "oarlock.library.recipes.watch",
    "RemoteClient": "oarlock.library.remote.client",
    "Replica": "oarlock.library.replica",
    "ReplicaLeadership": "oarlock.library.recipes.leadership",
    "ReplicaLock": "oarlock.library.recipes.lock",
    "RuntimeLimits": "oarlock.runtime",
    "Session": "oarlock.library.session",
    "SnapshotPolicy": "oarlock.runtime",
    "StateChange": "oarlock.library.changes",
    "StateMachine": "oarlock.machine",
    "Status": "oarlock.runtime",
    "RecoveredMember": "oarlock.node.force_new_cluster",
    "Survivor": "oarlock.node.force_new_cluster",
    "Watch": "oarlock.library.recipes.watch",
    "after_restore": "oarlock.machine",
    "command": "oarlock.machine",
    "connect": "oarlock.library.remote.client",
    "machine_version": "oarlock.machine",
    "now": "oarlock.machine",
    "query": "oarlock.machine",
    "recover": "oarlock.node.force_new_cluster",
    "replay": "oarlock.library.consistency.replay",
    "restore": "oarlock.library.restore",
    "upgrade": "oarlock.machine",
}
"""The module that defines each exported name, except for the names in `oarlock.errors`."""


def __getattr__(name: str) -> object:
    if name not in __all__:
        raise AttributeError(f"module 'oarlock' has no attribute {name!r}")
    value: object = getattr(import_module(_HOMES.get(name, "oarlock.errors")), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted(__all__)
