"""The file system interface, and its implementation on the real operating system.

The log, the snapshots and the data directory access files only through these small protocols, so tests and
the simulator can expose production code to lost syncs, torn writes, full disks and bit rot.

Data is durable once its file is synced. A new or renamed file's name is durable once its directory is synced.
"""

import errno
import os
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, Protocol

from oarlock.host.descriptors import with_descriptor
from oarlock.host.durability import FULL_SYNC, NOT_SUPPORTED, sync, sync_directory
from oarlock.host.files import (
    close_locked,
    list_directory,
    open_descriptor,
    positional,
    pread_all,
    remove,
    replace,
    try_lock,
)
from oarlock.host.forks import keep_from_children

_ZEROS = bytes(1 << 20)
_ZEROS_PIECE_BYTES_MIN = 64 << 10
_WRITES_PER_PIECE = 64
"""How many later writes one piece of zeros spans: see `write_zeros`."""
FULL = frozenset({errno.ENOSPC, errno.EDQUOT})
"""Errno values for a full disk."""


class DirectoryReplaced(OSError):
    """A directory that this process has locked was replaced by another one."""

    def __init__(self, directory: Path) -> None:
        text = "another directory was mounted or moved here while this member ran"
        super().__init__(errno.ESTALE, text, str(directory))


class File(Protocol):
    """An open file, on a real or a simulated disk. Any method can raise `OSError`."""

    def size(self) -> int: ...

    def read(self, offset: int, size: int) -> bytes:
        """Return `size` bytes, or fewer at the end of the file."""

    def pwrite(self, data: bytes, offset: int) -> None:
        """Write all of `data`. The data is durable only after `fdatasync`."""

    def write_through(self, data: bytes, offset: int) -> None:
        """Write all of `data`, and return when it is durable: `pwrite` and `fdatasync` in one call."""

    def fdatasync(self) -> None:
        """Make the size and everything written so far durable."""

    def preallocate(self, size: int) -> None:
        """Extend the file with zeros to at least `size` bytes, and reserve the space."""

    def close(self) -> None: ...


class Lock(Protocol):
    """A locked file, on a real or a simulated disk. `close` unlocks it."""

    def close(self) -> None:
        """Unlock the file."""


class DiskUsage(NamedTuple):
    """The total and free size of a file system, in bytes."""

    total: int
    free: int
    """Bytes that this process may use."""


class Files(Protocol):
    """A file system, real or simulated. Any method can raise `OSError`."""

    def open(self, path: Path) -> File:
        """Open an existing file for reading and writing."""

    def create(self, path: Path) -> File:
        """Create an empty file, truncating any existing one."""

    def rename(self, source: Path, target: Path) -> None:
        """Rename atomically. The rename is durable after `sync_dir`."""

    def remove(self, path: Path) -> None: ...

    def list_dir(self, path: Path) -> list[str]:
        """Return the names in a directory, sorted."""

    def make_dir(self, path: Path) -> None:
        """Create a directory and its parents, durably, if they do not exist."""

    def sync_dir(self, path: Path) -> None:
        """Make the names in a directory durable."""

    def space(self, path: Path) -> DiskUsage:
        """Return the size of the file system that contains an existing directory."""

    def lock(self, path: Path) -> Lock:
        """Lock a file, creating it if necessary, until `Lock.close` or process exit.

        A real lock file contains the process ID, for diagnostics.

        Raises:
            BlockingIOError: another process has locked the file.
        """


def write_zeros(file: File, offset: int, size: int, write_bytes: int = 0) -> None:
    """Fill a range with zeros, which writes of about `write_bytes` each will replace.

    Linux caches a large write in large folios, and a later sync walks all blocks of a dirty folio. So small
    writes are cheaper after small pieces. But each piece has to reacquire the GIL, so it spans many writes.
    """
    end = offset + size
    piece_max = min(max(_WRITES_PER_PIECE * write_bytes, _ZEROS_PIECE_BYTES_MIN), len(_ZEROS))
    while offset < end:
        piece = min(piece_max, end - offset)
        file.pwrite(_ZEROS if piece == len(_ZEROS) else _ZEROS[:piece], offset)
        offset += piece


def drop_cache(file: File, end: int) -> None:
    """Advise the kernel to drop a file's clean pages before offset `end` from the page cache.

    A large cached file can evict program code, whose page faults then block the event loop. This is not a
    method of `File`, because users implement that protocol.
    """
    if end and isinstance(file, RealFile) and hasattr(os, "posix_fadvise"):  # only on Linux
        with suppress(OSError):
            os.posix_fadvise(file._fd, 0, end, os.POSIX_FADV_DONTNEED)


def _open(path: Path, flags: int) -> int:
    return with_descriptor(lambda: open_descriptor(path, flags))


class RealFile:
    """A file of the operating system."""

    __slots__ = ("_fd", "_writes_through")

    def __init__(self, fd: int) -> None:
        keep_from_children(fd)
        self._fd = fd
        self._writes_through = hasattr(os, "RWF_DSYNC")

    def size(self) -> int:
        return os.fstat(self._fd).st_size

    def read(self, offset: int, size: int) -> bytes:
        return pread_all(self._fd, offset, size)

    def pwrite(self, data: bytes, offset: int) -> None:
        written = positional.pwrite(self._fd, data, offset)
        while written < len(data):
            more = positional.pwrite(self._fd, data[written:], offset + written)
            if more == 0:
                raise OSError(errno.EIO, "a write made no progress")
            written += more

    def write_through(self, data: bytes, offset: int) -> None:
        # RWF_DSYNC writes and syncs in one system call. The disk takes just as long, but this thread has to
        # reacquire the GIL after every call, which can take longer than the sync if the event loop is busy.
        if self._writes_through:
            try:
                if os.pwritev(self._fd, [data], offset, os.RWF_DSYNC) == len(data):
                    return
            except OSError as error:
                if error.errno not in (errno.EOPNOTSUPP, errno.ENOSYS):
                    raise
                self._writes_through = False  # the flag is unsupported, and nothing was written
        self.pwrite(data, offset)
        self.fdatasync()

    def fdatasync(self) -> None:
        if FULL_SYNC is None and hasattr(os, "fdatasync"):
            os.fdatasync(self._fd)
        else:
            sync(self._fd)

    def preallocate(self, size: int) -> None:
        if hasattr(os, "posix_fallocate"):  # macOS and Windows lack it
            try:
                os.posix_fallocate(self._fd, 0, size)
                return
            except OSError as error:
                if error.errno not in NOT_SUPPORTED:
                    raise
        # This reserves the space only on Windows. Elsewhere, a full disk is detected later.
        positional.ftruncate(self._fd, max(size, self.size()))

    def close(self) -> None:
        os.close(self._fd)


class UnsyncedFile(RealFile):
    """A real file whose syncs do nothing: data survives a process crash, but not a power cut."""

    __slots__ = ()

    def write_through(self, data: bytes, offset: int) -> None:
        self.pwrite(data, offset)

    def fdatasync(self) -> None:
        pass


class RealLock:
    """A file that the operating system has locked."""

    __slots__ = ("_fd", "_on_close")

    def __init__(self, fd: int, on_close: Callable[[], object]) -> None:
        self._fd = fd
        self._on_close = on_close

    def close(self) -> None:
        self._on_close()
        close_locked(self._fd)


class RealFiles:
    """The operating system's file system.

    If a volume is mounted over a directory that this process has locked, paths in that directory could lead
    to another member's files. Access through those paths is therefore rejected.
    """

    _file: type[RealFile] = RealFile

    def __init__(self) -> None:
        self._locked: dict[Path, os.stat_result] = {}
        """The identity of each locked directory at the time when its lock was taken."""

    def check_in_place(self, path: Path) -> None:
        """Raise `DirectoryReplaced` if the path is in a locked directory that has been replaced."""
        for directory, locked in self._locked.copy().items():  # other threads may change it
            if path.is_relative_to(directory):
                with suppress(FileNotFoundError):
                    found = os.stat(directory)
                    # On Windows, the inode is 0 if Python could not open the directory.
                    if found.st_ino and locked.st_ino and not os.path.samestat(found, locked):
                        raise DirectoryReplaced(directory)

    def open(self, path: Path) -> RealFile:
        self.check_in_place(path)
        return self._file(_open(path, os.O_RDWR))

    def create(self, path: Path) -> RealFile:
        self.check_in_place(path)
        return self._file(_open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC))

    def rename(self, source: Path, target: Path) -> None:
        self.check_in_place(source)
        replace(source, target)

    def remove(self, path: Path) -> None:
        self.check_in_place(path)
        remove(path)

    def list_dir(self, path: Path) -> list[str]:
        return sorted(with_descriptor(lambda: list_directory(path)))

    def make_dir(self, path: Path) -> None:
        self.check_in_place(path)
        created = [each for each in (path, *path.parents) if not os.path.exists(each)]
        os.makedirs(path, mode=0o700, exist_ok=True)
        for each in created:
            self.sync_dir(each.parent)

    def sync_dir(self, path: Path) -> None:
        sync_directory(path)

    def space(self, path: Path) -> DiskUsage:
        found = shutil.disk_usage(path)
        return DiskUsage(found.total, found.free)

    def lock(self, path: Path) -> RealLock:
        fd = _open(path, os.O_RDWR | os.O_CREAT)
        try:
            if not try_lock(fd):
                raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN), str(path))
            positional.ftruncate(fd, 0)
            positional.pwrite(fd, f"{os.getpid()}\n".encode(), 0)
            keep_from_children(fd)
            self._locked[path.parent] = os.stat(path.parent)
        except OSError:
            os.close(fd)
            raise
        return RealLock(fd, lambda: self._locked.pop(path.parent, None))


class UnsyncedFiles(RealFiles):
    """Real files without syncs: their data survives a process crash, but not a power cut."""

    _file = UnsyncedFile

    def sync_dir(self, path: Path) -> None:
        pass
