"""`Space`: gives the free pages of a working copy back to the file system.

SQLite's incremental auto-vacuum moves pages from the end of the file into the free ones. That changes no row
and no rowid, so each member decides alone when to do it. Few free pages are tolerated, which keeps the work
in proportion to what the latest batch has deleted.

The work has a connection of its own. Its failure is only a warning: it is one transaction, and the commands
do not depend on it.
"""

import logging
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from time import monotonic  # `storm` replaces the attribute of the module.

from oarlock.errors import DiskFailure
from oarlock.sqlite.connection import Connection, connect
from oarlock.sqlite.damage import hints_at_damage

_log = logging.getLogger("oarlock.sqlite")

WAL_BYTES = 40 << 20
"""What SQLite's WAL file shrinks to after a large transaction."""
_LONG_WAL_BYTES = 256 << 20
"""From this size, no slow query begins until the running ones have ended."""
_FREE_SHARE, _FREE_BYTES_MIN, _FREE_BYTES_MAX = 0.25, 1 << 20, 16 << 20
"""The share of a file that may be free, and its bounds. A table whose size varies reuses these pages."""
_STEP_PAGES = 64
"""How many pages one transaction moves if the disk has no room to move all of them."""
_LOOK_SECONDS, _LOOK_CHANGES, _LONG_BATCH_SECONDS = 0.1, 500, 0.001
"""When to look at the files: after this time, this many changed rows, or a batch that took so long. A look
costs as much as a small command, which cannot free many pages."""
_RETRY_SECONDS = 60.0
"""The pause after a failure. It doubles, because commands wait for a rebuild, which may fail each time."""
_RETRY_SECONDS_MAX = 3600.0


class Space:
    """The disk space of one working copy. Call its methods between transactions.

    Attributes:
        has_seen_damage: Whether an attempt to give space back has ever hinted at damage.
        database_bytes: The size of the database at the latest look. Reading it never waits for the disk.
    """

    def __init__(self, path: Path, writer: Connection) -> None:
        self._path, self._wal, self._writer = path, Path(f"{path}-wal"), writer
        self._page_bytes = self._read("page_size")
        self._can_shrink = bool(self._read("auto_vacuum"))
        self._is_scarce = self.has_seen_damage = False
        self._retry_at = self._look_at = 0.0
        self._pause = _RETRY_SECONDS
        self._look_at_changes = self.database_bytes = 0

    def note_batch(self, began: float) -> bool:
        """Return whether to look at the files, after a batch that began at a `monotonic` time."""
        now, changes = monotonic(), self._writer.raw.total_changes
        is_large = now - began >= _LONG_BATCH_SECONDS or self._writer.may_have_new_schema
        if is_large or self._is_scarce or now >= self._look_at or changes >= self._look_at_changes:
            self._look_at, self._look_at_changes = now + _LOOK_SECONDS, changes + _LOOK_CHANGES
            return True
        return False

    def adapt_to_disk(self) -> None:
        """Overwrite the pages of deleted rows only if the disk has room for that.

        The zeros go through the WAL, so the very command that frees space could fill every member's disk.
        """
        try:
            self.database_bytes = self._size()
            is_scarce = self._room() < 2 * self._path.stat().st_size + 2 * WAL_BYTES
        except OSError, sqlite3.Error, DiskFailure:
            return  # The next command finds out whether the disk has failed.
        if is_scarce != self._is_scarce:
            self._writer.run(f"pragma main.secure_delete = {'fast' if is_scarce else 'on'}")
            self._is_scarce, self._look_at = is_scarce, 0.0

    def is_wal_oversized(self) -> bool:
        with suppress(OSError):
            return self._wal.stat().st_size > (_FREE_BYTES_MIN if self._is_scarce else WAL_BYTES)
        return False

    def is_wal_long(self) -> bool:
        with suppress(OSError):
            return self._wal.stat().st_size > min(_LONG_WAL_BYTES, self._room())
        return False

    def is_wal_filling_disk(self) -> bool:
        with suppress(OSError):
            return self._wal.stat().st_size > self._room()
        return False

    def give_back(self) -> None:
        """Shrink the file and its WAL, if that is worth it. Blocks."""
        if monotonic() < self._retry_at:
            return
        with self.attempt():
            free = self._excess(_FREE_BYTES_MAX) if self._can_shrink else 0
            if free or self._wal.stat().st_size > (_FREE_BYTES_MIN if self._is_scarce else WAL_BYTES):
                with closing(connect(self._path)) as connection:
                    connection.execute("pragma busy_timeout = 0")  # A later batch tries again.
                    if _empty_wal(connection) and free:
                        self._shrink(connection, free)

    def _shrink(self, connection: sqlite3.Connection, free: int) -> None:
        moved = min(free, self._size() - free)
        if self._room() > 2 * moved + _FREE_BYTES_MIN:  # Each move also changes the page's parent.
            # A commit in this mode takes linear time. The steps search the list of free pages for each page.
            connection.executescript("pragma auto_vacuum = full; pragma auto_vacuum = incremental")
        while _empty_wal(connection) and self._read("freelist_count"):
            connection.executescript(f"pragma incremental_vacuum({_STEP_PAGES})")

    def is_rebuild_due(self) -> bool:  # compat-data: 0.7
        """Whether the file should shrink, but lacks auto-vacuum, and the disk has room for a new one."""
        if self._can_shrink or monotonic() < self._retry_at:
            return False
        with self.attempt():
            if free := self._excess(float("inf")):
                return self._room() > 1.25 * (self._size() - free) + _FREE_BYTES_MIN
        return False

    @contextmanager
    def attempt(self) -> Iterator[None]:
        """Turn a failure to give space back into a warning and a pause."""
        try:
            yield
        except (OSError, sqlite3.Error, DiskFailure) as error:
            self.has_seen_damage |= hints_at_damage(error.__cause__ or error)
            self._retry_at = monotonic() + self._pause
            self._pause = min(2 * self._pause, _RETRY_SECONDS_MAX)
            _log.warning(
                "%s keeps its size for now, because it cannot shrink: %s. Check this disk for free space and "
                "for errors",
                *(self._path, error.__cause__ or error),
            )

    def _excess(self, bytes_max: float) -> int:
        """Return the size of the free pages, or 0 if they are few enough to stay."""
        free = self._read("freelist_count") * self._page_bytes
        return free if free >= _FREE_BYTES_MIN and free >= min(self._size() * _FREE_SHARE, bytes_max) else 0

    def _size(self) -> int:
        return self._read("page_count") * self._page_bytes

    def _room(self) -> int:
        return shutil.disk_usage(self._path).free

    def _read(self, pragma: str) -> int:
        return int(self._writer.run(f"pragma main.{pragma}")[0][0])


def _empty_wal(connection: sqlite3.Connection) -> bool:
    """Run a checkpoint, which also truncates the database's file. Return False if a reader prevents it."""
    [(is_busy, _, _)] = connection.execute("pragma wal_checkpoint(truncate)")
    return not is_busy
