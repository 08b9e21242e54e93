"""`LogTail`: the entries that a member has applied, with their results, until the store has them.

The core keeps too few entries for a whole interval, and reading them from the disk would cost far more than
keeping them. The tail is only in memory, so no store can make it fill a disk.
"""

import math
import time
from collections import deque

from oarlock.library.backup.pieces import Piece, Writer
from oarlock.library.versions.logged_calls import call_in
from oarlock.machine.built_in.tenure import runs_application
from oarlock.machine.fingerprints import SUM_BYTES
from oarlock.node.history import landmark_of
from oarlock.raft.log import RaftLog
from oarlock.raft.types import COMMAND, Entry
from oarlock.runtime.proposals import TAG_BYTES

BYTES_MAX = 128 << 20
"""Beyond this size, the oldest entries are dropped, and a backup has to take their place."""
PIECE_BYTES = 16 << 20
"""A piece ends with the batch that reaches this size, so that it is one short request."""
_ENTRY_BYTES, _BATCH_BYTES = 150, 250
"""Approximate memory overhead."""

type _Batch = tuple[Entry, tuple[Entry, ...], bytes, float, int]
"""The entry before some entries, those, their results, when they were applied, and their size."""


class LogTail:
    """Collects what one member applies. A snapshot or an overflow leaves a hole in it.

    Attributes:
        last: The index of the last entry.
        skipped: The last index that a snapshot has replaced, together with what its command did.
        size: The approximate bytes in memory.
    """

    def __init__(self, log: RaftLog) -> None:
        self._log = log
        self._batches: deque[_Batch] = deque()
        self.last = self.skipped = self.size = 0

    def add(self, first: int, results: bytes) -> None:
        """Note that the entries from an index on were applied just now."""
        log, last = self._log, first + len(results) // SUM_BYTES - 1
        if first == self.last + 1 > log.base_index and self._batches:
            previous = self._batches[-1][1][-1]
        else:
            start = self._resume(first)
            if start > last:
                return
            results = bytes(SUM_BYTES * max(first - start, 0)) + results[SUM_BYTES * max(start - first, 0) :]
            first, previous = start, log.entry(start - 1)
            if first > self.last + 1:
                self.skipped = first - 1
        size = log.bytes_between(first, last) + _ENTRY_BYTES * (last + 1 - first) + _BATCH_BYTES
        self._batches.append((previous, log.slice(first, last), results, time.time(), size))
        self.last = last
        self.size += size
        while self.size > BYTES_MAX and len(self._batches) > 1:
            self.size -= self._batches.popleft()[-1]

    def _resume(self, first: int) -> int:
        """Return with which index the tail goes on. The log has the entry before that.

        It includes what precedes a snapshot without being a command of the application, such as the entries
        of an election after the last piece. Otherwise, each restart would leave a hole.
        """
        lowest = max(self._log.base_index + 2, self.last + 1)
        start = max(first, lowest)
        while start > lowest and not _is_from_application(self._log.entry(start - 1)):
            start -= 1
        return start

    def drop(self, index: int) -> None:
        """Forget the batches that end before an index."""
        while len(self._batches) > 1 and self._batches[0][1][-1].index < index:
            self.size -= self._batches.popleft()[-1]

    def entry(self, index: int) -> Entry | None:
        for previous, entries, *_ in self._batches:
            if previous.index <= index <= entries[-1].index:
                return (previous, *entries)[index - previous.index]
        return None

    def has_all_after(self, index: int) -> bool:
        return self.skipped <= index and not (self._batches and self._batches[0][0].index > index)

    def piece_after(self, index: int, history: int, writer: Writer) -> Piece | None:
        """Return the first consecutive entries after an index, which may begin later; None if it has none."""
        before: Entry | None = None
        taken: list[Entry] = []
        sums, offsets, total = bytearray(), dict[int, tuple[int, float]](), 0
        for previous, entries, results, date, size in self._batches:
            if (last := entries[-1]).index <= index:
                continue
            if before is None:
                count = max(index - previous.index, 0)
                before = entries[count - 1] if count else previous
                entries, results = entries[count:], results[SUM_BYTES * count :]
            elif previous.index != taken[-1].index or total >= PIECE_BYTES:
                break
            taken += entries
            sums += results
            total += size
            # The clocks keep their distance within a term, and an entry can only be applied late.
            known = offsets.get(last.term, (0, math.inf))[1]
            offsets[last.term] = last.index, min(known, date - last.time / 1000)
        if before is None:
            return None
        results = bytes(sums) if writer.sources or not writer.engine else b""
        return Piece(history, landmark_of(before), before.time, taken, results, [*offsets.values()], writer)


def _is_from_application(entry: Entry) -> bool:
    if entry.kind is not COMMAND:
        return False
    call = call_in(entry.data[TAG_BYTES:])
    return call is None or runs_application(call.name)
