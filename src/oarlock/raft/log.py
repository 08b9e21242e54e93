"""A member's in-memory log, with its durable and committed indexes.

::

    … base_index │ first_index ───────── commit_index ──────── stored_index ──────────── last_index
      removed    │  committed: never changes  │  durable on this member  │  being written │

`stored_index` may also be lower than `commit_index`, if a quorum of other members stored an entry first.
Compacted entries were applied. A follower that still needs compacted entries gets a snapshot (dissertation
5.1).
"""

from array import array
from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate

from oarlock.errors import DataLost, LogForked, StorageError, invariant
from oarlock.raft.types import CompactedPrefix, Entry, Index, Term

BATCH_ENTRIES_MAX = 16384
"""Maximum number of entries in a batch, which bounds the time to build and decode a batch of tiny entries."""


class RaftLog:
    """The log of one member: its entries in memory, and how far they are durable and committed.

    The first entry in memory follows the *base*: the last entry that was compacted.

    Invariants: indexes are consecutive; terms never decrease; `commit_index` and `stored_index` are at most
    `last_index`; committed entries are never truncated; only entries that are both committed and stored are
    removed by compaction.
    """

    def __init__(
        self,
        entries: Sequence[Entry],
        commit_index: Index,
        base: CompactedPrefix | None = None,
        applied_index: Index = 0,
    ) -> None:
        base = CompactedPrefix() if base is None else base
        self._entries: list[Entry] = list(entries)
        term = base.term
        for expected, entry in enumerate(self._entries, start=base.index + 1):
            if entry.index != expected or entry.term < term:
                raise StorageError(
                    f"the stored log is inconsistent: entry {entry.index} of term {entry.term} "
                    f"follows entry {expected - 1} of term {term}"
                )
            term = entry.term
        self.base_index: Index = base.index
        self.base_term: Term = base.term
        self.last_index: Index = base.index + len(self._entries)
        """Index of the last entry."""
        if commit_index > self.last_index:
            raise DataLost(
                f"the stored log ends at index {self.last_index}, but index {commit_index} was committed: "
                "entries were lost"
            )
        self.stored_index: Index = self.last_index
        self.commit_index: Index = max(commit_index, base.index)
        self.next_to_apply: Index = applied_index + 1
        """Index of the next entry for the state machine."""
        self._totals = array("q", [0])
        """Prefix sums of the entry sizes, with one element for the base and one for each entry in memory."""
        self._add_sizes(self._entries)

    @property
    def first_index(self) -> Index:
        """Index of the first entry in memory, or of the next entry if the log is empty."""
        return self.base_index + 1

    @property
    def bytes(self) -> int:
        """Total payload size of the entries in memory."""
        return self._totals[-1] - self._totals[0]

    @property
    def last_term(self) -> Term:
        """Term of the last entry."""
        return self._entries[-1].term if self._entries else self.base_term

    def term_at(self, index: Index) -> Term | None:
        """Return the term of the entry at `index`, or None if it is beyond the log or was compacted."""
        position = index - self.base_index - 1
        if 0 <= position < len(self._entries):
            return self._entries[position].term
        return self.base_term if position == -1 else None

    def shared_with(self, index: Index, term: Term) -> Index:
        """Return up to which index this log is known to equal any log with the given entry, or 0.

        A log that ends earlier in the same term is a prefix, because one leader has written both entries.
        """
        index = min(index, self.last_index)
        return index if self.term_at(index) == term else 0

    def entry(self, index: Index) -> Entry:
        """Return the entry at `index`, which has to be in memory."""
        invariant(self.base_index < index <= self.last_index, f"index {index} is outside the log")
        return self._entries[index - self.base_index - 1]

    def slice(self, low: Index, high: Index) -> tuple[Entry, ...]:
        """Return the entries from `low` to `high` inclusive, or no entries if `high` < `low`."""
        if high < low:
            return ()
        invariant(low > self.base_index, "the entries are not in the log any more")
        return tuple(self._entries[low - self.base_index - 1 : high - self.base_index])

    def batch_end(self, low: Index, high: Index, bytes_max: int) -> tuple[Index, int]:
        """Return the last index and the size of a batch of entries from `low` to at most `high`.

        The total size is at most `bytes_max`, unless the first entry alone exceeds that limit.
        """
        invariant(low > self.base_index, "the entries are not in the log any more")
        totals, begin = self._totals, low - self.base_index - 1
        end = min(high - self.base_index, begin + BATCH_ENTRIES_MAX, len(totals) - 1)
        if end <= begin:
            return low - 1, 0
        if totals[end] - totals[begin] > bytes_max:
            end = max(bisect_right(totals, totals[begin] + bytes_max, begin, end) - 1, begin + 1)
        return self.base_index + end, totals[end] - totals[begin]

    @property
    def has_committed(self) -> bool:
        """Whether `take_committed` would return entries."""
        return self.last_to_apply() >= self.next_to_apply

    def last_to_apply(self) -> Index:
        """Return the index of the last entry that may be applied: it is committed, and durable here.

        A state machine is therefore never ahead of its own log.
        """
        return min(self.commit_index, self.stored_index)

    def take_committed(self, limit: Index) -> tuple[Entry, ...]:
        """Return the next entries for the state machine, up to index `limit`, in order and exactly once."""
        committed = self.slice(self.next_to_apply, min(self.last_to_apply(), limit))
        self.next_to_apply += len(committed)
        return committed

    def ends_with(self, index: Index, term: Term) -> bool:
        """Whether the last entry has this index and term."""
        return index == self.last_index and term == self.last_term

    def up_to_date(self, last_index: Index, last_term: Term) -> bool:
        """Whether a log that ends with this entry is at least as up-to-date as this log (3.6.1)."""
        return (last_term, last_index) >= (self.last_term, self.last_index)

    def check_committed(self, index: Index, term: Term) -> None:
        """Raise `LogForked` if a leader's entry contradicts an entry that is committed here (3.6.1)."""
        if index <= self.commit_index:
            own = self.term_at(index)
            if term > self.base_term if own is None else term != own:
                raise LogForked(
                    f"index {index} is committed, but the leader has another entry there, of term {term}"
                )

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries that directly follow the last one."""
        if not entries:
            return
        invariant(entries[0].index == self.last_index + 1, "entries are appended without a gap")
        invariant(entries[0].term >= self.last_term, "terms never decrease along the log")
        self._entries.extend(entries)
        self.last_index += len(entries)
        self._add_sizes(entries)

    def _add_sizes(self, entries: Sequence[Entry]) -> None:
        self._totals.extend(accumulate([len(entry.data) for entry in entries], initial=self._totals.pop()))

    def truncate(self, index: Index) -> None:
        """Remove the entry at `index` and all that follow, because they conflict with the leader's (3.5)."""
        invariant(index > self.commit_index, f"index {index} is committed and must not be truncated")
        del self._totals[index - self.base_index :]
        self.last_index = min(self.last_index, index - 1)
        del self._entries[index - self.base_index - 1 :]
        self.stored_index = min(self.stored_index, index - 1)

    def compact(self, index: Index) -> None:
        """Remove the entries up to `index` from memory, making `index` the new base."""
        if index <= self.base_index:
            return
        invariant(index <= min(self.commit_index, self.stored_index), f"index {index} is still needed")
        term = self.entry(index).term
        del self._totals[: index - self.base_index]
        del self._entries[: index - self.base_index]
        self.base_index, self.base_term = index, term

    def restart(self, base: CompactedPrefix) -> None:
        """Remove all entries, because a snapshot replaces them (5.1).

        The log resumes with the entry after `base`.
        """
        invariant(base.index > self.commit_index, "a snapshot that replaces the log is ahead of it")
        self._entries.clear()
        self.base_index, self.base_term = base.index, base.term
        self.commit_index = self.stored_index = self.last_index = base.index
        self.next_to_apply = base.index + 1
        self._totals = array("q", [0])

    def surplus(self, limit: Index, entries_kept: int, bytes_kept: int) -> Index:
        """Return the index to compact to (at most `limit`) to meet the log's count and size limits."""
        index = max(min(limit, self.last_index - entries_kept), self.base_index)
        size = self.bytes - self.bytes_between(self.first_index, index)
        while size > bytes_kept and index < min(limit, self.last_index):
            index += 1
            size -= len(self.entry(index).data)
        return index

    def first_conflict(self, entries: Sequence[Entry]) -> tuple[int, bool]:
        """Find the first of `entries` that this log lacks.

        The logs must match up to the entry that precedes `entries`.

        Returns:
            A pair: the position of the first entry that this log lacks (`len(entries)` if it has them all),
                and whether this log has a conflicting entry at that index.
        """
        last = self.last_index
        if entries and entries[0].index == last + 1:
            return 0, False
        for position, entry in enumerate(entries):
            if entry.index > last:
                return position, False
            if self.entry(entry.index).term != entry.term:
                return position, True
            self._check_equal(entry)
        return len(entries), False

    def _check_equal(self, entry: Entry) -> None:
        """Raise `LogForked` if this log has different content at the same index and term.

        Two different entries with the same index and term mean that the term had two leaders, which is only
        possible if voters ran on stale data directories.
        """
        # Initial members may know each other by different addresses, so their first entries may differ.
        if entry.index > 1 and self.entry(entry.index) != entry:
            raise LogForked(
                f"the leader has another entry at index {entry.index}, of the same term", same_term=True
            )

    def agreement_hint(self, index: Index, term: Term) -> tuple[Index, Term]:
        """Return the last index at which this log may match a peer's log, and the local term at that index.

        The peer's log has an entry of `term` at `index`. Terms never decrease along a log, so the peer's
        entries up to `index` all have a term of at most `term`. The hint therefore skips whole terms instead
        of single entries (dissertation 3.5).
        """
        index = min(index, self.last_index)
        while index > self.base_index and self.entry(index).term > term:
            index -= 1
        return index, self.term_at(index) or 0

    def bytes_between(self, low: Index, high: Index) -> int:
        """Return the size of the entries from `low` to `high` inclusive that are in memory."""
        begin = max(low - self.base_index - 1, 0)
        end = min(high, self.last_index) - self.base_index
        return self._totals[end] - self._totals[begin] if begin < end else 0
