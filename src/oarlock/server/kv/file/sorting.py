"""External merge sort for table entries that may not fit in memory.

LMDB writes sorted entries to consecutive pages. Unsorted inserts would touch all pages of the table
repeatedly, and keep them resident.
"""

import heapq
import struct
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO

_sizes = struct.Struct(">HH")
"""The header of an entry in a temporary file: the sizes of its key and its value."""
_BUFFER_BYTES = 64 << 10

Entry = tuple[bytes, bytes]


class ExternalSorter:
    """Collects entries in any order, and yields them sorted by key and value.

    Args:
        directory: where to put temporary files. The files are unlinked, so they disappear even after a crash.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._files: list[IO[bytes]] = []

    def add(self, entries: list[Entry]) -> None:
        """Add entries that are small enough to be sorted in memory."""
        file = tempfile.TemporaryFile(dir=self._directory, buffering=_BUFFER_BYTES)  # noqa: SIM115
        self._files.append(file)
        for key, value in sorted(entries):
            file.write(_sizes.pack(len(key), len(value)) + key + value)

    def entries(self) -> Iterator[Entry]:
        """Yield all entries, and then close the files."""
        yield from heapq.merge(*(_read(file) for file in self._files))
        self.close()

    def close(self) -> None:
        for file in self._files:
            file.close()


def _read(file: IO[bytes]) -> Iterator[Entry]:
    file.seek(0)
    while sizes := file.read(_sizes.size):
        key, value = _sizes.unpack(sizes)
        entry = file.read(key + value)
        yield entry[:key], entry[key:]
