"""`StoredLog`: reads the log and the snapshots of a data directory, together with its archive.

It changes nothing, and the member may be running. So a file may move into the archive, or disappear, at any
moment. Wherever records are missing or damaged, the entries have a gap, and no entry counts as committed
unless an unbroken series of records says so.
"""

from collections import deque
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from oarlock.errors import CorruptLog, CorruptSnapshot
from oarlock.raft.types import Entry, Index, NodeId, Snapshot
from oarlock.storage.archive import ARCHIVE, archived_files
from oarlock.storage.files import File, Files
from oarlock.storage.log_state import SUMMARY_BYTES, decode_summary, split_base
from oarlock.storage.record import (
    ALIGNMENT,
    RecordHeader,
    RecordKind,
    decode_header,
    decode_payload,
    find_header,
    record_bytes,
)
from oarlock.storage.segment import SEGMENT_HEADER_BYTES, decode_segment_header, segment_name, segment_number
from oarlock.storage.snapshot_file import BlockReader, read_footer
from oarlock.storage.snapshots import snapshot_index, snapshot_name
from oarlock.wire.entries import decode_batch

_HEAD_BYTES = SEGMENT_HEADER_BYTES + record_bytes(SUMMARY_BYTES)


class OpenSnapshot(NamedTuple):
    """A snapshot that stays readable until `reader` is closed, even if its member deletes it."""

    snapshot: Snapshot
    reader: BlockReader


class StoredLog:
    """The entries and snapshots that one member has on its disk. The methods raise OSError.

    Args:
        owner: the member's ID.
        applied: an index that the member has applied before this call, or 0. The stored commit index may lag.

    Attributes:
        commit_index: the last entry that is known to be committed, as far as the log has been read.
    """

    def __init__(self, files: Files, data_dir: Path, owner: NodeId, applied: Index = 0) -> None:
        self._files = files
        self._data_dir = data_dir
        self._owner = owner
        self.commit_index = applied
        self._archived: dict[str, Path] = {}
        self._newest = self._newest_snapshot()
        self._starts: dict[int, Index] = {}
        """For each segment, the last entry before it."""
        numbers = {segment_number(name) for name in self._names("wal")}
        for number in sorted(each for each in numbers if each is not None):
            try:
                self._starts[number] = self._start_of(number)
            except FileNotFoundError, CorruptLog:
                if number + 1 not in numbers and segment_name(number) not in self._archived:
                    raise  # The last segment may have replaced the entries before it.

    @property
    def starts(self) -> list[Index]:
        """The indexes after which `entries` can begin without reading earlier entries, in order."""
        return sorted(set(self._starts.values()))

    def snapshots(self) -> list[Index]:
        """Return the indexes of the snapshots, in order."""
        return sorted({index for name in self._names("snapshots") if (index := snapshot_index(name))})

    def open_snapshot(self, index: Index) -> OpenSnapshot:
        """Open a snapshot. Raises `CorruptSnapshot`, or `FileNotFoundError` if it has just been deleted."""
        file, path = self._open("snapshots", snapshot_name(index))
        try:
            footer = read_footer(file, path)
        except BaseException:
            file.close()
            raise
        reader = BlockReader(file, path, footer.stored.size, footer.block_bytes)
        return OpenSnapshot(footer.stored.snapshot, reader)

    def entries(self, after: Index = 0) -> Iterator[Entry]:
        """Yield the entries after an index, in order, and with gaps where some are missing.

        Only those at the end of the log may be uncommitted: they are the ones above `commit_index`.

        Raises:
            CorruptLog: the last segment is damaged, so that the end of the log is unknown.
        """
        first = max((number for number, start in self._starts.items() if start <= after), default=0)
        pending: deque[Entry] = deque()
        sequence = 0
        for record, payload in self._records([number for number in self._starts if number >= first]):
            if record.sequence != sequence + 1 or record.kind == RecordKind.RESET:
                pending.clear()  # Other entries may have replaced these.
            sequence = record.sequence
            if record.first_index:
                while pending and pending[-1].index >= record.first_index:
                    pending.pop()
            if record.last_index > after:
                batch = split_base(payload)[1] if record.kind == RecordKind.RESET else payload
                pending.extend(entry for entry in decode_batch(batch)[1] if entry.index > after)
            committed = _commit_index(record, payload)
            self.commit_index = max(self.commit_index, committed)
            while pending and pending[0].index <= committed:
                yield pending.popleft()
        # A snapshot from another member may contradict the log, which is about to be reset.
        if any((entry.index, entry.term) == self._newest for entry in pending):
            self.commit_index = max(self.commit_index, self._newest[0])
        yield from pending

    def _newest_snapshot(self) -> tuple[Index, int]:
        for index in self.snapshots()[-1:]:
            with suppress(FileNotFoundError, CorruptSnapshot):
                snapshot, reader = self.open_snapshot(index)
                reader.close()
                return snapshot.index, snapshot.term
        return 0, 0

    def _names(self, directory: str) -> list[str]:
        """Return the names in a subdirectory and the original names in the archive."""
        # In this order, a file that is being moved is not missed.
        try:
            names = self._files.list_dir(self._data_dir / directory)
        except FileNotFoundError:
            if directory != "snapshots":  # A quarantine lacks that directory if it was empty.
                raise
            names = []
        self._archived = {
            each.original: self._data_dir / ARCHIVE / each.name
            for each in archived_files(self._files, self._data_dir)
            if each.owner == self._owner
        }
        return [*names, *self._archived]

    def _open(self, directory: str, name: str) -> tuple[File, Path]:
        path = self._data_dir / directory / name
        with suppress(FileNotFoundError):
            return self._files.open(path), path
        if name not in self._archived:
            self._names(directory)
        path = self._archived.get(name, path)
        return self._files.open(path), path

    def _start_of(self, number: int) -> Index:
        file, path = self._open("wal", segment_name(number))
        with closing(file):
            data = file.read(0, _HEAD_BYTES)
        found = _record_at(data, SEGMENT_HEADER_BYTES, decode_segment_header(data, path).salt)
        if found is None:
            raise CorruptLog(path, SEGMENT_HEADER_BYTES, "the segment's summary is damaged")
        return decode_summary(found[1]).last.index

    def _records(self, numbers: list[int]) -> Iterator[tuple[RecordHeader, bytes]]:
        """Yield the records of some segments, each up to its first invalid one."""
        for number in numbers:
            try:
                file, path = self._open("wal", segment_name(number))
            except FileNotFoundError:
                if number == numbers[-1]:
                    raise
                continue
            with closing(file):
                data = file.read(0, file.size())
                salt, offset = decode_segment_header(data, path).salt, SEGMENT_HEADER_BYTES
                while (found := _record_at(data, offset, salt)) is not None:
                    yield found
                    offset += found[0].record_bytes
                goes_on = number == numbers[-1] and find_header(data, offset + ALIGNMENT, len(data), salt)
                # A running member may have written both records while the file was being read.
                if goes_on and _record_at(file.read(0, file.size()), offset, salt) is None:
                    raise CorruptLog(path, offset, "a damaged record, with a valid one after it")


def _commit_index(record: RecordHeader, payload: bytes) -> Index:
    """Return an index up to which the entries that were written so far are committed.

    Only the header of a batch tells that. Any other may have the commit index of a batch that was still to be
    written, and that replaces some entries.
    """
    if record.kind == RecordKind.SUMMARY:
        return decode_summary(payload).hard_state.commit_index
    return 0 if record.kind == RecordKind.CLOSED else record.commit_index


def _record_at(data: bytes, offset: int, salt: int) -> tuple[RecordHeader, bytes] | None:
    record = decode_header(data, offset, salt)
    if isinstance(record, str):
        return None
    payload = decode_payload(data, offset, record)
    return None if isinstance(payload, str) else (record, payload)
