"""Manages an open LMDB file: its disk space, readers and snapshots, but not its content.

**Disk space.** The file is written through a memory map, where a full disk would kill the process with
SIGBUS. Space is therefore allocated *before* it is mapped, and the map grows before it is full. If the map
cannot grow and the file has too few free pages, `full` is set, and the server rejects new requests that add
data (`oarlock.server.api.background.quota`). The remaining space in the file is reserved for commands in
flight. A transaction that needs more than the remaining space raises `DiskFull`, and the member cannot
continue.

**Snapshots.** `capture` opens a read transaction to *pin* the current state: LMDB does not overwrite pages
that an open read transaction can see. A worker thread then copies the file
(`oarlock.server.kv.file.snapshot`). Page reuse is delayed during a copy, so the file may grow. If the memory
map has to grow while a snapshot is being copied, the copy is aborted, so that writes never wait. To make such
aborts rare, the file is enlarged before a copy starts.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import lmdb

from oarlock.errors import DiskFailure, DiskFull, invariant
from oarlock.host.durability import sync_directory
from oarlock.machine.ports import CaptureFailed, InThread
from oarlock.server.kv.corruption import DAMAGE
from oarlock.server.kv.errors import StoreDamaged
from oarlock.server.kv.file import free_pages, lmdb_env
from oarlock.server.kv.file.lmdb_env import DATA_FILE, DirtyMarker, NoDirtyMarker
from oarlock.server.kv.file.snapshot import PIECE_BYTES, StoreCapture
from oarlock.server.kv.list_counts import ListCounts
from oarlock.server.kv.records import Tables
from oarlock.server.kv.scan import Index

LARGEST_GROWTH_BYTES = 256 << 20
"""The memory map grows by doubling, but by at most this many bytes at a time.

Small stores thus grow quickly, and large ones waste little space.
"""
MOST_HEADROOM_BYTES = 64 << 20
"""The memory map grows when its free space is below both this value and a quarter of the map's size."""
LONG_WRITE_NS = 60_000_000_000
"""Upper bound on the time that a large command takes in its worker thread."""
FREE_PARTS = 8
"""One growth step uses at most 1/FREE_PARTS of the free disk space.

A growth step is never smaller than the headroom that the memory map must keep free.
"""
_STEP_BYTES = 1 << 20
PREFETCH_BYTES_MAX = 512 << 20
"""Maximum bytes prefetched at startup. A slow disk reads this amount in a few seconds."""
BACKOFF_SECONDS = 0.2
"""How long reader threads pause while the memory map is waiting to be enlarged."""


class _MapFull(Exception):
    """A transaction needs `size` bytes more than the file has."""

    def __init__(self, size: int) -> None:
        super().__init__()
        self.size = size


class MappedFile:
    """Manages the disk space and snapshots of an open store's LMDB file. The base class of `Store`.

    Call the methods on the event loop's thread. Other threads may only read, through `_reading`.
    """

    size: int
    """The file size in bytes, excluding the preallocated tail."""
    awaits_snapshot = False
    """Always false: writing a snapshot can free disk space for the Raft log, but not for the store."""
    _env: lmdb.Environment
    _tables: Tables
    _page_size: int
    _map_size: int

    def __init__(self, path: Path) -> None:
        self.path = path
        self.mark: DirtyMarker = NoDirtyMarker()
        """Records each write to the file, so that the next start can tell whether the file is intact."""
        self.full = False
        """Whether the last attempt to enlarge the file in advance failed because the disk was full."""
        self._refused_at = 0
        """The file size at the last ENOSPC.

        The store retries enlarging its file once the used size exceeds this value.
        """
        self._closed = False
        self._reader: lmdb.Transaction[bytes] | None = None
        # Growing remaps the file, so no thread may be reading at that time. The active reader thread holds
        # this lock.
        self._mapping = threading.Lock()
        # The other threads queue here, so that they do not compete with the event loop for `_mapping`.
        self._readers = threading.Lock()
        self._may_read = threading.Event()
        self._may_read.set()
        self._captures: list[StoreCapture] = []
        self._capture_headroom = 0
        """Extra space to allocate before a snapshot copy, estimated from earlier copies that were aborted."""
        self._busy = False
        """Whether a worker thread is writing."""
        self._reserved = False
        """Whether the current transaction has already been restarted to reserve more space."""

    def _use(self, env: lmdb.Environment) -> None:
        """Switch to `env`."""
        self._env = env
        self._tables = Tables.of(env)
        self._counts = ListCounts()
        self._page_size = int(env.stat()["psize"])
        self._map_size = int(env.info()["map_size"])
        self._refused_at = 0
        self.size = (int(env.info()["last_pgno"]) + 1) * self._page_size
        self._prefetch(self.size)

    def _prefetch(self, start: int) -> None:
        """Prefetch the file from `start` on, including the next unused pages: see `lmdb_env.prefetch`."""
        self._prefetched_to = self.size + 2 * _STEP_BYTES
        with suppress(OSError), (self.path / DATA_FILE).open("rb", buffering=0) as file:
            lmdb_env.prefetch(file.fileno(), max(start, self.size - PREFETCH_BYTES_MAX), self._prefetched_to)

    def close(self) -> None:
        """Fsync and close the file. Idempotent.

        Raises:
            DiskFailure: fsync failed, so the state on disk is unknown.
        """
        with self._exclusive():
            if self._closed:
                return
            self._closed = True
            self._cancel_captures()
            self._drop_reader()
            try:
                self._env.sync(True)
                sync_directory(self.path)  # because a store is installed by renaming
            except (lmdb.Error, OSError) as error:
                raise DiskFailure(f"{self.path}: cannot sync the key-value store: {error}") from error
            finally:
                self._env.close()

    # ---- Space

    @property
    def in_use(self) -> int:
        """Bytes in pages that hold data. Free pages are reused, so quotas are based on this number.

        Takes about 0.1 ms. Raises `DiskFailure`.
        """
        try:
            return self.size - free_pages.count(self.path / DATA_FILE, self._page_size) * self._page_size
        except OSError as error:
            raise DiskFailure(f"{self.path}: cannot read the key-value store: {error}") from error

    @property
    def copy_bytes(self) -> int:
        """Estimated disk space of a copy, allowing for free pages between used ones."""
        return min(self.size, self.in_use * 5 // 4)

    def _transact[Result](self, work: Callable[[], Result]) -> Result:
        """Run `work`, which is one write transaction, growing the file if needed."""
        invariant(not self._busy, "only one write transaction at a time")
        self.mark.writing()
        self._drop_reader()
        self._reserved = False
        more = 0
        while True:
            try:
                result = work()
                break
            except (_MapFull, lmdb.Error, *DAMAGE) as error:
                more = self._grow_or_raise(error, more)
        self._written()
        return result

    async def _transact_in_thread[Result](self, work: Callable[[], Result], in_thread: InThread) -> Result:
        """Run a write transaction in a worker thread, while the event loop reads the previous state.

        Until the transaction finishes, the file is neither copied nor defragmented. The file is only enlarged
        between two attempts to run the transaction.
        """

        def alone() -> Result:
            with self._reading():  # keeps the map in place
                return work()

        invariant(not self._busy, "only one write transaction at a time")
        self.mark.writing(LONG_WRITE_NS)
        self._busy = True
        try:
            self._reserved = False
            more = 0
            while True:
                self._drop_reader()
                self._current_view()  # open it now: a later view could see the changes too early
                try:
                    result: Result = await in_thread(alone)
                    break
                except (_MapFull, lmdb.Error, *DAMAGE) as error:
                    more = self._grow_or_raise(error, more)
            self._drop_reader()
        finally:
            self._busy = False
        self._written()
        return result

    def _written(self) -> None:
        self.size = (self._env.info()["last_pgno"] + 1) * self._page_size
        if self.size + _STEP_BYTES > self._prefetched_to:
            self._prefetch(max(self.size, self._prefetched_to))
        for capture in self._captures:
            capture.move_pin(self._env)
        if not self.full and self.size > self._refused_at and self._is_tight():
            self.try_to_grow()
        self.mark.written()

    def _grow_or_raise(self, error: Exception, more: int) -> int:
        """Grow the file if `error` means that the map is full; otherwise raise a storage error."""
        if isinstance(error, _MapFull):
            self._reserved = True
            with suppress(DiskFull):  # the size was an estimate: less may be enough
                self._grow(error.size)
            return more
        if isinstance(error, lmdb.MapFullError):
            return self._grow_again(more)
        if isinstance(error, lmdb.DiskError):
            raise DiskFull(f"{self.path}: no space left for the key-value store") from error
        if isinstance(error, DAMAGE):
            raise StoreDamaged(f"{self.path}: the key-value store is damaged: {error}") from error
        raise DiskFailure(f"{self.path}: cannot write the key-value store: {error}") from error

    def _reserve(self, size: int) -> None:
        """Announce that a transaction is about to write roughly `size` bytes.

        If the file lacks that space, the transaction is aborted now, and restarted after the file has been
        enlarged.
        """
        lacking = size - (self._map_size - self.in_use)
        if lacking > 0 and not self._reserved:
            raise _MapFull(lacking)

    def _grow_again(self, more: int) -> int:
        """Enlarge the file after a transaction has filled the memory map, by `more` bytes if possible.

        Return the number of bytes to add at the next attempt.

        The increment doubles with each attempt, because the transaction restarts from scratch each time, and
        deleting all keys of a large store may need gigabytes.
        """
        try:
            self._grow(more)
        except DiskFull:
            if not more:
                raise
            self._grow()
        return 2 * max(more, LARGEST_GROWTH_BYTES)

    def try_to_grow(self) -> bool:
        """Enlarge the file in advance if little space is left in it, and update `full`.

        Returns whether there is space.

        Raises:
            DiskFailure: growing failed for a reason other than a full disk.
        """
        if self._busy:
            return not self.full
        self.full = False
        if self._is_tight():
            if self._mapping.locked():
                # A thread is reading. Growing can wait for a later call; make the next reader back off so
                # that the map is free by then.
                self._may_read.clear()
                return True
            try:
                # Space for a copy, and for what may be written before the next check.
                if lmdb_env.free_bytes(self.path) < self.copy_bytes + 3 * self._headroom():
                    raise DiskFull(f"{self.path}: there would be no space for a snapshot")
                self._grow()
            except DiskFull:
                self._refused_at = self.size
                self.full = not self._has_free_pages()
        return not self.full

    def _has_free_pages(self) -> bool:
        """Whether the store has enough free pages without growing, for example after a compaction.

        Some space is always kept at the end of the file, because large values need contiguous pages.
        """
        headroom = self._headroom()
        return self._map_size - self.size >= headroom // 2 and self._map_size - self.in_use >= headroom

    def _is_tight(self) -> bool:
        headroom = self._headroom()
        if self._captures and any(capture.open for capture in self._captures):
            headroom //= 2  # growing would abort the copy, so postpone it
        return self._map_size - self.size < headroom

    def _headroom(self) -> int:
        return min(self._map_size // 4, MOST_HEADROOM_BYTES)

    def lacks(self, size: int) -> bool:
        """Always false, because snapshots only need space on the Raft log's disk."""
        return False

    def _grow(self, at_least: int = 0) -> None:
        try:
            step = min(self._map_size, LARGEST_GROWTH_BYTES)
            # On a small disk, leave space for the Raft log and snapshots.
            step = min(step, max(lmdb_env.free_bytes(self.path) // FREE_PARTS, self._headroom()))
            size = self._map_size + -(-max(step, at_least) // _STEP_BYTES) * _STEP_BYTES
            size = lmdb_env.reserve(self.path / DATA_FILE, size)
            if self._busy:
                self.mark.writing(LONG_WRITE_NS)  # the worker thread's write continues
            else:
                self.mark.writing()
        except OSError as error:
            raise DiskFailure(f"{self.path}: cannot grow the key-value store: {error}") from error
        with self._exclusive():
            self._drop_reader()
            for capture in self._cancel_captures():
                # Extrapolate the store's growth to the end of this copy, and add 50 %.
                grown = (self.size - capture.size) * capture.size // max(capture.copied, PIECE_BYTES)
                headroom = max(2 * self._capture_headroom, self._headroom(), grown + grown // 2)
                self._capture_headroom = min(headroom, self.size)
            try:
                self._env.set_mapsize(size)
                self._map_size = size
            except (lmdb.Error, OSError) as error:
                raise DiskFailure(f"{self.path}: cannot grow the key-value store: {error}") from error

    # ---- Copies

    def capture(self) -> StoreCapture:
        """Freeze the state at `applied_index` in a read transaction, so that a worker thread can copy it.

        The copy is aborted if the memory map has to grow in the meantime, and `chunks` then raises
        `CaptureFailed`. To make aborts rare, the memory map is enlarged before the copy, and the margin
        increases after each aborted copy.
        """
        invariant(not self._closed, "the store is closed")
        if self._busy:
            raise CaptureFailed(f"{self.path}: a large command is being applied")
        self._captures = [capture for capture in self._captures if capture.open]
        lacking = self._headroom() + self._capture_headroom - (self._map_size - self.size)
        if lacking > 0 and not self._captures and not self._mapping.locked():
            with suppress(DiskFull):  # try with the available space
                self._grow(lacking)
        try:
            pin = self._env.begin()
        except lmdb.Error as error:
            raise CaptureFailed(f"{self.path}: cannot read the key-value store: {error}") from error
        try:
            capture = StoreCapture(self.path / DATA_FILE, pin, self.size, self._page_size, self.copy_bytes)
        except (OSError, DiskFailure) as error:
            pin.abort()
            raise CaptureFailed(f"{self.path}: cannot read the key-value store: {error}") from error
        self._captures.append(capture)
        return capture

    @property
    def _maintenance_blocked(self) -> bool:
        """Whether maintenance must wait, because a snapshot copy or a writer thread is running.

        While a snapshot is being copied, pages freed by maintenance would have to be kept in memory, or would
        make the file grow.
        """
        return self._busy or any(capture.open for capture in self._captures)

    def _cancel_captures(self) -> list[StoreCapture]:
        """Abort all copies in progress, and return them."""
        ended = [capture for capture in self._captures if capture.open]
        for capture in ended:
            capture.cancel()
        self._captures.clear()
        return ended

    # ---- Reading

    def _current_view(self) -> Index:
        if self._reader is None:
            self._reader = self._env.begin()
            self._view = Index(self._reader, self._tables, self._counts)
        return self._view

    def _drop_reader(self) -> None:
        """Close the read transaction, so that LMDB can reuse the pages of the old state."""
        if self._reader is not None:
            self._reader.abort()
            self._reader = None
            # LMDB has 126 reader slots, and frees one only when the last reference to its transaction is
            # gone. A stored exception could keep the view alive through its traceback.
            del self._view.txn

    @contextmanager
    def _reading(self) -> Iterator[None]:
        """Lock the memory map for reading. Only one thread reads at a time."""
        with self._readers:
            if not self._may_read.wait(BACKOFF_SECONDS):
                self._may_read.set()  # no write arrived: stop backing off
            with self._mapping:
                yield

    @contextmanager
    def _exclusive(self) -> Iterator[None]:
        """Give the event loop exclusive access to the memory map, ahead of all waiting readers."""
        self._may_read.clear()
        try:
            with self._mapping:
                yield
        finally:
            self._may_read.set()
