"""`SlicedState`: an encoded state that is never joined, so that no step has to handle all of it."""

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import NamedTuple
from zlib import crc32

from oarlock.errors import DECODE_ERRORS
from oarlock.machine.encoding.unordered_checksum import (
    SLICE_BYTES,
    Defaults,
    stand_in,
    total_of,
    unordered_or_raise,
)
from oarlock.machine.snapshots.census import Stepwise

_BLOCK_BYTES = 1 << 16


class Slice(NamedTuple):
    """Successive items of a container, without a header."""

    items: int
    pieces: list[bytes | SlicedContainer]


class SlicedContainer(NamedTuple):
    is_map: bool
    header: bytes
    slices: list[Slice]


class SlicedState(NamedTuple):
    """The bytes of one MessagePack value, in pieces."""

    pieces: list[bytes | SlicedContainer]

    def parts(self) -> Iterator[bytes]:
        return _flat(self.pieces)

    def drain(self) -> Iterator[bytes]:
        """Like `parts`, but release each slice once it has been read."""
        return _flat(self.pieces, release=True)

    def size(self) -> int:
        return sum(map(len, self.parts()))

    def unordered(self, optional: Defaults) -> Stepwise[int]:
        """Return what `oarlock.machine.encoding.unordered_checksum.unordered` does for the joined bytes."""
        try:
            return unordered_or_raise((yield from _summarized(self.pieces, optional)), optional)
        except (TypeError, *DECODE_ERRORS):
            return (yield from self._checksum_of_sorted_bytes())

    def _checksum_of_sorted_bytes(self) -> Stepwise[int]:
        counts, total = Counter[int](), 0
        for part in self.parts():
            for start in range(0, len(part), _BLOCK_BYTES):
                counts.update(part[start : start + _BLOCK_BYTES])
                yield
        for byte, count in sorted(counts.items()):
            for start in range(0, count, _BLOCK_BYTES):
                total = crc32(bytes([byte]) * min(count - start, _BLOCK_BYTES), total)
            yield
        return total


def _flat(pieces: Iterable[bytes | SlicedContainer], *, release: bool = False) -> Iterator[bytes]:
    for piece in pieces:
        if isinstance(piece, bytes):
            yield piece
            continue
        yield piece.header
        for each in piece.slices:
            yield from _flat(each.pieces, release=release)
            if release:
                each.pieces.clear()


def _summarized(pieces: list[bytes | SlicedContainer], optional: Defaults) -> Stepwise[bytes]:
    """Join pieces, with a stand-in for each container that `unordered` would reduce to its checksum."""
    joined: list[bytes] = []
    for piece in pieces:
        if isinstance(piece, bytes) or sum(map(len, _flat([piece]))) <= SLICE_BYTES:
            joined += _flat([piece])
            continue
        total = 0
        for each in piece.slices:
            body = yield from _summarized(each.pieces, optional)
            total += total_of(piece.is_map, each.items, body, optional)
            yield
        joined.append(stand_in(piece.is_map, total))
    return b"".join(joined)
