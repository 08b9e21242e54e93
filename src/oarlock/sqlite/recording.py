"""`Recording`: the statements of one transaction, in the format of the log.

Statements are grouped into *frames*, the last of which has the result. A small transaction is one frame, in
the body of its entry. The frames of a large one go into a `Spool`, each after its size and checksum, and are
logged in fragments.

A long parameter that is also an argument of the call is logged as a *reference*: a list of whether it is
text, and of its offset and size in the call. Otherwise, the log would have such data twice.
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any
from zlib import crc32

import msgspec
from msgspec.structs import replace

from oarlock.machine.backends.entries import Effects
from oarlock.machine.encoding.encoders import encode_msgpack
from oarlock.sqlite.portability import Portability
from oarlock.sqlite.spool import Spool

FRAGMENT_BYTES = 256 << 10
"""The size of a fragment, and the size at which a frame ends."""
_LONG_CALL_BYTES, _LONG_VALUE_BYTES = 1024, 64
_MISSES_MAX = 16
"""Each search in vain reads the whole call, so searching ends after this many."""
_HEADER = struct.Struct(">QI")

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
    """See `oarlock.sqlite.volatile`."""


class Frame(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Consecutive statements of a transaction."""

    texts: list[str]
    """Those of the statements, and any markers of `oarlock.sqlite.portability`."""
    statements: list[Logged]
    result: bytes
    has_references: bool = False


_decode_frame = msgspec.msgpack.Decoder(Frame).decode


class Recording:
    """Collects statements in bounded memory. Its methods raise `OSError`.

    Attributes:
        differing_function: The first that `portability` has found in a statement, or "".
    """

    def __init__(self, directory: Path, call: bytes, portability: Portability | None = None) -> None:
        self._directory, self._call = directory, call
        self._portability, self.differing_function = portability, ""
        self._misses_left = _MISSES_MAX if len(call) >= _LONG_CALL_BYTES else 0
        self._found_at, self._has_references = 0, False
        self._spool: Spool | None = None
        self._texts: dict[str, int] = {}
        self._statements: list[msgspec.Raw] = []
        self._size = 0

    def add_text(self, sql: str) -> None:
        if sql not in self._texts:
            self._texts[sql] = len(self._texts)
            self._size += len(sql)
            if self._portability is not None and not self.differing_function:
                self.differing_function = self._portability.function_in(sql)

    def add(self, sql: str, parameters: Any, outcome: Outcome, drawn: list[Any]) -> None:
        if sql not in self._texts:
            self.add_text(sql)
        if self._misses_left > 0 and parameters:
            parameters = _mapped(self._referred, parameters)
        encoded = encode_msgpack((self._texts[sql], parameters, outcome, drawn))
        self._statements.append(msgspec.Raw(encoded))
        self._size += len(encoded)
        if self._size >= FRAGMENT_BYTES:
            self._spill(self._end_frame(b""))

    def _referred(self, value: Any) -> Any:
        if not isinstance(value, str | bytes) or len(value) < _LONG_VALUE_BYTES or self._misses_left <= 0:
            return value
        data = value.encode() if isinstance(value, str) else value
        # Arguments are usually stored in their order.
        if (offset := self._call.find(data, self._found_at)) < 0:
            self._misses_left -= 1
            return value
        self._found_at, self._has_references = offset, True
        return [isinstance(value, str), offset, len(data)]

    def finish(self, result: bytes) -> Effects:
        body = self._end_frame(result)
        if len(body) > FRAGMENT_BYTES:
            self._spill(body)
            body = b""
        if (spool := self._spool) is None:
            return Effects(body)
        return Effects(body, spool.size, spool.chunks(spool.size, FRAGMENT_BYTES))

    def _end_frame(self, result: bytes) -> bytes:
        frame = encode_msgpack(([*self._texts], self._statements, result, self._has_references))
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


def statements_of(frame: Frame, call: memoryview) -> Iterable[Logged]:
    """Return the statements of a frame, with values in the place of references."""

    def resolved(value: Any) -> Any:
        if type(value) is not list:
            return value
        is_text, offset, size = value
        data = bytes(call[offset : offset + size])
        return data.decode() if is_text else data

    if not frame.has_references:
        return frame.statements
    return (
        replace(each, parameters=_mapped(resolved, each.parameters)) if each.parameters else each
        for each in frame.statements
    )


def _mapped(convert: Callable[[Any], Any], parameters: Any) -> Any:
    if isinstance(parameters, dict):
        return {name: convert(each) for name, each in parameters.items()}
    return [*map(convert, parameters)]


def checksum_of_rows(rows: list[Any]) -> int:
    return crc32(encode_msgpack(rows)) if rows else 0
