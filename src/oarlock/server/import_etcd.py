"""Imports a data directory created by `etcdutl snapshot restore`, so that etcd runbooks keep working.

Oarlock creates its files next to etcd's files, which it does not modify. The imported cluster has the members
that were passed to `etcdutl snapshot restore`. As in etcd, the server's `--initial-cluster` flags are ignored
when the data directory has data.

A data directory on which etcd has already run is rejected, because the etcd members may have stopped at
different log entries.
"""

import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec
from msgspec.structs import replace

from oarlock.decoders import json_decoder
from oarlock.errors import DECODE_ERRORS, DataDirError, StorageError
from oarlock.host.unix import fcntl
from oarlock.node.quarantine import QUARANTINE
from oarlock.node.restore import create_directory
from oarlock.node.suspect_data import LOST
from oarlock.raft import Configuration, Member
from oarlock.server.kv.file.etcd_log import RestoredCluster, restored_cluster
from oarlock.server.kv.file.from_backup import content_fingerprint
from oarlock.server.restore import build_member
from oarlock.server.settings import Settings
from oarlock.storage import RealFiles
from oarlock.storage.datadir import read_file, unusable, write_file

_log = logging.getLogger("oarlock.server")

IMPORTED = "IMPORTED"
"""The file that records which etcd database was imported.

The record prevents importing the same database twice, or overlooking a new one.
"""


class _ImportRecord(msgspec.Struct, frozen=True):
    """The content of the file IMPORTED."""

    database: tuple[int, int]
    """The size and mtime (in seconds) of etcd's database file."""
    complete: bool


class _Member(msgspec.Struct, frozen=True, rename={"peer_urls": "peerURLs"}):
    """A member as etcd's WAL describes it."""

    id: int
    name: str
    peer_urls: tuple[str, ...]


def import_from_etcd(settings: Settings) -> None:
    """Import etcd's data if the data directory holds a freshly restored etcd member. Blocking.

    Raises:
        DataDirError: etcd has run in the directory, or the directory holds two conflicting sets of data.
        StorageError: etcd's files are corrupt, or the disk is full.
    """
    directory = settings.data_dir
    try:
        if any((directory / "member" / name).is_dir() for name in ("snap", "wal")):
            with _locked(directory / "member"):
                _import(directory, directory / "member")
    except OSError as error:
        raise unusable(directory, error, "cannot import etcd's data") from None


def _import(directory: Path, theirs: Path) -> None:
    database, files = theirs / "snap" / "db", RealFiles()
    has_data = (directory / "IDENTITY").exists()
    try:
        restored = restored_cluster(theirs / "wal") if database.exists() else None
    except StorageError:
        if not has_data:
            raise
        restored = None  # corrupt leftovers must not stop a member that has its own data
    before = read_file(files, directory / IMPORTED, _ImportRecord)
    if restored is None:
        if (
            has_data
            and before is not None
            and database.exists()
            and before.database != _size_and_time(database)
        ):
            raise DataDirError(
                f"{directory}: etcd has run here since the import, and this member lacks what etcd "
                f"wrote. To keep the member's data, remove {theirs}. To use etcd's, give this member another "
                f"--data-dir, and create that with `oarlock snapshot restore {database}`"
            )
        if has_data:
            return
        raise DataDirError(
            f"{directory}: this is a data directory of etcd, which Oarlock only imports directly after a "
            "restore. Give this member another --data-dir, and create that from etcd's data with "
            f"`oarlock snapshot restore {database}` (docs/guide/server/space.md#coming-from-etcd)"
        )
    done = _ImportRecord(_size_and_time(database), complete=True)
    if has_data and (before is None or before.database != done.database):
        raise DataDirError(
            f"{directory}: has this member's data, and a restore of etcd that was not imported. To keep the "
            f"member's data, remove {theirs}. To use the restore, move everything else out of {directory}"
        )
    if not has_data and before == done:
        if any((directory / name).exists() for name in (LOST, QUARANTINE)):
            return  # the member is being replaced
        raise DataDirError(
            f"{directory}: the data that was imported from etcd is gone, with all later writes. To get it "
            f"from the other members, remove {theirs}. To go back to the restore, remove "
            f"{directory / IMPORTED}"
        )
    if not has_data:
        write_file(files, directory, IMPORTED, replace(done, complete=False))
        configuration = _configuration(restored, theirs)
        digest = content_fingerprint(database)  # the files differ from member to member
        made = create_directory(
            directory,
            lambda path: build_member(path, database, digest, configuration, restored.member_id),
            "--data-dir",
            (theirs.name, IMPORTED),
        )
        _log.info("imported revision %d from %s, which is no longer needed", made.revision, theirs)
    if before != done:
        write_file(files, directory, IMPORTED, done)


def _size_and_time(database: Path) -> tuple[int, int]:
    status = database.stat()
    return status.st_size, int(status.st_mtime)


def _configuration(restored: RestoredCluster, theirs: Path) -> Configuration:
    """Return the membership that was passed to `etcdutl snapshot restore`.

    The members keep the IDs that etcd derived from the flags of `etcdutl snapshot restore`. Keeping the IDs
    lets the cluster recognize a member that has lost its disk.
    """
    try:
        members = sorted(map(json_decoder(_Member).decode, restored.members), key=lambda member: member.id)
        [_] = [member for member in members if member.id == restored.member_id]
    except DECODE_ERRORS as error:
        raise StorageError(f"{theirs}: cannot read the members in etcd's log: {error}") from None
    return Configuration(
        voters=tuple(each.id for each in members),
        members=tuple(Member(each.id, each.name, tuple(sorted(each.peer_urls))) for each in members),
    )


@contextmanager
def _locked(directory: Path) -> Iterator[None]:
    """Lock the directory against a concurrent import."""
    fd = os.open(directory, os.O_RDONLY | os.O_CLOEXEC)
    try:
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise DataDirError(f"{directory}: another process is importing it") from None
        except OSError:
            pass  # this file system has no locks on directories
        yield
    finally:
        os.close(fd)
