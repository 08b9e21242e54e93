"""Runs one consensus core on asyncio, together with its storage, transport and state machine.

`Runtime` is the entry point, and `oarlock.Replica` builds on it. `ready_loop` processes each `Ready` from the
Raft core, and `applier` applies committed entries to the state machine. `proposals`, `reads` and `changes`
track pending requests. `recovery` loads the stored state, `snapshot_writer` writes snapshots, and
`snapshot_fetcher` downloads them from peers. `status` and `cluster_events` provide diagnostics.
`consistency_checks` compares the members' data, using the messages of `out_of_band`, which bypass the Raft
log. `ports` defines the interfaces to storage and transport.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from oarlock._exports import export_lazily

if TYPE_CHECKING:
    from oarlock.runtime.ports import LogStorage, SnapshotStorage, Transport
    from oarlock.runtime.runtime import Runtime
    from oarlock.runtime.settings import (
        COMMIT_DELAY,
        EARLY_BYTES_MAX,
        SPARE_INTERVAL,
        UNWATCHED_INTERVAL,
        Host,
        MemberAttributes,
        RuntimeLimits,
        SnapshotPolicy,
    )
    from oarlock.runtime.status import Status
else:
    export_lazily(
        __name__,
        {
            ".ports": "LogStorage SnapshotStorage Transport",
            ".runtime": "Runtime",
            ".settings": """
                COMMIT_DELAY EARLY_BYTES_MAX SPARE_INTERVAL UNWATCHED_INTERVAL Host MemberAttributes
                RuntimeLimits SnapshotPolicy
            """,
            ".status": "Status",
        },
    )

__all__ = [
    "COMMIT_DELAY",
    "EARLY_BYTES_MAX",
    "SPARE_INTERVAL",
    "UNWATCHED_INTERVAL",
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
