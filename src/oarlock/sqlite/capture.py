"""`DatabaseCapture`: the database at one log index, which a worker thread reads while commands continue.

A read transaction keeps that state. SQLite's WAL grows with every command for as long as one is open. So the
thread first copies the database at full speed, and then does the slow work on the copy. All long steps run
inside SQLite, without the GIL. A member that stops runs no more commands, so its last snapshot needs no copy.
"""

import errno
import os
import shutil
import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from tempfile import mkdtemp

from oarlock.host.files import discard_tree, open_binary
from oarlock.machine.ports import CaptureFailed
from oarlock.machine.snapshots.state_sums import StateSums
from oarlock.sqlite.checksums import add_checksums
from oarlock.sqlite.connection import MODE_WITHOUT_WAL, code_of, connect
from oarlock.sqlite.damage import hints_at_damage
from oarlock.sqlite.resources import Resources
from oarlock.sqlite.space import WAL_BYTES
from oarlock.sqlite.working_copy import PREFIX, WorkingCopy

_CHUNK_BYTES = 1 << 20
_STEP_PAGES = 4096
"""How many pages are copied before the thread looks whether the capture is still wanted."""
_MODE_BYTES, _WITHOUT_WAL = slice(18, 20), b"\1\1"
"""Where the header of a database says whether it has a WAL, and what it says if it has none."""


class DatabaseCapture:
    """Implements `Capture` and `Checkable`. It can be read once. All methods raise `CaptureFailed`.

    Args:
        head: What precedes the database in a snapshot.
        in_place: Whether `chunks` reads the working copy itself, because no command will follow.

    Attributes:
        disk_bytes: The room that is needed for the copy, and for a snapshot or the scratch table of the
            checksums.
    """

    omissions = ()
    verified = True

    def __init__(self, source: WorkingCopy, head: Iterable[bytes] = (), *, in_place: bool = False) -> None:
        self._source, self._head, self._in_place = source, head, in_place
        self._is_closed = False
        with self._reporting(), ExitStack() as held:
            held.enter_context(source.write_back)
            self._reader = reader = held.enter_context(closing(connect(source.path)))
            reader.execute("begin")
            [(pages,)] = reader.execute("pragma page_count")
            [(page_bytes,)] = reader.execute("pragma page_size")
            self._size = pages * page_bytes
            self.disk_bytes = self._size if in_place else 2 * self._size
            source.holds.add(reader)
            held.callback(source.holds.discard, reader)
            self._held = Resources(held.pop_all())

    def chunks(self) -> Iterator[bytes]:
        if self._in_place and self._has_emptied_wal():
            return self._chunks_in_place()
        self.disk_bytes = 2 * self._size
        return self._chunks_of_copy()

    def _has_emptied_wal(self) -> bool:
        """Move the WAL's pages into the file, and return whether that now has exactly the captured state.

        No checkpoint goes beyond the state of an open read transaction, so the file then stays as it is.
        """
        with self._reporting(), closing(connect(self._source.path)) as connection:
            self._source.finish_file_check()
            [(is_busy, pages, moved)] = connection.execute("pragma wal_checkpoint(passive)")
        return not is_busy and pages == moved

    def _chunks_in_place(self) -> Iterator[bytes]:
        source = self._source
        if (held := self._held.take()) is None:
            raise CaptureFailed("the capture was abandoned")
        with self._reporting(), held:
            self._check_progress(source.path, self._size)
            check_pages(source.path)
            yield from self._head
            for offset in range(0, self._size, _CHUNK_BYTES):
                self._check_progress(source.path, 0)
                size = min(_CHUNK_BYTES, self._size - offset)
                if len(chunk := source.write_back.read(offset, size)) != size:
                    raise OSError("its file is too short")
                yield chunk if offset else _without_wal(chunk)
            source.check_write_back()  # This follows the reading, to cover every page.

    def _chunks_of_copy(self) -> Iterator[bytes]:
        with self._source.write_back, self._copied() as path:
            self._source.check_write_back()  # This follows the copying, to cover every page that it has read.
            check_pages(path)
            yield from self._head
            with open_binary(path, "r+b") as file:
                while chunk := file.read(_CHUNK_BYTES):
                    self._check_progress(path, min(self.disk_bytes / 8, WAL_BYTES))
                    yield chunk
                os.fsync(file.fileno())  # The copy may have lost a write, too.

    def add_checksums(self, sums: StateSums) -> Iterator[None]:
        with self._copied() as path, closing(connect(path)) as copy:
            for _ in add_checksums(copy, sums):
                # The scratch table in the copy may use its share of the room.
                self._check_progress(path, self.disk_bytes * 3 / 4 - path.stat().st_size)
                yield

    def copy_to(self, path: Path) -> None:
        """Write the state to a new file, as a database that needs no other files. Blocks."""
        with self._reporting():
            self._source.finish_file_check()  # Meanwhile, `close` can still release the database.
        if (held := self._held.take()) is None:
            raise CaptureFailed("the capture was abandoned")
        with self._reporting(), held:
            with closing(connect(path)) as copy:
                self._reader.backup(
                    copy,
                    pages=_STEP_PAGES,
                    progress=lambda *_: self._check_progress(path, self.disk_bytes / 4),
                )
            with closing(connect(path)) as copy:
                copy.execute(f"pragma journal_mode = {MODE_WITHOUT_WAL}")
            if path.stat().st_size < self._size:  # An empty file would pass for a database without tables.
                raise OSError("its copy is too short")

    def close(self) -> None:
        self._is_closed = True
        self._held.release()

    def _check_progress(self, path: Path, free_bytes_min: float) -> None:
        if self._is_closed:
            raise CaptureFailed("the capture was abandoned")
        # The database and the log grow meanwhile, and a command that finds no room stops the member.
        if shutil.disk_usage(path).free < free_bytes_min:
            raise OSError(errno.ENOSPC, "the disk is nearly full")

    @contextmanager
    def _copied(self) -> Iterator[Path]:
        parent = self._source.path.parent.parent
        with self._reporting():
            # All members compute checksums at once. If that filled their disks, all of them would stop.
            if shutil.disk_usage(parent).free < self.disk_bytes:
                raise OSError(errno.ENOSPC, "the disk needs free space of twice the database's size")
            path = Path(mkdtemp(prefix=PREFIX, dir=parent), "copy.db")
            try:
                self.copy_to(path)
                yield path
            finally:
                discard_tree(path.parent)

    @contextmanager
    def _reporting(self) -> Iterator[None]:
        try:
            yield
        except (OSError, sqlite3.Error) as error:
            if hints_at_damage(error):
                self._source.doubt()
            raise CaptureFailed(f"cannot copy {self._source.path}: {error}") from error


def _without_wal(beginning: bytes) -> bytes:
    """Change the header of a database, so that it is that of a copy."""
    changed = bytearray(beginning)
    changed[_MODE_BYTES] = _WITHOUT_WAL
    return bytes(changed)


def check_pages(path: Path) -> None:
    """Keep a damaged database out of a snapshot, which would replace the log that can still rebuild it."""
    with closing(connect(path)) as copy:
        copy.execute("pragma ignore_check_constraints = on")
        try:
            finding = copy.execute("pragma quick_check(1)").fetchone()[0]
        except sqlite3.Error as error:
            if code_of(error) in (sqlite3.SQLITE_ERROR, sqlite3.SQLITE_TOOBIG):
                return  # A generated column has failed, after all pages were found intact.
            raise
    # The other findings are about values, such as a default of the wrong type, which every member has.
    if finding.startswith("*** in database"):
        raise sqlite3.DatabaseError(f"it is damaged ({finding!r}): restart the member, which rebuilds it")
