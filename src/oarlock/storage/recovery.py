"""Reads the log when a member starts, and distinguishes an interrupted ("torn") write from corruption.

The writer syncs each record before it writes the next. Two rules follow:

1. An invalid record that is followed by a valid record or by another segment must have been fully
   written and synced. Damage to a record that was synced is **corruption**, and recovery leaves the files
   untouched.
2. An invalid record with nothing valid after it is treated as **torn** if an interrupted write explains it
   (`oarlock.storage.torn`). A torn record is zeroed, with a warning. Otherwise it is corrupt, too, because it
   may have been acknowledged.

A clean shutdown appends a final empty record, so that the last data record is never taken for torn.

The following also count as corruption:

- A file that is shorter than its header says.
- A segment without a valid first record.
- A missing file that the log still needs (`oarlock.storage.log_state`).
- A log that ends before an entry that was already committed or applied.
"""

import logging
import sys
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from oarlock.errors import CorruptLog, WireError
from oarlock.raft.types import CompactedPrefix, Index, Recovered
from oarlock.storage.archive import Archive
from oarlock.storage.entry_cache import ENTRIES_KEPT, EntryCache
from oarlock.storage.files import File, Files, write_zeros
from oarlock.storage.log_state import SUMMARY_BYTES, LogState, decode_summary, split_base
from oarlock.storage.record import (
    ALIGNMENT,
    HEADER_BYTES,
    RecordHeader,
    RecordKind,
    decode_header,
    decode_payload,
    find_header,
    find_last,
)
from oarlock.storage.segment import (
    PREPARED_NAME,
    SEGMENT_HEADER_BYTES,
    SegmentHeader,
    decode_segment_header,
    segment_name,
    segment_number,
)
from oarlock.storage.torn import completed, is_torn
from oarlock.wire.entries import decode_batch

_log = logging.getLogger(__name__)
_ZEROS = bytes(1 << 20)


class Truncation(NamedTuple):
    """A record that has replaced the stored entries from an index on."""

    sequence: int
    first_index: Index


@dataclass
class Log:
    """The content of a stored log, as far as its records have been read."""

    state: LogState = field(default_factory=LogState)
    kept: EntryCache = field(default_factory=EntryCache)
    truncations: list[Truncation] = field(default_factory=list)
    begun: bool = False
    """Whether the summary record at the start of the first segment has been read."""
    closed: bool = False
    """Whether the last record says that the log was closed cleanly."""

    @property
    def recovered(self) -> Recovered:
        base = self.state.base
        return Recovered(self.state.hard_state, self.kept.entries, base, self.kept.left_out(base))


@dataclass
class LogTail:
    """The end of a stored log: its last segment, open for writing, and the offset of the next record."""

    file: File
    path: Path
    header: SegmentHeader
    offset: int


@dataclass
class _Segment:
    """One file of the log: its header and all of its bytes."""

    header: SegmentHeader
    data: bytes

    @cached_property
    def end(self) -> int:
        """Offset after which there are only zeros."""
        return _end_of_data(self.data)


def recover(
    files: Files,
    directory: Path,
    durable_index: Index = 0,
    snapshot_index: Index = 0,
    entries_kept: int = ENTRIES_KEPT,
    *,
    repair: bool = True,
    rereads: bool = False,
    archive: Archive | None = None,
) -> tuple[Log, LogTail | None]:
    """Read all segments, remove a torn write, and return what is stored.

    The returned `LogTail` is None if there are no segment files.

    Args:
        durable_index: last entry known to be durable. That entry must be in the log or covered by a snapshot;
            otherwise, the log is corrupt.
        snapshot_index: last entry that the newest snapshot covers.
        entries_kept: number of unneeded entries that are kept in memory.
        repair: whether to remove a torn write and obsolete files. If `repair` is False, nothing is modified,
            and the caller must not append.
        rereads: whether the committed entries after a snapshot are unneeded, because the caller reads them
            again with `oarlock.storage.replay`.
        archive: takes the obsolete segments, which are deleted otherwise.

    Raises:
        CorruptLog: the log is corrupt. Nothing was changed.
        DataDirError: another version of Oarlock wrote the log.
        OSError: the file system failed.
    """
    names = files.list_dir(directory)
    numbers = sorted(number for name in names if (number := segment_number(name)) is not None)
    last, begin = _last_segment(files, directory / segment_name(numbers[-1])) if numbers else (None, 1)
    paths = _segments(directory, [number for number in numbers if number >= begin])
    unneeded = sys.maxsize if rereads and snapshot_index else max(durable_index, snapshot_index)
    held = 0 if archive is None else archive.held
    log = Log(kept=EntryCache(unneeded, entries_kept, held or snapshot_index))
    if durable_index <= snapshot_index:
        durable_index = 0
    if not paths and (durable_index or snapshot_index):
        raise CorruptLog(directory / segment_name(1), 0, "the file is missing, and so are all later ones")
    tail: LogTail | None = None
    broken = ""
    """Why reading the previous segment stopped."""
    for path in paths:
        file = files.open(path)
        try:
            segment = last if last is not None and path is paths[-1] else _load(file, path)
            _check_continuity(segment, path, log, tail, broken)
            begun, offset, broken = _read_segment(segment, path, log)
            if segment is last:
                if (data := completed(last.data, offset, last.end, last.header.salt)) is not None:
                    _log.warning("%s: the record at offset %d lacks its last bit, and is kept", path, offset)
                    last = _Segment(last.header, data)
                    begun, offset, broken = _read_segment(last, path, log, offset)
                _check_end(last, path, offset, broken)
                if segment_number(paths[0].name) != begin:
                    raise CorruptLog(directory / segment_name(begin), 0, "the file is missing")
                torn = _torn_bytes(last, path, offset, broken, log, durable_index)
                if torn and repair:
                    _cut(file, path, offset, broken, torn)
                if repair:
                    _rewrite_last_record(file, last.data, begun, offset)
        except BaseException:
            file.close()
            raise
        finally:
            if tail is not None:
                tail.file.close()
        tail = LogTail(file, path, segment.header, offset)
        del segment  # frees the memory for the next one
    for name in names if repair else ():
        is_obsolete = (number := segment_number(name)) is not None and number < begin
        if is_obsolete and archive is not None:
            archive.retire(directory / name, log.state.base.index)
        elif is_obsolete or name == PREPARED_NAME:
            files.remove(directory / name)
    log.kept.evict(log.state.commit_index)
    return log, tail


def find_end(files: Files, directory: Path) -> tuple[CompactedPrefix, Index] | None:
    """Return the last entry and the commit index of a log that may be damaged; None if uncertain.

    Raises OSError.
    """
    numbers = [number for name in files.list_dir(directory) if (number := segment_number(name)) is not None]
    if not numbers:
        return None
    path = directory / segment_name(max(numbers))
    file = files.open(path)
    try:
        segment = _load(file, path)
    except CorruptLog:
        return None
    finally:
        file.close()
    data, salt = segment.data, segment.header.salt
    last: CompactedPrefix | None = None
    commit_index = 0
    offset: int | None = SEGMENT_HEADER_BYTES
    while offset is not None:
        record = decode_header(data, offset, salt)
        payload = record if isinstance(record, str) else decode_payload(data, offset, record)
        if isinstance(record, str) or isinstance(payload, str):
            invalid, offset = offset, find_header(data, offset + ALIGNMENT, segment.end, salt)
            if offset is not None or not is_torn(data, invalid, segment.end, salt):
                last = None  # the damaged record may have had later entries
            continue
        if record.kind == RecordKind.SUMMARY:
            summary = decode_summary(payload)
            last, commit_index = summary.last, summary.hard_state.commit_index
        elif record.kind in (RecordKind.BATCH, RecordKind.RESET):
            if record.kind == RecordKind.RESET:
                last, payload = split_base(payload)
            hard_state, entries = decode_batch(payload)
            last = CompactedPrefix(entries[-1].index, entries[-1].term) if entries else last
            commit_index = commit_index if hard_state is None else hard_state.commit_index
        offset += record.record_bytes
    return None if last is None else (last, commit_index)


def _last_segment(files: Files, path: Path) -> tuple[_Segment, int]:
    """Return the last segment, and the first segment's number according to the latest summary record.

    Raises `CorruptLog` if the segment's header or summary is damaged.
    """
    file = files.open(path)
    try:
        segment = _load(file, path)
    finally:
        file.close()
    data = segment.data
    # The summary is used even if there is damage before it, which is reported later.
    offset = find_last(data, segment.end, segment.header.salt, RecordKind.SUMMARY, SUMMARY_BYTES)
    if offset is None:
        raise CorruptLog(path, SEGMENT_HEADER_BYTES, "the segment's summary is damaged")
    begin = offset + HEADER_BYTES
    return segment, decode_summary(data[begin : begin + SUMMARY_BYTES]).first_segment


def _load(file: File, path: Path) -> _Segment:
    """Read a segment. Raises `CorruptLog` if the segment's header is damaged."""
    data = file.read(0, file.size())
    return _Segment(decode_segment_header(data, path), data)


def _check_continuity(segment: _Segment, path: Path, log: Log, before: LogTail | None, broken: str) -> None:
    """Raise `CorruptLog` unless this segment is complete and continues the log.

    Args:
        before: the previous segment.
        broken: why reading the previous segment stopped.
    """
    header, size = segment.header, len(segment.data)
    if header.number != segment_number(path.name):
        raise CorruptLog(path, 0, f"this is segment {header.number} under the wrong name")
    if size < header.size:
        raise CorruptLog(path, size, f"the file is too short: it had {header.size} bytes")
    if before is None:
        log.state.next_sequence = header.first_sequence
    elif header.first_sequence > log.state.next_sequence:
        # Rule 1: this segment was created when all earlier records were durable.
        raise CorruptLog(
            before.path,
            before.offset,
            f"{broken}, and {path.name} continues with record {header.first_sequence} "
            f"instead of {log.state.next_sequence}",
        )
    elif header.first_sequence < log.state.next_sequence:
        raise CorruptLog(
            path, 0, f"it starts with record {header.first_sequence} instead of {log.state.next_sequence}"
        )


def _segments(directory: Path, numbers: list[int]) -> list[Path]:
    """Return the paths of the segments. Raises `CorruptLog` if there is a gap in the segment numbers."""
    for expected, number in enumerate(numbers, start=numbers[0] if numbers else 1):
        if number != expected:
            raise CorruptLog(directory / segment_name(expected), 0, "the file is missing")
    return [directory / segment_name(number) for number in numbers]


def _read_segment(
    segment: _Segment, path: Path, log: Log, offset: int = SEGMENT_HEADER_BYTES
) -> tuple[int, int, str]:
    """Add a segment's records to the log, starting at `offset`.

    Returns:
        the offsets at which the last valid record starts and ends, and why the next one is invalid.
    """
    header, data = segment.header, segment.data
    last = offset
    while True:
        record = decode_header(data, offset, header.salt)
        payload = record if isinstance(record, str) else decode_payload(data, offset, record)
        if isinstance(record, str) or isinstance(payload, str):
            broken = record if isinstance(record, str) else str(payload)
            if offset == SEGMENT_HEADER_BYTES:
                raise CorruptLog(path, offset, f"{broken}, in place of the segment's summary")
            return last, offset, broken
        if offset == SEGMENT_HEADER_BYTES and record.kind != RecordKind.SUMMARY:
            raise CorruptLog(path, offset, f"a record of kind {record.kind} in place of a summary")
        if problem := _add(record, payload, log):
            raise CorruptLog(path, offset, problem)
        if offset == SEGMENT_HEADER_BYTES:
            log.state.add_segment(header.number, header.size)
        last = offset
        offset += record.record_bytes


def _add(record: RecordHeader, payload: bytes, log: Log) -> str | None:
    """Add a valid record to the log.

    Return an error message if the record is inconsistent with earlier records, or else None.
    """
    if record.sequence != log.state.next_sequence:
        return f"record {record.sequence} instead of {log.state.next_sequence}"
    log.state.next_sequence += 1
    log.closed = record.kind == RecordKind.CLOSED
    try:
        if record.kind == RecordKind.SUMMARY:
            return _add_summary(payload, log)
        if record.kind == RecordKind.BATCH:
            return _add_batch(record, None, payload, log)
        if record.kind == RecordKind.RESET:
            return _add_batch(record, *split_base(payload), log)
    except WireError as error:
        return str(error)
    return None if log.closed else f"a record of unknown kind {record.kind}"


def _add_summary(payload: bytes, log: Log) -> str | None:
    """Handle a segment's summary: the first one initializes the log state, and later ones must match it."""
    summary, state = decode_summary(payload), log.state
    if log.begun and (summary.hard_state, summary.last) != (state.hard_state, state.last):
        return f"a summary that contradicts earlier records: {summary.hard_state}, {summary.last}"
    if not log.begun:
        state.add(summary.hard_state, (), summary.last)
        log.kept.begin(summary.last)
        log.begun = True
    state.first_segment = max(state.first_segment, summary.first_segment)
    return None


def _add_batch(record: RecordHeader, base: CompactedPrefix | None, payload: bytes, log: Log) -> str | None:
    hard_state, entries = decode_batch(payload)
    if entries and (entries[0].index, entries[-1].index) != (record.first_index, record.last_index):
        return "entries that do not match the record header"
    if problem := log.state.problem(entries, base):
        return problem
    if base is not None:
        log.truncations.append(Truncation(record.sequence, 0))
    elif entries and entries[0].index <= log.state.last.index:
        log.truncations.append(Truncation(record.sequence, entries[0].index))
    log.state.add(hard_state, entries, base)
    if base is not None:
        log.kept.begin(base)
    if entries:
        log.kept.add(entries, len(payload), log.state.commit_index)
    return None


def _check_end(segment: _Segment, path: Path, offset: int, broken: str) -> None:
    """Raise `CorruptLog` if a valid record follows the invalid one at `offset` in the last segment."""
    later = find_header(segment.data, offset + ALIGNMENT, segment.end, segment.header.salt)
    if later is not None:
        raise CorruptLog(path, offset, f"{broken}, with a valid record after it at offset {later}")


def _torn_bytes(
    segment: _Segment, path: Path, offset: int, broken: str, log: Log, durable_index: Index
) -> int:
    """Return the size of a torn write. Raise `CorruptLog` if the invalid bytes are something else."""
    garbage = max(segment.end - offset, 0)
    known = max(log.state.commit_index, durable_index) if garbage else durable_index
    if known > log.state.last.index:
        raise CorruptLog(path, offset, f"{broken}, and entries up to {known} are known to be durable")
    if not is_torn(segment.data, offset, segment.end, segment.header.salt):
        raise CorruptLog(path, offset, f"{broken}, in a last record that was written completely")
    return garbage


def _cut(file: File, path: Path, offset: int, broken: str, torn: int) -> None:
    """Zero a torn write."""
    _log.warning(
        "%s: removed a torn write of %d bytes at offset %d (%s): a part is missing, as after a crash",
        *(path, torn, offset, broken),
    )
    write_zeros(file, offset, torn)
    file.fdatasync()


def _rewrite_last_record(file: File, data: bytes, begin: int, end: int) -> None:
    """Rewrite and sync the last record, because it may exist only in the page cache.

    The last record may be unsynced if the previous process was killed during its last write, or exited
    because fsync failed. After a failed fsync, Linux may consider the pages clean, so another fsync alone
    would do nothing.
    """
    file.pwrite(data[begin:end], begin)
    file.fdatasync()


def _end_of_data(data: bytes) -> int:
    """Return the offset of the trailing zeros. Zeros may fill most of a segment, so the scan must be fast."""
    end = len(data)
    while end > 0:
        begin = max(end - len(_ZEROS), 0)
        if not _ZEROS.startswith(piece := data[begin:end]):
            return begin + len(piece.rstrip(b"\0"))
        end = begin
    return 0
