"""`oarlock snapshot restore`: creates a new cluster with the data in a backup, of Oarlock or of etcd.

Each new member gets a data directory, made from the same file and the same list of members. The members then
start as if they had all installed the same snapshot: their logs begin after it, and revisions continue. The
cluster has a new ID, so that members of the old cluster that may still be running cannot talk to it.

The files are first written to a subdirectory of the data directory, and moved to their places when they are
complete. IDENTITY, the file with the member's ID, is moved last, so that no member starts with only some of
the files.
"""

from __future__ import annotations

import asyncio
import shutil
import time
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from random import SystemRandom

import msgspec

from oarlock import etcd
from oarlock.errors import DataDirError, UsageError
from oarlock.kv.file.saved import content_fingerprint, create_store, fingerprint
from oarlock.node.force_new_cluster import FORCED, mark_as_restored
from oarlock.node.history import HISTORY
from oarlock.raft.types import HardState, LogBase, Snapshot
from oarlock.server.identity import initial_configuration
from oarlock.server.settings import Settings
from oarlock.storage import DataDir, DiskSnapshots, DiskStorage
from oarlock.storage.files import RealFiles

UNFINISHED = ".oarlock-restoring"
"""The directory in which the data is built. If it exists without an identity, all `_PARTS` are unfinished."""
_PARTS = ("wal", "snapshots", "kv", "LAST_USE", HISTORY, FORCED, "IDENTITY")
"""The parts of a data directory, in the order in which they are moved. The lock file is not moved."""
TERM = 1
"""Term of the restored state. A new cluster also starts with it: see `oarlock.raft.bootstrap`."""


class Restored(msgspec.Struct, frozen=True):
    """A member that was created from a snapshot file: its ID, its cluster's ID, and its data's revision."""

    cluster_id: int
    member_id: int
    revision: int


def restore(
    saved: Path, settings: Settings, skipped: int = 0, *, verify: bool = True, beside: Collection[str] = ()
) -> Restored:
    """Create the data directory of the member `settings.name` of the cluster `settings.initial_cluster`.

    It blocks, so do not call it on an event loop.

    Args:
        skipped: number of revisions to leave out. If it is not 0, all earlier revisions are compacted.
        verify: whether to check the digest of a snapshot of etcd.
        beside: names that the data directory may already contain.

    Raises:
        UsageError: `settings` are for joining a cluster, or the data directory is not empty.
        StorageError: `saved` is not a snapshot or is damaged, or the disk is full.
    """
    target = settings.data_dir
    if settings.join:
        raise UsageError(
            "a member that joins a cluster gets its data from there, and cannot be restored from a snapshot"
        )
    files = RealFiles()
    made = not target.exists()
    try:
        if target.is_symlink() and made:
            raise UsageError(f"--data-dir {target}: is a link to {target.readlink()}, which does not exist")
        files.make_dir(target)
        _clear_unfinished(target)
        found = [path.name for path in target.iterdir() if path.name not in ("lost+found", *beside)]
        if found:
            raise UsageError(
                f"--data-dir {target}: is not empty, but contains {min(found)}: "
                "choose a new or an empty directory"
            )
        try:
            # Not next to `target`: that may be a volume or a link to one, and its parent may not be writable.
            restored = _build(target / UNFINISHED, saved, settings, skipped, verify)
            for name in _PARTS:
                (target / UNFINISHED / name).rename(target / name)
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
    if not DataDir.in_use_before(target):
        for name in _PARTS:
            shutil.rmtree(target / name, ignore_errors=True)
            with suppress(FileNotFoundError, IsADirectoryError):
                (target / name).unlink()
    shutil.rmtree(unfinished)


def _build(directory: Path, saved: Path, settings: Settings, skipped: int, verify: bool) -> Restored:
    configuration = initial_configuration(settings)
    member_id = next(member.id for member in configuration.members if member.name == settings.name)
    # The ID differs from that of a cluster founded with these flags, and is the same on all members.
    # A database inside the data directory was restored by etcd, and differs from member to member.
    digest = (content_fingerprint if saved.is_relative_to(directory.parent) else fingerprint)(saved)
    content = [digest, skipped] if skipped else [digest]
    cluster_id = etcd.cluster_id([*configuration.voters, *content])
    data_dir = DataDir.open(
        directory, cluster_id=cluster_id, member_id=member_id, token=settings.initial_cluster_token
    )
    try:
        store = create_store(saved, data_dir.kv_dir, verify=verify)
    except BaseException:
        data_dir.close(clean=False)
        raise
    try:
        if skipped:
            store.skip_revisions(skipped)
        index = store.applied_index
        snapshot = Snapshot(index, TERM, configuration, configuration_index=index, time=store.change_hands())
        capture = store.capture()
        try:
            snapshots = DiskSnapshots(data_dir.snapshots_dir)
            snapshots.load()
            snapshots.write(snapshot, capture.chunks())
        finally:
            capture.close()
        asyncio.run(_begin_log(data_dir.wal_dir, snapshot))
        mark_as_restored(RealFiles(), data_dir.path, cluster_id, member_id, SystemRandom(), time.time())
        revision = store.revision
    finally:
        store.close()
        data_dir.close(clean=True)
    return Restored(cluster_id, member_id, revision)


async def _begin_log(directory: Path, snapshot: Snapshot) -> None:
    """Create a log that begins after the snapshot and has no entries."""
    log = DiskStorage(directory)
    log.load()
    durable: asyncio.Future[BaseException | None] = asyncio.get_running_loop().create_future()
    state = HardState(TERM, commit_index=snapshot.index)
    log.append(state, (), durable.set_result, LogBase(snapshot.index, snapshot.term))
    error = await durable
    await log.close()
    if error is not None:
        raise error
