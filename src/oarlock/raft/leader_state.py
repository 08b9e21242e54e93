"""The state that only a leader has, from its election until it stops leading."""

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from oarlock.errors import InvariantViolated
from oarlock.raft.messages import Propose
from oarlock.raft.progress import Progress
from oarlock.raft.send_policy import SendPolicy
from oarlock.raft.types import Index, Milliseconds, NodeId

if TYPE_CHECKING:
    from oarlock.raft.raft import Raft


_ROUNDS_MAX = 1024
"""Number of unconfirmed rounds that are remembered. A leader without followers never gets a confirmation."""


@dataclass
class Transfer:
    """A leadership transfer in progress (dissertation 3.10)."""

    target: NodeId
    deadline: float
    """When the transfer is cancelled."""
    disk_stalled: bool
    """Whether the leader hands over because its disk hangs. Then it steps down even if the transfer fails."""
    timeout_now_sent: bool = False
    """Whether the target was told to stand for election since the last heartbeat."""
    held: deque[Propose] = field(default_factory=deque)
    """Forwarded commands that wait for the end of the transfer. They are appended if it fails, and refused
    otherwise."""
    held_bytes: int = 0


class LeaderState:
    """A leader's knowledge about its followers, and its unfinished work.

    `oarlock.raft.leader.start` creates it. The modules that do a part of a leader's work use it directly.
    """

    def __init__(
        self, progress: dict[NodeId, Progress], first_index: Index, now: float, heartbeat_due: float
    ) -> None:
        self.progress = progress
        """All other members, in the order of their IDs. Removed members stay until they have been told."""
        self.first_index = first_index
        """Index of the no-op entry that began this term. Reads and membership changes wait until it is
        committed (6.4, 4.1)."""
        self.heartbeat_due = heartbeat_due
        self.send_policy = SendPolicy()
        self.round = 1
        """The latest confirmation round."""
        self.round_flushed = 0
        """The latest round that was sent. While it is below `round`, more reads may join that round."""
        self.rounds_begun: deque[tuple[int, float]] = deque(((1, now),), maxlen=_ROUNDS_MAX)
        """Rounds that no quorum has confirmed yet, and when each began. The oldest ones may be missing."""
        self.lease_from = -math.inf
        """When the latest confirmed round began. Since then, a quorum refuses other candidates."""
        self.lease_given_up = False
        """Whether this leader asked another member to stand for election in this term. That member may be
        elected at any time, so there are no more leases."""
        self.reads: deque[tuple[int, int, NodeId, Index]] = deque()
        """Reads to confirm: the round, the context, the member that asked, and the commit index at that
        time."""
        self.reads_before_first_commit: list[tuple[int, NodeId]] = []
        """Reads that wait until `first_index` is committed: the context, and the member that asked."""
        self.uncommitted_bytes = 0
        self.reconfiguring = True
        """Whether a membership change is unfinished, or a removed member has not been told yet."""
        self.transfer: Transfer | None = None
        self.preferred_at = now
        """When this leader was elected, or last tried to hand over to a member with a higher priority."""
        self.permits: dict[NodeId, float] = {}
        """Members that may write a snapshot, and when each permit expires."""

    @property
    def deadline(self) -> float:
        """When the leader has to do something next."""
        return min(self.work_due, self.send_policy.deadline)

    @property
    def work_due(self) -> float:
        """When `leader.timeout` has work next."""
        if self.transfer is None:
            return self.heartbeat_due
        return min(self.heartbeat_due, self.transfer.deadline)

    def awaited_by(self, peer: NodeId, index: Index) -> None:
        """Let a follower know at once that `index` is committed, because its clients wait for that."""
        if peer in self.progress:
            self.progress[peer].awaited_index = max(self.progress[peer].awaited_index, index)

    def new_round(self, now: float) -> None:
        """Begin a confirmation round, which the next messages to the followers will carry."""
        self.round += 1
        self.rounds_begun.append((self.round, now))


def leading_of(raft: Raft) -> LeaderState:
    """Return the leader's state of a member that leads."""
    if raft.leading is None:
        raise InvariantViolated("only a leader does this")
    return raft.leading


def responsive(raft: Raft, progress: Progress) -> bool:
    """Whether a follower has replied within the last election timeout."""
    return raft.now - progress.heard_at < raft.config.election_timeout


def stamp(raft: Raft) -> Milliseconds:
    """Return the time on the cluster's clock for entries that the leader appends now."""
    if raft.now - raft.clock.led_at >= raft.config.election_timeout:
        raft.clock.resume(raft.now)  # this process was paused, and the cluster had no leader in the meantime
    return raft.clock.read(raft.now)
