"""`FileCheck`: compares a kept database with its checksum, while commands already use it.

SQLite does not notice a flipped bit in a row. A read transaction keeps all later changes in SQLite's WAL, so
the file stays as the last stop has left it until the check has ended.
"""

import errno
import threading
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path

import msgspec

from oarlock.crc32c import extend
from oarlock.sqlite.connection import connect
from oarlock.sqlite.resources import Resources
from oarlock.sqlite.write_back import WriteBack

Read = Callable[[int, int], bytes]
"""Returns the bytes of a file, given their offset and their number."""

_CHUNK_BYTES = 1 << 20


class Extent(msgspec.Struct, frozen=True):
    """A range of a file's bytes, with their CRC-32C. The methods block, and raise `OSError`."""

    start: int
    end: int
    checksum: int

    @classmethod
    def of(cls, read: Read, start: int, end: int) -> Extent:
        checksum = 0
        for offset in range(start, end, _CHUNK_BYTES):
            checksum = extend(checksum, read(offset, min(_CHUNK_BYTES, end - offset)))
        return cls(start, end, checksum)

    def verify(self, read: Read) -> None:
        if Extent.of(read, self.start, self.end) != self:
            raise OSError(errno.EIO, "the file that the last stop has kept has a wrong checksum")


class FileCheck:
    """Has to be created before any command, for an extent after the header. Raises `sqlite3.Error`.

    Args:
        holds: See `WorkingCopy.holds`.
    """

    def __init__(self, path: Path, file: WriteBack, holds: set[object], extent: Extent) -> None:
        self._file, self._extent = file, extent
        self._turn = threading.Lock()
        self._is_closed = self._has_passed = False
        self._error = OSError("it was closed before its checksum was verified")
        with ExitStack() as held:
            held.enter_context(file)
            reader = held.enter_context(closing(connect(path)))
            reader.executescript("begin; pragma schema_version")
            holds.add(reader)
            held.callback(holds.discard, reader)
            self._held = Resources(held.pop_all())

    def finish(self) -> None:
        """Read the file, or wait for the thread that does. Raises `OSError` unless it is intact."""
        with self._turn:
            if (held := self._held.take()) is not None:
                try:
                    with held:
                        self._extent.verify(self._read)
                    self._has_passed = True
                except OSError as error:
                    self._error = error
        if not self._has_passed:
            raise self._error

    def close(self) -> None:
        self._is_closed = True
        self._held.release()

    def _read(self, offset: int, size: int) -> bytes:
        if self._is_closed:
            raise self._error
        return self._file.read(offset, size)
