"""Creates a member's data directory from a backup.

Each new member's directory is built from the same backup and the same member list. The members then start as
if they had all installed the same snapshot. The cluster gets a new ID, so that any surviving members of the
old cluster cannot talk to it.

The files are built in a subdirectory of the data directory, and moved into place when they are complete.
IDENTITY is moved last, so that a member never starts from a partial restore.
"""

import time
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from pathlib import Path
from random import SystemRandom

from oarlock.errors import DataDirError, UsageError
from oarlock.host.files import list_directory, remove, remove_tree
from oarlock.node.force_new_cluster import FORCED, mark_as_restored
from oarlock.node.history import HISTORY
from oarlock.node.source import SOURCE
from oarlock.raft.types import CompactedPrefix, HardState, Snapshot
from oarlock.storage import DataDir, DiskSnapshots, RealFiles
from oarlock.storage.recovery import Log
from oarlock.storage.space import SEGMENT_BYTES_MIN
from oarlock.storage.writer import LogWriter

UNFINISHED = ".oarlock-restoring"
"""The staging directory. If it exists but the file IDENTITY is missing, a restore was interrupted."""
PARTS = ("wal", "snapshots", "kv", "LAST_USE", HISTORY, FORCED, SOURCE, "IDENTITY")
"""The contents of a data directory, in the order in which they are moved. The lock file is not moved."""
TERM = 1
"""Term of the restored state. A new cluster starts in the same term: see `oarlock.raft.bootstrap`."""


def create_directory[T](
    target: Path, build: Callable[[Path], T], label: str, beside: Collection[str] = ()
) -> T:
    """Build a data directory with `build`, and move it into `target`, which must be new or empty. Blocks.

    Args:
        label: the directory's name in error messages.
        beside: names that `target` may already contain.

    Raises:
        UsageError: the directory is not empty.
        StorageError: the directory cannot be written.
    """
    files = RealFiles()
    made = not target.exists()
    try:
        if target.is_symlink() and made:
            raise UsageError(f"{label} {target}: is a link to {target.readlink()}, which does not exist")
        files.make_dir(target)
        _clear_unfinished(target)
        found = [name for name in list_directory(target) if name not in ("lost+found", *beside)]
        if found:
            raise UsageError(
                f"{label} {target}: is not empty, but contains {min(found)}: "
                "choose a new or an empty directory"
            )
        try:
            # Not next to `target`: that may be a volume or a link to one, and its parent may not be writable.
            restored = build(target / UNFINISHED)
            for name in PARTS:
                if name != SOURCE or (target / UNFINISHED / name).exists():  # the server needs none
                    files.rename(target / UNFINISHED / name, target / name)
            files.sync_dir(target)
        finally:
            _clear_unfinished(target)
    except OSError as error:
        raise DataDirError(f"{target}: cannot restore the snapshot: {error}") from error
    finally:
        if made:
            with suppress(OSError):  # it is not empty, which is the normal case
                target.rmdir()
    return restored


def _clear_unfinished(target: Path) -> None:
    """Remove the remains of an earlier attempt that failed or was killed."""
    unfinished = target / UNFINISHED
    if not unfinished.exists():
        return
    if target / "IDENTITY" not in target.iterdir():  # an unreadable one still marks a member's data
        for name in PARTS:
            part = target / name
            if part.is_dir() and not part.is_symlink():
                with suppress(OSError):  # It may be a volume. The caller refuses whatever remains.
                    remove_tree(part)
            else:
                remove(part, missing_ok=True)
    remove_tree(unfinished)


def begin_with(
    directory: DataDir, snapshot: Snapshot, chunks: Iterable[bytes], cluster_id: int, member_id: int
) -> None:
    """Store a snapshot, an empty log that starts after the snapshot, and a new file HISTORY.

    Raises `StorageError` or `OSError`.
    """
    store_snapshot(directory.snapshots_dir, snapshot, chunks)
    begin_after(directory, snapshot, cluster_id, member_id)


def store_snapshot(path: Path, snapshot: Snapshot, chunks: Iterable[bytes]) -> None:
    """Do the first half of `begin_with`, in a directory for snapshots."""
    snapshots = DiskSnapshots(path)
    snapshots.load()
    snapshots.write(snapshot, chunks)


def begin_after(directory: DataDir, snapshot: Snapshot, cluster_id: int, member_id: int) -> None:
    """Do the second half of `begin_with`."""
    files, random = RealFiles(), SystemRandom()
    writer = LogWriter(files, directory.wal_dir, SEGMENT_BYTES_MIN, Log(), None, random)
    try:
        base = CompactedPrefix(snapshot.index, snapshot.term)
        writer.append(HardState(TERM, commit_index=snapshot.index), (), base)
    finally:
        writer.close(clean=True)
    mark_as_restored(files, directory.path, cluster_id, member_id, random, time.time())
