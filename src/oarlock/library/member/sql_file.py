"""The file through which `oarlock replica sql` and a running member exchange statements and rows.

The command creates it in the data directory, only for the member's user, and names it in an admin request.
The member opens and deletes it, and replaces the request with the rows. So it vanishes when both have closed
it, however they end. The command holds a lock on it, by which the member knows that somebody still waits.

The rows are in frames of MessagePack, each after its kind and size.
"""

import os
import secrets
import struct
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Annotated, Any, BinaryIO, NamedTuple

import msgspec

from oarlock.errors import UsageError
from oarlock.host.files import open_descriptor, remove, try_lock

SCRIPT_BYTES_MAX = 1 << 20
"""A write is one command, whose entry has the statements twice."""
SECONDS_MAX = 24 * 60 * 60.0
GRACE_SECONDS = 30.0
"""How much longer than its timeout a write is awaited, because it also has to be committed and applied."""
MAY_HAVE_WRITTEN = "the statements may have taken effect: read the rows before you repeat them"
_FRAME_BYTES = 128 << 10
_COLUMNS, _ROWS = 0, 1
_HEADER = struct.Struct(">BQ")
_ARRAY = struct.Struct(">BI")
_ARRAY_32 = 0xDD


class SqlRequest(msgspec.Struct, frozen=True):
    """What the file has at first."""

    script: str
    timeout: Annotated[float, msgspec.Meta(gt=0, le=SECONDS_MAX)]
    writes: bool = False
    commits: bool = False


class SqlResponse(msgspec.Struct, frozen=True):
    """The response to the admin request, as JSON, unless that has failed."""

    changes: str = ""
    """Says how many rows a write has changed."""


def path_of(data_dir: Path, key: str) -> Path:
    return data_dir / f"sql.{key}.data"


@contextmanager
def offered(data_dir: Path, request: SqlRequest) -> Iterator[tuple[str, BinaryIO]]:
    """Create the file, and yield its key and the open file. Raises `OSError`."""
    path = path_of(data_dir, key := secrets.token_hex(8))
    try:
        with open(open_descriptor(path, os.O_RDWR | os.O_CREAT | os.O_EXCL), "r+b") as file:
            if sys.platform != "win32" and os.geteuid() == 0:  # The member may be another user.
                owner = (data_dir / "LOCK").stat()
                os.fchown(file.fileno(), owner.st_uid, owner.st_gid)
            try_lock(file.fileno())
            file.write(msgspec.msgpack.encode(request))
            file.flush()
            yield key, file
    finally:
        with suppress(OSError):
            remove(path)


def not_utf8(text: bytes) -> msgspec.msgpack.Ext:
    """Return what a row has for a text that cannot be decoded. Its attribute `data` has the bytes."""
    return msgspec.msgpack.Ext(0, text)


class ResultWriter:
    """Replaces the content of the file with results, in bounded memory. Raises `OSError`."""

    def __init__(self, file: BinaryIO, bytes_max: int) -> None:
        self._file, self._bytes_max = file, bytes_max
        file.seek(0)
        file.truncate()

    def add(self, columns: Sequence[str], rows: Iterable[Any]) -> None:
        """Append the result of a statement. Raises `UsageError` once the file would be too large."""
        encoder, frame, count = msgspec.msgpack.Encoder(), bytearray(_ARRAY.size), 0
        self._write(_COLUMNS, encoder.encode(columns))
        for row in rows:
            encoder.encode_into(row, frame, -1)
            count += 1
            if len(frame) >= _FRAME_BYTES:
                self._write_rows(frame, count)
                frame, count = bytearray(_ARRAY.size), 0
        if count:
            self._write_rows(frame, count)
        self._file.flush()

    def _write_rows(self, frame: bytearray, count: int) -> None:
        _ARRAY.pack_into(frame, 0, _ARRAY_32, count)
        self._write(_ROWS, frame)

    def _write(self, kind: int, data: bytes | bytearray) -> None:
        if self._file.tell() + len(data) > self._bytes_max:
            raise UsageError(
                f"the result exceeds {self._bytes_max:,} bytes, which is as much as the member's disk can "
                "spare: select fewer rows at a time"
            )
        self._file.write(_HEADER.pack(kind, len(data)))
        self._file.write(data)


class Result(NamedTuple):
    """The result of one statement, which can be read more than once."""

    file: BinaryIO
    columns: list[str]
    frames: list[tuple[int, int]]
    """The offset and the size of each frame of rows."""

    def batches(self) -> Iterator[list[list[Any]]]:
        for offset, size in self.frames:
            self.file.seek(offset)
            yield msgspec.msgpack.decode(self.file.read(size))


def results_in(file: BinaryIO) -> list[Result]:
    """Return the results that the member has written."""
    results: list[Result] = []
    file.seek(0)
    while header := file.read(_HEADER.size):
        kind, size = _HEADER.unpack(header)
        if kind == _COLUMNS:
            results.append(Result(file, msgspec.msgpack.decode(file.read(size)), []))
        else:
            results[-1].frames.append((file.tell(), size))
            file.seek(size, os.SEEK_CUR)
    return results
