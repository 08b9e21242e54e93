"""`KeptCopy`: the working copy of a member that has stopped cleanly, with the marker that vouches for it.

The marker lies beside the database, in a directory that every start deletes unless it can use it. That
includes the starts of earlier releases. The marker is written last and removed first, so a crash at any step
leaves either an unchanged file, or none that a start would trust.
"""

import gc
import os
import sqlite3
import sys
import time
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO, NamedTuple

import msgspec

from oarlock.errors import DECODE_ERRORS
from oarlock.host.durability import sync, sync_directory
from oarlock.host.files import discard_tree, open_binary, remove
from oarlock.sqlite.connection import MODE_WITHOUT_WAL, code_of, connect
from oarlock.sqlite.file_check import Extent
from oarlock.sqlite.working_copy import DATABASE, PREFIX, WorkingCopy

MARKER = "KEPT"
_MARKER_BYTES_MAX = 4096
_HEADER_BYTES = 100
_FRONT_BYTES = 256 << 20
"""How much of the file a start verifies before it uses it. That takes a fraction of a second."""
_BACKDATED_NANOSECONDS = 2 * 10**9
"""The file's time is set back, so that even a file system with coarse times shows any later write."""
_RETRIES, _RETRY_SECONDS = 100, 0.02
"""A stop has cancelled all captures and slow queries, but their threads need a moment to notice that."""
_COLLECTIONS = 4 if "free-threading" in sys.version else 0
"""How many garbage collections it can take until a closed connection releases its lock.

Free-threaded Python leaves a dead object to the thread that has created it, which may sleep for ever. A
closed connection then keeps its lock, because its cached statements still exist. A garbage collection frees
such objects, but only one level of them: the cache, its entries, or their statements.
"""


class _FileState(msgspec.Struct, frozen=True):
    size: int
    modified: int
    header: bytes
    """SQLite counts its commits there, once the file has left WAL mode."""


class _Marker(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    snapshot: str
    engine: str
    """The SQLite that has computed the indexes, which need not be the one that has written the snapshot."""
    file: _FileState
    front: Extent
    rest: Extent | None
    """What is verified in the background, so that a larger file does not make the start slower."""


class KeptCopy(NamedTuple):
    """A database that has the rows of a snapshot."""

    directory: Path
    marker: _Marker

    def is_unchanged(self) -> bool:
        """Whether the file is as it was left. A journal beside it means that somebody has opened it."""
        with suppress(OSError):
            is_alone = {*os.listdir(self.directory)} == {DATABASE, MARKER}
            return is_alone and _state_of(self.directory / DATABASE) == self.marker.file
        return False

    def verify_front(self) -> None:
        """Raise `OSError` if the beginning of the file is damaged. Blocks."""
        with open_binary(self.directory / DATABASE, "rb") as file:
            self.marker.front.verify(partial(_read, file))

    def release(self) -> Path:
        """Remove the marker durably, and return the database, which may then change. Raises `OSError`."""
        remove(self.directory / MARKER)
        sync_directory(self.directory)
        return self.directory / DATABASE

    def delete(self) -> None:
        discard_tree(self.directory)


def find_kept(parent: Path, engine: str) -> KeptCopy | None:
    """Return the copy that the same SQLite has left in a directory, if it is intact. This changes nothing."""
    with suppress(OSError, ValueError, *DECODE_ERRORS):
        [path] = parent.glob(f"{PREFIX}*/{MARKER}")
        with open_binary(path, "rb") as file:
            kept = KeptCopy(path.parent, msgspec.json.decode(file.read(_MARKER_BYTES_MAX), type=_Marker))
        if kept.marker.engine == engine and kept.is_unchanged():
            return kept
    return None


def keep(copy: WorkingCopy, snapshot: str, engine: str) -> None:
    """Close a working copy, and leave it to the next start. Blocks. Raises `OSError` or `sqlite3.Error`."""
    try:
        with copy.write_back:
            try:
                copy.finish_file_check()
            finally:
                copy.close(deletes=False)
            _make_plain_once_unused(copy.path)
            size, read = copy.path.stat().st_size, copy.write_back.read
            front = Extent.of(read, 0, min(size, _FRONT_BYTES))
            rest = Extent.of(read, front.end, size) if size > front.end else None
            copy.write_back.check()
        if copy.failure is not None or copy.is_in_doubt:  # A query may have ended meanwhile.
            raise OSError("it may be damaged")
        for other in {*copy.directory.iterdir()} - {copy.path}:
            remove(other)
        _backdate_and_sync(copy.path)
        with open_binary(copy.directory / MARKER, "xb") as file:
            file.write(msgspec.json.encode(_Marker(snapshot, engine, _state_of(copy.path), front, rest)))
            file.flush()
            sync(file.fileno())
        sync_directory(copy.directory)
    except BaseException:
        discard_tree(copy.directory)
        raise


def _make_plain_once_unused(path: Path) -> None:
    """Wait for the other connections to close. SQLite's busy timeout does not apply here."""
    for attempt in range(_RETRIES):
        try:
            return _make_plain(path)
        except sqlite3.Error as error:
            if code_of(error) != sqlite3.SQLITE_BUSY:
                raise
        if attempt < _COLLECTIONS:
            gc.collect()
        time.sleep(_RETRY_SECONDS)
    _make_plain(path)


def _make_plain(path: Path) -> None:
    """Move SQLite's WAL into the database. This fails if any other connection is still open."""
    with closing(connect(path)) as connection:
        if connection.execute(f"pragma journal_mode = {MODE_WITHOUT_WAL}").fetchall() != [
            (MODE_WITHOUT_WAL,)
        ]:
            raise OSError("it is still in use")


def _backdate_and_sync(path: Path) -> None:
    modified = path.stat().st_mtime_ns - _BACKDATED_NANOSECONDS
    os.utime(path, ns=(modified, modified))
    with open_binary(path, "r+b") as file:
        sync(file.fileno())


def _read(file: BinaryIO, offset: int, size: int) -> bytes:
    file.seek(offset)
    return file.read(size)


def _state_of(path: Path) -> _FileState:
    with open_binary(path, "rb") as file:
        status = os.fstat(file.fileno())
        return _FileState(status.st_size, status.st_mtime_ns, file.read(_HEADER_BYTES))
