"""`Recording`: the statements of one transaction, in the format of the log.

Statements are grouped into *frames*, the last of which has the result. A small transaction is one frame, in
the body of its entry. The frames of a large one go into a `Spool`, each after its size and checksum, and are
logged in fragments.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from zlib import crc32

import msgspec

from oarlock.machine.executed.entries import Effects
from oarlock.sqlite.spool import Spool

FRAGMENT_BYTES = 256 << 10
"""The size of a fragment, and the size at which a frame ends."""
_HEADER = struct.Struct(">QI")
_encode = msgspec.msgpack.encode

Outcome = tuple[int, int, int]
"""A statement's number of changes, the last rowid, and a checksum of the rows that it has returned. For one
that has failed, the first is the negative of SQLite's result code."""


class Logged(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A statement that has written, or may have."""

    text: int
    """Its position in `Frame.texts`."""
    parameters: list[Any] | dict[str, Any] | None
    """None for a statement of Oarlock's own, such as the savepoint of a nested command."""
    outcome: Outcome
    drawn: list[Any]
    """See `oarlock.sqlite.chance`."""


class Frame(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Consecutive statements of a transaction."""

    texts: list[str]
    statements: list[Logged]
    result: bytes


_decode_frame = msgspec.msgpack.Decoder(Frame).decode


class Recording:
    """Collects statements in bounded memory. Its methods raise `OSError`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._spool: Spool | None = None
        self._texts: dict[str, int] = {}
        self._statements: list[msgspec.Raw] = []
        self._size = 0

    def add(self, sql: str, parameters: Any, outcome: Outcome, drawn: list[Any]) -> None:
        if sql not in self._texts:
            self._texts[sql] = len(self._texts)
            self._size += len(sql)
        encoded = _encode((self._texts[sql], parameters, outcome, drawn))
        self._statements.append(msgspec.Raw(encoded))
        self._size += len(encoded)
        if self._size >= FRAGMENT_BYTES:
            self._spill(self._end_frame(b""))

    def finish(self, result: bytes) -> Effects:
        body = self._end_frame(result)
        if len(body) > FRAGMENT_BYTES:
            self._spill(body)
            body = b""
        if (spool := self._spool) is None:
            return Effects(body)
        return Effects(body, spool.size, spool.chunks(spool.size, FRAGMENT_BYTES))

    def _end_frame(self, result: bytes) -> bytes:
        frame = _encode(([*self._texts], self._statements, result))
        self._texts, self._statements, self._size = {}, [], 0
        return frame

    def _spill(self, frame: bytes) -> None:
        self._spool = self._spool or Spool(self._directory)
        self._spool.append(_HEADER.pack(len(frame), crc32(frame)))
        self._spool.append(frame)


def frames_in(spool: Spool | None, body: bytes) -> Iterator[Frame]:
    """Yield the frames of a logged transaction. Raises `OSError`."""
    offset = 0
    while spool is not None and offset < spool.size:
        size, checksum = _HEADER.unpack(spool.read(offset, _HEADER.size))
        offset += _HEADER.size + size
        if not size or offset > spool.size or crc32(frame := spool.read(offset - size, size)) != checksum:
            raise OSError("the temporary file of a large transaction is damaged")
        yield _decode_frame(frame)
    if body:
        yield _decode_frame(body)


def checksum_of_rows(rows: list[Any]) -> int:
    return crc32(_encode(rows)) if rows else 0
