"""Bit rot: which bits on a disk may be flipped.

The simulator flips only bits whose damage a member is sure to notice when it reads the file at its next
start. The member then refuses to start, with an error that names the file. If it does not need the file any
more, the damage does no harm. The simulator may flip bits in

- the headers of the log's files (segments), and the first record of each, which summarises the log before it;
- every record that is followed by another durable record, in its segment or in a later one;
- the newest snapshot.

It flips no bits in

- the last durable record of a log that was not closed, because bit rot there looks like a torn write;
- the part of the log's last file after that record, because no acknowledged data is there;
- data that is not durable yet;
- the state machine's store, which has no checksums: the member would not notice the damage.

A member with damaged data is replaced by a new one, which gets the data from the other members. So the caller
must ensure that only a minority of the members has damaged data at any time.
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
    """A range of a file's bytes. If one of them is damaged, the member is sure to notice when it starts."""

    path: Path
    begin: int
    end: int


def sealed(files: MemoryFiles) -> list[ChecksummedRange]:
    """Return all ranges on a disk in which damage is sure to be noticed, ordered by path."""
    there = frozenset(files.paths())
    # If the removal of a file is not durable yet, the file would only come back to be removed again.
    durable = {
        path: data for path, data in files.durable().items() if path in there and QUARANTINE not in path.parts
    }
    segments = [path for path in durable if segment_number(path.name) is not None]
    found = [part for path in segments for part in _of_segment(path, durable[path], path == segments[-1])]
    snapshots = [path for path in durable if path.suffix == ".snap"]
    if snapshots:
        found.append(ChecksummedRange(snapshots[-1], 0, len(durable[snapshots[-1]])))
    # The name may belong to another file by now, or the file may have changed, and neither is durable yet.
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
