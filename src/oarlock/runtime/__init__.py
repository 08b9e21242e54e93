"""Runs one consensus core on asyncio, together with its storage, transport and state machine.

`Runtime` is the entry point, and `oarlock.Replica` builds on it. `ready_loop` drives the core: safety depends
on its order of steps. `applier` feeds the state machine. `proposals`, `reads` and `changes` are the requests
that callers wait for. `recovery` loads what is stored; `snapshot_writer` writes snapshots, and
`snapshot_fetcher` gets them from other members, both at the pace of `pacing`. `status` describes a member,
`cluster_events` remembers what led to a failure, and `doctor` finds out what is wrong with a cluster.
`consistency_checks` compares the members' data with `out_of_band`, which are messages outside the log.
`ports` has the interfaces to storage and transport.
"""

from oarlock.runtime.ports import LogStorage, SnapshotStorage, Transport
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.settings import (
    COMMIT_DELAY,
    EARLY_BYTES_MAX,
    SPARE_INTERVAL,
    Host,
    MemberAttributes,
    RuntimeLimits,
    SnapshotPolicy,
)
from oarlock.runtime.status import Status

__all__ = [
    "COMMIT_DELAY",
    "EARLY_BYTES_MAX",
    "SPARE_INTERVAL",
    "Host",
    "LogStorage",
    "MemberAttributes",
    "Runtime",
    "RuntimeLimits",
    "SnapshotPolicy",
    "SnapshotStorage",
    "Status",
    "Transport",
]
