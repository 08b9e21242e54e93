"""Creates segments: the files that make up the log.

Segments are named ``00000000000000000001.log`` and so on, without gaps. Each segment starts with a header::

    offset  0       8         12    16     24       32               40            48     56
            | magic | version | crc | salt | number | first sequence | first index | size | zeros |
              8       u32       u32   u64    u64      u64              u64           u64    8

A segment gets its final name only when its header, its first record and all earlier records are durable. A
torn write therefore cannot affect a segment's header, its first record or any earlier segment, so damage
there always means corruption.

The first record is a summary of all earlier records (`oarlock.storage.log_state`). Earlier segments can
therefore be deleted when a snapshot covers them.

Each segment is preallocated with fallocate, so that a full disk is detected early. The segment is also filled
with zeros a little beyond the write position. Without the zero-filling, the first write to each block would
change the file's metadata, and syncs would take about twice as long.
"""

import errno
import re
import struct
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from oarlock import crc32c
from oarlock.errors import CorruptLog, DataDirError, invariant
from oarlock.host.files import FileHeld
from oarlock.storage.files import FULL, File, Files, write_zeros
from oarlock.storage.space import DiskSpace

FORMAT_VERSION = 2
"""The segment format version. Version 1 was never released."""
SEGMENT_HEADER_BYTES = 64
ZEROS_AHEAD = 1 << 20
"""Maximum number of bytes beyond the write position that are filled with zeros in advance."""
FIRST_SEGMENT_BYTES = 2 << 20
"""The size of the segments of a short log. Those of a longer one are a multiple of it."""
PREPARED_NAME = "next.tmp"
"""Name of the next segment until it is complete. Recovery deletes this file."""

_MAGIC = b"OARLOCKW"
_HEADER = struct.Struct("<8sIIQQQQQ8x")
invariant(_HEADER.size == SEGMENT_HEADER_BYTES, "the header's size is part of the format")
_NAME = re.compile(r"(\d{20})\.log")


class SegmentHeader(NamedTuple):
    """The header of a segment, which is one file of the log."""

    salt: int
    """A random number that is part of each record's checksum."""
    number: int
    first_sequence: int
    """Sequence number of the segment's first record."""
    first_index: int
    """Index after the log's last entry when the segment was created. For debugging only."""
    size: int
    """File size in bytes. A segment is preallocated to its full size before it gets its final name, so a
    shorter file is damaged."""


def segment_name(number: int) -> str:
    return f"{number:020}.log"


def segment_number(name: str) -> int | None:
    """Return the number in a segment's file name; None for any other file."""
    match = _NAME.fullmatch(name)
    return int(match[1]) if match else None


def encode_segment_header(header: SegmentHeader) -> bytes:
    data = _HEADER.pack(_MAGIC, FORMAT_VERSION, 0, *header)
    return data[:12] + struct.pack("<I", crc32c.value(data)) + data[16:]


def decode_segment_header(data: bytes, path: Path) -> SegmentHeader:
    """Return the header at the start of a segment.

    Raises:
        CorruptLog: the header is damaged.
        DataDirError: another version of Oarlock wrote it.
    """
    if len(data) < SEGMENT_HEADER_BYTES:
        raise CorruptLog(path, len(data), "the segment header is truncated")
    data = data[:SEGMENT_HEADER_BYTES]
    magic, version, crc, *fields = _HEADER.unpack(data)
    if magic != _MAGIC or crc32c.value(data[:12] + bytes(4) + data[16:]) != crc:
        raise CorruptLog(path, 0, "the segment header is damaged")
    if version != FORMAT_VERSION:
        advice = "newer version of Oarlock" if version > FORMAT_VERSION else "version that wrote it"
        raise DataDirError(
            f"{path}: written in log format {version}, this program reads format {FORMAT_VERSION}: "
            f"use the {advice}"
        )
    return SegmentHeader._make(fields)


class SegmentAllocator:
    """Creates segment files. `prepare` preallocates the next segment, to detect a full disk early.

    Args:
        space: holds reserved disk space, which is released if a new file does not fit. None: no reserve.
    """

    def __init__(self, files: Files, directory: Path, space: DiskSpace | None = None) -> None:
        self._space = space
        self._files = files
        self._directory = directory
        self._file: File | None = None
        """The preallocated next segment: durable and zeroed at the start, but without a header."""
        self._size = 0

    @property
    def prepared_bytes(self) -> int:
        """The size of the preallocated next segment, or 0 if there is none."""
        return 0 if self._file is None else self._size

    def prepare(self, size: int) -> File:
        """Preallocate the next segment, unless it exists. Raises OSError, for instance on a full disk."""
        if self._file is None:
            if self._space is not None:
                self._space.make_way(size)
            self._file, self._size = self._files.create(self._directory / PREPARED_NAME), size
            try:
                self._file.preallocate(size)
                write_zeros(self._file, 0, min(ZEROS_AHEAD, size))
                self._file.fdatasync()
            except OSError:
                self.close()  # frees the space that was reserved so far
                raise
        return self._file

    def make(self, header: SegmentHeader, first_record: bytes) -> File:
        """Create a durable segment of `header.size` bytes, which is at least `prepared_bytes`.

        Raises OSError. The call can be retried after ENOSPC, because the segment has no records yet.
        """
        while True:
            try:
                return self._make(header, first_record)
            except OSError as error:
                space = self._space
                if error.errno not in FULL or space is None or not (space.clear_archive() or space.release()):
                    raise

    def _make(self, header: SegmentHeader, first_record: bytes) -> File:
        file = self.prepare(header.size)
        try:
            if header.size > self._size:
                file.preallocate(header.size)
            file.pwrite(encode_segment_header(header) + first_record, 0)
            file.fdatasync()
            self._files.rename(self._directory / PREPARED_NAME, self._directory / segment_name(header.number))
        except OSError:
            self.close()
            raise
        # The file has its final name, so `close` must not delete it.
        self._file = None
        try:
            self._files.sync_dir(self._directory)
        except OSError as error:
            file.close()
            if error.errno in FULL:
                # Not retryable: the new segment exists, so the previous one must no longer change.
                raise OSError(
                    errno.EIO, f"cannot sync the directory: {error.strerror}", str(self._directory)
                ) from error
            raise
        return file

    def close(self) -> None:
        """Delete the preallocated file, if any."""
        file, self._file = self._file, None
        if file is not None:
            file.close()
            with suppress(FileHeld):  # The next start deletes it.
                self._files.remove(self._directory / PREPARED_NAME)
