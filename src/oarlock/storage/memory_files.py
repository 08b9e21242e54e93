"""An in-memory simulation of a disk, which can lose unsynced writes in a crash.

Each file has durable content and a list of writes since its last sync. Each directory has a durable list of
file names, and a list of changes since its last `sync_dir`. `crash` randomly keeps or drops each unsynced
sector and each unsynced directory entry. Synced data is never lost.

The disk outlives the simulated processes that use it. `MemoryFiles.for_process` gives each process its own
view of the disk, with its own locks and its own simulated errors.
"""

import errno
import os
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import NamedTuple

from oarlock.storage.files import DiskUsage
from oarlock.storage.record import SECTOR_BYTES

_UNLIMITED = 1 << 50

Before = Callable[[str, Path], None]


class _Inode:
    """The content of a file on the simulated disk. As in POSIX, an open file survives an unlink."""

    __slots__ = ("current", "durable", "unsynced")

    def __init__(self) -> None:
        self.current = bytearray()
        self.durable = bytearray()
        self.unsynced: list[tuple[int, bytes]] = []
        """Writes as (offset, data), oldest first. An empty write extends the file to its offset."""

    def apply(self, change: tuple[int, bytes], image: bytearray) -> None:
        offset, data = change
        if len(image) < offset:
            image.extend(bytes(offset - len(image)))
        image[offset : offset + len(data)] = data

    def change(self, change: tuple[int, bytes]) -> None:
        self.apply(change, self.current)
        self.unsynced.append(change)

    def sync(self) -> None:
        for change in self.unsynced:
            self.apply(change, self.durable)
        self.unsynced.clear()

    def forget_unsynced(self, random: Random | None) -> None:
        """Simulate a failed sync on Linux: the data can still be read, but no later sync writes it.

        Args:
            random: selects the sectors that reached the disk before the failure. None: no sector did.
        """
        if random is not None:
            for change in self.unsynced:
                _survive(self, change, self.durable, random)
        self.unsynced.clear()


class _NameChange(NamedTuple):
    """The creation, removal or renaming of a file on the simulated disk."""

    removed: Path | None
    added: Path | None
    inode: _Inode | None
    """The inode that the new name refers to."""

    @property
    def directory(self) -> Path | None:
        path = self.added or self.removed
        return None if path is None else path.parent

    def apply(self, names: dict[Path, _Inode]) -> None:
        if self.removed is not None:
            names.pop(self.removed, None)
        if self.added is not None and self.inode is not None:
            names[self.added] = self.inode


class _Disk:
    """The content of a simulated disk, which all processes that use the disk share."""

    def __init__(self) -> None:
        self.current: dict[Path, _Inode] = {}
        self.durable: dict[Path, _Inode] = {}
        self.unsynced: list[_NameChange] = []
        self.directories: set[Path] = set()
        self.locks: dict[Path, MemoryLock] = {}
        self.capacity = 0
        """Size in bytes; 0 for an unlimited disk."""
        self.occupied = 0
        """Bytes that other programs use."""

    @property
    def used(self) -> int:
        return self.occupied + sum([len(inode.current) for inode in list(self.current.values())])

    @property
    def total(self) -> int:
        return self.capacity or _UNLIMITED

    def check_space(self, more: int, path: Path) -> None:
        """Raise OSError if a file cannot grow by this many bytes."""
        if more > 0 and (self.capacity or self.occupied) and self.used + more > self.total:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(path))

    def change(self, change: _NameChange) -> None:
        change.apply(self.current)
        self.unsynced.append(change)

    def inode(self, path: Path) -> _Inode:
        try:
            return self.current[path]
        except KeyError:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(path)) from None


class MemoryFile:
    """An open file on the simulated disk."""

    def __init__(self, files: MemoryFiles, inode: _Inode, path: Path) -> None:
        self._files = files
        self._inode = inode
        self._path = path

    def size(self) -> int:
        return len(self._inode.current)

    def read(self, offset: int, size: int) -> bytes:
        return bytes(self._inode.current[offset : offset + size])

    def pwrite(self, data: bytes, offset: int) -> None:
        try:
            self._files.before("pwrite", self._path)
        except BaseException:
            # A write that extends the file is left out, because it may lack the space.
            if self._files.partial is not None and data and offset + len(data) <= self.size():
                self._inode.change((offset, data[: self._files.partial.randrange(len(data))]))
            raise
        self._files._disk.check_space(offset + len(data) - self.size(), self._path)
        self._inode.change((offset, data))

    def write_through(self, data: bytes, offset: int) -> None:
        self.pwrite(data, offset)
        self.fdatasync()

    def fdatasync(self) -> None:
        try:
            self._files.before("fdatasync", self._path)
        except OSError:
            self._inode.forget_unsynced(self._files.partial)
            raise
        self._inode.sync()

    def preallocate(self, size: int) -> None:
        self._files.before("preallocate", self._path)
        self._files._disk.check_space(size - self.size(), self._path)
        self._inode.change((max(size, self.size()), b""))

    def close(self) -> None:
        pass


class MemoryLock:
    """A lock on a file of the simulated disk. The lock is released by `close`, or when its process ends."""

    def __init__(self, files: MemoryFiles, path: Path) -> None:
        self.files = files
        self._path = path

    def close(self) -> None:
        locks = self.files._disk.locks
        if locks.get(self._path) is self:
            del locks[self._path]


class MemoryFiles:
    """A simulated file system in memory, which can lose unsynced data and fail (implements `Files`).

    Attributes:
        before: called before each operation, with the operation's name, such as "pwrite", and the file's
            path. If the `before` callback raises an exception, the operation fails with that exception. After
            a failed "fdatasync", the unsynced data can still be read, but never becomes durable.
        partial: if set, an operation that fails has a partial effect, which this generator selects. A
            "pwrite" within the file writes the beginning of its data, and an "fdatasync" makes some sectors
            durable.
    """

    is_private = True
    """No other program can delete these files."""

    def __init__(self, before: Before | None = None) -> None:
        self.before: Before = before or (lambda operation, path: None)
        self.partial: Random | None = None
        self._disk = _Disk()

    def for_process(self, before: Before | None = None) -> MemoryFiles:
        """Return the same disk, as another process sees it."""
        files = MemoryFiles(before)
        files._disk = self._disk
        return files

    def end_process(self) -> None:
        """Release the locks of the process that used these files."""
        for lock in list(self._disk.locks.values()):
            if lock.files is self:
                lock.close()

    # ---- Files

    def open(self, path: Path) -> MemoryFile:
        self.before("open", path)
        return MemoryFile(self, self._disk.inode(path), path)

    def create(self, path: Path) -> MemoryFile:
        self.before("create", path)
        inode = _Inode()
        self._disk.change(_NameChange(None, path, inode))
        return MemoryFile(self, inode, path)

    def rename(self, source: Path, target: Path) -> None:
        self.before("rename", source)
        self._disk.change(_NameChange(source, target, self._disk.inode(source)))

    def remove(self, path: Path) -> None:
        self.before("remove", path)
        self._disk.inode(path)
        self._disk.change(_NameChange(path, None, None))

    def list_dir(self, path: Path) -> list[str]:
        # Copy the names first, because another thread may create a file meanwhile.
        paths = (*self._disk.current, *self._disk.directories)
        names = sorted(name.name for name in paths if name.parent == path != name)
        if not names and path not in self._disk.directories:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(path))
        return names

    def make_dir(self, path: Path) -> None:
        self.before("make_dir", path)
        self._disk.directories.update((path, *path.parents))

    def sync_dir(self, path: Path) -> None:
        self.before("sync_dir", path)
        disk = self._disk
        for change in disk.unsynced:
            if change.directory == path:
                change.apply(disk.durable)
        disk.unsynced = [change for change in disk.unsynced if change.directory != path]

    def space(self, path: Path) -> DiskUsage:
        disk = self._disk
        return DiskUsage(disk.total, max(disk.total - disk.used, 0))

    def set_capacity(self, capacity: int) -> None:
        """Set the size of the disk in bytes, for all processes; 0 for an unlimited disk."""
        self._disk.capacity = capacity

    def leave_room(self, room: int | None) -> None:
        """Simulate other programs filling the disk until `room` bytes are left; None undoes this."""
        disk = self._disk
        disk.occupied = 0
        if room is not None:
            disk.occupied = max(disk.total - disk.used - room, 0)

    def lock(self, path: Path) -> MemoryLock:
        self.before("lock", path)
        disk = self._disk
        if path in disk.locks:
            raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN), str(path))
        if path not in disk.current:
            disk.change(_NameChange(None, path, _Inode()))
        disk.locks[path] = lock = MemoryLock(self, path)
        return lock

    # ---- Faults, and access for tests

    def crash(self, random: Random | None = None) -> None:
        """Simulate a power cut: all processes die, and unsynced changes may be lost.

        Args:
            random: selects the unsynced sectors and names that reached the disk anyway. None: all are lost.
        """
        disk = self._disk
        if random is not None:
            for change in _surviving(disk.unsynced, random.random()):
                change.apply(disk.durable)
        disk.unsynced.clear()
        disk.current = dict(disk.durable)
        disk.locks.clear()
        for path in sorted(disk.current):
            inode = disk.current[path]
            image = bytearray(inode.durable)
            if random is not None:
                for write in inode.unsynced:
                    _survive(inode, write, image, random)
            inode.current, inode.durable = image, bytearray(image)
            inode.unsynced.clear()

    def flip(self, path: Path, position: int, bit: int) -> None:
        """Flip one bit of a byte, to simulate bit rot."""
        inode = self._disk.inode(path)
        for image in (inode.durable, inode.current):
            if position < len(image):
                image[position] ^= 1 << bit

    def paths(self) -> list[Path]:
        """Return the paths of all files, sorted."""
        return sorted(self._disk.current)

    def contents(self, path: Path) -> bytes:
        """Return the current content of a file."""
        return bytes(self._disk.inode(path).current)

    def durable(self) -> dict[Path, bytes]:
        """Return the content of each file that is guaranteed to survive a power cut now."""
        return {path: bytes(self._disk.durable[path].durable) for path in sorted(self._disk.durable)}

    def copy(self) -> MemoryFiles:
        """Return another disk with a copy of everything that is durable here."""
        files = MemoryFiles()
        files._disk.directories = set(self._disk.directories)
        for path, content in self.durable().items():
            inode = files._disk.current[path] = files._disk.durable[path] = _Inode()
            inode.apply((0, content), inode.current)
            inode.apply((0, content), inode.durable)
        return files

    def overwrite(self, path: Path, data: bytes) -> None:
        """Replace the durable content of a file, to damage or shorten it."""
        inode = self._disk.inode(path)
        inode.current[:] = data
        inode.durable[:] = data
        inode.unsynced.clear()


def _surviving(changes: list[_NameChange], dice: float) -> list[_NameChange]:
    """Choose which unsynced directory changes survive a crash: usually none or all."""
    if dice < 0.4:
        return []
    if dice < 0.8:
        return changes
    some = Random(dice)
    return [change for change in changes if some.random() < 0.5]


def _survive(inode: _Inode, change: tuple[int, bytes], image: bytearray, random: Random) -> None:
    """Let some sectors of an unsynced write reach the disk."""
    offset, data = change
    if not data and random.random() < 0.5:
        inode.apply(change, image)
    position = 0
    while position < len(data):
        piece = min(SECTOR_BYTES - (offset + position) % SECTOR_BYTES, len(data) - position)
        if random.random() < 0.5:
            inode.apply((offset + position, data[position : position + piece]), image)
        position += piece
