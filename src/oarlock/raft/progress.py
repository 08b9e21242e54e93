"""A leader's view of one follower, which limits what the leader sends to it.

::

                  refused, or entries were lost
      PROBE ◀────────────────────────────────────── REPLICATE
      │ │ ▲     one message at a time until          ▲
      │ │ │     both logs are known to agree         │
      │ └─┼──────────────────────────────────────────┘
      │   │     the follower acknowledged: send entries without waiting, up to the limits
      ▼   │
    SNAPSHOT    the log no longer has what the follower needs: it gets a snapshot, and early entries
"""

from __future__ import annotations

import enum
import math
from collections import deque
from dataclasses import dataclass

from oarlock.errors import invariant
from oarlock.raft.config import Config
from oarlock.raft.types import NOBODY, Index, NodeId, StoredSnapshot


class ProgressState(enum.Enum):
    """How a leader sends entries to a follower: one message at a time, continuously, or after a snapshot."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


TRANSITIONS: dict[ProgressState, tuple[ProgressState, ...]] = {
    ProgressState.PROBE: (ProgressState.PROBE, ProgressState.REPLICATE, ProgressState.SNAPSHOT),
    ProgressState.REPLICATE: (ProgressState.PROBE, ProgressState.SNAPSHOT),
    ProgressState.SNAPSHOT: (ProgressState.REPLICATE,),
}
"""The states that may follow each state. Only the `become_*` methods of `Progress` change the state, and they
enforce this table."""


@dataclass
class CatchUp:
    """Measures in rounds whether a learner keeps up with the log (dissertation 4.2.1).

    A round is the replication of all entries that the leader had when the round began. The learner has caught
    up when a round takes less than an election timeout: as a voter, it would then delay a commit no longer
    than that.
    """

    target: Index
    """Last index of the current round."""
    began: float
    done: bool = False
    """Whether the previous round was fast enough."""

    def acknowledged(self, match_index: Index, last_index: Index, now: float, limit: float) -> None:
        """Begin the next round if the learner has finished the current one.

        Args:
            match_index: what the learner has acknowledged.
            last_index: the end of the leader's log.
            limit: seconds that a round may take.
        """
        if match_index >= self.target:
            # A learner that has the whole log would finish the next round at once.
            self.done = now - self.began < limit or match_index >= last_index
            self.target = last_index
            self.began = now

    def keeps_up(self, match_index: Index, now: float, limit: float) -> bool:
        """Whether the last round was fast enough, and the current one still can be."""
        return self.done and (match_index >= self.target or now - self.began < limit)


class Progress:
    """A leader's record of one follower: how far its log agrees with the leader's, and what was sent to it.

    Invariant: `match_index` never decreases within a term, and `match_index < next_index`.
    """

    def __init__(self, next_index: Index, now: float) -> None:
        self.match_index: Index = 0
        """The follower's durable log equals the leader's up to this index."""
        self.next_index: Index = next_index
        """The next entry to send: a guess in the state PROBE, otherwise the one after the last that was
        sent."""
        self.state = ProgressState.PROBE
        self.probe_sent = False
        """Whether a probe has not been answered yet."""
        self.snapshot: StoredSnapshot | None = None
        """The snapshot offered to the follower in the state SNAPSHOT; None until there is a suitable one."""
        self.source: NodeId = NOBODY
        """The other follower that has this snapshot; `NOBODY`: the leader has it."""
        self.needs_leader = False
        """Whether the follower cannot fetch a snapshot from another follower."""
        self.waits_since = math.inf
        """Since when a responsive follower has been waiting for a snapshot."""
        self.hoped_at = -math.inf
        """When another member was last about to write a snapshot for the follower."""
        self.newest_snapshot: StoredSnapshot | None = None
        """The newest snapshot that the follower has itself, as far as the leader knows."""
        self.in_doubt = False
        """Whether the follower has said that its state may be wrong."""
        self.received = 0
        """Number of bytes of the snapshot that the follower has received."""
        self.early_after: Index = 0
        """In the state SNAPSHOT, the entries after this index are sent early: see `early_entries`."""
        self.early_index: Index = 0
        """The follower has said that it keeps the early entries up to this index."""
        self.early_round = 0
        """The leader's round when `early_index` last rose. Only an answer to a later round can lower it."""
        self.wants_early = False
        """Whether the follower has said that it would keep more early entries."""
        self.snapshot_bytes = 0
        """Size of the latest snapshot that was offered to the follower, also after it has installed it."""
        self.round = 0
        """The latest confirmation round that the follower repeated."""
        self.round_sent = 0
        """The latest confirmation round that was sent to the follower."""
        self.commit_sent: Index = 0
        """The latest commit index that was sent to the follower."""
        self.awaits: Index = 0
        """The last index that clients of the follower wait for: their own writes, and what their reads
        need."""
        self.spare = False
        """Whether the latest commit did not need the follower: see `Config.spare_interval`."""
        self.entries_sent_at = -math.inf
        """When entries were last sent to the follower."""
        self.heard_at = now
        """When the follower last answered in this term."""
        self.leaving_until = math.inf
        """When the leader stops trying to tell a removed member that it was removed."""
        self.catch_up = CatchUp(next_index - 1, now)
        self.inflight_bytes = 0
        """Size of the entries that the follower has not acknowledged yet."""
        self._inflight: deque[tuple[Index, int]] = deque()
        """Last index and size of each message that the follower has not acknowledged yet."""

    @property
    def inflight_messages(self) -> int:
        """Number of messages with entries that the follower has not acknowledged yet."""
        return len(self._inflight)

    def may_send(self, config: Config) -> bool:
        """Whether the follower may get more entries now."""
        if self.state is ProgressState.REPLICATE or self.wants_early:
            return (
                len(self._inflight) < config.inflight_messages_max
                and self.inflight_bytes < config.inflight_bytes_max
            )
        return self.state is ProgressState.PROBE and not self.probe_sent

    def sent(self, last_index: Index, size: int) -> None:
        """Record a message with entries up to `last_index`, of `size` bytes."""
        if self.state is ProgressState.PROBE:
            self.probe_sent = True
            return
        self.next_index = last_index + 1
        self._inflight.append((last_index, size))
        self.inflight_bytes += size

    def acknowledged(self, match_index: Index) -> bool:
        """Record that the follower has everything up to `match_index`. Return whether that is news."""
        self._arrived(match_index)
        news = match_index > self.match_index
        if news:
            self.match_index = match_index
            self.next_index = max(self.next_index, match_index + 1)
        return news

    def keeps_early(self, early_index: Index) -> None:
        """Record that the follower keeps the early entries up to `early_index`, and wants more."""
        self._arrived(early_index)
        self.wants_early = True
        self.early_index = max(self.early_index, early_index)
        self.next_index = max(self.next_index, early_index + 1)

    def pause_early(self, early_index: Index, base_index: Index) -> None:
        """Send no early entries until the follower wants those after `early_index`.

        If the leader's log begins after that, at `base_index`, the early entries begin again there.
        """
        if early_index < base_index:
            early_index = self.early_after = base_index
        self.wants_early = False
        self.early_index = early_index
        self.next_index = early_index + 1
        self._inflight.clear()
        self.inflight_bytes = 0

    def continues_after(self, base_index: Index) -> Index:
        """Return the index after which the follower can get all entries, given the leader's `base_index`."""
        return self.early_after if self.early_index >= base_index else base_index

    def _arrived(self, index: Index) -> None:
        inflight = self._inflight
        while inflight and inflight[0][0] <= index:
            self.inflight_bytes -= inflight.popleft()[1]

    def become_probe(self, next_index: Index) -> None:
        """Find out where both logs agree: send one message at a time, beginning at `next_index`."""
        self._become(ProgressState.PROBE, max(next_index, self.match_index + 1))

    def become_replicate(self) -> None:
        """Send entries without waiting for answers, because both logs agree up to `match_index`."""
        self._become(ProgressState.REPLICATE, self.match_index + 1)

    def become_snapshot(self) -> None:
        """Send a snapshot first, because the log no longer has what the follower needs."""
        self._become(ProgressState.SNAPSHOT, self.next_index)

    def offer(self, snapshot: StoredSnapshot | None, source: NodeId = NOBODY) -> None:
        """Offer this snapshot from now on, or none until there is a suitable one."""
        self.snapshot = snapshot
        self.source = source
        if snapshot is not None:
            self.snapshot_bytes = snapshot.size
        self.received = 0

    def _become(self, state: ProgressState, next_index: Index) -> None:
        invariant(state in TRANSITIONS[self.state], f"no transition from {self.state.value} to {state.value}")
        self.state = state
        self.next_index = next_index
        self.probe_sent = False
        self.offer(None)
        self.needs_leader = False
        self.waits_since = math.inf
        self.hoped_at = -math.inf
        self.early_after = self.early_index = 0
        self.wants_early = False
        self._inflight.clear()
        self.inflight_bytes = 0
