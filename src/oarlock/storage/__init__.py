"""Stores a member's log and snapshots, and manages its data directory.

Read the modules in this order:

- For the log: `record` (the bytes of one batch), `segment` (a file of records), `log_state` (which old
  segments can be deleted), `recovery` (reading the log after a crash), `writer` (appending), `disk` (group
  commit).
- For snapshots: `snapshot_file` (one file), `snapshots` (the directory).
- Then `datadir` (lock, identity, and whether the key-value store is intact) and `space` (disk budget).
- For going back: `archive` (old files that are kept), `stored_log` (reading them with the log).
- For a server's key-value store: `dirty_marker` (whether the store is intact after SIGKILL), `write_back`
  (background writeback).

All file access goes through `files`; `memory_files` simulates a disk for tests. `docs/internals/storage.md`
describes the formats and each kind of crash.
"""

from typing import TYPE_CHECKING

from oarlock._exports import export_lazily

if TYPE_CHECKING:
    from oarlock.storage.datadir import DataDir, Identity
    from oarlock.storage.disk import DiskStorage
    from oarlock.storage.files import File, Files, RealFiles, UnsyncedFiles
    from oarlock.storage.incarnations import Incarnations
    from oarlock.storage.memory import MemoryStorage
    from oarlock.storage.memory_files import MemoryFiles
    from oarlock.storage.memory_snapshots import MemorySnapshots
    from oarlock.storage.snapshots import DiskSnapshots
    from oarlock.storage.space import DiskSpace
    from oarlock.storage.worker import LoopWorker, ThreadWorker, Worker
else:
    export_lazily(
        __name__,
        {
            ".datadir": "DataDir Identity",
            ".disk": "DiskStorage",
            ".files": "File Files RealFiles UnsyncedFiles",
            ".incarnations": "Incarnations",
            ".memory": "MemoryStorage",
            ".memory_files": "MemoryFiles",
            ".memory_snapshots": "MemorySnapshots",
            ".snapshots": "DiskSnapshots",
            ".space": "DiskSpace",
            ".worker": "LoopWorker ThreadWorker Worker",
        },
    )

__all__ = [
    "DataDir",
    "DiskSnapshots",
    "DiskSpace",
    "DiskStorage",
    "File",
    "Files",
    "Identity",
    "Incarnations",
    "LoopWorker",
    "MemoryFiles",
    "MemorySnapshots",
    "MemoryStorage",
    "RealFiles",
    "ThreadWorker",
    "UnsyncedFiles",
    "Worker",
]
