"""`restore`: creates a member of a new cluster from a backup, a location of backups, or a SQLite file."""

import logging
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from hashlib import blake2b
from pathlib import Path
from typing import cast

from oarlock.errors import StorageError, UsageError
from oarlock.host.files import open_binary
from oarlock.library.backup.catalog import Listed
from oarlock.library.backup.places import is_url, resolved
from oarlock.library.backup.roll_forward import Reached, Until, roll_forward
from oarlock.library.backup.sites import Site
from oarlock.library.backup.store import BackupStore, open_backup
from oarlock.library.backup_file import BackupFile
from oarlock.library.identity import BootstrapArguments, cluster_id
from oarlock.machine import StateMachine
from oarlock.node.ports import Bootstrap
from oarlock.node.restore import TERM, begin_after, create_directory, store_snapshot
from oarlock.node.source import write_source
from oarlock.raft.types import Configuration, Snapshot
from oarlock.runtime.status import moment
from oarlock.storage import DataDir, RealFiles
from oarlock.storage.snapshot_file import Label

_log = logging.getLogger("oarlock.library")

_SQLITE_MAGIC = b"SQLite format 3\0"
_LEFT_BY_REFUSAL = ("LOCK",)
"""What a member leaves in its directory when it gives up a restore, and asks for one by hand."""


def restore(
    backup: Path | str,
    data_dir: Path | str,
    *,
    name: str,
    initial_cluster: Mapping[str, str] | str,
    cluster_token: str | None = None,
    machine: StateMachine | None = None,
    until: int | datetime | None = None,
    accept_loss: bool = False,
) -> int:
    """Create the data directory of one member of a new cluster from a backup or a SQLite file.

    Call this function for each member with the same file, `initial_cluster` and `cluster_token`. Then start
    each `Replica` with these arguments. Members of the old cluster cannot join the new one. This function
    blocks.

    Clients continue with the new cluster. Their locks, jobs and sessions end, and fencing tokens continue
    above all earlier ones.

    Args:
        backup: A file from `Replica.backup` or `Backups`, as a path or a URL of fsspec. The location of
            `Backups` stands for its newest backup and the log that was shipped since. It can also be the path
            of a plain SQLite file, which is only read.
        data_dir: A new or empty directory.
        machine: A new instance of the class, for a plain SQLite file, or to replay the log of objects.
        until: For a location: the last log index or the time that the state is to include.
        accept_loss: Whether to restore a backup that is known to be incomplete, or a log up to its first gap.

    Returns:
        The index of the last entry that the restored state includes.

    Raises:
        UsageError: An argument is invalid, the directory is not empty, the backup or the log is incomplete,
            or the file does not fit the class.
        IncompatibleCode: The log has commands that ran with other code than that of `machine`.
        StorageError: The backup is damaged, or the disk is full.
    """
    origin = BootstrapArguments.of(name, cluster_token, initial_cluster or {}, None, None)
    if (store := open_location(backup)) is not None:
        reached = restore_location(store, Path(data_dir), origin, machine, until, accept_loss=accept_loss)
        report(reached, data_dir)
        return reached.backup.snapshot.index
    if until is not None:
        raise UsageError("a file only has one state: to go back to an index or a time, restore its location")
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


def open_location(source: Path | str) -> BackupStore | None:
    """Return the store if a user has named a location of backups; None for a file. Raises `UsageError`."""
    if not is_url(source := str(source)):
        path = Path(source.removeprefix("file://"))
        return BackupStore(str(path)) if path.is_dir() else None
    with suppress(StorageError):
        open_backup(source)
        return None
    with suppress(StorageError):  # Opening it as a backup reports the error.
        store = BackupStore(resolved(source, Path()))
        # The listing of a file has that file.
        if (newest := store.catalog().newest()) and not source.endswith(newest.name):
            return store
    return None


def restore_location(
    store: BackupStore,
    data_dir: Path,
    origin: BootstrapArguments,
    machine: StateMachine | None,
    until: Until,
    *,
    accept_loss: bool,
    check: Callable[[Configuration], None] = lambda saved: None,
) -> Reached:
    """Do the work of `restore` for a location.

    Args:
        check: Can refuse the members that the cluster had in the end.
    """
    base = _choose_backup(store, origin, until)
    pieces, backup, loss = store.pieces_after(base), store.open(base.name), ""
    if incomplete := describe_incomplete(backup.name, backup.label):
        if not accept_loss:
            raise UsageError(incomplete)
        if pieces and until != base.log_index:
            loss = "later writes are lost, because the shipped log cannot be applied to an incomplete backup"
        pieces = []  # Commands would do something else to that state than they did.
    if not accept_loss and (fork := store.describe_fork_before(base, store.catalog())):
        raise UsageError(fork)

    def build(path: Path) -> Reached:
        (work := path / "replay").mkdir(parents=True)
        reached = roll_forward(store, base, pieces, machine, work, until=until, accept_loss=accept_loss)
        saved = reached.backup
        if isinstance(until, int) and saved.snapshot.index < until:
            raise UsageError(f"{store.name} only has {reached.summary}, not that at index {until}")
        if not accept_loss and (refusal := describe_incomplete(reached.summary, saved.label)):
            raise UsageError(refusal)
        check(saved.snapshot.configuration)
        _fill_from(saved, origin, reached.digest, path)
        return reached._replace(loss=loss or reached.loss)

    return create_directory(data_dir, build, label="data_dir", beside=_LEFT_BY_REFUSAL)


def _choose_backup(store: BackupStore, origin: BootstrapArguments, until: Until) -> Listed:
    """Return the newest backup that is not after a point."""
    if not (until is None or isinstance(until, datetime) or (type(until) is int and until > 0)):
        raise UsageError(f"until must be a log index or a datetime, not {until!r}")
    if (newest := (catalog := store.catalog()).newest()) is None:
        raise UsageError(f"{store.name} has no scheduled backups: name their location, or a file")
    if conflict := store.conflict(catalog, Site.of_member(origin)):
        raise UsageError(f"{conflict}. Move the wrong cluster's files away, or name the file to restore")
    if until is None:
        return newest
    if isinstance(until, int):
        earlier = [each for each in catalog.all_of(newest.history) if each.log_index <= until]
    elif (seconds := until.timestamp()) > time.time() + 2:
        raise UsageError(
            f"{moment(int(seconds))} is in the future, so it would include every command: it is "
            f"{moment(int(time.time()))} on this host. Add the time zone that you mean"
        )
    else:  # The date of a backup is rounded down.
        latest = f"{datetime.fromtimestamp(seconds - 1, UTC):%Y%m%dT%H%M%SZ}"
        earlier = [each for each in catalog.all_of() if each.date <= latest]
    if not earlier:
        raise UsageError(f"{store.name} has no backup that is old enough: choose a later index or time")
    return earlier[-1]


def report(reached: Reached, data_dir: Path | str) -> None:
    _log.warning("%s has %s%s", data_dir, reached.summary, reached.loss and f": {reached.loss}")


def restore_member(
    backup: BackupFile,
    data_dir: Path,
    origin: BootstrapArguments,
    beside: Collection[str] = _LEFT_BY_REFUSAL,
    digest: str = "",
) -> int:
    """Do the work of `restore` for a file, in a directory that may already contain the names in `beside`.

    Args:
        digest: Identifies the state, if the other members have other bytes for it.
    """
    create_directory(data_dir, partial(_fill_from, backup, origin, digest), label="data_dir", beside=beside)
    return backup.snapshot.index


def _fill_from(backup: BackupFile, origin: BootstrapArguments, known: str, path: Path) -> None:
    digest = blake2b()

    def chunks() -> Iterator[bytes]:
        for chunk in backup.chunks():
            digest.update(chunk)
            yield chunk

    source = backup.snapshot.configuration.history or backup.label.history
    _fill(path, origin, backup.snapshot, source, lambda: known or digest.hexdigest(), chunks())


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
