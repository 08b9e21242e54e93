"""Takes a snapshot of a store's file while it is in use, and restores a store from one.

**Format.** A snapshot is a point-in-time copy of LMDB's file, up to the last page in use. LMDB never changes
a page that a read transaction can see, so an open read transaction *pins* the state of that moment. A worker
thread reads the pages sequentially while the store applies further commands. LMDB's two meta pages are an
exception, because they are changed in place. The meta pages are therefore read before the store applies any
further command. In place of free pages, the copy has zeros, which take no disk space.

**Advancing the pin.** While a read transaction is open, LMDB cannot reuse pages that are freed later, and
each put frees about one page. If one read transaction stayed open for the whole copy, a busy store would grow
by gigabytes. The event loop therefore periodically opens a second read transaction, which pins a newer state.
The worker thread then *rescues* the pages that were freed between the two states: if it has not copied such a
page yet, it keeps the page in memory. Once those pages are in memory, the event loop closes the older read
transaction. At any time, each page of the snapshot is already copied, or is kept in memory, or is protected
by an open read transaction.

**A write never waits for a copy.** When the memory map has to grow, the event loop aborts the read
transaction, and the state is no longer pinned. After reading each chunk, the worker thread checks whether the
read transaction was aborted, and raises `CaptureFailed` if so. To keep aborts rare, `Store.capture` grows the
file before the copy begins.

**Restoring a snapshot** builds a complete store in a separate directory, opens it and checks it. A single
rename of the data file then installs the new store. Even after a crash, the store's directory contains either
the old or the new store.
"""

import mmap
import os
import shutil
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from functools import partial
from itertools import compress
from pathlib import Path

import lmdb

from oarlock.errors import DiskFailure, StorageError
from oarlock.machine.ports import CaptureFailed
from oarlock.server.kv.file import free_pages, lmdb_env
from oarlock.server.kv.file.lmdb_env import DATA_FILE, INITIAL_MAP_BYTES, LOCK_FILE

PIECE_BYTES = 1 << 20
"""Size of one chunk. Reading a chunk from the page cache takes well under a millisecond.

With smaller chunks, the copying thread would wait for the GIL more often.
"""
HEADROOM_BYTES = 128 << 20
"""Maximum spare space in the file of a newly restored store, so that it need not grow right away."""
RESCUED_BYTES_MAX = 64 << 20
"""Memory limit for the freed pages that a snapshot copy still needs.

At the limit, freed pages cannot be reused, so the store's file grows.
"""
SYNC_BYTES = 8 << 20
"""Bytes written between fsyncs while a store is restored from a snapshot.

The restored store need not be durable yet, but one large writeback would stall the Raft log's fsync for
seconds.
"""
_PIECES_UNTIL_RETRY = 4
"""Number of chunks to copy before retrying, after the freed pages have exceeded `RESCUED_BYTES_MAX`.

Every copied chunk leaves fewer pages to keep in memory.
"""
META_PAGES = 2


class StoreCapture:
    """Copies a store's file while the store stays in use; implements `oarlock.machine.ports.Capture`.

    Create this object on the event loop's thread, between two batches of applied commands.

    Args:
        file: LMDB's data file.
        pin: a new read transaction, used only for this copy. While the transaction is open, the copied state
            does not change.
        size: how many bytes of the file to copy.
        page_size: the size of LMDB's pages, in bytes.
        filled: roughly how much disk space the copy will take, in bytes.
    """

    def __init__(
        self, file: Path, pin: lmdb.Transaction[bytes], size: int, page_size: int, filled: int = 0
    ) -> None:
        self._file = file
        self.size = size
        self.disk_bytes = filled
        """Rough disk space of the copy, in bytes."""
        self.copied = 0
        """How many bytes were copied so far."""
        self._page_size = page_size
        self._pin: lmdb.Transaction[bytes] | None = pin
        self._cancelled = False
        self._ending = threading.Lock()
        self._head = self._read_head()
        self._newer_pin: lmdb.Transaction[bytes] | None = None
        self._to_rescue: tuple[int, bytes] | None = None
        """The ID of the transaction `_pin`, and the meta pages as of the newer transaction `_newer_pin`.

        The event loop sets this attribute, and the worker thread clears it once it no longer needs the older
        read transaction.
        """

    def _read_head(self) -> bytes:
        with self._file.open("rb", buffering=0) as opened:
            return opened.read(META_PAGES * self._page_size)

    def move_pin(self, env: lmdb.Environment) -> None:
        """Let the store reuse the pages that the copy no longer needs.

        Call this method between two batches of applied commands.
        """
        if self._to_rescue is not None:
            return  # do not wait for the lock, which the worker thread may hold
        with self._ending:
            if self._pin is None:
                return
            if self._newer_pin is not None:
                self._pin.abort()
                self._pin, self._newer_pin = self._newer_pin, None
            try:
                head = self._read_head()
                self._newer_pin = env.begin()
            except OSError, lmdb.Error:
                return  # the current pin remains valid
            self._to_rescue = self._pin.id(), head

    @property
    def open(self) -> bool:
        """Whether the copy still has a read transaction open, which keeps LMDB from reusing freed pages."""
        return self._pin is not None

    def chunks(self) -> Iterator[bytes]:
        # The reading thread opens and closes the file itself: if another thread closed it, the descriptor
        # could be reused for a socket.
        try:
            with self._file.open("rb", buffering=0) as opened:
                opened.seek(len(self._head))
                self._check(self._head)
                pages = _PageOverlay(opened.fileno(), self._head, self.size, self._page_size)
                piece, rescue_from = self._head, 0
                while True:
                    self._check(piece)
                    yield piece
                    self.copied += len(piece)
                    if self.copied == self.size:
                        return
                    if self.copied >= rescue_from and not self._rescue(pages):
                        rescue_from = self.copied + _PIECES_UNTIL_RETRY * PIECE_BYTES
                    piece = opened.read(min(self.size - self.copied, PIECE_BYTES))
                    piece = pages.as_captured(piece, self.copied)
        except OSError as error:
            raise DiskFailure(f"{self._file}: cannot read the key-value store: {error}") from error

    def _rescue(self, pages: _PageOverlay) -> bool:
        """Keep in memory the pages that were freed between the older and the newer read transaction.

        Return False if there are too many.
        """
        if self._to_rescue is None:
            return True
        after, head = self._to_rescue
        with self._ending:  # the pins keep the free list from being overwritten during the read
            self._check(head)
            numbers = pages.freed(head, after)
        if rescued := pages.rescue(numbers, self.copied):
            self._to_rescue = None
        return rescued

    def _check(self, piece: bytes) -> None:
        """Raise if the read transaction was aborted, which invalidates the chunk that was just read."""
        if self._pin is None:
            why = "the store needed the space" if self._cancelled else "it was closed"
            raise CaptureFailed(f"{self._file}: the copy was abandoned: {why}")
        if not piece:
            raise DiskFailure(f"{self._file}: the file of the key-value store is shorter than it should be")

    def close(self) -> None:
        with self._ending:
            pins, self._pin, self._newer_pin = (self._pin, self._newer_pin), None, None
            for pin in pins:
                if pin is not None:
                    pin.abort()  # always safe: the copying thread uses neither a transaction nor LMDB's map

    def cancel(self) -> None:
        """Abort the copy: its next chunk raises `CaptureFailed`. Callable from any thread."""
        self._cancelled = True
        self.close()


class _PageOverlay:
    """Tracks the pages where a snapshot differs from the live file: free pages and pages saved in memory.

    Recently used pages are read through a separate mmap. With one system call per page, the thread would wait
    for the GIL thousands of times.
    """

    def __init__(self, fd: int, head: bytes, size: int, page_size: int) -> None:
        self._fd = fd
        self._page_size = page_size
        self._differs = bytearray(size // page_size)
        """For each page of the snapshot, whether it was free or is kept in memory."""
        for number in free_pages.freed(partial(os.pread, fd), head, page_size):
            if number < len(self._differs):  # unless the free list is corrupt or the pin was released
                self._differs[number] = True
        self._rescued: dict[int, bytes] = {}

    def freed(self, head: bytes, after: int) -> Iterable[int]:
        """Return the pages freed after a given transaction, according to the meta pages in `head`."""
        with mmap.mmap(self._fd, 0, access=mmap.ACCESS_READ) as file:
            return free_pages.freed(lambda size, at: file[at : at + size], head, self._page_size, after)

    def rescue(self, numbers: Iterable[int], offset: int) -> bool:
        """Keep the given pages from `offset` on in memory. Return False if there are too many."""
        size, first = self._page_size, offset // self._page_size
        differs = self._differs
        needed = [number for number in numbers if first <= number < len(differs) and not differs[number]]
        if (len(self._rescued) + len(needed)) * size > RESCUED_BYTES_MAX:
            return False
        if needed:
            with mmap.mmap(self._fd, 0, access=mmap.ACCESS_READ) as file:
                for number in needed:
                    self._rescued[number] = file[number * size : (number + 1) * size]
                    differs[number] = True
        return True

    def as_captured(self, piece: bytes, offset: int) -> bytes:
        """Return a chunk as it was at the snapshot, with reused pages restored and free pages zeroed."""
        size, first = self._page_size, offset // self._page_size
        if len(piece) % size:
            raise OSError("the file is shorter than it should be")
        differs = self._differs[first : first + len(piece) // size]
        if True not in differs:
            return piece
        patched, zeros = bytearray(piece), bytes(size)
        for place in compress(range(len(differs)), differs):
            patched[place * size : (place + 1) * size] = self._rescued.pop(first + place, zeros)
        return bytes(patched)


class StagedStore:
    """A complete store in a separate directory, opened and checked, ready to replace the member's store."""

    def __init__(self, directory: Path, env: lmdb.Environment, applied_index: int) -> None:
        self.directory = directory
        self.env: lmdb.Environment | None = env
        self.applied_index = applied_index

    def move_to(self, directory: Path) -> lmdb.Environment:
        """Replace the files in `directory`. The old environment stays usable until it is closed.

        The data file is moved last. A crash between moving the lock file and moving the data file is
        harmless, because LMDB resets its lock file whenever no other process has it open.
        """
        env, self.env = self.env, None
        if env is None:
            raise StorageError(f"{self.directory}: this copy was already installed or dropped")
        os.replace(self.directory / LOCK_FILE, directory / LOCK_FILE)
        os.replace(self.directory / DATA_FILE, directory / DATA_FILE)
        self.directory.rmdir()
        return env

    def drop(self) -> None:
        """Delete the staged store. Idempotent."""
        env, self.env = self.env, None
        if env is not None:
            env.close()
            shutil.rmtree(self.directory, ignore_errors=True)


def staging_directory(path: Path) -> Path:
    """Return the directory in which a replacement for the store at `path` is built.

    The directory is inside `path`, so it is on the same file system even if `path` is a symlink or a mount
    point. Anything found in this directory at startup is an incomplete store.
    """
    return path / "new"


def prepare(
    path: Path,
    chunks: Iterable[bytes],
    applied_index_of: Callable[[lmdb.Environment], int],
    map_bytes: int = INITIAL_MAP_BYTES,
) -> StagedStore:
    """Write the chunks of a `StoreCapture` to a directory inside `path`, and open the result.

    Args:
        applied_index_of: reads the applied index from the store. The function may raise `DataDirError`.
        map_bytes: minimum size of the map.

    Raises:
        StorageError: the chunks are not a complete store, or there is no space.
    """
    directory = staging_directory(path)
    with ExitStack() as on_failure:
        on_failure.callback(shutil.rmtree, directory, ignore_errors=True)
        try:
            lmdb_env.clear(directory)
            directory.mkdir(mode=0o700, parents=True)
            written = synced = 0
            with (directory / DATA_FILE).open("xb", buffering=0) as file:
                os.fchmod(file.fileno(), 0o600)
                for chunk in chunks:
                    # Prefetch before writing, so that the page cache does not use large folios.
                    os.ftruncate(file.fileno(), written + len(chunk))
                    lmdb_env.prefetch(file.fileno(), written, written + len(chunk))
                    written += _write_all(file.fileno(), chunk)
                    if written - synced >= SYNC_BYTES:
                        os.fsync(file.fileno())
                        synced = written
                os.ftruncate(file.fileno(), written + min(written // 2, HEADROOM_BYTES))
            env = lmdb_env.open_at(directory, map_bytes)
            on_failure.callback(env.close)
            expected = (int(env.info()["last_pgno"]) + 1) * int(env.stat()["psize"])
            if written != expected:
                raise StorageError(f"{path}: a snapshot of {written} bytes for a store of {expected}")
            prepared = StagedStore(directory, env, applied_index_of(env))
        except OSError as error:
            raise StorageError(f"{directory}: cannot store the snapshot: {error}") from error
        except lmdb.Error as error:
            raise StorageError(f"{path}: the snapshot does not contain a key-value store: {error}") from error
        on_failure.pop_all()
        return prepared


def _write_all(fd: int, chunk: bytes) -> int:
    """Write the whole chunk.

    After a short write, for example on a full disk, the next write raises the error.
    """
    rest = memoryview(chunk)
    while rest:
        rest = rest[os.write(fd, rest) :]
    return len(chunk)
