"""`Cursor`: reads MessagePack from a stream of chunks, a bounded number of bytes at a time."""

from collections.abc import Iterable, Iterator

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.machine.encoding.encoded import header

SLICE_BYTES = 128 << 10
"""A value is *large* if it has more bytes than this. No slice has more."""
_SLICE_SHARE = 4
"""A slice aims at the limit divided by this, which takes a few milliseconds to decode even as small records.

The event loop may have to wait for one slice after each of its system calls, until it has the GIL again.
"""
_ARRAY_HEADERS = {**dict.fromkeys(range(0x90, 0xA0), 1), 0xDC: 3, 0xDD: 5}
_MAP_HEADERS = {**dict.fromkeys(range(0x80, 0x90), 1), 0xDE: 3, 0xDF: 5}
"""The first bytes of maps, each with the size of its header."""


class _Measured(Exception):
    """Carries the size of a `_Probe`'s value."""


class _Probe(msgspec.Struct, array_like=True):
    """Has msgspec find the end of a value, and stops it before it objects to the bytes that follow."""

    value: msgspec.Raw

    def __post_init__(self) -> None:
        raise _Measured(len(self.value))


_probe = msgpack_decoder(_Probe).decode


class Cursor:
    """A position in a stream of encoded values. Its methods raise `msgspec.DecodeError` for invalid data.

    Attributes:
        position: How many bytes have been read.
    """

    def __init__(self, chunks: Iterable[bytes | memoryview]) -> None:
        self._chunks = iter(chunks)
        self._buffer = memoryview(b"")
        self.position = 0

    def peek(self, size: int) -> memoryview:
        """Return the next bytes, which are fewer only at the end of the stream."""
        pieces, length = [self._buffer] if self._buffer else [], len(self._buffer)
        if length < size:
            for chunk in self._chunks:
                pieces.append(memoryview(chunk))
                if (length := length + len(chunk)) >= size:
                    break
            self._buffer = pieces[0] if len(pieces) == 1 else memoryview(b"".join(pieces))
        return self._buffer[:size]

    def _read(self, size: int) -> memoryview:
        data = self.peek(size)
        if len(data) < size:
            raise msgspec.DecodeError("Input data was truncated")
        self._buffer = self._buffer[size:]
        self.position += size
        return data

    def _measure(self, count: int, limit: int) -> int | None:
        """Return the size of the next `count` values, or None if they do not end within `limit` bytes."""
        start = header(count, is_map=False)
        try:
            _probe(b"".join((b"\x91", start, self.peek(limit))))
        except _Measured as measured:
            return int(measured.args[0]) - len(start)
        except msgspec.DecodeError:
            pass
        return None

    @property
    def at_array(self) -> bool:
        return any(first in _ARRAY_HEADERS for first in self.peek(1))

    @property
    def at_map(self) -> bool:
        return any(first in _MAP_HEADERS for first in self.peek(1))

    @property
    def at_large_container(self) -> bool:
        return (self.at_array or self.at_map) and self._measure(1, SLICE_BYTES) is None

    def enter(self) -> int:
        """Read the header of a container, and return the number of its values, including a map's keys."""
        per_item, first = 2 if self.at_map else 1, self._read(1)[0]
        if (size := _MAP_HEADERS.get(first) or _ARRAY_HEADERS.get(first)) is None:
            raise msgspec.DecodeError("Expected an array or a map")
        return per_item * (int.from_bytes(self._read(size - 1)) if size > 1 else first & 0xF)

    def slices(self, count: int, group: int = 1) -> Iterator[tuple[int, memoryview | None]]:
        """Read `count` values in slices, and yield the number of values and the bytes of each.

        Args:
            group: How many values stay together. If one such group is large, it comes with None in place of
                its bytes, and the caller has to read it before the iteration continues.
        """
        groups = 1
        while count > 0:
            values = min(groups * group, count)
            if (size := self._measure(values, SLICE_BYTES)) is None and values > group:
                groups = max(values // group // 4, 1)
                continue
            yield values, None if size is None else self._read(size)
            count -= values
            fitting = 0 if size is None else groups * SLICE_BYTES // _SLICE_SHARE // size
            groups = max(min(4 * groups, fitting), 1)

    def pieces(self) -> Iterator[bytes | memoryview]:
        """Read the next value, and yield its encoding in pieces."""
        if not self.at_large_container:
            yield self._read(self._size_of_value())
            return
        is_map = self.at_map
        yield header(count := self.enter(), is_map=is_map)
        for _, data in self.slices(count):
            yield from self.pieces() if data is None else [data]

    def _size_of_value(self) -> int:
        limit = SLICE_BYTES
        while (size := self._measure(1, limit)) is None:
            if len(self.peek(limit)) < limit:
                raise msgspec.DecodeError("Input data was truncated, or is not MessagePack")
            limit *= 2
        return size

    def take(self) -> bytes:
        """Read the next value, and return its encoding."""
        return b"".join(self.pieces())

    def skip(self) -> None:
        """Read the next value, without keeping it in memory."""
        for _ in self.pieces():
            pass
