"""Encodes and decodes the records of the log. A record usually contains one batch of entries.

::

    offset  0       4            8             12       16     17        24
            | magic | header crc | payload crc | length | kind | zeros   | sequence | first index |
              u32     u32          u32           u32      u8     7 bytes   u64        u64
            40           48          56             64
            | last index | last term | commit index | payload ... | zeros up to a multiple of 8 |
              u64          u64         u64            `length` bytes

All numbers are little-endian. The payload checksum covers the payload and its padding. The header checksum
covers the fields after it in the header, the segment's salt (a random number at the start of the file) and
the record's offset in the file. A record is therefore valid only at its original position. A stray copy, for
example in a reused disk block, fails the checksum. Recovery relies on these position-dependent checksums when
it scans past an invalid record for a valid one.

The header has its own checksum, so that it can be trusted even if the payload is damaged. The field `zeros`
counts the zeros in the payload that look like an interrupted write: sectors (u24), and bytes at the end
(u32). Releases up to 0.4 have written 0 there.
"""

import enum
import struct
from typing import NamedTuple

from oarlock import crc32c
from oarlock.errors import invariant

_MAGIC = 0x524C4F89
MAGIC = struct.pack("<I", _MAGIC)
"""``\\x89OLR``: the record magic, which is not text and so is rare in user data."""
_PREFIX = struct.Struct("<II")
_CHECKED = struct.Struct("<IIB3sIQQQQQ")
_PLACE = struct.Struct("<QQ")
_SHARED = struct.Struct("<IB7x")
"""The header's length and kind fields, and `zeros` with counts of 0, which `find_last` searches for."""
_SHARED_OFFSET = 12
HEADER_BYTES = _PREFIX.size + _CHECKED.size
ALIGNMENT = 8
SECTOR_BYTES = 512
"""The smallest unit that a disk writes atomically. Larger sectors and pages consist of such units."""
PAYLOAD_BYTES_MAX = 1 << 30
"""Maximum size of a payload. The core limits uncommitted entries to much less."""

invariant(HEADER_BYTES == 64, "the header's size is part of the format")

_crc32c = crc32c.value
_extend = crc32c.extend
_EMPTY_SECTOR = bytes(SECTOR_BYTES)
_PADDING = tuple(bytes(-length % ALIGNMENT) for length in range(ALIGNMENT))


class RecordKind(enum.IntEnum):
    """The kinds of records in the log. The values are stored, so they never change."""

    BATCH = 1
    """Hard state and entries."""
    CLOSED = 2
    """The log was closed cleanly here, so everything before this record is complete. No payload."""
    SUMMARY = 3
    """A summary of the log's state after all earlier records (`oarlock.storage.log_state`). Each segment
    starts with such a summary record."""
    RESET = 4
    """Replaces the whole log with a new base index and term, followed by a batch of entries."""


class Zeros(NamedTuple):
    """The zeros in a payload that look like an interrupted write (`oarlock.storage.torn`)."""

    sectors: int
    """Number of sectors in which the payload has only zeros."""
    trailing: int
    """Number of zero bytes at the payload's end."""


class RecordHeader(NamedTuple):
    """The header of a record in the log, without its checksum."""

    payload_crc: int
    length: int
    """Size of the payload without padding."""
    kind: int
    zero_sectors: bytes
    trailing_zeros: int
    sequence: int
    """Number of the record, counted from 1 across all segments."""
    first_index: int
    """Index of the first entry in the payload; 0 without entries."""
    last_index: int
    last_term: int
    commit_index: int
    """The highest commit index stored so far."""

    @property
    def record_bytes(self) -> int:
        return record_bytes(self.length)

    @property
    def zeros(self) -> Zeros:
        """The zeros that the payload had when it was written."""
        return Zeros(int.from_bytes(self.zero_sectors, "little"), self.trailing_zeros)


def record_bytes(payload_bytes: int) -> int:
    """Return the size of a record with a payload of this size."""
    return HEADER_BYTES + payload_bytes + -payload_bytes % ALIGNMENT


def count_zeros(payload: bytes, offset: int) -> Zeros:
    """Count the zeros in a payload that starts at this offset of its file."""
    first = -offset % SECTOR_BYTES
    sectors = 1 if first and payload and _EMPTY_SECTOR.startswith(payload[:first]) else 0
    # Every write passes here, so only the sectors that begin with a zero are compared.
    beginnings = payload[first::SECTOR_BYTES]
    number = beginnings.find(0)
    while number >= 0:
        begin = first + number * SECTOR_BYTES
        sectors += _EMPTY_SECTOR.startswith(payload[begin : begin + SECTOR_BYTES])
        number = beginnings.find(0, number + 1)
    return Zeros(sectors, len(payload) - len(payload.rstrip(b"\0")))


def encode_record(
    payload: bytes,
    *,
    salt: int,
    offset: int,
    kind: RecordKind,
    sequence: int,
    first_index: int = 0,
    last_index: int = 0,
    last_term: int = 0,
    commit_index: int = 0,
) -> bytes:
    """Return a record, which is only valid at `offset` of the segment with this `salt`."""
    padding = _PADDING[len(payload) % ALIGNMENT]
    payload_crc = _extend(_crc32c(payload), padding)
    # Every release finds a summary by the bytes of its header, so its counts stay 0: see `find_last`.
    zeros = Zeros(0, 0) if kind == RecordKind.SUMMARY else count_zeros(payload, offset + HEADER_BYTES)
    checked = _CHECKED.pack(
        payload_crc,
        len(payload),
        kind,
        zeros.sectors.to_bytes(3, "little"),
        zeros.trailing,
        sequence,
        first_index,
        last_index,
        last_term,
        commit_index,
    )
    prefix = _PREFIX.pack(_MAGIC, _header_crc(checked, salt, offset))
    return b"".join((prefix, checked, payload, padding))


def _header_crc(checked: bytes, salt: int, offset: int) -> int:
    return _extend(_crc32c(_PLACE.pack(salt, offset)), checked)


def decode_header(data: bytes, offset: int, salt: int, start: int = 0) -> RecordHeader | str:
    """Return the header at `offset` of `data`, or the reason why it is invalid.

    Args:
        start: the offset of `data` in its segment.
    """
    if len(data) - offset < HEADER_BYTES:
        return "a truncated record header"
    magic, header_crc = _PREFIX.unpack_from(data, offset)
    if magic != _MAGIC:
        return "not the beginning of a record"
    checked = data[offset + _PREFIX.size : offset + HEADER_BYTES]
    if header_crc != _header_crc(checked, salt, start + offset):
        return "a record header with a wrong checksum"
    return RecordHeader._make(_CHECKED.unpack(checked))


def decode_payload(data: bytes, offset: int, header: RecordHeader) -> bytes | str:
    """Return the payload of the record at `offset`, or the reason why it is invalid."""
    begin, end = offset + HEADER_BYTES, offset + header.record_bytes
    if end > len(data):
        return f"a truncated record of {header.record_bytes} bytes"
    if _crc32c(data[begin:end]) != header.payload_crc:
        return f"a record of {header.record_bytes} bytes with a wrong checksum"
    return data[begin : begin + header.length]


def find_header(data: bytes, begin: int, end: int, salt: int) -> int | None:
    """Return the offset of the first valid record header between `begin` and `end`, or None."""
    position = data.find(MAGIC, begin, end)
    while position >= 0:
        if position % ALIGNMENT == 0 and not isinstance(decode_header(data, position, salt), str):
            return position
        position = data.find(MAGIC, position + 1, end)
    return None


def find_last(data: bytes, end: int, salt: int, kind: RecordKind, length: int) -> int | None:
    """Return the offset of the last valid record before `end` with this kind and payload length, or None.

    For speed, the function does a byte search for the encoded length and kind. So it finds only records
    whose header counts no zeros.
    """
    shared = _SHARED.pack(length, kind)
    position = data.rfind(shared, 0, end)
    while position >= 0:
        offset = position - _SHARED_OFFSET
        if offset >= 0 and offset % ALIGNMENT == 0:
            header = decode_header(data, offset, salt)
            if not isinstance(header, str) and not isinstance(decode_payload(data, offset, header), str):
                return offset
        position = data.rfind(shared, 0, position + len(shared) - 1)
    return None
