"""Keeps track of stored snapshots: those that followers are fetching, and those that are lost."""

import errno
from collections import Counter
from collections.abc import Callable
from typing import Any

from oarlock.errors import StorageError
from oarlock.machine.ports import InThread
from oarlock.raft import Index
from oarlock.runtime.ports import SnapshotReader, SnapshotStorage

_RESUME_SECONDS = 60.0
"""How long a snapshot is kept for a follower whose transfer was interrupted."""
_SHORTAGES = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EBUSY)
"""These errors say nothing about a file. They would also fail its replacement, which stops the member."""


def may_lose_files(storage: object) -> bool:
    return getattr(storage, "may_lose_files", False)


async def is_missing(storage: Any, index: Index, in_thread: InThread) -> bool:
    """Return whether somebody has deleted a stored snapshot; False if the storage cannot tell."""
    return may_lose_files(storage) and bool(await in_thread(storage.is_missing, index))


class ServedSnapshots:
    """The snapshots that must not be deleted, because followers are fetching them.

    A snapshot is also kept for a while after a transfer, because an interrupted follower may resume it.

    Args:
        on_damage: called with the index of a corrupt or unreadable snapshot and the error, on the thread that
            opens or reads the snapshot.
    """

    def __init__(self, clock: Callable[[], float], on_damage: Callable[[Index, StorageError], None]) -> None:
        self._clock = clock
        self._on_damage = on_damage
        self._open: Counter[Index] = Counter()
        self._closed_at: dict[Index, float] = {}

    def open(self, storage: SnapshotStorage, index: Index) -> SnapshotReader | None:
        """Like `storage.open`, but track when the reader is closed or finds damage."""
        try:
            reader = storage.open(index)
        except StorageError as error:
            self.note_failure(index, error)
            raise
        if reader is None:
            return None
        self._open[index] += 1
        return _WatchedReader(self, index, reader)

    def note_failure(self, index: Index, error: StorageError) -> None:
        if getattr(error.__cause__, "errno", None) not in _SHORTAGES:
            self._on_damage(index, error)

    def release(self, index: Index) -> None:
        self._open[index] -= 1
        self._closed_at[index] = self._clock()

    def indexes(self) -> list[Index]:
        """Return the indexes of the snapshots that must be kept."""
        now = self._clock()
        self._open = +self._open  # drops those that are not open any more
        self._closed_at = {i: at for i, at in self._closed_at.items() if now - at < _RESUME_SECONDS}
        return sorted({*self._open, *self._closed_at})


class _WatchedReader:
    def __init__(self, served: ServedSnapshots, index: Index, reader: SnapshotReader) -> None:
        self._served = served
        self._index = index
        self._reader = reader
        self._closed = False
        self.size = reader.size

    def read(self, offset: int, size: int) -> bytes:
        try:
            return self._reader.read(offset, size)
        except StorageError as error:
            self._served.note_failure(self._index, error)
            raise

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._served.release(self._index)
        self._reader.close()
