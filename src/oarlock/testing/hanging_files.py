"""Wraps real files so that their syncs hang on demand, to test how a process copes with a hung disk.

A dying disk or a frozen network mount often reports no errors: syncs just never return. `HangingFiles`
simulates such a hang while a trigger file exists::

    storage = DiskStorage(directory, files=HangingFiles(RealFiles(), Path("/tmp/hang")))

``touch /tmp/hang`` makes the disk hang; ``rm /tmp/hang`` lets it recover.
"""

import time
from pathlib import Path

from oarlock.storage.files import DiskUsage, File, Files, Lock

POLL_SECONDS = 0.005


class HangingFiles:
    """A file system whose syncs hang while a certain file exists.

    Args:
        inner: the underlying file system.
        switch: while this path exists, `File.fdatasync` and `File.write_through` block.
    """

    def __init__(self, inner: Files, switch: Path) -> None:
        self._inner = inner
        self._switch = switch

    def open(self, path: Path) -> HangingFile:
        return HangingFile(self._inner.open(path), self._switch)

    def create(self, path: Path) -> HangingFile:
        return HangingFile(self._inner.create(path), self._switch)

    def rename(self, source: Path, target: Path) -> None:
        self._inner.rename(source, target)

    def remove(self, path: Path) -> None:
        self._inner.remove(path)

    def list_dir(self, path: Path) -> list[str]:
        return self._inner.list_dir(path)

    def make_dir(self, path: Path) -> None:
        self._inner.make_dir(path)

    def sync_dir(self, path: Path) -> None:
        self._inner.sync_dir(path)

    def space(self, path: Path) -> DiskUsage:
        return self._inner.space(path)

    def lock(self, path: Path) -> Lock:
        return self._inner.lock(path)


class HangingFile:
    """A file whose syncs block while the simulated disk hangs."""

    def __init__(self, inner: File, switch: Path) -> None:
        self._inner = inner
        self._switch = switch

    def size(self) -> int:
        return self._inner.size()

    def read(self, offset: int, size: int) -> bytes:
        return self._inner.read(offset, size)

    def pwrite(self, data: bytes, offset: int) -> None:
        self._inner.pwrite(data, offset)

    def write_through(self, data: bytes, offset: int) -> None:
        self._hang()
        self._inner.write_through(data, offset)

    def fdatasync(self) -> None:
        self._hang()
        self._inner.fdatasync()

    def preallocate(self, size: int) -> None:
        self._inner.preallocate(size)

    def close(self) -> None:
        self._inner.close()

    def _hang(self) -> None:
        # This blocks only the storage's own thread: the event loop keeps running.
        while self._switch.exists():
            time.sleep(POLL_SECONDS)
