"""A leader's replication state and flow control for one follower.

::

                  rejected, or entries were lost
      PROBE ◀────────────────────────────────────── REPLICATE
      │ │ ▲     one message at a time until          ▲
      │ │ │     both logs are known to agree         │
      │ └─┼──────────────────────────────────────────┘
      │   │     the follower acknowledged: send entries without waiting, up to the limits
      ▼   │
    SNAPSHOT    the log no longer has what the follower needs: it gets a snapshot
"""

import enum
import math
from collections import deque
from dataclasses import dataclass

from oarlock.errors import invariant
from oarlock.raft.config import Config
from oarlock.raft.snapshot_transfer import SnapshotTransfer
from oarlock.raft.types import Index


class ProgressState(enum.Enum):
    """How a leader sends entries to a follower: one message at a time, pipelined, or after a snapshot."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


TRANSITIONS: dict[ProgressState, tuple[ProgressState, ...]] = {
    ProgressState.PROBE: (ProgressState.PROBE, ProgressState.REPLICATE, ProgressState.SNAPSHOT),
    ProgressState.REPLICATE: (ProgressState.PROBE, ProgressState.SNAPSHOT),
    ProgressState.SNAPSHOT: (ProgressState.REPLICATE,),
}
"""The allowed transitions between progress states. Only the `become_*` methods of `Progress` change the
state, and they enforce this table."""


@dataclass
class CatchUpTracker:
    """Decides whether a learner has caught up, by timing rounds of replication (dissertation 4.2.1).

    A round is the replication of all entries that the leader had when the round began. The learner has caught
    up when a round takes less than an election timeout. Promoting a learner that has caught up delays commits
    by at most one election timeout.
    """

    target: Index
    """The index that the learner must reach to finish the current round of replication."""
    began: float
    done: bool = False
    """Whether the previous round of replication took less than an election timeout."""

    def acknowledged(self, match_index: Index, last_index: Index, now: float, limit: float) -> None:
        """Start the next round if the learner has finished the current one.

        Args:
            match_index: what the learner has acknowledged.
            last_index: the end of the leader's log.
            limit: seconds that a round may take.
        """
        if match_index >= self.target:
            # A learner that has the whole log would finish the next round immediately.
            self.done = now - self.began < limit or match_index >= last_index
            self.target = last_index
            self.began = now

    def keeps_up(self, match_index: Index, now: float, limit: float) -> bool:
        """Whether the last round was fast enough, and the current round is not overdue."""
        return self.done and (match_index >= self.target or now - self.began < limit)


class Progress:
    """A leader's record of one follower: how far their logs match, and what is in flight.

    Invariant: `match_index` never decreases within a term, and `match_index < next_index`.
    """

    def __init__(self, next_index: Index, now: float) -> None:
        self.match_index: Index = 0
        """The follower's durable log matches the leader's up to this index."""
        self.next_index: Index = next_index
        """Index of the next entry to send, which is only a guess in state PROBE."""
        self.state = ProgressState.PROBE
        self.probe_sent = False
        """Whether a probe is in flight."""
        self.round = 0
        """The latest heartbeat round that the follower has acknowledged."""
        self.round_sent = 0
        self.round_resent = 0
        """The heartbeat round of the last retransmission. Rejections of earlier rounds are stale."""
        self.commit_sent: Index = 0
        self.entries_sent_at = -math.inf
        self.heard_at = now
        """When the follower last replied in this term."""
        self.active_at = now
        """When the follower last replied, or part of a message from it arrived: see `backlog`."""
        self.excused_until = -math.inf
        """Until when the follower's silence is explained by a pause: see `pauses`."""
        self.backlog_since = self.backlog_at = -math.inf
        """The first and the latest sign of the last backlog to or from the follower, for the status."""
        self.awaited_index: Index = 0
        """The last index that the follower's own clients are waiting for: see `send_policy`."""
        self.off_quorum = False
        """Whether the latest commit reached its quorum without this follower: see `send_policy`."""
        self.unwatched = False
        """Whether the follower's latest reply said that no client waits for changes: see `send_policy`."""
        self.leaving_until = math.inf
        """When the leader stops trying to notify a removed member of its removal."""
        self.catch_up = CatchUpTracker(next_index - 1, now)
        self.snapshot_transfer = SnapshotTransfer()
        self.inflight_bytes = 0
        self._inflight: deque[tuple[Index, int]] = deque()
        """Last index and size of each unacknowledged message."""

    @property
    def silent_since(self) -> float:
        """When the follower's silence began, not counting the part that is excused."""
        return max(self.active_at, self.excused_until)

    def acknowledged(self, match_index: Index) -> bool:
        """Record that the follower has stored everything up to `match_index`. Return whether it advanced."""
        advanced = match_index > self.match_index
        if advanced:
            self.match_index = match_index
            self.next_index = max(self.next_index, match_index + 1)
        return advanced

    def rejected(self, next_index: Index) -> None:
        """Lower `next_index` to retry with earlier entries, because the follower's log did not match."""
        self.next_index = max(next_index, self.match_index + 1)

    # ---- Flow control

    @property
    def inflight_messages(self) -> int:
        """Number of unacknowledged messages with entries."""
        return len(self._inflight)

    def may_send(self, config: Config) -> bool:
        """Whether flow control allows another message with entries."""
        if self.state is ProgressState.REPLICATE or self.snapshot_transfer.wants_entries:
            return (
                len(self._inflight) < config.inflight_messages_max
                and self.inflight_bytes < config.inflight_bytes_max
            )
        return self.state is ProgressState.PROBE and not self.probe_sent

    def sent(self, last_index: Index, size: int) -> None:
        """Record a message with `size` bytes of entries up to `last_index`."""
        if self.state is ProgressState.PROBE:
            self.probe_sent = True
            return
        self.next_index = last_index + 1
        self._inflight.append((last_index, size))
        self.inflight_bytes += size

    def release(self, index: Index) -> None:
        """Remove the messages up to `index` from the in-flight window."""
        inflight = self._inflight
        while inflight and inflight[0][0] <= index:
            self.inflight_bytes -= inflight.popleft()[1]

    def resend_from(self, next_index: Index) -> None:
        """Treat everything in flight as lost, and continue at `next_index`."""
        self.next_index = next_index
        self.round_resent = self.round_sent
        self._inflight.clear()
        self.inflight_bytes = 0

    # ---- Transitions

    def become_probe(self, next_index: Index) -> None:
        """Search for the point where the logs match, one message at a time, starting at `next_index`."""
        self.rejected(next_index)
        self._become(ProgressState.PROBE, self.next_index)

    def become_replicate(self) -> None:
        """Start pipelining entries after `match_index`."""
        self._become(ProgressState.REPLICATE, self.match_index + 1)

    def become_snapshot(self) -> None:
        """Wait for a snapshot, because the entries that the follower needs were compacted."""
        self._become(ProgressState.SNAPSHOT, self.next_index)

    def _become(self, state: ProgressState, next_index: Index) -> None:
        invariant(state in TRANSITIONS[self.state], f"no transition from {self.state.value} to {state.value}")
        self.state = state
        self.probe_sent = False
        self.snapshot_transfer.reset()
        self.resend_from(next_index)
