"""Opens the LMDB environment of a store, and reserves disk space for its whole memory map.

LMDB normally writes through the memory map, where a full disk would kill the process with SIGBUS, so the
space is preallocated. Preallocation does not help on copy-on-write file systems. On those file systems, LMDB
writes with system calls, which report ENOSPC.
"""

import errno
import os
import shutil
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Protocol

import lmdb

from oarlock.errors import DataDirError, DiskFull, invariant
from oarlock.host.file_system import COPY_ON_WRITE, is_remote, kind_of
from oarlock.server.kv.records import MAX_STORED_KEY

DATA_FILE = "data.mdb"
LOCK_FILE = "lock.mdb"
LOCK_BYTES = 8192
"""Size that LMDB gives the lock file, for 126 readers."""
INITIAL_MAP_BYTES = 4 << 20
"""The initial size of the memory map, which holds about 10,000 small keys."""
MAX_TABLES = 16
"""Maximum number of LMDB tables, with a margin because unused handles cost nothing."""

_FILL_CHUNK_BYTES = 1 << 20
_READAHEAD_BYTES = 128 << 10
"""Linux truncates POSIX_FADV_WILLNEED to the readahead limit, which is usually at least this size."""
_HEAD_BYTES = 2 << 16
"""Number of bytes at the start of the file that contain both LMDB meta pages, whatever the page size."""


class DirtyMarker(Protocol):
    """Marks a store's file as dirty during a write, so that the next start can tell whether it is intact.

    `oarlock.storage.dirty_marker` implements it.
    """

    def writing(self, nanoseconds: int = ...) -> None:
        """Mark the file as dirty. `nanoseconds` is an upper bound on the duration of the write."""

    def written(self) -> None:
        """Record that the write has finished."""


class NoDirtyMarker:
    """The default `DirtyMarker`, which records nothing."""

    def writing(self, nanoseconds: int = 0) -> None: ...
    def written(self) -> None: ...


def open_at(path: Path, map_bytes: int = INITIAL_MAP_BYTES) -> lmdb.Environment:
    """Open the environment in directory `path`, with a fully preallocated map as large as the file.

    Args:
        map_bytes: minimum size of the map.

    Raises:
        DataDirError: the file is not an LMDB file, or cannot be read or written.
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
                # Snapshots use the file format of LMDB 0.9, whatever LMDB_DEFAULT_LIB_VERSION says.
                lib_version=0,
            )
            on_failure.callback(env.close)
            reserve(file, size)  # after opening: LMDB takes any non-empty file for an existing store
        except (lmdb.Error, OSError) as error:
            raise DataDirError(f"{path}: cannot open the key-value store: {error}") from error
        invariant(env.max_key_size() >= MAX_STORED_KEY, "this LMDB was built with shorter keys")
        on_failure.pop_all()
        return env


def prefetch(fd: int, start: int, end: int) -> None:
    """Prefetch part of a store's file into the page cache, as single pages.

    On sequential access or a large write, Linux caches a file in folios of up to 2 MiB. One dirty page then
    causes writeback of its whole folio, so a few hundred puts can make the kernel rewrite the whole store.
    """
    if hasattr(os, "posix_fadvise"):
        with suppress(OSError):  # advisory only
            for offset in range(start, end, _READAHEAD_BYTES):
                os.posix_fadvise(fd, offset, min(end - offset, _READAHEAD_BYTES), os.POSIX_FADV_WILLNEED)


def clear(directory: Path) -> None:
    """Remove `directory` if it exists. Raises `OSError`."""
    if directory.exists():
        shutil.rmtree(directory)


def _discard_unfinished(file: Path) -> None:
    """Remove a data file whose creation was interrupted, so that it has no meta pages."""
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
            os.ftruncate(fd, before)  # release any partial allocation
            raise DiskFull(f"{path}: no space left for the key-value store ({size >> 20} MiB)") from error
        raise
    finally:
        os.close(fd)


def _allocate(fd: int, size: int) -> None:
    """Call posix_fallocate, or emulate it if the OS or file system lacks it."""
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
        # There is no concurrent writer. Write back what is read, rather than zeros, because a file system may
        # report a hole where data is still only in the page cache.
        at += os.pwrite(fd, os.pread(fd, min(size - at, _FILL_CHUNK_BYTES), at), at)


def _next_hole(fd: int, start: int, size: int) -> int:
    """Return the offset of the next hole in a sparse file, or `size` if none is found."""
    try:
        return os.lseek(fd, start, os.SEEK_HOLE)
    except OSError:
        return size
