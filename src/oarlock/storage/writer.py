"""Writes the log's files: appends records, starts new segments, and deletes old ones.

Only one thread may use a writer.
"""

import errno
import logging
from collections.abc import Sequence
from pathlib import Path
from random import Random

from oarlock.errors import InvariantViolated, invariant
from oarlock.host.files import FileHeld, without_waiting
from oarlock.raft.types import CompactedPrefix, Entry, HardState, Index
from oarlock.storage.files import FULL, File, Files, write_zeros
from oarlock.storage.log_state import SUMMARY_BYTES, encode_base, encode_summary
from oarlock.storage.record import PAYLOAD_BYTES_MAX, RecordKind, encode_record, record_bytes
from oarlock.storage.recovery import Log, LogTail
from oarlock.storage.segment import (
    FIRST_SEGMENT_BYTES,
    SEGMENT_HEADER_BYTES,
    ZEROS_AHEAD,
    SegmentAllocator,
    SegmentHeader,
    segment_name,
)
from oarlock.storage.space import DiskSpace
from oarlock.wire.entries import encode_batch

_log = logging.getLogger(__name__)
_SUMMARY_RECORD_BYTES = record_bytes(SUMMARY_BYTES)
_HEADROOM_BYTES = _SUMMARY_RECORD_BYTES + record_bytes(0)
"""Space reserved in each segment, so that the log can be compacted and closed on a full
disk."""


class LogWriter:
    """Appends records to the log's files, and syncs each record before the next one is written.

    The writer remains usable after ENOSPC: the next record replaces the one that did not fit. After any
    other `OSError`, the log's state on disk is unknown, and the writer must not be used again.

    Args:
        segment_bytes: the size to which segments grow.
        space: limits how much of the disk the log may use; None: no limit.
    """

    def __init__(
        self,
        files: Files,
        directory: Path,
        segment_bytes: int,
        log: Log,
        tail: LogTail | None,
        random: Random,
        space: DiskSpace | None = None,
    ) -> None:
        self._files = files
        self._directory = directory
        self._space = space
        self._allocator = SegmentAllocator(files, directory, space)
        self._segment_bytes = segment_bytes
        self._random = random
        self._state = log.state
        self._closed_cleanly = log.closed
        self.full = False
        """Whether the latest attempt to preallocate or zero-fill a segment failed for lack of disk space."""
        self._tried_preallocating = self._lacks_segment = False
        self._torn = 0
        """End of the region that may hold fragments of a record that hit ENOSPC; 0 if there is none."""
        self._file: File | None = None
        self._record_bytes = 0
        """The size of the latest record."""
        self._offset: int
        """Where the next record goes."""
        self._zeroed: int
        """Offset up to which the segment is zero-filled, rather than just preallocated."""
        if tail is None:
            self._number = self._offset = self._capacity = 0
            self._begin_segment(0)
        else:
            self._number = tail.header.number
            self._file, self._salt = tail.file, tail.header.salt
            self._offset, self._capacity = tail.offset, tail.header.size
            self._zeroed = tail.offset
            self._write_zeros_ahead()
            self._grow_reserve()

    @property
    def size(self) -> int:
        """Total size of all segments in bytes."""
        return sum([segment.size for segment in self._state.segments])

    def append(
        self, hard_state: HardState | None, entries: Sequence[Entry], base: CompactedPrefix | None = None
    ) -> None:
        """Write and sync one batch. `entries` replace everything stored from their first index on.

        With `base`, the entries replace the whole log, which then starts after `base`.
        """
        if problem := self._state.problem(entries, base):
            raise InvariantViolated(f"entries leave a gap in the log: {problem}")
        kind, payload = RecordKind.BATCH, encode_batch(hard_state, entries)
        if base is not None:
            kind, payload = RecordKind.RESET, encode_base(base) + payload
        invariant(len(payload) <= PAYLOAD_BYTES_MAX, "a batch is larger than the log format allows")
        term = 0 if hard_state is None else hard_state.term
        if hard_state is not None:
            self._state.commit_index = max(self._state.commit_index, hard_state.commit_index)
        if entries:
            self._write(payload, kind, entries[0].index, entries[-1].index, entries[-1].term)
        else:
            self._write(payload, kind, term=term)
        self._state.add(hard_state, entries, base)

    def compact(self, index: Index) -> bool:
        """Delete the oldest segment, if a snapshot up to `index` makes it unnecessary.

        Segments are deleted one at a time, because deleting a large file can take as long as several batches.

        Returns:
            whether there are more segments to delete.
        """
        state = self._state
        needed = state.first_needed(index)
        oldest = state.segments[0].number
        if needed == oldest or not self._record_first_segment(needed):
            return False
        # No sync is needed: if the file reappears after a power cut, recovery deletes it.
        path = self._directory / segment_name(oldest)
        try:
            with without_waiting():  # Waiting for a held file here would hold up appends.
                if self._space is None or self._space.archive is None:
                    self._files.remove(path)
                else:
                    # Whatever this segment has after the start of a later one was replaced.
                    last = min(each.covered for each in state.segments[1:] if each.covered is not None)
                    self._space.archive.retire(path, last)
        except FileHeld:
            return False  # try again after one of the next batches
        del state.segments[0]
        self._tried_preallocating = False
        return needed > oldest + 1

    def _record_first_segment(self, number: int) -> bool:
        """Record durably that the log starts with this segment. Return False if there is no space."""
        before = self._state.first_segment
        if before >= number:
            return True
        self._state.first_segment = number
        try:
            if self._offset + _SUMMARY_RECORD_BYTES <= self._capacity:
                self._write(encode_summary(self._state.summary()), RecordKind.SUMMARY)
            else:
                self._begin_segment(0)
        except OSError as error:
            self._state.first_segment = before
            if error.errno in FULL:
                return False  # try again after one of the next batches
            raise
        return True

    def prepare(self) -> None:
        """Write zeros beyond the write position, and preallocate the next segment once this one is half full.

        Raises:
            OSError: zero-filling failed. This is fatal, like a failure in `append`.
        """
        lacks_zeros = False
        if self._zeroed - self._offset < ZEROS_AHEAD // 2:
            try:
                self._write_zeros_ahead()
            except OSError as error:
                if error.errno not in FULL:
                    raise
                lacks_zeros = True  # some file systems do not guarantee reserved space; no data is lost
        is_due = self._offset >= self._capacity // 2
        if is_due and not (self._tried_preallocating or self._allocator.prepared_bytes):
            self._tried_preallocating = True
            try:
                self._check_size(size := self._next_segment_bytes())
                self._allocator.prepare(size)
                self._lacks_segment = False
            except OSError as error:
                # Not fatal: retried when the segment is needed.
                if not self._lacks_segment:
                    _log.warning("cannot reserve the next log segment in advance: %s", error)
                self._lacks_segment = True
        self.full = lacks_zeros or self._lacks_segment

    def _next_segment_bytes(self) -> int:
        """Return a size in proportion to what the log holds, so that a small member takes little space."""
        used = self.size - self._capacity + self._offset
        return min(max(used // FIRST_SEGMENT_BYTES, 1) * FIRST_SEGMENT_BYTES, self._segment_bytes)

    def retry_preallocation(self) -> None:
        """Make the next `prepare` retry a preallocation that failed."""
        self._tried_preallocating = False

    def close(self, clean: bool) -> None:
        """Close the files. If `clean`, first write a record that marks the log as complete."""
        try:
            if clean and not self._closed_cleanly:
                self._write(b"", RecordKind.CLOSED)
        except OSError as error:
            if error.errno not in FULL:
                raise
            _log.warning("cannot mark the log as closed cleanly: %s", error)
        finally:
            file, self._file = self._file, None
            if file is not None:
                file.close()
            self._allocator.close()

    def _write(
        self, payload: bytes, kind: RecordKind, first: Index = 0, last: Index = 0, term: int = 0
    ) -> None:
        size = record_bytes(len(payload))
        left = 0 if kind in (RecordKind.SUMMARY, RecordKind.CLOSED) else _HEADROOM_BYTES
        if self._offset + size + left > self._capacity:
            self._begin_segment(size + left, reset=kind == RecordKind.RESET)
        record = self._encode(payload, self._salt, self._offset, kind, first, last, term)
        self._erase_fragments()
        try:
            self._open_file().write_through(record, self._offset)
        except OSError as error:
            self._torn = self._offset + len(record)
            if error.errno in FULL and self._space is not None:
                self._space.clear_archive()
            raise
        self._record_bytes = size
        self._offset += size
        self._state.next_sequence += 1
        self._closed_cleanly = kind == RecordKind.CLOSED

    def _erase_fragments(self) -> None:
        """Zero what a record that hit ENOSPC has left, durably, before anything else is written.

        Otherwise a power cut could leave a mixture of two records, which looks like corruption.
        """
        if self._torn:
            self._open_file().write_through(bytes(self._torn - self._offset), self._offset)
            self._torn = 0

    def _encode(
        self,
        payload: bytes,
        salt: int,
        offset: int,
        kind: RecordKind,
        first: Index = 0,
        last: Index = 0,
        term: int = 0,
    ) -> bytes:
        return encode_record(
            payload,
            salt=salt,
            offset=offset,
            kind=kind,
            sequence=self._state.next_sequence,
            first_index=first,
            last_index=last,
            last_term=term,
            commit_index=self._state.commit_index,
        )

    def _begin_segment(self, record_size: int, reset: bool = False) -> None:
        """Start a new segment with space for a record of this size. A failure leaves the log unchanged.

        If `reset` is set, the new segment will replace all other segments, so the limit for the log's size
        does not apply.
        """
        self._erase_fragments()
        state, number, salt = self._state, self._number + 1, self._random.getrandbits(64)
        begin = SEGMENT_HEADER_BYTES + _SUMMARY_RECORD_BYTES
        capacity = max(self._allocator.prepared_bytes or self._next_segment_bytes(), begin + record_size)
        if not reset:
            self._check_size(capacity)
        header = SegmentHeader(salt, number, state.next_sequence, state.last.index + 1, capacity)
        summary = encode_summary(state.summary())
        first_record = self._encode(summary, salt, SEGMENT_HEADER_BYTES, RecordKind.SUMMARY)
        before, self._file = self._file, self._allocator.make(header, first_record)
        if before is not None:
            before.close()
        self._number, self._salt, self._capacity = number, salt, capacity
        state.next_sequence += 1
        state.add_segment(number, capacity)
        self.full = self._tried_preallocating = self._lacks_segment = False
        self._offset, self._zeroed = begin, ZEROS_AHEAD
        self._grow_reserve()

    def _grow_reserve(self) -> None:
        if self._space is not None:
            self._space.grow_reserve(self.size)

    def _check_size(self, more: int) -> None:
        """Raise OSError if the log would exceed its limit with this many additional bytes."""
        if self._space is not None and self.size + more > (limit := self._space.log_bytes_max):
            text = f"the log has reached its limit of {limit >> 20} MiB"
            raise OSError(errno.ENOSPC, text, str(self._directory))

    def _open_file(self) -> File:
        if self._file is None:
            raise InvariantViolated("a closed log must not be written to")
        return self._file

    def _write_zeros_ahead(self) -> None:
        file = self._open_file()
        begin = max(self._zeroed, self._offset)
        end = min(self._offset + ZEROS_AHEAD, self._capacity)
        if begin < end:
            write_zeros(file, begin, end - begin, self._record_bytes)
            file.fdatasync()
            self._zeroed = end
