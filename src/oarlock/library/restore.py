"""`restore`: creates a member of a new cluster from the backup of a `Replica`."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from hashlib import blake2b
from pathlib import Path
from typing import cast

from oarlock.library.backup_store.store import open_backup
from oarlock.library.backups import BackupFile
from oarlock.library.identity import BootstrapArguments, cluster_id, either_token
from oarlock.node.ports import Bootstrap
from oarlock.node.restore import TERM, begin_with, create_directory
from oarlock.node.source import write_source
from oarlock.raft.types import Snapshot
from oarlock.storage import DataDir, RealFiles


def restore(
    backup: Path | str,
    data_dir: Path | str,
    *,
    name: str,
    initial_cluster: Mapping[str, str] | str,
    token: str = "oarlock",
    cluster_token: str | None = None,
) -> int:
    """Create the data directory of one member of a new cluster from a backup.

    Call this function for each member with the same file, `initial_cluster` and `cluster_token`. Then start
    each `Replica` with these arguments. Members of the old cluster cannot join the new one. This function
    blocks.

    Clients continue with the new cluster. Their locks, jobs and sessions end, and fencing tokens continue
    above all earlier ones.

    Args:
        backup: A file from `Replica.backup` or `Backups`, as a path or a URL of fsspec.
        data_dir: A new or empty directory.
        token: An older name of `cluster_token`.

    Returns:
        The index of the last entry that the backup includes.

    Raises:
        UsageError: An argument is invalid, or the directory is not empty.
        StorageError: The backup is damaged, or the disk is full.
    """
    token = either_token(token, cluster_token)
    origin = BootstrapArguments.of(name, token, initial_cluster or {}, None, None)
    return restore_member(open_backup(backup), Path(data_dir), origin)


def restore_member(
    backup: BackupFile, data_dir: Path, origin: BootstrapArguments, beside: Collection[str] = ()
) -> int:
    """Do the work of `restore`, in a directory that may already contain the names in `beside`."""
    bootstrap = cast(Bootstrap, origin.bootstrap)  # never None without `join`
    saved = backup.snapshot
    digest = blake2b()
    for chunk in backup.chunks():
        digest.update(chunk)
    # The same on all members, but only if they restore the same backup.
    ids = cluster_id(f"{bootstrap.cluster_id} {saved.index}", [digest.hexdigest()]), bootstrap.member_id
    snapshot = Snapshot(saved.index, TERM, bootstrap.configuration, saved.index, saved.time)

    def build(path: Path) -> None:
        directory = DataDir.open(path, cluster_id=ids[0], member_id=ids[1])
        try:
            begin_with(directory, snapshot, backup.chunks(), *ids)
            write_source(RealFiles(), path, ids[0], saved.configuration.history)
        finally:
            directory.close(clean=True)

    create_directory(data_dir, build, label="data_dir", beside=beside)
    return saved.index
