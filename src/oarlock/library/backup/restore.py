"""`restore`: creates a member of a new cluster from the backup of a `Replica`, or from a SQLite file."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path
from typing import cast

from oarlock.errors import UsageError
from oarlock.host.files import open_binary
from oarlock.library.backup.store import open_backup
from oarlock.library.backup_file import BackupFile
from oarlock.library.identity import BootstrapArguments, cluster_id
from oarlock.machine import StateMachine
from oarlock.node.ports import Bootstrap
from oarlock.node.restore import TERM, begin_after, create_directory, store_snapshot
from oarlock.node.source import write_source
from oarlock.raft.types import Configuration, Snapshot
from oarlock.storage import DataDir, RealFiles
from oarlock.storage.snapshot_file import Label

_SQLITE_MAGIC = b"SQLite format 3\0"


def restore(
    backup: Path | str,
    data_dir: Path | str,
    *,
    name: str,
    initial_cluster: Mapping[str, str] | str,
    cluster_token: str | None = None,
    machine: StateMachine | None = None,
    accept_loss: bool = False,
) -> int:
    """Create the data directory of one member of a new cluster from a backup or a SQLite file.

    Call this function for each member with the same file, `initial_cluster` and `cluster_token`. Then start
    each `Replica` with these arguments. Members of the old cluster cannot join the new one. This function
    blocks.

    Clients continue with the new cluster. Their locks, jobs and sessions end, and fencing tokens continue
    above all earlier ones.

    Args:
        backup: A file from `Replica.backup` or `Backups`, as a path or a URL of fsspec. It can also be the
            path of a plain SQLite file, which is only read.
        data_dir: A new or empty directory.
        machine: For a plain SQLite file, an instance of the `SqliteMachine` that has its tables.
        accept_loss: Whether to restore a backup that is known to be incomplete.

    Returns:
        The index of the last entry that the backup includes.

    Raises:
        UsageError: An argument is invalid, the directory is not empty, the backup is incomplete, or the file
            does not fit the class.
        StorageError: The backup is damaged, or the disk is full.
    """
    origin = BootstrapArguments.of(name, cluster_token, initial_cluster or {}, None, None)
    if (database := plain_database(backup)) is not None:
        return _restore_database(database, machine, Path(data_dir), origin)
    source = open_backup(backup)
    if not accept_loss and (refusal := describe_incomplete(source.name, source.label)):
        raise UsageError(refusal)
    return restore_member(source, Path(data_dir), origin)


def describe_incomplete(name: str, label: Label) -> str:
    """Return why a backup is only restored on an explicit request, or ""."""
    return label.omitted and (
        f"{name} is an incomplete backup, so the restored class could repeat or contradict its earlier "
        "answers. To restore it anyway, use `oarlock replica restore --accept-loss`, or accept_loss=True. "
        f"When it was written, {label.omitted}"
    )


def restore_member(
    backup: BackupFile, data_dir: Path, origin: BootstrapArguments, beside: Collection[str] = ()
) -> int:
    """Do the work of `restore`, in a directory that may already contain the names in `beside`."""
    digest = blake2b()

    def chunks() -> Iterator[bytes]:
        for chunk in backup.chunks():
            digest.update(chunk)
            yield chunk

    def build(path: Path) -> None:
        source = backup.snapshot.configuration.history or backup.label.history
        _fill(path, origin, backup.snapshot, source, digest.hexdigest, chunks())

    create_directory(data_dir, build, label="data_dir", beside=beside)
    return backup.snapshot.index


def plain_database(source: Path | str) -> Path | None:
    """Return the path of a local SQLite file; None for anything else."""
    path = Path(str(source).removeprefix("file://"))
    with suppress(OSError):  # Opening it as a backup reports the error.
        if path.is_file():
            with open_binary(path, "rb") as file:
                return path if file.read(len(_SQLITE_MAGIC)) == _SQLITE_MAGIC else None
    return None


def _restore_database(database: Path, machine: object, data_dir: Path, origin: BootstrapArguments) -> int:
    from oarlock.sqlite.plain.importing import imported  # Some Pythons have no `sqlite3`.

    saved = Snapshot(1, TERM, Configuration())

    def build(path: Path) -> None:
        with imported(database, machine, data_dir) as (digest, chunks):
            _fill(path, origin, saved, 0, lambda: digest, chunks)

    create_directory(data_dir, build, label="data_dir")
    return saved.index


def _fill(
    path: Path,
    origin: BootstrapArguments,
    saved: Snapshot,
    source: int,
    digest: Callable[[], str],
    chunks: Iterator[bytes],
) -> None:
    """Build a data directory. Its IDs depend on the state's `digest`, which is known after the last chunk.

    Args:
        source: The history ID of the cluster that had this state, or 0.
    """
    bootstrap = cast(Bootstrap, origin.bootstrap)  # never None without `join`
    snapshot = Snapshot(saved.index, TERM, bootstrap.configuration, saved.index, saved.time)
    files, incoming = RealFiles(), path / "incoming"
    files.make_dir(path)
    files.make_dir(incoming)
    store_snapshot(incoming, snapshot, chunks)
    # The same on all members, but only if they restore the same state.
    ids = cluster_id(f"{bootstrap.cluster_id} {saved.index}", [digest()]), bootstrap.member_id
    directory = DataDir.open(path, cluster_id=ids[0], member_id=ids[1])
    try:
        for name in files.list_dir(incoming):  # Windows cannot replace a directory, even an empty one.
            files.rename(incoming / name, directory.snapshots_dir / name)
        files.sync_dir(directory.snapshots_dir)
        begin_after(directory, snapshot, *ids)
        write_source(files, path, ids[0], source)
    finally:
        directory.close(clean=True)
