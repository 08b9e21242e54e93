"""Tracks what a member has on disk, and what is being written.

The core never waits for the disk. Several disk writes may be in flight, one per `Ready`, and a crash may lose
any of them. So the in-memory state (`Raft.term`, `Raft.voted_for` and the log) may be ahead of the durable
state, which this module tracks. Messages to peers only report state that is already durable: see `Raft.send`
and `Raft.send_after_stored`.

::

    first_index ─── stored_index │ ─────────────── │ _next_index ─── last_index
      durable                    │  being written  │   part of the next write
"""

import math
from collections import deque

import msgspec

from oarlock.raft.log import RaftLog
from oarlock.raft.types import Entry, HardState, Index, NodeId, Term


class _PendingWrite(msgspec.Struct, gc=False):
    """A write in progress, and what will be durable when it completes."""

    number: int
    """Number of the `Ready` that contains the write."""
    term: Term
    voted_for: NodeId
    last_index: Index
    """The last entry of the write that is still in the log, or 0 if there is none."""
    since: float
    restarts_log: bool


class Durability:
    """Tracks which term, vote and log entries are on disk, and which writes are in progress.

    When a write completes, this object also advances the log's `stored_index`.

    Args:
        log: the log as recovered from disk.
        hard_state: the hard state as recovered from disk.
        stall_timeout: seconds after which a pending write marks the disk as stalled.
    """

    def __init__(self, log: RaftLog, hard_state: HardState, stall_timeout: float) -> None:
        self.term: Term = hard_state.term
        self.voted_for: NodeId = hard_state.voted_for
        self._log = log
        self._stall_timeout = stall_timeout
        self.disk_full = False
        """Set by `Raft.set_disk_full`. While the disk is full, new entries could be neither stored nor
        applied, and would accumulate in memory."""
        self.intake_end: float = math.inf
        """With this commit index, a follower takes no more entries, because its driver lacks the memory."""
        self._handed_out = (self.term, self.voted_for)
        """Term and vote of the latest write."""
        self._next_index: Index = log.last_index + 1
        """The first entry that is not part of any write yet."""
        self._writes: deque[_PendingWrite] = deque()
        self._restart_due = False
        """Whether a snapshot has replaced the log since the latest write."""

    @property
    def restarting(self) -> bool:
        """Whether a snapshot has replaced the log, and the replacement is not durable yet."""
        return self._restart_due or any(write.restarts_log for write in self._writes)

    @property
    def has_unwritten_entries(self) -> bool:
        """Whether the log has entries that are not part of any write yet."""
        return self._log.last_index >= self._next_index

    def next_write(
        self, number: int, term: Term, voted_for: NodeId, now: float
    ) -> tuple[HardState | None, tuple[Entry, ...]]:
        """Return the hard state and entries that no write covers yet, for the Ready with this `number`.

        Returns:
            The hard state and the entries, or None and no entries if there is nothing to store.
        """
        log = self._log
        latest = (term, voted_for)
        if log.last_index < self._next_index and latest == self._handed_out and not self._restart_due:
            return None, ()
        entries = log.slice(self._next_index, log.last_index)
        last_index = log.last_index if entries else 0
        self._writes.append(_PendingWrite(number, term, voted_for, last_index, now, self._restart_due))
        self._restart_due = False
        self._handed_out = latest
        self._next_index = log.last_index + 1
        return HardState(term, voted_for, log.commit_index), entries

    def stored(self, number: int) -> None:
        """Record that the writes of all Readys up to and including `number` are durable."""
        while self._writes and self._writes[0].number <= number:
            done = self._writes.popleft()
            self.term, self.voted_for = done.term, done.voted_for
            self._log.stored_index = max(self._log.stored_index, done.last_index)

    def stalled(self, now: float) -> bool:
        """Whether the disk is full, or the oldest write has exceeded the stall timeout."""
        return self.disk_full or (bool(self._writes) and now - self._writes[0].since >= self._stall_timeout)

    def excuse(self, seconds: float, now: float) -> None:
        """Give the pending writes more time, because the thread that writes was paused with its process."""
        for write in self._writes:
            write.since = min(write.since + seconds, now)

    def truncated(self, index: Index) -> None:
        """Record that the log was truncated from `index` on.

        The completion of an in-flight write must not mark the truncated entries as durable, because a later
        write overwrites them. Even if identical entries are appended again, they only count as durable once
        they have been rewritten.
        """
        self._next_index = min(self._next_index, index)
        for write in self._writes:
            write.last_index = min(write.last_index, index - 1)

    def restarted(self) -> None:
        """Record that a snapshot replaced the log, including all entries that are being written."""
        self._next_index = self._log.first_index
        self._restart_due = True
        for write in self._writes:
            write.last_index = 0
