"""Decides when a follower may delay committed entries, to apply them in larger batches.

A follower is *unwatched* if none of its clients is waiting for a change. While more entries are about to be
committed, an unwatched follower applies entries once per `Config.unwatched_interval`. Its replies also tell
the leader that it is unwatched: see `send_policy`. Safety does not depend on this module.
"""

import math
from typing import TYPE_CHECKING

from oarlock.raft.roles import Role
from oarlock.raft.send_policy import UNWATCHED_ENTRIES_MAX
from oarlock.raft.types import Entry

if TYPE_CHECKING:
    from oarlock.raft.raft import Raft

_ENTRIES_MAX = 2048
"""Maximum number of entries that are applied in one step. That many small commands take about 30 ms."""


class ApplyPolicy:
    """Passes one member's committed entries to the driver, immediately or in batches."""

    def __init__(self) -> None:
        self.unwatched = False
        """Set by the driver while no client of this member waits for a command, a read or a watch event."""
        self._due = -math.inf

    def delays(self, raft: Raft) -> bool:
        """Whether there are committed entries that should wait for the next ones."""
        log = raft.log
        return (
            self.unwatched
            and raft.role is Role.FOLLOWER
            and raft.now < self._due
            and log.has_committed
            and log.commit_index < log.last_index
            and log.commit_index - raft.applied_index < UNWATCHED_ENTRIES_MAX
        )

    def deadline(self, raft: Raft) -> float:
        """Return when the delayed entries must be applied, or infinity if there are none."""
        return self._due if self.delays(raft) else math.inf

    def take_committed(self, raft: Raft) -> tuple[tuple[Entry, ...], int]:
        """Return the entries to apply now, and their size."""
        log = raft.log
        first = log.next_to_apply
        last = min(log.last_to_apply(), first + _ENTRIES_MAX - 1)
        if last < first or self.delays(raft):
            return (), 0
        limit, size = log.batch_end(first, last, raft.config.committed_bytes_max)
        if limit == log.last_to_apply():  # The rest of a large backlog must not wait for another interval.
            self._due = raft.now + raft.config.unwatched_interval
        return log.take_committed(limit), size
