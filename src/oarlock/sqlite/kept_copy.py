"""`KeptCopy`: the working copy of a member that has stopped cleanly, with the marker that vouches for it.

The marker lies beside the database, in a directory that every start deletes unless it can use it. That
includes the starts of earlier releases. The marker is written last and removed first, so a crash at any step
leaves either an unchanged file, or none that a start would trust.
"""

from __future__ import annotations

import os
import shutil
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from oarlock.errors import DECODE_ERRORS
from oarlock.host.durability import sync, sync_directory
from oarlock.sqlite.connection import connect
from oarlock.sqlite.working_copy import DATABASE, PREFIX, WorkingCopy

MARKER = "KEPT"
_MARKER_BYTES_MAX = 4096
_HEADER_BYTES = 100
_BACKDATED_NANOSECONDS = 2 * 10**9
"""The file's time is set back, so that even a file system with coarse times shows any later write."""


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

    def release(self) -> Path:
        """Remove the marker durably, and return the database, which may then change. Raises `OSError`."""
        (self.directory / MARKER).unlink()
        sync_directory(self.directory)
        return self.directory / DATABASE

    def delete(self) -> None:
        shutil.rmtree(self.directory, ignore_errors=True)


def find_kept(parent: Path, engine: str) -> KeptCopy | None:
    """Return the copy that the same SQLite has left in a directory, if it is intact. This changes nothing."""
    with suppress(OSError, ValueError, *DECODE_ERRORS):
        [path] = parent.glob(f"{PREFIX}*/{MARKER}")
        with path.open("rb") as file:
            kept = KeptCopy(path.parent, msgspec.json.decode(file.read(_MARKER_BYTES_MAX), type=_Marker))
        if kept.marker.engine == engine and kept.is_unchanged():
            return kept
    return None


def keep(copy: WorkingCopy, snapshot: str, engine: str) -> None:
    """Close a working copy, and leave it to the next start. Blocks. Raises `OSError` or `sqlite3.Error`."""
    try:
        with copy.write_back:
            copy.close(deletes=False)
            _make_plain(copy.path)
            copy.write_back.check()
        if copy.failure is not None or copy.is_in_doubt:  # A query may have ended meanwhile.
            raise OSError("it may be damaged")
        for other in {*copy.directory.iterdir()} - {copy.path}:
            other.unlink()
        _backdate_and_sync(copy.path)
        with (copy.directory / MARKER).open("xb") as file:
            file.write(msgspec.json.encode(_Marker(snapshot, engine, _state_of(copy.path))))
            file.flush()
            sync(file.fileno())
        sync_directory(copy.directory)
    except BaseException:
        shutil.rmtree(copy.directory, ignore_errors=True)
        raise


def _make_plain(path: Path) -> None:
    """Move SQLite's WAL into the database. This fails if any other connection is still open."""
    with closing(connect(path)) as connection:
        if connection.execute("pragma journal_mode = delete").fetchall() != [("delete",)]:
            raise OSError("it is still in use")


def _backdate_and_sync(path: Path) -> None:
    modified = path.stat().st_mtime_ns - _BACKDATED_NANOSECONDS
    os.utime(path, ns=(modified, modified))
    with path.open("r+b") as file:
        sync(file.fileno())


def _state_of(path: Path) -> _FileState:
    with path.open("rb") as file:
        status = os.fstat(file.fileno())
        return _FileState(status.st_size, status.st_mtime_ns, file.read(_HEADER_BYTES))
