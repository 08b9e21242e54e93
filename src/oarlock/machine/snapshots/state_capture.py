"""`StateCapture`: the state of a `StateMachine` at one log index, which a worker thread can read."""

import typing
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextvars import copy_context
from typing import Any

import msgspec

from oarlock.machine.encoding.encoded import array_header, map_header
from oarlock.machine.encoding.graph import Comparison
from oarlock.machine.encoding.incremental import FrozenState
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.encoding.scalar_classes import Scalars
from oarlock.machine.ports import CaptureFailed
from oarlock.machine.snapshots.sliced_state import SlicedState
from oarlock.machine.snapshots.state_sums import LOSSY, StateSums

CHUNK_BYTES = 1 << 20
CapturedState = bytes | SlicedState | FrozenState
Drop = Callable[[str, Any], None]


class _Encoder(typing.Protocol):
    """See `StateWriter`."""

    def encoded(self, state: CapturedState, inspection: Inspection) -> Iterator[bytes]: ...
    def add_checksums(
        self, part: CapturedPart, sums: StateSums, inspection: Inspection
    ) -> Iterator[None]: ...


class Inspection:
    """The settings and findings of one capture.

    Attributes:
        detailed: Whether the snapshot may have details.
        drop: Raises if a restore would refuse to drop a field. None if the capture is only for checksums.
        strict: Whether an omission fails the capture.
        tags: Whether the snapshot may have tags, and values that their validators reject.
        omits_settings: Whether a derived snapshot leaves out what no command changes.
        omitted_state: Describes the first omission that concerns something that commands change, or is "".
        exact: Whether the rule `Since.EXACT_STATES` applies.
    """

    def __init__(self, detailed: bool, drop: Drop | None = None, strict: bool = False) -> None:
        self.detailed, self.drop, self.strict = detailed, drop, strict
        self.tags = self.omits_settings = self.exact = False
        self.items = Comparison(of_state=True)
        self.details: dict[str, list[msgspec.Raw]] = {}
        self.omissions: list[str] = []
        self.omitted_state = ""
        self.verified, self.uncopyable = True, False

    @property
    def classes(self) -> Scalars:
        if self.exact:
            return Scalars.ALL
        # compat-data: 0.6, whose stored checksums a replay has to reproduce
        return Scalars.NUMBERS if self.tags and self.drop is not None else Scalars.NONE


class CapturedPart(typing.NamedTuple):
    """The captured state of one root or nested state machine: encoded bytes, or a copy-on-write view."""

    writer: _Encoder
    state: CapturedState
    reading: list[bool]
    twin: Any = None
    local: Sequence[str] = ()
    """The attributes that `restore` sets to something of its own, such as the time."""
    omitted: Sequence[str] = ()
    """The settings that the state leaves out."""
    loadable: bytes = b""
    """An encoded `state` as a snapshot has it. One for checksums may differ: see `encode_state`."""


Piece = bytes | Iterator[bytes] | CapturedPart
"""A stretch of a snapshot. The worker thread encodes all but the bytes."""


class StateCapture:
    """The state of a `StateMachine` at one log index, used to write a snapshot or to compute checksums.

    Args:
        end: The encoded fields that follow the details.
    """

    def __init__(self, pieces: Sequence[Piece], inspection: Inspection, end: bytes = b"") -> None:
        self._end = end
        self._pieces: Sequence[Piece] | None = pieces
        self._inspection = inspection
        self._context = copy_context()

    @property
    def omissions(self) -> list[str]:
        """What a restore would lose. The list is complete once the chunks or checksums have been read."""
        return self._inspection.omissions

    @property
    def omitted_state(self) -> str:
        """Why the snapshot must not replace the log, or "". It is known when `omissions` is."""
        return self._inspection.omitted_state

    @property
    def verified(self) -> bool:
        """Whether a restore was tried, and loses nothing."""
        return self._inspection.verified and not self.omissions

    def chunks(self) -> Iterator[bytes]:
        inspection = self._inspection
        for piece in self._open():
            for data in self._encoded(piece):
                self._open()  # after `close`, commands may mutate the data being encoded
                for start in range(0, len(data), CHUNK_BYTES):
                    yield data[start : start + CHUNK_BYTES]
        if inspection.detailed:
            yield map_header(len(inspection.details))
            for path, batches in inspection.details.items():
                yield encode_value(path) + array_header(len(batches))
                yield from map(bytes, batches)
        if self._end:
            yield self._end

    def _encoded(self, piece: Piece) -> Iterable[bytes]:
        if isinstance(piece, CapturedPart):
            return self._in_context(piece.writer.encoded(piece.state, self._inspection))
        return [piece] if isinstance(piece, bytes) else piece

    def add_checksums(self, sums: StateSums) -> Iterator[None]:
        """Compute the checksums incrementally, yielding between steps. Raises `CaptureFailed`."""
        for piece in self._open():
            if isinstance(piece, CapturedPart):
                yield from self._in_context(piece.writer.add_checksums(piece, sums, self._inspection))
        if self.omissions or self._inspection.uncopyable:
            sums[LOSSY] = 1

    def close(self) -> None:
        pieces, self._pieces = self._pieces, None
        for piece in pieces or ():
            if isinstance(piece, CapturedPart):
                piece.reading.clear()

    def _in_context[T](self, steps: Iterator[T]) -> Iterator[T]:
        """Run steps in the context of the capture, because decoding calls the application's validators."""
        while True:
            try:
                step = self._context.run(next, steps)
            except StopIteration:
                return
            yield step

    def _open(self) -> Iterator[Piece]:
        if self._pieces is None:
            raise CaptureFailed("the captured state was released before it was read")
        return iter(self._pieces)


def joined(pieces: Iterable[Piece]) -> list[Piece]:
    """Concatenate the leading pieces that are already encoded, so that chunks have their full size."""
    left = [
        each.state if isinstance(each, CapturedPart) and isinstance(each.state, bytes) else each
        for each in pieces
    ]
    count = next((place for place, each in enumerate(left) if not isinstance(each, bytes)), len(left))
    return [b"".join(typing.cast("list[bytes]", left[:count])), *left[count:]]


def ignore_drop(name: str, value: Any) -> None:
    """A `Drop` that allows any field to be dropped."""


def frozen_header(state: FrozenState, size: int) -> bytes:
    """Encode the start of a captured collection's state, up to its first item."""
    return array_header(len(state.head) + 1) + b"".join(map(encode_value, state.head)) + array_header(size)
