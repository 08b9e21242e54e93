"""Decides which AppendEntries a leader may delay, to save messages and writes under load.

- A new commit index can wait to be piggybacked on the next entries (`Config.commit_delay`).
- A follower that was not needed for the latest commit (an *off-quorum* follower) can get several batches of
  entries in one message (`Config.spare_interval`). While batches keep committing, an unwatched
  follower has a longer interval (`Config.unwatched_interval`).

Messages to a follower are never delayed while clients of that follower are waiting for a result. Safety does
not depend on this module.
"""

import math
from typing import TYPE_CHECKING

from oarlock.raft.progress import Progress, ProgressState

if TYPE_CHECKING:
    from oarlock.raft.leader_state import LeaderState
    from oarlock.raft.raft import Raft

LARGE_COMMIT = 200
"""If the commit index advances by this many entries, the leader sends it immediately. Followers then apply
the entries in parallel with the leader, so that their next acknowledgement is not delayed."""
LARGE_COMMIT_BYTES = 16 << 10
"""The same holds for entries of this total size, because records take longer to apply than small commands."""
UNWATCHED_ENTRIES_MAX = 1000
"""This many entries do not wait for `Config.unwatched_interval`, because merging more would save little."""


class SendPolicy:
    """One leader's delayed sends. `leader.flush` checks the policy for each follower."""

    def __init__(self) -> None:
        self.deadline = math.inf
        """When the earliest delayed message is due."""
        self.committed_at = -math.inf
        """When the commit index last advanced."""
        self._commit_due = math.inf
        self._commit_delayed = False
        """Whether the current flush has delayed a commit index."""
        self._entries_due = math.inf
        """The time at which the entries delayed by the current flush must be sent."""

    def delays_entries(self, raft: Raft, leading: LeaderState, progress: Progress) -> bool:
        """Whether to delay new entries for a follower.

        Entries are only delayed if the follower was not needed for the latest commit, and has no waiting
        clients.
        """
        if not progress.off_quorum or progress.next_index > raft.log.last_index:
            return False
        config, sent_at = raft.config, progress.entries_sent_at
        due = sent_at + config.spare_interval
        if progress.unwatched and raft.log.last_index - progress.next_index < UNWATCHED_ENTRIES_MAX:
            # If commits stall, the quorum may need this follower.
            due = max(
                due, min(sent_at + config.unwatched_interval, self.committed_at + config.spare_interval)
            )
        delays = (
            raft.now < due
            and progress.state is ProgressState.REPLICATE
            and progress.commit_sent >= progress.awaited_index
            and progress.round_sent == leading.round
            and leading.transfer is None
            and not leading.reconfiguring
        )
        if delays:
            self._entries_due = min(self._entries_due, due)
        return delays

    def delays_commit(self, raft: Raft, progress: Progress) -> bool:
        """Whether to delay a new commit index for a follower, to piggyback it on the next entries."""
        if progress.state is not ProgressState.REPLICATE:
            return True  # the next probe carries it
        delays = (
            raft.config.commit_delay > 0
            and raft.now < self._commit_due
            and raft.log.commit_index - progress.commit_sent < LARGE_COMMIT
            and progress.commit_sent >= progress.awaited_index
            and raft.log.bytes_between(progress.commit_sent + 1, raft.log.commit_index) < LARGE_COMMIT_BYTES
        )
        self._commit_delayed |= delays
        return delays

    def flushed(self, raft: Raft) -> None:
        """Set `deadline` to the time at which the earliest delayed message is due."""
        if not self._commit_delayed:
            self._commit_due = math.inf
        elif self._commit_due == math.inf:
            self._commit_due = raft.now + raft.config.commit_delay
        self.deadline = min(self._commit_due, self._entries_due)
        self._commit_delayed, self._entries_due = False, math.inf
