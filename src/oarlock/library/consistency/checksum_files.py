"""`ChecksumFiles`: stores the checksums of what a member has applied, so that a replay can be checked.

The directory contains files of about a megabyte, each named after the first log index that the file may
contain. A record is written before its commands are acknowledged, but fsync runs only in the background.
Records therefore survive a process crash, but a power failure can lose the latest records. A command without
a stored checksum is not verified on replay. A clean stop syncs all records.

The files also say how the cluster clock relates to the wall clock, which tells when a command ran, and
which epoch it ran in. Readers skip the kinds of records that they do not know.
"""

import logging
import math
import os
import re
import struct
import sys
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from zlib import crc32

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.host.durability import sync_directory
from oarlock.host.files import open_descriptor, read_bytes, remove, without_waiting
from oarlock.library.versions.code_identity import Code
from oarlock.machine import Command
from oarlock.machine.fingerprints import SUM_BYTES
from oarlock.machine.snapshots.state_sums import LOSSY, StateSums
from oarlock.storage.archive import ARCHIVE, Archive, archived_files
from oarlock.storage.files import RealFiles

_log = logging.getLogger("oarlock.library")

DIRECTORY = "checksums"
_FILE_BYTES = 1 << 20
_SYNC_BYTES, _SYNC_CALLS = 4096, 150
"""Less than a page is only synced by every so many calls of `tidy`, because a sync writes several pages.

Linux writes it back within about half a minute anyway.
"""
_NAME = re.compile(r"[0-9a-f]{16}\.sums")
_HEADER = struct.Struct("<BQI")
"""A record's header: kind, index and data size. The data follows, then a CRC-32 of header and data."""
_CRC_BYTES = 4
_decode_code = msgpack_decoder(Code).decode
_OWNER, _RESULTS, _STATE, _CODE, _CANARY, _OFFSET, _TIMELY_OFFSET, _EPOCH, _FATAL = range(1, 10)
"""Kinds of records. A file starts with an owner record, which has the member ID in the index field."""
_SECONDS = struct.Struct("<d")
DRIFT_SECONDS = 1.0
"""The offset between the clocks is recorded again when it has changed by this much."""
_STEADY_MILLISECONDS = 3000
"""A member that catches up measures ever smaller offsets. So one that lasts this long is timely."""


class RecordedChecksums:
    """The checksums that earlier runs of a member have stored.

    Attributes:
        results: The first index and the checksums of each contiguous range of the log, in order.
        states: The checksums of the state, by index.
        last: The last index with a result.
        code: The code of the latest run, which has verified the earlier ones; None for Oarlock 0.2.
        canary_of: If the majority still ran this member's previous code: its `Code.sources`. Otherwise, 0.
        codes: The code that has computed the results from an index on, in order.
        offsets: By how many seconds the wall clock was ahead of the cluster clock when the member applied the
            commands from an index on, in order.
        timely_offsets: The offsets that are known to include no delay of this member, by index.
        epochs: The first recorded index of each epoch after a restore or a forced recovery, by its number.
        fatal_from: The first index of the latest batch in which an entry has stopped the member, or 0.
    """

    def __init__(self) -> None:
        self.results: deque[tuple[int, bytearray]] = deque()
        self.states: dict[int, StateSums] = {}
        self.last = 0
        self.code: Code | None = None
        self.canary_of = 0
        self.codes: list[tuple[int, Code | None]] = []
        self.offsets: list[tuple[int, float]] = []
        self.timely_offsets: dict[int, float] = {}
        self.epochs: dict[int, int] = {}
        self.fatal_from = 0

    def add_results(self, first: int, sums: bytes) -> None:
        if not self.codes or self.codes[-1][1] is not self.code:
            self.codes.append((first, self.code))
        if self.results and first == self.last + 1:
            self.results[-1][1].extend(sums)
        else:
            self.results.append((first, bytearray(sums)))
        self.last = first + len(sums) // SUM_BYTES - 1

    def ranges(self) -> list[range]:
        """Return the indexes that have a result."""
        return [range(first, first + len(sums) // SUM_BYTES) for first, sums in self.results]

    def codes_from(self, index: int) -> list[Code | None]:
        """Return the codes that have computed the results from an index on."""
        earlier = [code for first, code in self.codes if first <= index]
        return earlier[-1:] + [code for first, code in self.codes if first > index]

    def between(self, after: int, until: int | None) -> RecordedChecksums:
        """Return a copy with what concerns the entries after one index and up to another, or to the end."""
        part, end = RecordedChecksums(), math.inf if until is None else until
        for first, sums in self.results:
            low = max(first, after + 1)
            stop = None if until is None else SUM_BYTES * max(until + 1 - first, 0)
            if kept := sums[SUM_BYTES * (low - first) : stop]:
                part.add_results(low, bytes(kept))
        part.states = {index: sums for index, sums in self.states.items() if after < index <= end}
        part.codes = [each for each in self.codes if each[0] <= end]
        part.code = self.code if until is None or not part.codes else part.codes[-1][1]
        return part


def read_checksums(directory: Path, owner: int) -> RecordedChecksums:
    """Read the records of the given member, without modifying any file. Raises `OSError`."""
    return _parse((read_bytes(path) for path in _files(directory)), owner)


def read_all_checksums(data_dir: Path, owner: int) -> RecordedChecksums:
    """Like `read_checksums`, together with the archive. The member may be running."""
    current, archived = {}, []
    # In this order, a file that is being moved is not missed.
    for path in _files(data_dir / DIRECTORY):
        with suppress(FileNotFoundError):
            current[path.name] = read_bytes(path)
    for each in archived_files(RealFiles(), data_dir):
        if each.owner == owner and _NAME.fullmatch(each.original):
            with suppress(FileNotFoundError):
                archived.append(content := read_bytes(data_dir / ARCHIVE / each.name))
                if each.original in current and content.startswith(current[each.original]):
                    del current[each.original]  # It has just been moved.
    # The names do not give the order, because they begin anew once the checksums have been removed.
    return _parse([*archived, *current.values()], owner)


def _parse(contents: Iterable[bytes], owner: int) -> RecordedChecksums:
    found = RecordedChecksums()
    for content in contents:
        records = _records(content)
        if next(records, None) != (_OWNER, owner, b""):
            continue
        found.code, found.canary_of = None, 0
        for kind, index, data in records:
            if kind == _RESULTS and index > found.last:
                found.add_results(index, data)
            elif kind == _STATE:
                sums = msgspec.msgpack.decode(data, type=StateSums)
                # A failed snapshot adds its mark to the checksums that are known.
                found.states[index] = found.states.get(index, {}) | sums if [*sums] == [LOSSY] else sums
            elif kind == _CODE:
                found.code = _decode_code(data)
            elif kind == _CANARY:
                found.canary_of = index
            elif kind == _OFFSET:
                found.offsets.append((index, _SECONDS.unpack(data)[0]))
            elif kind == _TIMELY_OFFSET:
                found.timely_offsets[index] = _SECONDS.unpack(data)[0]
            elif kind == _EPOCH:
                found.epochs.setdefault(int.from_bytes(data), index)
            elif kind == _FATAL:
                found.fatal_from = index
    return found


def remove_checksums(directory: Path) -> None:
    """Delete all records, oldest first. Raises `OSError`."""
    for path in _files(directory):
        remove(path)


def sync_checksums(directory: Path) -> None:
    """Make all records durable, also those of a process that was killed. Raises `OSError`."""
    if paths := _files(directory):
        for path in (*paths, directory):
            _sync(path)


class ChecksumFiles:
    """Appends the checksums of one member. If the disk fails, the member continues without storing checksums.

    Args:
        owner: The member's ID. Checksums of an earlier member in this directory are ignored.
        last: The last index whose result is already stored.
        archive: Takes the files that a snapshot covers. None: they are deleted.
    """

    def __init__(
        self, directory: Path, owner: int, last: int, code: Code | None = None, archive: Archive | None = None
    ) -> None:
        self._archive = archive
        self._offset: float | None = None
        self._steady_at: int | None = None
        """The cluster time from which `_offset` counts as timely, or None once that is recorded."""
        self._epoch = 0
        self._repeated: dict[int, bytes] = {}
        """The records with which each new file begins, by their kind."""
        self._head = _record(_OWNER, owner, b"") + (
            _record(_CODE, 0, msgspec.msgpack.encode(code)) if code else b""
        )
        self._directory = directory
        self._last = last
        self._file: int | None = None
        self._size = 0
        self._unsynced: set[Path] = set()
        self._unsynced_bytes = 0
        self._calls_until_sync = 0
        self._path = directory
        self._failing = False
        self._canary = b""

    def add_results(self, first: int, sums: bytes) -> None:
        """Store the checksums that start at index `first`, skipping those already stored."""
        if first <= self._last:
            first, sums = self._last + 1, sums[SUM_BYTES * (self._last + 1 - first) :]
        if sums:
            self._append(_record(_RESULTS, first, sums))
            self._last = first + len(sums) // SUM_BYTES - 1

    def note_date(self, commands: Sequence[Command], date: float, age: float | None) -> None:
        """Record that some commands are applied at a Unix time.

        Args:
            age: How many seconds ago the last of them was appended, if this member knows that.
        """
        last = commands[-1]
        if last.index <= self._last:
            return
        offset = date - (age or 0.0) - last.time / 1000
        if self._offset is None or abs(offset - self._offset) > DRIFT_SECONDS:
            self._offset = offset
            self._append(_record(_OFFSET, max(commands[0].index, self._last + 1), _SECONDS.pack(offset)))
            self._steady_at = last.time + _STEADY_MILLISECONDS
        if (steady_at := self._steady_at) is None:
            return
        # Earlier commands stay in doubt. If this member's return has ended an outage, the cluster clock has
        # stood still meanwhile, so that the entries which it had missed seem to have the same offset.
        if age is not None:
            first = next(each for each in commands if each.term == last.term)
        elif last.time >= steady_at:
            first = next(each for each in commands if each.time >= steady_at)
        else:
            return
        self._steady_at = None
        self._repeat(_TIMELY_OFFSET, first.index, _SECONDS.pack(self._offset))

    def note_epoch(self, first: int, epoch: int) -> None:
        """Record the number of the epoch in which a batch has ended that starts at index `first`."""
        if epoch != self._epoch:
            self._epoch = epoch
            self._repeat(_EPOCH, first, epoch.to_bytes(8))

    def _repeat(self, kind: int, index: int, data: bytes) -> None:
        """Put a record into the open file and into all later ones, which outlive it."""
        self._repeated[kind] = _record(kind, index, data)
        if self._file is not None:
            self._append(self._repeated[kind])

    def add_state(self, index: int, sums: StateSums) -> None:
        """Store the checksums of the state at an index."""
        self._append(_record(_STATE, index, msgspec.msgpack.encode(sums)))

    def note_fatal(self, first: int) -> None:
        """Durably record that an entry stops the member, in the batch that starts at index `first`."""
        self._append(_record(_FATAL, first, b""))
        with suppress(OSError):
            sync_checksums(self._directory)

    def set_canary_of(self, sources: int) -> None:
        """Record that this member is a canary, so that a rollback discards the checksums of its new code.

        Args:
            sources: The `Code.sources` of its previous code while a majority still runs that. Otherwise, 0.
        """
        before, self._canary = self._canary, _record(_CANARY, sources, b"")
        if self._canary != before and self._file is not None:
            self._append(self._canary)

    def tidy(self, covered: int) -> None:
        """Fsync if that is due, and retire the checksum files that a snapshot covers. Blocks."""
        self._calls_until_sync -= 1
        is_due = self._calls_until_sync <= 0 or self._unsynced_bytes >= _SYNC_BYTES
        with suppress(OSError):
            while is_due and self._unsynced:
                self._unsynced_bytes, self._calls_until_sync = 0, _SYNC_CALLS
                _sync(self._unsynced.pop())
            paths = _files(self._directory)
            for path, following in pairwise(paths):
                last = int(following.stem, 16) - 1
                if last > covered or path == self._path:
                    continue
                if self._archive is None:
                    remove(path)
                else:
                    with without_waiting():  # A wait under the archive's lock would stall the log.
                        self._archive.retire(path, last)

    def close(self) -> None:
        file, self._file = self._file, None
        if file is not None:
            with suppress(OSError):
                os.close(file)

    def _append(self, record: bytes) -> None:
        try:
            if self._file is None or self._size > _FILE_BYTES + len(self._head):
                self._file = self._begin_file()
                if self._offset is not None:
                    record = _record(_OFFSET, self._last + 1, _SECONDS.pack(self._offset)) + record
                record = b"".join([self._head, self._canary, *self._repeated.values(), record])
            if os.write(self._file, record) < len(record):
                raise OSError("the disk is full")
        except OSError as error:
            self.close()  # Readers stop at a torn record, so the next record needs a new file.
            if not self._failing:
                _log.warning(
                    "%s: cannot store checksums, so log replay cannot be verified: %s", self._path, error
                )
            self._failing = True
            return
        self._size, self._failing = self._size + len(record), False
        self._unsynced_bytes += len(record)
        self._unsynced.add(self._path)

    def _begin_file(self) -> int:
        self.close()
        self._directory.mkdir(exist_ok=True)
        self._path, self._size = self._directory / f"{self._last + 1:016x}.sums", 0
        for path in _files(self._directory):
            if path > self._path:  # An earlier member has left this file.
                remove(path)
        self._unsynced.add(self._directory)
        return open_descriptor(self._path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC)


def _sync(path: Path) -> None:
    """Sync a file or a directory. Windows can only do that with the right to write."""
    if sys.platform == "win32" and path.is_dir():
        return sync_directory(path)
    descriptor = open_descriptor(path, os.O_WRONLY if sys.platform == "win32" else os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _files(directory: Path) -> list[Path]:
    try:
        return sorted(path for path in directory.iterdir() if _NAME.fullmatch(path.name))
    except FileNotFoundError:
        return []


def _record(kind: int, index: int, data: bytes) -> bytes:
    record = _HEADER.pack(kind, index, len(data)) + data
    return record + crc32(record).to_bytes(_CRC_BYTES)


def _records(data: bytes) -> Iterator[tuple[int, int, bytes]]:
    """Yield the records of a file, up to the first one that is torn or damaged."""
    start = 0
    while start + _HEADER.size <= len(data):
        kind, index, size = _HEADER.unpack_from(data, start)
        end = start + _HEADER.size + size
        if data[end : end + _CRC_BYTES] != crc32(data[start:end]).to_bytes(_CRC_BYTES):
            return
        yield kind, index, data[start + _HEADER.size : end]
        start = end + _CRC_BYTES
