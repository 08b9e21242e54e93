"""Selects the log entries that stay in memory when a member starts and reads its log.

The cache keeps all unapplied entries, plus some earlier ones for slightly lagging followers. Memory use at
startup therefore does not depend on the length of the log.
"""

from collections.abc import Sequence

from oarlock.raft.types import CONFIGURATION, CompactedPrefix, Entry, Index, SkippedEntries

ENTRIES_KEPT = 10_000
"""Maximum number of applied entries that are kept, as in a running member."""
BYTES_KEPT = 8 << 20
"""Maximum total size of the applied entries that are kept."""


class EntryCache:
    """Keeps the tail of a log while it is being read, and evicts earlier entries to save memory.

    Args:
        unneeded: index of the last entry that is not needed, because the state machine or a snapshot
            includes it. Later entries are always kept.
        count: how many of the log's last entries are kept even if they are not needed.
        covered: index of the newest snapshot. `left_out` reports the size of the evicted entries that the
            snapshot does not cover.
    """

    def __init__(self, unneeded: Index = 0, count: int = ENTRIES_KEPT, covered: Index = 0) -> None:
        self.entries: list[Entry] = []
        self._unneeded = unneeded
        self._count = count
        self._covered = covered
        self._before = CompactedPrefix()
        """The last evicted entry."""
        self._configurations: list[Entry] = []
        """The evicted configuration entries."""
        self._bytes = 0
        """Size of the evicted entries that no snapshot covers."""
        self._new_bytes = 0
        """Bytes added since the last eviction."""

    def begin(self, base: CompactedPrefix) -> None:
        """Clear the cache: the log starts after `base`."""
        self.entries.clear()
        self._configurations.clear()
        self._bytes = 0
        self._before = base

    def add(self, entries: Sequence[Entry], size: int, committed: Index) -> None:
        """Add entries, truncating any existing ones from their first index on.

        Args:
            size: approximate size of the entries.
            committed: the commit index. Uncommitted entries may still be replaced, and are kept.
        """
        del self.entries[entries[0].index - self._before.index - 1 :]
        self.entries += entries
        self._new_bytes += size
        if self._new_bytes >= BYTES_KEPT:
            self.evict(committed)

    def evict(self, committed: Index) -> None:
        """Evict unneeded entries, except the last one, whose term may still be needed."""
        self._new_bytes = 0
        droppable = min(self._unneeded, committed) - self._before.index - 1
        begin = len(self.entries)
        left = BYTES_KEPT
        while begin > max(len(self.entries) - self._count, 0):
            left -= len(self.entries[begin - 1].data)
            if left < 0:
                break
            begin -= 1
        begin = min(begin, droppable)
        if begin > 0:
            last = self.entries[begin - 1]
            self._configurations += [entry for entry in self.entries[:begin] if entry.kind is CONFIGURATION]
            uncovered = self.entries[max(self._covered - self._before.index, 0) : begin]
            self._bytes += sum([len(entry.data) for entry in uncovered])
            self._before = CompactedPrefix(last.index, last.term)
            del self.entries[:begin]

    def left_out(self, base: CompactedPrefix) -> SkippedEntries | None:
        """Describe the entries that were evicted from the cache; None if there are none."""
        if self._before.index <= base.index:
            return None
        return SkippedEntries(self._before, tuple(self._configurations), self._bytes)
