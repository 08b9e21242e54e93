"""Raft consensus for Python: replicates a state machine durably and linearizably.

This package exports the names that most programs need: `Replica`, `StateMachine`, `command`, `query` and the
exceptions. Names are imported lazily, so that importing only the exceptions is fast.

The subpackages form five groups, with the command line, `cli`, on top:

- The engine: `raft`, `wire`, `machine`, `storage`, `transport`, `runtime`, `node`, `monitoring`, `tls`,
  `host`.
- The library: `library`, `batteries`, `sync`, `celery`, `django`. Its client is `library.remote`.
- The ready member of `oarlock replica serve`: `ready`.
- The etcd server and its client: `server`, `client`, `rpc`.
- Verification: `sim`, `linearizability`, `testing`, `lab`.

PYTEST_DONT_REWRITE: without this word, pytest warns if this module was imported before pytest started.
"""

from typing import TYPE_CHECKING

from oarlock._exports import export_lazily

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
    from oarlock.library.applied_commands import AppliedCommand, Gap
    from oarlock.library.backup.restore import restore
    from oarlock.library.backup.settings import Backups
    from oarlock.library.changes import StateChange
    from oarlock.library.events import ClusterChange
    from oarlock.library.membership import MemberInfo
    from oarlock.library.named.client.channel_handles import NamedChannel
    from oarlock.library.named.client.consumer import Consumer, Delivery
    from oarlock.library.named.client.handles import NamedCounter, NamedDict, NamedSet
    from oarlock.library.named.client.queue_handles import NamedQueue
    from oarlock.library.named.client.step_handles import Step
    from oarlock.library.named.client.transaction import Transaction
    from oarlock.library.named.state.job_info import JobInfo
    from oarlock.library.past.replay import replay
    from oarlock.library.recipes.job import Job
    from oarlock.library.recipes.leadership import ReplicaLeadership
    from oarlock.library.recipes.lock import ReplicaLock
    from oarlock.library.recipes.watch import QueryWatch
    from oarlock.library.remote.client import Cluster, RemoteClient, connect
    from oarlock.library.replica import Replica
    from oarlock.library.session import Session
    from oarlock.machine import StateMachine, after_restore, command, machine_version, now, query, upgrade
    from oarlock.monitoring.health import Health
    from oarlock.node.force_new_cluster import RecoveredMember, recover
    from oarlock.runtime.settings import RuntimeLimits, SnapshotPolicy
    from oarlock.runtime.status import Status
    from oarlock.sqlite.machine import SqliteMachine
    from oarlock.tls import Certificates
else:
    export_lazily(
        __name__,
        {
            ".errors": """
                Busy ChangeReason ChangeRefused CommandFailed ConditionFailed CorruptLog CorruptSnapshot
                DataDirError DataLost DiskFailure DiskFull IncompatibleCode LeadershipLost LockHeld LockLost
                Lost MessagesMissed NotLeader OarlockError OutcomeUnknown OutOfSpace QueueEmpty Reject
                RequestError RequestTimeout ResultTooLarge Retry SessionExpired Stopped StorageError
                UsageError WrongVersion
            """,
            ".library.applied_commands": "AppliedCommand Gap",
            ".library.backup.settings": "Backups",
            ".library.changes": "StateChange",
            ".library.past.replay": "replay",
            ".library.events": "ClusterChange",
            ".library.membership": "MemberInfo",
            ".library.named.client.channel_handles": "NamedChannel",
            ".library.named.client.consumer": "Consumer Delivery",
            ".library.named.client.handles": "NamedCounter NamedDict NamedSet",
            ".library.named.state.job_info": "JobInfo",
            ".library.named.client.queue_handles": "NamedQueue",
            ".library.named.client.step_handles": "Step",
            ".library.named.client.transaction": "Transaction",
            ".library.recipes.job": "Job",
            ".library.recipes.leadership": "ReplicaLeadership",
            ".library.recipes.lock": "ReplicaLock",
            ".library.recipes.watch": "QueryWatch",
            ".library.remote.client": "Cluster RemoteClient connect",
            ".library.replica": "Replica",
            ".library.backup.restore": "restore",
            ".library.session": "Session",
            ".machine": "StateMachine after_restore command machine_version now query upgrade",
            ".monitoring.health": "Health",
            ".node.force_new_cluster": "RecoveredMember recover",
            ".runtime.settings": "RuntimeLimits SnapshotPolicy",
            ".runtime.status": "Status",
            ".sqlite.machine": "SqliteMachine",
            ".tls": "Certificates",
        },
    )

__version__ = "0.11.0"

__all__ = [
    "AppliedCommand",
    "Backups",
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
    "Gap",
    "Health",
    "IncompatibleCode",
    "Job",
    "JobInfo",
    "LeadershipLost",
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
    "SqliteMachine",
    "StateChange",
    "StateMachine",
    "Status",
    "Step",
    "Stopped",
    "StorageError",
    "Transaction",
    "UsageError",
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
