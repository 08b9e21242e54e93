"""Reads and writes snapshot files: blocks with checksums, then a footer.

::

    | crc | data | crc | data | ... | crc | data | footer | length | crc | magic "OARLOCKS" |
      u32   64 KiB                          rest            u32      u32   8 bytes

All numbers are little-endian. The footer is MessagePack: format version, block size, and a `StoredSnapshot`
with the size and checksum of all data. The footer comes last, so that data can be written before its size is
known. The footer's CRC-32C covers the footer, its length and the magic.

Each block has its own CRC-32C, which covers the block's number and data. This has two advantages:

- Any range can be read and checked separately, so damaged data is never sent to another member.
- After an interrupted transfer, the valid part of the file can be recognized, and the transfer continues
  after it.
"""

import errno
import struct
import threading
from collections.abc import Iterable, Iterator
from pathlib import Path

import msgspec

from oarlock import crc32c
from oarlock.decoders import msgpack_decoder
from oarlock.errors import DECODE_ERRORS, CorruptSnapshot, DataDirError, DiskFailure, DiskFull, invariant
from oarlock.raft.types import Snapshot, StoredSnapshot
from oarlock.storage.files import FULL, File, drop_cache

FORMAT_VERSION = 1
BLOCK_BYTES = 64 << 10
SYNC_BYTES = 8 << 20
"""Bytes between syncs while writing. A single large sync at the end would stall the log's syncs.

Data that was written or read is dropped from the page cache in steps of the same size.
"""
PIECE_BYTES = 1 << 20
"""Approximate size of one read or write."""
_PAGE_BYTES = 4096
"""Size of a page in a file system."""
_ZEROS = bytes(_PAGE_BYTES)
_CRC_BYTES = 4
_MAGIC = b"OARLOCKS"
_TRAILER = struct.Struct("<II8s")
_FOOTER_BYTES_MAX = 16 << 20
"""Maximum footer size, which bounds the read if the length field is corrupt."""

_crc32c = crc32c.value
_extend = crc32c.extend
_pack_crc = struct.Struct("<I").pack
_unpack_crc = struct.Struct("<I").unpack_from
_pack_number = struct.Struct("<Q").pack


class Label(msgspec.Struct, frozen=True):
    """What a backup tells about its origin. Earlier releases skip it."""

    date: int
    """The Unix time at which it was written."""
    build: str | None = None
    """The build in force: "" if there was none, and None if the writer could not tell."""
    token: str = ""
    join: tuple[str, ...] = ()
    """The writer's cluster token and `join`, which only a scheduled backup records."""
    landmarks: tuple[tuple[int, int, int], ...] = ()
    """Likewise, the index, term and checksum of a few entries that the writer has committed."""
    history: int = 0
    """The provisional ID that names a scheduled backup, if its cluster had no history ID yet."""
    omitted: str = ""
    """What the state lacks, although commands change it; "" unless the writer knew of something."""


class Footer(msgspec.Struct, frozen=True, array_like=True):
    """The footer of a snapshot file, which describes its content.

    New fields are only added at the end, with a default.
    """

    format_version: int
    block_bytes: int
    stored: StoredSnapshot
    label: Label | None = None


def block_crc(number: int, data: bytes) -> int:
    return _extend(_crc32c(_pack_number(number)), data)


def data_bytes(size: int, block_bytes: int) -> int:
    """Return how much space `size` bytes need with their checksums.

    The result is also the footer's offset in the file.
    """
    return size + -(-size // block_bytes) * _CRC_BYTES


def encode_footer(stored: StoredSnapshot, block_bytes: int, label: Label | None = None) -> bytes:
    fields = FORMAT_VERSION, block_bytes, stored
    payload = msgspec.msgpack.encode(fields if label is None else Footer(*fields, label))
    return payload + _TRAILER.pack(len(payload), _footer_crc(payload), _MAGIC)


def _footer_crc(payload: bytes) -> int:
    return _extend(_crc32c(payload), _pack_crc(len(payload)) + _MAGIC)


def read_footer(file: File, path: Path) -> Footer:
    """Read the footer of a complete file.

    Raises:
        CorruptSnapshot: the footer is damaged, or does not match the file's size.
        DataDirError: a newer version of Oarlock wrote the file.
        OSError: the file system failed.
    """
    size = file.size()
    trailer = file.read(size - _TRAILER.size, _TRAILER.size) if size >= _TRAILER.size else b""
    if len(trailer) < _TRAILER.size:
        raise CorruptSnapshot(path, "the file is too short")
    length, crc, magic = _TRAILER.unpack(trailer)
    if magic != _MAGIC or length > min(size - _TRAILER.size, _FOOTER_BYTES_MAX):
        raise CorruptSnapshot(path, "the file has no snapshot footer")
    payload = file.read(size - _TRAILER.size - length, length)
    if _footer_crc(payload) != crc:
        raise CorruptSnapshot(path, "the footer has a wrong checksum")
    try:
        version = msgspec.msgpack.decode(payload, type=list)[0]
        if version != FORMAT_VERSION:
            raise DataDirError(
                f"{path}: written in snapshot format {version}, this program reads format {FORMAT_VERSION}: "
                "use the newer version of Oarlock"
            )
        footer = msgpack_decoder(Footer).decode(payload)
    except (*DECODE_ERRORS, IndexError) as error:
        raise CorruptSnapshot(path, f"the footer cannot be decoded: {error}") from None
    if footer.block_bytes < 1 or footer.stored.size < 0:
        raise CorruptSnapshot(path, "the footer is invalid")
    if (begin := data_bytes(footer.stored.size, footer.block_bytes)) != size - _TRAILER.size - length:
        raise CorruptSnapshot(path, f"the footer does not start after the data, at offset {begin}")
    return footer


class BlockWriter:
    """Writes a snapshot's data and then its footer. Raises OSError.

    Args:
        blocks: number of blocks that the file already has, from an interrupted transfer.
        checksum: the checksum of the data in these blocks.
        sparse: whether to save space by leaving holes for zero pages. Sparse writing requires a new file.
    """

    def __init__(
        self, file: File, block_bytes: int, *, blocks: int = 0, checksum: int = 0, sparse: bool = False
    ) -> None:
        self._sparse = sparse
        self._file = file
        self._block_bytes = block_bytes
        self._blocks = blocks
        """Number of blocks written so far."""
        self._rest = b""
        """Data that does not fill a block yet."""
        self._unsynced = 0
        self.checksum = checksum
        """Checksum of all data so far."""
        self.size = blocks * block_bytes
        """Size of all data so far."""

    def add(self, data: bytes) -> None:
        self.checksum = _extend(self.checksum, data)
        self.size += len(data)
        data = self._rest + data if self._rest else data
        whole = len(data) - len(data) % self._block_bytes
        self._rest = data[whole:]
        step = max(PIECE_BYTES // self._block_bytes, 1) * self._block_bytes
        for begin in range(0, whole, step):
            self._write(data[begin : min(begin + step, whole)])

    def finish(self, snapshot: Snapshot, label: Label | None = None) -> StoredSnapshot:
        """Write the remaining data and the footer, and sync the file, but not its directory."""
        if self._rest:
            self._write(self._rest)
        stored = StoredSnapshot(snapshot, self.size, self.checksum)
        end = data_bytes(self.size, self._block_bytes)
        self._file.pwrite(encode_footer(stored, self._block_bytes, label), end)
        self._file.fdatasync()
        return stored

    def _write(self, data: bytes) -> None:
        """Write complete blocks, or the last one, which may be shorter."""
        offset = self._blocks * (self._block_bytes + _CRC_BYTES)
        parts = []
        for begin in range(0, len(data), self._block_bytes):
            block = data[begin : begin + self._block_bytes]
            parts += [_pack_crc(block_crc(self._blocks, block)), block]
            self._blocks += 1
        if self._sparse:
            for begin, piece in filled(b"".join(parts), offset):
                self._file.pwrite(piece, begin)
        else:
            self._file.pwrite(b"".join(parts), offset)
        self._unsynced += len(data)
        if self._unsynced >= SYNC_BYTES:
            self._file.fdatasync()
            self._unsynced = 0
            drop_cache(self._file, self._blocks * (self._block_bytes + _CRC_BYTES))


class BlockReader:
    """Reads and checks data of a snapshot file (implements `oarlock.runtime.ports.SnapshotReader`)."""

    def __init__(self, file: File, path: Path, size: int, block_bytes: int) -> None:
        self._file = file
        self._path = path
        self._block_bytes = block_bytes
        self._lock = threading.Lock()
        """`close` must wait while a worker thread reads."""
        self._closed = False
        self.size = size

    def read(self, offset: int, size: int) -> bytes:
        """Return `size` bytes of the data, or fewer at its end. Blocks on disk I/O.

        Raises:
            CorruptSnapshot: the data is damaged.
            DiskFailure: the disk failed.
        """
        end = min(offset + size, self.size)
        if not 0 <= offset < end:
            return b""
        step = self._block_bytes + _CRC_BYTES
        first = offset // self._block_bytes
        last = (end - 1) // self._block_bytes
        wanted = min((last + 1) * step, data_bytes(self.size, self._block_bytes)) - first * step
        with self._lock:
            invariant(not self._closed, "a snapshot is read between open() and close()")
            try:
                raw = self._file.read(first * step, wanted)
            except OSError as error:
                raise snapshot_failure(error, self._path) from error
            if offset // SYNC_BYTES < end // SYNC_BYTES:
                drop_cache(self._file, first * step)
        blocks = check_blocks(raw, first, step)
        data = b"".join(blocks)
        if len(data) != wanted - len(blocks) * _CRC_BYTES:
            raise CorruptSnapshot(self._path, f"block {first + len(blocks)} has a wrong checksum")
        begin = offset - first * self._block_bytes
        return data[begin : begin + end - offset]

    def pieces(self) -> Iterator[bytes]:
        """Yield all data in order. Raises the same exceptions as `read`."""
        step = max(PIECE_BYTES // self._block_bytes, 1) * self._block_bytes
        for offset in range(0, self.size, step):
            yield self.read(offset, step)

    def close(self) -> None:
        with self._lock:
            if not self._closed:
                self._closed = True
                self._file.close()


def filled(data: bytes, offset: int) -> Iterator[tuple[int, bytes]]:
    """Yield the nonzero pages of `data`, with their offsets in the file."""
    begin = 0
    for page in range(-offset % _PAGE_BYTES, len(data) - _PAGE_BYTES + 1, _PAGE_BYTES):
        if data.startswith(_ZEROS, page):
            if begin < page:
                yield offset + begin, data[begin:page]
            begin = page + _PAGE_BYTES
    if begin < len(data):
        yield offset + begin, data[begin:] if begin else data


def checksum_of(pieces: Iterable[bytes]) -> int:
    """Return the CRC-32C of all pieces together."""
    checksum = 0
    for piece in pieces:
        checksum = _extend(checksum, piece)
    return checksum


def check_blocks(raw: bytes, first: int, step: int) -> list[bytes]:
    """Return the data of the valid blocks at the start of `raw`, which starts with block number `first`."""
    blocks = []
    for number, begin in enumerate(range(0, len(raw), step), start=first):
        data = raw[begin + _CRC_BYTES : begin + step]
        if not data or block_crc(number, data) != _unpack_crc(raw, begin)[0]:
            break
        blocks.append(data)
    return blocks


def valid_blocks(file: File, size: int, block_bytes: int) -> tuple[int, int]:
    """Return how many complete blocks at the start of an unfinished file are valid, and their checksum.

    Raises OSError.
    """
    step = block_bytes + _CRC_BYTES
    whole = size // block_bytes
    blocks, checksum = 0, 0
    while blocks < whole:
        wanted = min(max(PIECE_BYTES // block_bytes, 1), whole - blocks)
        raw = file.read(blocks * step, wanted * step)
        found = check_blocks(raw, blocks, step)
        for data in found:
            checksum = _extend(checksum, data)
        blocks += len(found)
        if len(found) < wanted:
            break
    return blocks, checksum


def snapshot_failure(error: OSError, path: Path) -> DiskFailure:
    """Translate an `OSError` that affects only a snapshot into a `DiskFailure`."""
    where = error.filename or path
    if error.errno in FULL or error.errno == errno.EFBIG:
        return DiskFull(f"{where}: the disk is out of space for a snapshot: free some")
    return DiskFailure(f"{where}: the disk failed: {error.strerror or error}")
