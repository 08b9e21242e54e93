"""`Piece`: a file with consecutive entries of the committed log, and what its name says.

docs/internals/log-shipping.md describes the format.
"""

import re
from bisect import bisect_left
from operator import itemgetter
from typing import NamedTuple

import msgspec

from oarlock import crc32c
from oarlock.decoders import msgpack_decoder
from oarlock.errors import DECODE_ERRORS, IncompatibleCode, StorageError
from oarlock.library.backup.catalog import Catalog, Listed
from oarlock.machine.fingerprints import SUM_BYTES
from oarlock.raft.types import Entry
from oarlock.wire.handshake import Landmark

FORMAT = 1
_MAGIC = b"OARLOCKP"
_HEAD_BYTES, _CRC_BYTES = len(_MAGIC) + 2, 4
_NAME = re.compile(
    r"(\d{12,20})-(\d{12,20})-([0-9a-f]{8})-([0-9a-f]{8})\.piece(\.[0-9a-f]{16}\.tmp)?", re.ASCII
)
_BACKUP, _FOLDER = ".backup", ".pieces"


class Writer(msgspec.Struct, frozen=True):
    """The code that has applied the entries of a piece."""

    machine: str
    """The name of the class."""
    engine: str = ""
    """The version of SQLite, if the state is a database."""
    build: str = ""
    sources: tuple[int, ...] = ()
    """The checksums by which its build is known. There are none if the entries need no code of a program."""
    commands: tuple[int, ...] = ()
    """See `BuildIdentity.checksums`."""


class Piece(msgspec.Struct, frozen=True):
    """The content of a piece. This is a stored format."""

    history: int
    previous: Landmark
    previous_time: int
    """These two describe the entry before the first one."""
    entries: list[Entry]
    results: bytes
    """The checksum of each entry's result, or 0 if none is known. Logged statements have none at all."""
    offsets: list[tuple[int, float]]
    """Up to an index, the wall clock was at most so many seconds ahead of the cluster time."""
    writer: Writer

    def date_of(self, entry: Entry) -> float:
        """Return the Unix time by which an entry had run."""
        return entry.time / 1000 + self.offsets[bisect_left(self.offsets, entry.index, key=itemgetter(0))][1]

    def between(self, first: int, last: int) -> list[Entry]:
        start = self.previous.index + 1
        return self.entries[first - start : last + 1 - start]

    def results_between(self, first: int, last: int) -> bytes:
        start = self.previous.index + 1
        return self.results[SUM_BYTES * (first - start) : SUM_BYTES * (last + 1 - start)]


class ListedPiece(NamedTuple):
    """What the name of a piece says."""

    first: int
    last: int
    checksum: int
    """That of the last entry, so that the pieces of two copies of a cluster do not replace each other."""
    code: int
    """Identifies the code that has run its commands; 0 if they need none."""
    folder: str

    @property
    def name(self) -> str:
        return f"{self.first:012}-{self.last:012}-{self.checksum:08x}-{self.code:08x}.piece"

    @property
    def path(self) -> str:
        return f"{self.folder}/{self.name}"


class DamagedPiece(StorageError):
    """A file does not have the piece that its name promises."""


def parse_piece(folder: str, name: str) -> ListedPiece | None:
    """Return what the name of a piece says, or that of its unfinished upload; None for any other file."""
    if (found := _NAME.fullmatch(name)) is None:
        return None
    return ListedPiece(int(found[1]), int(found[2]), int(found[3], 16), int(found[4], 16), folder)


def folder_of(backup: Listed) -> str:
    return backup.name.removesuffix(_BACKUP) + _FOLDER


def with_folders(catalog: Catalog, *histories: int) -> list[Listed]:
    """Return the backups of some histories that have a folder of pieces. Their own files may be gone."""
    names = (each.removesuffix(_FOLDER) + _BACKUP for each in catalog.names if each.endswith(_FOLDER))
    return Catalog(names).all_of(*histories)


def encode_piece(piece: Piece) -> bytes:
    data = bytearray(_MAGIC + FORMAT.to_bytes(2))
    msgspec.msgpack.Encoder().encode_into(piece, data, -1)
    content = bytes(data)
    return content + crc32c.extend(0, content).to_bytes(_CRC_BYTES)


def decode_piece(data: bytes, listed: ListedPiece, history: int) -> Piece:
    """Raises `DamagedPiece`, or `IncompatibleCode` for the format of a later release."""
    content = data[:-_CRC_BYTES]
    if not content.startswith(_MAGIC) or crc32c.extend(0, content).to_bytes(_CRC_BYTES) != data[-_CRC_BYTES:]:
        raise DamagedPiece(f"{listed.path} is damaged")
    if (number := int.from_bytes(content[len(_MAGIC) : _HEAD_BYTES])) != FORMAT:
        raise IncompatibleCode(
            f"{listed.path} has the format {number}, which this Oarlock cannot read: restore it with the "
            "release that has written it"
        )
    try:
        piece: Piece = msgpack_decoder(Piece).decode(memoryview(content)[_HEAD_BYTES:])
    except DECODE_ERRORS as error:
        raise DamagedPiece(f"{listed.path} is damaged: {error}") from None
    first, count = piece.previous.index + 1, len(piece.entries)
    if (piece.history, first, first + count - 1) != (history, listed.first, listed.last):
        raise DamagedPiece(f"{listed.path} has other entries than its name and its folder say")
    return piece
