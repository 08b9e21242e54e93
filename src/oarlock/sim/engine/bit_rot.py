"""Selects the bits on a simulated disk that bit rot may flip.

The simulator flips only bits whose corruption a member is guaranteed to detect at its next start, with an
error that names the file. Corruption in a file that the member no longer needs is harmless. Bits may be
flipped in

- each log segment's header and first record, which summarizes the preceding log;
- every record that is followed by another durable record, in its segment or in a later one;
- the newest snapshot.

Bits are never flipped in

- the last durable record of a log that was not closed, because bit rot there looks like a torn write;
- the space after the last durable record, which holds no acknowledged data;
- data that is not durable yet;
- the state machine's store, which has no checksums.

A member with corrupt data is replaced by a new member that fetches the data from its peers, so the caller
must ensure that only a minority is corrupt at any time.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from oarlock.node.quarantine import QUARANTINE
from oarlock.storage.memory_files import MemoryFiles
from oarlock.storage.record import decode_header, decode_payload
from oarlock.storage.segment import SEGMENT_HEADER_BYTES, decode_segment_header, segment_number


class ChecksummedRange(NamedTuple):
    """A byte range of a file in which a member is guaranteed to detect corruption at startup."""

    path: Path
    begin: int
    end: int


def sealed(files: MemoryFiles) -> list[ChecksummedRange]:
    """Return all ranges on a disk in which corruption is detectable, ordered by path."""
    there = frozenset(files.paths())
    # Skip files whose removal is not durable yet: they would reappear only to be removed again.
    durable = {
        path: data for path, data in files.durable().items() if path in there and QUARANTINE not in path.parts
    }
    segments = [path for path in durable if segment_number(path.name) is not None]
    found = [part for path in segments for part in _of_segment(path, durable[path], path == segments[-1])]
    snapshots = [path for path in durable if path.suffix == ".snap"]
    if snapshots:
        found.append(ChecksummedRange(snapshots[-1], 0, len(durable[snapshots[-1]])))
    # Skip ranges with unsynced changes, such as a rename or an overwrite.
    now = {path: files.contents(path) for path in durable}
    return [
        part
        for part in found
        if now[part.path][part.begin : part.end] == durable[part.path][part.begin : part.end]
    ]


def _of_segment(path: Path, data: bytes, last: bool) -> Iterator[ChecksummedRange]:
    salt = decode_segment_header(data, path).salt
    yield ChecksummedRange(path, 0, SEGMENT_HEADER_BYTES)
    offset = SEGMENT_HEADER_BYTES
    before: ChecksummedRange | None = None
    while not isinstance(header := decode_header(data, offset, salt), str):
        if isinstance(decode_payload(data, offset, header), str):
            break
        if before is not None:
            yield before
        before = ChecksummedRange(path, offset, offset + header.record_bytes)
        offset = before.end
    if before is not None and (not last or before.begin == SEGMENT_HEADER_BYTES):
        yield before
