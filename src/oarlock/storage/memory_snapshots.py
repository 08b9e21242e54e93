"""Implements `SnapshotStorage` in memory, for tests and for members that store nothing on disk."""

import threading
from collections.abc import Iterable, Iterator

from oarlock import crc32c
from oarlock.errors import StorageError, WireError, invariant
from oarlock.raft.types import Index, Snapshot, StoredSnapshot

_PIECE_BYTES = 1 << 20


class MemorySnapshots:
    """Snapshots in memory (implements `oarlock.runtime.ports.SnapshotStorage`).

    Args:
        previous: a storage whose content is inherited, to simulate a restart.
    """

    def __init__(self, previous: MemorySnapshots | None = None) -> None:
        self._stored: dict[Index, tuple[StoredSnapshot, bytes]] = {}
        self._parts: dict[StoredSnapshot, bytearray] = {}
        self._lock = threading.Lock()
        """Guards both dictionaries, which several threads modify."""
        if previous is not None:
            self._stored.update(previous._stored)
            self._parts.update(previous._parts)

    def load(self) -> StoredSnapshot | None:
        self.keep([])
        return self._stored[max(self._stored)][0] if self._stored else None

    def write(self, snapshot: Snapshot, chunks: Iterable[bytes]) -> StoredSnapshot:
        data = b"".join(chunks)
        stored = StoredSnapshot(snapshot, len(data), crc32c.value(data))
        self.publish(stored, data)
        return stored

    def check_space(self, size: int) -> None:
        """Do nothing: memory is not checked."""

    def publish(self, stored: StoredSnapshot, data: bytes) -> None:
        """Add a complete snapshot."""
        with self._lock:
            self._stored[stored.snapshot.index] = stored, data

    def open(self, index: Index) -> MemoryReader | None:
        found = self._stored.get(index)
        return None if found is None else MemoryReader(found[1])

    def receive(self, snapshot: Snapshot, size: int, checksum: int) -> MemoryReceiver:
        expected = StoredSnapshot(snapshot, size, checksum)
        with self._lock:
            part = self._parts.get(expected, bytearray())
            self._parts = {expected: part}
        return MemoryReceiver(self, expected, part)

    def chunks(self, index: Index) -> Iterator[bytes]:
        found = self._stored.get(index)
        if found is None:
            raise StorageError(f"there is no snapshot {index}")
        data = found[1]
        for offset in range(0, len(data), _PIECE_BYTES):
            yield data[offset : offset + _PIECE_BYTES]

    def keep(self, indexes: Iterable[Index]) -> None:
        indexes = list(indexes)
        with self._lock:
            newest = max(self._stored, default=0)
            wanted = {*indexes, newest}
            self._stored = {index: found for index, found in self._stored.items() if index in wanted}
            self._parts = {part: data for part, data in self._parts.items() if part.snapshot.index > newest}

    def close(self) -> None:
        """Nothing to release."""


class MemoryReader:
    """Reads a snapshot in memory (implements `oarlock.runtime.ports.SnapshotReader`)."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self.size = len(data)

    def read(self, offset: int, size: int) -> bytes:
        return self._data[offset : offset + size]

    def close(self) -> None:
        """Nothing to release."""


class MemoryReceiver:
    """Receives a snapshot in memory (implements `oarlock.runtime.ports.SnapshotReceiver`)."""

    def __init__(self, storage: MemorySnapshots, expected: StoredSnapshot, part: bytearray) -> None:
        self._storage = storage
        self._expected = expected
        self._part = part
        self.received = len(part)
        self._closed = False

    def add(self, chunk: bytes) -> None:
        """Store the next chunk. If the announced size is exceeded, discard the data and raise `WireError`."""
        invariant(not self._closed, "add() is called before finish() and close()")
        if len(self._part) + len(chunk) > self._expected.size:
            self._abort()
            raise WireError(f"received more than the {self._expected.size} bytes of the snapshot")
        self._part += chunk
        self.received = len(self._part)

    def finish(self) -> StoredSnapshot:
        invariant(not self._closed, "finish() is called once, before close()")
        data, expected = bytes(self._part), self._expected
        self._abort()
        if (len(data), crc32c.value(data)) != (expected.size, expected.checksum):
            raise WireError(
                f"the received data does not match the announced snapshot of {expected.size} bytes"
            )
        self._storage.publish(expected, data)
        return expected

    def close(self) -> None:
        self._closed = True

    def _abort(self) -> None:
        self._closed = True
        self._storage._parts.pop(self._expected, None)
