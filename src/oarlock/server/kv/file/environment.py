"""Opens the LMDB environment of a store, and reserves disk space for its whole memory map.

LMDB usually writes the file through the memory map. If the disk had no space for a page, the process would be
killed with SIGBUS, so the space is allocated first. On file systems that never overwrite a page in place,
allocating space in advance does not help. There, LMDB writes with system calls, which report a full disk as
an error.
"""

from __future__ import annotations

import errno
import os
import shutil
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Protocol

import lmdb

from oarlock.errors import DataDirError, DiskFull, invariant
from oarlock.host.file_system import COPY_ON_WRITE, is_remote, kind_of
from oarlock.server.kv.records import MAX_STORED_KEY

DATA_FILE = "data.mdb"
LOCK_FILE = "lock.mdb"
LOCK_BYTES = 8192
"""Size that LMDB gives the lock file, for 126 readers."""
INITIAL_MAP_BYTES = 16 << 20
"""Small enough for a demonstration on a laptop, large enough for about 40,000 small keys."""
MAX_TABLES = 16
"""More than the store has: an unused handle costs nothing."""

_ENGINE: dict[str, Any] = {"lib_version": 0} if hasattr(lmdb.Environment, "lib_version") else {}
"""Selects LMDB 0.9, whatever LMDB_DEFAULT_LIB_VERSION says, because snapshots have its file format."""
_FILLED_AT_ONCE = 1 << 20
_READ_AT_ONCE = 128 << 10
"""Linux cuts a request to load pages down to its readahead limit, which is usually at least this."""
_HEAD_BYTES = 2 << 16
"""Size of both of LMDB's meta pages, whatever the page size."""


class DirtyMarker(Protocol):
    """Records that a store's file is changing, so that the next start can tell whether the file is complete.

    `oarlock.storage.dirty_marker` implements it.
    """

    def writing(self, nanoseconds: int = ...) -> None:
        """The file is about to change, for at most this long; the default fits a usual transaction."""

    def written(self) -> None:
        """The file has changed, and will not change again for now."""


class NoDirtyMarker:
    """The default `DirtyMarker` of a store: it does not record that the store's file is changing."""

    def writing(self, nanoseconds: int = 0) -> None: ...
    def written(self) -> None: ...


def open_at(path: Path, map_bytes: int = INITIAL_MAP_BYTES) -> lmdb.Environment:
    """Open the environment in directory `path`, with a map as large as its file, all of it allocated.

    Args:
        map_bytes: minimum size of the map.

    Raises:
        DataDirError: the file is not LMDB's, or cannot be read or written.
        DiskFull: there is no space for the map.
    """
    file = path / DATA_FILE
    with ExitStack() as on_failure:
        try:
            _discard_unfinished(file)
            size = max(map_bytes, file.stat().st_size if file.exists() else 0)
            reserve(path / LOCK_FILE, LOCK_BYTES)  # the lock file is mapped, too
            kind = kind_of(path)
            env = lmdb.open(
                str(path),
                map_size=size,
                max_dbs=MAX_TABLES,
                sync=False,
                metasync=False,
                # Writing through the map saves about a quarter of the cost of a batch.
                writemap=not (kind in COPY_ON_WRITE or is_remote(kind)),
                max_spare_txns=2,
                mode=0o600,
                **_ENGINE,
            )
            on_failure.callback(env.close)
            reserve(file, size)  # only now, because LMDB takes any file with content for an existing store
        except (lmdb.Error, OSError) as error:
            raise DataDirError(f"{path}: cannot open the key-value store: {error}") from error
        invariant(env.max_key_size() >= MAX_STORED_KEY, "this LMDB was built with shorter keys")
        on_failure.pop_all()
        return env


def read_in(fd: int, start: int, end: int) -> None:
    """Ask the system to load a part of a store's file into memory, as single pages.

    If Linux loads pages that are used one after the other, or gets a large write, it keeps them in pieces of
    up to 2 MiB. For one changed page, it then writes a whole piece to the disk, and a few hundred puts
    rewrite a whole store.
    """
    if hasattr(os, "posix_fadvise"):
        with suppress(OSError):  # it is only advice
            for offset in range(start, end, _READ_AT_ONCE):
                os.posix_fadvise(fd, offset, min(end - offset, _READ_AT_ONCE), os.POSIX_FADV_WILLNEED)


def clear(directory: Path) -> None:
    """Remove `directory` if it exists. Raises `OSError`."""
    if directory.exists():
        shutil.rmtree(directory)


def sync_names(directory: Path) -> None:
    """Make the file names durable: an installed store got its names by renaming. Raises `OSError`."""
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def _discard_unfinished(file: Path) -> None:
    """Remove a file whose creation was interrupted by a kill: it has a size, but no first pages."""
    if file.exists():
        with file.open("rb") as opened:
            head = opened.read(_HEAD_BYTES)
        if not head.strip(b"\0"):
            file.unlink()


def free_bytes(directory: Path) -> int:
    """Free disk space for this process. Raises `OSError`."""
    found = os.statvfs(directory)
    return found.f_bavail * found.f_frsize


def reserve(path: Path, size: int) -> int:
    """Allocate at least `size` bytes for `path`; returns the size of the file. Raises `DiskFull`."""
    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        before = os.fstat(fd).st_size
        size = max(size, before)
        _allocate(fd, size)
        return size
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG):
            os.ftruncate(fd, before)  # part of it may be allocated, and others need the space
            raise DiskFull(f"{path}: no space left for the key-value store ({size >> 20} MiB)") from error
        raise
    finally:
        os.close(fd)


def _allocate(fd: int, size: int) -> None:
    """Call posix_fallocate, or do the same by hand if the system or file system lacks it."""
    try:
        return os.posix_fallocate(fd, 0, size)
    except AttributeError:
        pass
    except OSError as error:
        if error.errno not in (errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS):
            raise
    os.ftruncate(fd, size)
    at = 0
    while (at := _next_hole(fd, at, size)) < size:
        # Nobody else writes to the file now. This reads zeros, unless a file system reports a hole where the
        # data is still in memory only.
        at += os.pwrite(fd, os.pread(fd, min(size - at, _FILLED_AT_ONCE), at), at)


def _next_hole(fd: int, start: int, size: int) -> int:
    """Position of the next hole; `size` if there is none, or if the system cannot tell."""
    try:
        return os.lseek(fd, start, os.SEEK_HOLE)
    except OSError:
        return size
