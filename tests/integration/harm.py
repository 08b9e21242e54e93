"""Faults of a member's disk: lost, old and damaged data, and a disk that is full."""

import contextlib
import mmap
import os
import random
import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

DAMAGED = {"log": "wal/0*.log", "snapshot": "snapshots/*.snap", "store": "kv/data.mdb"}
"""The faults that flip a bit, and the files in which they do so."""


class Disk:
    """A disk that has nothing but a member's data directory.

    Only `full` can be used while the member runs.

    Args:
        directory: the member's data directory.
        copy: where to keep a copy of it.
    """

    def __init__(self, directory: Path, copy: Path, chance: random.Random) -> None:
        self.directory = directory
        self._copy = copy
        self._chance = chance

    def can_suffer(self, fault: str) -> bool:
        """Return whether the disk has what this fault needs."""
        if fault == "copy":
            return self._copy.exists()
        return fault not in DAMAGED or any(self.directory.glob(DAMAGED[fault]))

    def suffer(self, fault: str) -> str:
        """Change the data, and return the details. Sometimes, keep a copy of them before."""
        if fault == "copy":
            self._empty()
            shutil.copytree(self._copy, self.directory, dirs_exist_ok=True)
            return ""
        if not self._copy.exists() or self._chance.random() < 0.5:
            shutil.rmtree(self._copy, ignore_errors=True)
            shutil.copytree(self.directory, self._copy)
        if fault == "directory":
            self._empty()
        elif fault in DAMAGED:
            return self._flip_bit(self._chance.choice(sorted(self.directory.glob(DAMAGED[fault]))))
        return ""

    def _empty(self) -> None:
        for path in self.directory.iterdir():
            if path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink()

    def _flip_bit(self, path: Path) -> str:
        """Flip a random bit of a file's used part.

        In memory, this does not change the file's times, so it looks like a fault of the hardware.
        """
        with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as content:
            position = self._chance.randrange(len(content[:].rstrip(b"\0")))
            content[position] ^= 1 << self._chance.randrange(8)
        return f"{path.relative_to(self.directory)}, byte {position:,}"

    @contextlib.contextmanager
    def full(self) -> Iterator[Callable[[], None]]:
        """Return a function that fills the disk with other data, which are removed in the end."""
        with tempfile.TemporaryFile(dir=self.directory) as other:  # it has no name, so no member sees it

            def fill() -> None:
                space = os.statvfs(self.directory)
                if free := space.f_bavail * space.f_frsize:
                    with contextlib.suppress(OSError):  # the member was faster
                        os.posix_fallocate(other.fileno(), os.fstat(other.fileno()).st_size, free)

            yield fill
