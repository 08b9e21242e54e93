"""Creates a store from an Oarlock backup, an etcd snapshot, or an etcd member's database.

A snapshot ends with the SHA-256 of everything before it. The database of a stopped etcd member,
`member/snap/db`, has no SHA-256 digest.
"""

import hashlib
import logging
import mmap
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO, cast

from google.protobuf.message import DecodeError

from oarlock.errors import StorageError
from oarlock.host.unix import fcntl, require_unix
from oarlock.server.kv.bbolt import Database
from oarlock.server.kv.bbolt.layout import InvalidFile
from oarlock.server.kv.file.etcd_log import missing_writes
from oarlock.server.kv.file.from_etcd import access_control, consistent_index, import_database, lease_ids
from oarlock.server.kv.file.snapshot import PIECE_BYTES
from oarlock.server.kv.store import Store

_log = logging.getLogger("oarlock.kv")

DIGEST_BYTES = hashlib.sha256().digest_size
_SECTOR_BYTES = 512
"""The size of an etcd database is a multiple of this number.

A file whose size is not such a multiple ends with a checksum.
"""
_HASHED_BYTES = 256 << 10
"""Number of bytes of a database that `fingerprint` reads.

This size must never change, because cluster IDs depend on it.
"""


def create_store(backup: Path, directory: Path, *, verify: bool = True) -> Store:
    """Create a store in an empty directory from a backup, and open it.

    Args:
        verify: whether to check the digest at the end of an etcd snapshot. `etcdutl hashkv` invalidates it.

    Raises:
        StorageError: The file is not a backup, is corrupt, or lacks acknowledged writes; or the disk is full.
        OSError: The file cannot be read.
    """
    require_unix("reading a snapshot")
    with backup.open("rb") as file:
        is_etcd = Database.recognizes(file.read(PIECE_BYTES))
    if is_etcd:
        _from_etcd(backup, directory, verify)
        return Store.open(directory)
    store = Store.open(directory)
    try:
        prepared = store.prepare(_pages(backup))
        store.install(prepared, prepared.applied_index)
    except BaseException:
        store.close()
        raise
    return store


def check_verifiable(backup: Path) -> None:
    """Raise `StorageError` for an etcd snapshot without its digest. An etcd member's own file has none."""
    with backup.open("rb") as file:
        is_etcd = Database.recognizes(file.read(PIECE_BYTES))
    if is_etcd and backup.stat().st_size % _SECTOR_BYTES == 0 and not _is_of_member(backup):
        raise StorageError(
            f"{backup}: this snapshot has no checksum, so it may be cut short or damaged. Take it again with "
            "`etcdctl snapshot save`, or restore it unchecked with --skip-hash-check"
        )


def fingerprint(backup: Path) -> int:
    """Return a fingerprint of a backup, derived from its digest."""
    with backup.open("rb") as file:
        if backup.stat().st_size % _SECTOR_BYTES == 0:
            return int.from_bytes(hashlib.sha256(file.read(_HASHED_BYTES)).digest()[:8], "big")
        file.seek(max(0, backup.stat().st_size - DIGEST_BYTES))
        return int.from_bytes(file.read(8), "big")


def content_fingerprint(path: Path) -> int:
    """Return a fingerprint of the data in an etcd database, independent of its page layout.

    Raises:
        StorageError, OSError: The file is corrupt, or cannot be read.
    """
    digest = hashlib.sha256()
    with _database(path) as (database, _):
        for bucket in (b"key", b"lease", b"auth", b"authUsers", b"authRoles"):
            for key, value in database.items(bucket):
                digest.update(key + value)
    return int.from_bytes(digest.digest()[:8], "big")


def _from_etcd(backup: Path, directory: Path, verify: bool) -> None:
    size = backup.stat().st_size
    if excess := size % _SECTOR_BYTES:  # a digest, unless bytes were added or removed
        size -= excess
        if verify:
            _verify(backup)
    with _database(backup) as (database, data):
        if not excess:
            _check_log(backup, database)
        import_database(database, size, directory, lambda: data.madvise(mmap.MADV_DONTNEED))


@contextmanager
def _database(path: Path) -> Iterator[tuple[Database, mmap.mmap]]:
    """Open an etcd database. Inside the context, corruption errors are converted to `StorageError`."""
    if not path.stat().st_size:
        raise StorageError(f"{path}: is empty")
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
        _check_unused(path, file)
        try:
            yield Database(cast(bytes, data)), data
        except InvalidFile as error:
            raise StorageError(f"{path}: {error}") from error
        except (DecodeError, struct.error, IndexError) as error:
            raise StorageError(f"{path}: this etcd database is damaged: {error}") from error


def _check_unused(path: Path, file: BinaryIO) -> None:
    """Raise `StorageError` if a running etcd member has the database open, and could overwrite it."""
    try:
        fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        raise StorageError(
            f"{path}: an etcd member uses this file. Stop it first, or take a snapshot with "
            "`etcdctl snapshot save`"
        ) from None
    except OSError:
        pass  # this file system has no locks


def _verify(backup: Path) -> None:
    """Raise `StorageError` if the digest of an etcd snapshot is wrong."""
    if backup.stat().st_size % _SECTOR_BYTES != DIGEST_BYTES:
        raise StorageError(
            f"{backup}: this snapshot is damaged: bytes were added or removed, so its checksum is "
            "wrong. Copy it again, or restore it unchecked with --skip-hash-check"
        )
    try:
        for _ in _pages(backup):
            pass
    except StorageError:
        raise StorageError(
            f"{backup}: this snapshot is damaged: its checksum is wrong. `etcdutl hashkv` also causes this: "
            "then restore it with --skip-hash-check"
        ) from None


def _is_of_member(path: Path) -> bool:
    """Return whether a database is in the data directory of an etcd member."""
    directory = path.absolute().parent.parent
    return directory.name == "member" or any(directory.glob("wal/*.wal"))


def _check_log(path: Path, database: Database) -> None:
    """Raise `StorageError` if an etcd member's WAL has writes that its database lacks."""
    if not _is_of_member(path):
        _log.warning("%s: has no checksum, so damage may go unnoticed. A complete snapshot has one", path)
        return
    log = path.absolute().parent.parent / "wal"
    if not any(log.glob("*.wal")):
        raise StorageError(
            f"{path}: the log of this etcd member is not in {log}, so the last writes may be missing. "
            "Link the directory that etcd's --wal-dir names to that place, or take a snapshot with "
            "`etcdctl snapshot save`"
        )
    known = consistent_index(database), lease_ids(database), access_control(database)
    try:
        missing = missing_writes(log, *known)
    except StorageError as error:
        raise StorageError(
            f"{error}, so {path} may lack acknowledged writes. Use another member, or a snapshot. To accept "
            "the risk, copy the database to another directory, and restore the copy with --skip-hash-check"
        ) from None
    if missing:
        raise StorageError(
            f"{path}: lacks the last writes in this etcd member's log ({missing}), which may be "
            "acknowledged. Take a snapshot with `etcdctl snapshot save`; or start this member once more, put "
            "a key, and stop it with SIGTERM"
        )


def _pages(path: Path) -> Iterator[bytes]:
    """Yield the content of the backup, up to the trailing digest.

    Raises `StorageError` at the end if the digest is wrong.
    """
    left = path.stat().st_size - DIGEST_BYTES
    digest = hashlib.sha256()
    with path.open("rb") as file:
        while left > 0 and (piece := file.read(min(left, PIECE_BYTES))):
            left -= len(piece)
            digest.update(piece)
            yield piece
        if file.read() != digest.digest():
            raise StorageError(f"{path}: not a saved store, or a damaged one: its checksum is wrong")
