"""Reads the committed entries of a log again, a batch at a time, so that a replay needs little memory."""

from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path

from oarlock.errors import CorruptLog
from oarlock.raft.types import Entry, Index
from oarlock.storage.files import File, Files
from oarlock.storage.log_state import split_base
from oarlock.storage.record import HEADER_BYTES, RecordHeader, RecordKind, decode_header, decode_payload
from oarlock.storage.recovery import Truncation
from oarlock.storage.segment import SEGMENT_HEADER_BYTES, decode_segment_header
from oarlock.wire.entries import decode_batch

_READ_BYTES = 1 << 20
BATCH_BYTES = 1 << 18
"""A batch ends with the record with which it reaches this size."""


def read_entries(
    files: Files, paths: Sequence[Path], truncations: Sequence[Truncation], wanted: range
) -> Iterator[list[Entry]]:
    """Yield the entries with the wanted indexes from a log that recovery has verified.

    Raises:
        CorruptLog: the files have been damaged since.
        OSError: the file system failed.
    """
    batch: list[Entry] = []
    first, size = wanted.start, 0
    for path in paths:
        for record, payload in _records(files, path):
            later = [each.first_index for each in truncations if each.sequence > record.sequence]
            end = min([record.last_index + 1, wanted.stop, *later])
            if record.first_index <= first < end:
                batch += _entries_in(record, payload)[first - record.first_index : end - record.first_index]
                first, size = end, size + len(payload)
            if first == wanted.stop:
                yield batch
                return
            if size >= BATCH_BYTES:
                yield batch
                batch, size = [], 0
    raise _missing(paths[-1].parent, first)


def _missing(directory: Path, index: Index) -> CorruptLog:
    return CorruptLog(directory, 0, f"entry {index} was damaged while the member started")


def _entries_in(record: RecordHeader, payload: bytes) -> Sequence[Entry]:
    return decode_batch(split_base(payload)[1] if record.kind == RecordKind.RESET else payload)[1]


def _records(files: Files, path: Path) -> Iterator[tuple[RecordHeader, bytes]]:
    """Yield the records of a segment, up to the first invalid one."""
    with closing(files.open(path)) as file:
        window = _Window(file)
        salt = decode_segment_header(window.data, path).salt
        offset = SEGMENT_HEADER_BYTES
        while True:
            place = window.cover(offset, HEADER_BYTES)
            record = decode_header(window.data, place, salt, window.start)
            if isinstance(record, str):
                return
            place = window.cover(offset, record.record_bytes)
            payload = decode_payload(window.data, place, record)
            if isinstance(payload, str):
                return
            yield record, payload
            offset += record.record_bytes


class _Window:
    """The part of a file that is in memory."""

    def __init__(self, file: File) -> None:
        self._file = file
        self.start, self.data = 0, file.read(0, _READ_BYTES)

    def cover(self, offset: int, size: int) -> int:
        """Move forward until `data` has these bytes of the file, and return their position in it."""
        if offset + size > self.start + len(self.data):
            self.start, self.data = offset, self._file.read(offset, max(size, _READ_BYTES))
        return offset - self.start
