"""Manages LMDB's file while it is in use: its disk space, its readers and its copies, but not its content.

**Disk space.** The file is written through a memory map. If the disk had no space for a page, the process
would be killed with SIGBUS. So space is allocated *before* it is mapped, and the map grows before it is full.
If the disk has no space for a larger map, and the file has too few free pages, `full` is set. The server then
refuses new requests that would store data (`oarlock.server.api.background.quota`). The rest of the map is
left for commands in progress. A transaction that needs more than this rest raises `DiskFull`, and the member
cannot continue.

**Snapshots.** `capture` pins the current state: LMDB does not overwrite the pages of a pinned state. A worker
thread then copies the file (`oarlock.server.kv.file.snapshot`). Freed pages are reused later during a copy,
so the file may grow. If the map has to grow during a copy, the copy is abandoned, so that writes never wait.
To make that rare, the file gets extra space before a copy.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TypeVar

import lmdb

from oarlock.errors import DiskFailure, DiskFull, invariant
from oarlock.machine.ports import CaptureFailed, InThread
from oarlock.server.kv.corruption import DAMAGE
from oarlock.server.kv.errors import StoreDamaged
from oarlock.server.kv.file import environment, free_pages
from oarlock.server.kv.file.environment import DATA_FILE, DirtyMarker, NoDirtyMarker
from oarlock.server.kv.file.snapshot import PIECE_BYTES, StoreCapture
from oarlock.server.kv.records import Tables
from oarlock.server.kv.scan import Index

LARGEST_GROWTH_BYTES = 256 << 20
"""The map doubles in steps of up to this size: small stores grow quickly, large ones reserve little in
vain."""
MOST_HEADROOM_BYTES = 64 << 20
"""The map grows when less than a quarter of it is left, or for large maps, less than this."""
LONG_WRITE_NS = 60_000_000_000
"""Longest time that a large command may take in its worker thread, in nanoseconds."""
FREE_PARTS = 8
"""A growing map takes at most 1/FREE_PARTS of the free disk space, or its headroom."""
_STEP_BYTES = 1 << 20
READ_IN_BYTES_MAX = 512 << 20
"""Most bytes that a start loads into memory, which takes a slow disk some seconds."""
HOLD_OFF_SECONDS = 0.2
"""How long reading threads let a store that has to grow go first."""

Result = TypeVar("Result")


class _MapFull(Exception):
    """A transaction needs `size` bytes more than the file has."""

    def __init__(self, size: int) -> None:
        super().__init__()
        self.size = size


class MappedFile:
    """Manages the LMDB file of a store in use: its disk space and its copies. The base class of `Store`.

    The methods are for the event loop's thread. Other threads may only use `_reading`, to read the store.
    """

    size: int
    """Bytes of the file, without the part at its end that was never used."""
    awaits_snapshot = False
    """For `oarlock.server.api.ports.Disk`: a store without a log writes no snapshots."""
    _env: lmdb.Environment
    _tables: Tables
    _page_size: int
    _map_size: int

    def __init__(self, path: Path) -> None:
        self.path = path
        self.mark: DirtyMarker = NoDirtyMarker()
        """Is told when the file changes."""
        self.full = False
        """Whether the disk had no space when the file last tried to grow ahead of need."""
        self._refused_at = 0
        """The file's size when the disk last had no space: no new attempt before the size has changed."""
        self._closed = False
        self._reader: lmdb.Transaction[bytes] | None = None
        # Growing the map moves it, so no thread may be reading then. The one thread that reads holds this
        # lock.
        self._mapping = threading.Lock()
        # The other threads queue here, so that they do not compete with the event loop for `_mapping`.
        self._readers = threading.Lock()
        self._may_read = threading.Event()
        self._may_read.set()
        self._captures: list[StoreCapture] = []
        self._capture_room = 0
        """Space that copies need in addition to the usual headroom, learned from abandoned ones."""
        self._busy = False
        """Whether a worker thread is writing."""
        self._made_room = False
        """Whether the current transaction has been given the space that it asked for, as far as there was
        any."""

    def _use(self, env: lmdb.Environment) -> None:
        """Work with `env` from now on."""
        self._env = env
        self._tables = Tables.of(env)
        self._page_size = int(env.stat()["psize"])
        self._map_size = int(env.info()["map_size"])
        self._refused_at = 0
        self.size = (int(env.info()["last_pgno"]) + 1) * self._page_size
        self._read_in(self.size)

    def _read_in(self, start: int) -> None:
        """Load the file from `start` on, and the pages that LMDB will add next: see `environment.read_in`."""
        self._read_up_to = self.size + 2 * _STEP_BYTES
        with suppress(OSError), (self.path / DATA_FILE).open("rb", buffering=0) as file:
            environment.read_in(file.fileno(), max(start, self.size - READ_IN_BYTES_MAX), self._read_up_to)

    def close(self) -> None:
        """Sync to disk and release everything. Idempotent.

        Raises:
            DiskFailure: syncing failed, so what the disk holds is unknown.
        """
        with self._alone():
            if self._closed:
                return
            self._closed = True
            self._cancel_captures()
            self._drop_reader()
            try:
                self._env.sync(True)
                environment.sync_names(self.path)
            except (lmdb.Error, OSError) as error:
                raise DiskFailure(f"{self.path}: cannot sync the key-value store: {error}") from error
            finally:
                self._env.close()

    # ---- Space

    @property
    def in_use(self) -> int:
        """Size of the pages that hold data. The others are reused, so quotas are based on this number.

        Takes some 0.1 ms. Raises `DiskFailure`.
        """
        try:
            return self.size - free_pages.count(self.path / DATA_FILE, self._page_size) * self._page_size
        except OSError as error:
            raise DiskFailure(f"{self.path}: cannot read the key-value store: {error}") from error

    @property
    def copy_bytes(self) -> int:
        """Rough disk space of a copy: free pages that lie between others may take space, too."""
        return min(self.size, self.in_use * 5 // 4)

    def _transact(self, work: Callable[[], Result]) -> Result:
        """Run `work`, which is one write transaction, and let the file grow if needed."""
        invariant(not self._busy, "one writes at a time")
        self.mark.writing()
        self._drop_reader()
        self._made_room = False
        more = 0
        while True:
            try:
                result = work()
                break
            except (_MapFull, lmdb.Error, *DAMAGE) as error:
                more = self._grow_or_raise(error, more)
        self._written()
        return result

    async def _transact_beside(self, work: Callable[[], Result], in_thread: InThread) -> Result:
        """Like `_transact`, but in a worker thread, while the event loop keeps reading the previous state.

        Meanwhile the file is neither copied nor defragmented, and only grows between two attempts.
        """

        def alone() -> Result:
            with self._reading():  # keeps the map in place
                return work()

        invariant(not self._busy, "one writes at a time")
        self.mark.writing(LONG_WRITE_NS)
        self._busy = True
        try:
            self._made_room = False
            more = 0
            while True:
                self._drop_reader()
                self._current_view()  # opened now and kept: a later one might see changes too early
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
        if self.size + _STEP_BYTES > self._read_up_to:
            self._read_in(max(self.size, self._read_up_to))
        for capture in self._captures:
            capture.move_pin(self._env)
        if not self.full and self.size > self._refused_at and self._is_tight():
            self.try_to_grow()
        self.mark.written()

    def _grow_or_raise(self, error: Exception, more: int) -> int:
        """Grow if a transaction failed for lack of space. `more` is as in `_grow_again`."""
        if isinstance(error, _MapFull):
            self._made_room = True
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

    def _make_room(self, size: int) -> None:
        """Announce that a transaction is about to write roughly `size` bytes.

        If they do not fit, the transaction restarts after the file has grown: now, while that costs little.
        """
        lacking = size - (self._map_size - self.in_use)
        if lacking > 0 and not self._made_room:
            raise _MapFull(lacking)

    def _grow_again(self, more: int) -> int:
        """Grow for a transaction that lacks space, by `more` if possible. Returns the size to try next.

        Each attempt doubles: the transaction starts from scratch each time, and emptying a large store may
        take gigabytes.
        """
        try:
            self._grow(more)
        except DiskFull:
            if not more:
                raise
            self._grow()
        return 2 * max(more, LARGEST_GROWTH_BYTES)

    def try_to_grow(self) -> bool:
        """Grow ahead of need if space is tight, and set `full`. Returns whether there is space.

        Raises:
            DiskFailure: it failed for another reason than a full disk.
        """
        if self._busy:
            return not self.full
        self.full = False
        if self._is_tight():
            if self._mapping.locked():
                # A thread is reading. There is time until a later call, because this is ahead of need; until
                # then the next thread holds off for a moment, so that the map is free.
                self._may_read.clear()
                return True
            try:
                # Space for a copy, and for what may be written before the next check.
                if environment.free_bytes(self.path) < self.copy_bytes + 3 * self._headroom():
                    raise DiskFull(f"{self.path}: there would be no space for a snapshot")
                self._grow()
            except DiskFull:
                self._refused_at = self.size
                self.full = not self._has_free_pages()
        return not self.full

    def _has_free_pages(self) -> bool:
        """Whether the store can do without growing, as after a compaction.

        Some space at the end of the file is kept in any case: not every value finds adjacent free pages.
        """
        headroom = self._headroom()
        return self._map_size - self.size >= headroom // 2 and self._map_size - self.in_use >= headroom

    def _is_tight(self) -> bool:
        headroom = self._headroom()
        if self._captures and any(capture.open for capture in self._captures):
            headroom //= 2  # growing would end the copy, so it waits for as long as possible
        return self._map_size - self.size < headroom

    def _headroom(self) -> int:
        return min(self._map_size // 4, MOST_HEADROOM_BYTES)

    def lacks(self, size: int) -> bool:
        """Always false, for the same reason as `awaits_snapshot`."""
        return False

    def _grow(self, at_least: int = 0) -> None:
        try:
            step = min(self._map_size, LARGEST_GROWTH_BYTES)
            # On a small disk, others need the space, too: the log, and copies of this file.
            step = min(step, max(environment.free_bytes(self.path) // FREE_PARTS, self._headroom()))
            size = self._map_size + -(-max(step, at_least) // _STEP_BYTES) * _STEP_BYTES
            size = environment.reserve(self.path / DATA_FILE, size)
            if self._busy:
                self.mark.writing(LONG_WRITE_NS)  # the file has changed, and will change further
            else:
                self.mark.writing()
        except OSError as error:
            raise DiskFailure(f"{self.path}: cannot grow the key-value store: {error}") from error
        with self._alone():
            self._drop_reader()
            for capture in self._cancel_captures():
                # As much as the store would have grown until the end of this copy, and half as much again.
                grown = (self.size - capture.size) * capture.size // max(capture.copied, PIECE_BYTES)
                room = max(2 * self._capture_room, self._headroom(), grown + grown // 2)
                self._capture_room = min(room, self.size)
            try:
                self._env.set_mapsize(size)
                self._map_size = size
            except (lmdb.Error, OSError) as error:
                raise DiskFailure(f"{self.path}: cannot grow the key-value store: {error}") from error

    # ---- Copies

    def capture(self) -> StoreCapture:
        """Pin the state as of `applied_index`, to be copied in a worker thread.

        The copy is abandoned if the map has to grow meanwhile: its `chunks` then raise `CaptureFailed`.
        Growing ahead, as done here, makes that rare, and rarer each time that it happens.
        """
        invariant(not self._closed, "the store is closed")
        if self._busy:
            raise CaptureFailed(f"{self.path}: a large command is being applied")
        self._captures = [capture for capture in self._captures if capture.open]
        lacking = self._headroom() + self._capture_room - (self._map_size - self.size)
        if lacking > 0 and not self._captures and not self._mapping.locked():
            try:
                self._grow(lacking)
            except DiskFull:
                pass  # try with the space that there is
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
    def _in_use_elsewhere(self) -> bool:
        """Whether upkeep has to wait for a copy or for a writing thread.

        During a copy, the pages that upkeep frees would have to be rescued, or would make the file grow.
        """
        return self._busy or any(capture.open for capture in self._captures)

    def _cancel_captures(self) -> list[StoreCapture]:
        """Abandon all running copies, and return them."""
        ended = [capture for capture in self._captures if capture.open]
        for capture in ended:
            capture.cancel()
        self._captures.clear()
        return ended

    # ---- Reading

    def _current_view(self) -> Index:
        if self._reader is None:
            self._reader = self._env.begin()
            self._view = Index(self._reader, self._tables)
        return self._view

    def _drop_reader(self) -> None:
        """End the read transaction: it shows an old state, whose pages cannot be reused until it ends."""
        if self._reader is not None:
            self._reader.abort()
            self._reader = None
            # LMDB has places for 126 readers, and frees one only when the last reference to its transaction
            # is gone. An error that somebody keeps may hold one, through its traceback and the view.
            del self._view.txn

    @contextmanager
    def _reading(self) -> Iterator[None]:
        """Let this thread read, one thread at a time."""
        with self._readers:
            if not self._may_read.wait(HOLD_OFF_SECONDS):
                self._may_read.set()  # no write came in the meantime: do not hold off any longer
            with self._mapping:
                yield

    @contextmanager
    def _alone(self) -> Iterator[None]:
        """Give the event loop exclusive access, ahead of all threads but the one that is reading."""
        self._may_read.clear()
        try:
            with self._mapping:
                yield
        finally:
            self._may_read.set()
