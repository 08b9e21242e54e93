"""`Spool`: the bytes of a large transaction, in a temporary file without a name."""

import tempfile
import threading
import weakref
from collections.abc import Iterator
from pathlib import Path


class Spool:
    """A file that only grows, so a thread can read its beginning meanwhile. Its methods raise `OSError`.

    It lasts until nothing refers to it, because a snapshot may still need it after its transaction.
    """

    def __init__(self, directory: Path | None) -> None:
        self._file = tempfile.TemporaryFile(dir=directory, buffering=0)  # noqa: SIM115
        weakref.finalize(self, self._file.close).atexit = False
        self._lock = threading.Lock()
        self.size = 0

    def append(self, data: bytes) -> None:
        rest = memoryview(data)
        with self._lock:
            self._file.seek(self.size)
            while rest:
                rest = rest[self._file.write(rest) :]
            self.size += len(data)

    def read(self, offset: int, size: int) -> bytes:
        data = b""
        with self._lock:
            self._file.seek(offset)
            while len(data) < size:
                if not (more := self._file.read(size - len(data))):
                    raise OSError("a temporary file has lost data")
                data += more
        return data

    def chunks(self, size: int, chunk_bytes: int) -> Iterator[bytes]:
        """Yield the first `size` bytes."""
        for offset in range(0, size, chunk_bytes):
            yield self.read(offset, min(chunk_bytes, size - offset))
