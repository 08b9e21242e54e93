"""Runs one consensus core on asyncio, together with its storage, transport and state machine.

`Runtime` is the entry point, and `oarlock.Replica` builds on it. `ready_loop` drives the core: safety depends
on its order of steps. `applying` feeds the state machine. `proposals`, `reads` and `changes` are the requests
that callers wait for. `recovery` loads what is stored; `snapshot_writing` writes snapshots, and
`snapshot_fetching` gets them from other members, both at the pace of `pacing`. `status` describes a member,
`turning_points` remembers what led to a failure, and `doctor` finds out what is wrong with a cluster.
`cross_checks` compares the members' data with `notes`, which are messages outside the log. `ports` has the
interfaces to storage and transport.
"""

from oarlock.runtime.ports import LogStorage, SnapshotStorage, Transport
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.settings import (
    COMMIT_DELAY,
    EARLY_BYTES_MAX,
    SPARE_INTERVAL,
    Host,
    OwnEntry,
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
    "OwnEntry",
    "Runtime",
    "RuntimeLimits",
    "SnapshotPolicy",
    "SnapshotStorage",
    "Status",
    "Transport",
]
