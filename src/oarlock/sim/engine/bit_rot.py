"""Selects the bits on a simulated disk that bit rot may flip.

The simulator flips only bits whose corruption a member is guaranteed to detect at its next start, with an
error that names the file. Corruption in a file that the member no longer needs is harmless. Bits may be
flipped in

- each log segment's header and first record, which summarizes the preceding log;
- every record that is followed by another durable record, in its segment or in a later one;
- the newest snapshot;
- the last batch of a log, once its member is down (`last_batch`).

Bits are never flipped in

- a last record without a batch, which holds no acknowledged data and may be removed;
- the very end of the last batch, or a sector's only bit in it, where a flip can look like a torn write;
- the space after the last durable record, which holds no acknowledged data;
- data that is not durable yet;
- the state machine's store, which has no checksums.

A member with corrupt data is replaced by a new member that fetches the data from its peers, so the caller
must ensure that only a minority is corrupt at any time.
"""

from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from oarlock.node.quarantine import QUARANTINE
from oarlock.storage.archive import ARCHIVE
from oarlock.storage.memory_files import MemoryFiles
from oarlock.storage.record import (
    HEADER_BYTES,
    SECTOR_BYTES,
    RecordHeader,
    RecordKind,
    decode_header,
    decode_payload,
)
from oarlock.storage.segment import SEGMENT_HEADER_BYTES, decode_segment_header, segment_number


class ChecksummedRange(NamedTuple):
    """A byte range of a file in which a member is guaranteed to detect corruption at startup."""

    path: Path
    begin: int
    end: int


def sealed(files: MemoryFiles) -> list[ChecksummedRange]:
    """Return the ranges on a disk in which corruption is detectable, except for the log's last record.

    The ranges are ordered by path.
    """
    there = frozenset(files.paths())
    # Skip files whose removal is not durable yet: they would reappear only to be removed again.
    durable = {
        path: data for path, data in files.durable().items() if path in there and QUARANTINE not in path.parts
    }
    segments = [path for path in durable if segment_number(path.name) is not None]
    found = [part for path in segments for part in _of_segment(path, durable[path], path == segments[-1])]
    snapshots = [path for path in durable if path.suffix == ".snap" and path.parent.name != ARCHIVE]
    if snapshots:
        found.append(ChecksummedRange(snapshots[-1], 0, len(durable[snapshots[-1]])))
    # Skip ranges with unsynced changes, such as a rename or an overwrite.
    now = {path: files.contents(path) for path in durable}
    return [
        part
        for part in found
        if now[part.path][part.begin : part.end] == durable[part.path][part.begin : part.end]
    ]


def last_batch(files: MemoryFiles) -> list[ChecksummedRange]:
    """Return the ranges of the log's last record in which corruption is detectable, if it is a durable batch.

    No process may be using the disk.
    """
    segments = [
        path
        for path in files.paths()
        if segment_number(path.name) is not None and QUARANTINE not in path.parts
    ]
    if not segments or files.durable().get(path := segments[-1]) != (data := files.contents(path)):
        return []
    *_, (offset, header) = _records(path, data)
    if header.kind not in (RecordKind.BATCH, RecordKind.RESET):
        return []
    begin = offset + HEADER_BYTES
    end = begin + header.length - header.zeros.trailing - 1
    sectors = range(begin - begin % SECTOR_BYTES + SECTOR_BYTES, end, SECTOR_BYTES)
    parts = [ChecksummedRange(path, *bounds) for bounds in pairwise([offset, begin, *sectors, end])]
    return [part for part in parts if int.from_bytes(data[part.begin : part.end]).bit_count() != 1]


def _of_segment(path: Path, data: bytes, last: bool) -> Iterator[ChecksummedRange]:
    yield ChecksummedRange(path, 0, SEGMENT_HEADER_BYTES)
    records = list(_records(path, data))
    for offset, header in records[:-1] if last and len(records) > 1 else records:
        yield ChecksummedRange(path, offset, offset + header.record_bytes)


def _records(path: Path, data: bytes) -> Iterator[tuple[int, RecordHeader]]:
    """Yield the offset and the header of each record in a segment, up to the first invalid one."""
    salt = decode_segment_header(data, path).salt
    offset = SEGMENT_HEADER_BYTES
    while not isinstance(header := decode_header(data, offset, salt), str):
        if isinstance(decode_payload(data, offset, header), str):
            break
        yield offset, header
        offset += header.record_bytes
