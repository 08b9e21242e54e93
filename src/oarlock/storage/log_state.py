"""Tracks a log's hard state, last entry and segment files.

Each segment starts with a *summary* of this state, so earlier segments can be deleted without copying
anything from them. This raises two questions.

**When are the earlier segments no longer needed?** A segment can usually be deleted once a snapshot includes
all its entries. `Segment.covered` explains the exception.

**Was a missing file lost, or deleted on purpose?** Each summary records the number of the first segment that
the log needs. Segments with lower numbers were deleted by compaction. Any other missing segment was lost.
"""

import struct
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from oarlock.errors import WireError
from oarlock.raft.types import CompactedPrefix, Entry, HardState, Index

_SUMMARY = struct.Struct("<QQQQQQ")
_BASE = struct.Struct("<QQ")
SUMMARY_BYTES = _SUMMARY.size
"""Size of a summary's payload."""


class SegmentSummary(NamedTuple):
    """The state of the log at the start of a segment: its hard state, last entry and first segment."""

    hard_state: HardState
    last: CompactedPrefix
    """The log's last entry."""
    first_segment: int
    """Number of the log's first segment. Earlier segments may have been deleted."""


@dataclass
class Segment:
    """One file of the log."""

    number: int
    size: int
    covered: Index | None
    """Earlier segments can be deleted once a snapshot covers this index.

    The value is None if the last entry before this segment was later overwritten. Such a segment can never
    become the log's first segment.
    """


@dataclass
class LogState:
    """The state of a log without its entries: hard state, last entry and segments.

    The numbers of `segments` are consecutive, and new records go to the last one.
    """

    hard_state: HardState = field(default_factory=HardState)
    base: CompactedPrefix = field(default_factory=CompactedPrefix)
    """The entry preceding the log's first entry, as of recovery or the latest reset."""
    last: CompactedPrefix = field(default_factory=CompactedPrefix)
    """The last entry, or the base if there is none."""
    commit_index: Index = 0
    """The highest commit index that was stored."""
    next_sequence: int = 1
    first_segment: int = 1
    segments: list[Segment] = field(default_factory=list)

    def summary(self) -> SegmentSummary:
        return SegmentSummary(self.hard_state, self.last, self.first_segment)

    def add_segment(self, number: int, size: int) -> None:
        self.segments.append(Segment(number, size, self.last.index))

    def problem(self, entries: Sequence[Entry], base: CompactedPrefix | None) -> str | None:
        """Return why this batch of entries cannot be appended, or None if it is valid."""
        before, last = (self.base, self.last) if base is None else (base, base)
        if entries and not before.index < entries[0].index <= last.index + 1:
            return f"entry {entries[0].index} does not fit entries {before.index + 1} to {last.index}"
        return None

    def add(
        self, hard_state: HardState | None, entries: Sequence[Entry], base: CompactedPrefix | None
    ) -> None:
        """Update the state for a batch that was stored. The batch must be valid."""
        if hard_state is not None:
            self.hard_state = hard_state
            self.commit_index = max(self.commit_index, hard_state.commit_index)
        if base is not None:
            self.base = self.last = base
            for segment in self.segments:
                # This batch replaces all earlier entries, so only the new base has to be covered.
                if segment.covered is not None:
                    segment.covered = min(segment.covered, base.index)
        if entries:
            if entries[0].index <= self.last.index:
                self._replaced_from(entries[0].index)
            self.last = CompactedPrefix(entries[-1].index, entries[-1].term)

    def _replaced_from(self, index: Index) -> None:
        for segment in self.segments:
            if segment.covered is not None and segment.covered >= index:
                segment.covered = None

    def first_needed(self, index: Index) -> int:
        """Return the first segment that is still needed once a snapshot covers `index`."""
        for segment in reversed(self.segments):
            if segment.covered is not None and segment.covered <= index:
                return segment.number
        return self.segments[0].number


def encode_summary(summary: SegmentSummary) -> bytes:
    state, last = summary.hard_state, summary.last
    return _SUMMARY.pack(
        state.term, state.voted_for, state.commit_index, last.index, last.term, summary.first_segment
    )


def decode_summary(payload: bytes) -> SegmentSummary:
    """Decode a summary. Raises `WireError`."""
    if len(payload) != SUMMARY_BYTES:
        raise WireError(f"a summary has {len(payload)} bytes")
    term, voted_for, commit_index, last_index, last_term, first_segment = _SUMMARY.unpack(payload)
    return SegmentSummary(
        HardState(term, voted_for, commit_index), CompactedPrefix(last_index, last_term), first_segment
    )


def encode_base(base: CompactedPrefix) -> bytes:
    """Encode the index and term that precede the first entry after a log reset."""
    return _BASE.pack(base.index, base.term)


def split_base(payload: bytes) -> tuple[CompactedPrefix, bytes]:
    """Split a log reset record into its base (index and term) and its encoded batch. Raises `WireError`."""
    if len(payload) < _BASE.size:
        raise WireError(f"a reset has {len(payload)} bytes")
    return CompactedPrefix(*_BASE.unpack_from(payload)), payload[_BASE.size :]
