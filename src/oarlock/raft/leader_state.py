"""The state that only a leader has, from its election until it steps down."""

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
"""Maximum number of unacknowledged heartbeat rounds to track, which bounds memory if no follower replies."""


@dataclass
class LeadershipTransfer:
    """A leadership transfer in progress (dissertation 3.10)."""

    target: NodeId
    deadline: float
    """The time at which the transfer times out."""
    disk_stalled: bool
    """Whether a stalled disk caused the transfer. A leader with a stalled disk steps down even if the
    transfer fails."""
    draining: bool = False
    """Whether slow commits caused the transfer, and it is still waiting for the backlog to be committed."""
    timeout_now_sent: bool = False
    """Whether TimeoutNow was sent since the last heartbeat."""
    held: deque[Propose] = field(default_factory=deque)
    """Commands forwarded during the transfer.

    The commands are appended if the transfer is aborted, and rejected otherwise.
    """
    held_bytes: int = 0


class LeaderState:
    """A leader's volatile state: the progress of its followers, and its pending work.

    `oarlock.raft.leader.start` creates this object, and the leader's modules access it directly.
    """

    def __init__(
        self, progress: dict[NodeId, Progress], first_index: Index, now: float, heartbeat_due: float
    ) -> None:
        self.progress = progress
        """The progress of all other members, sorted by ID. Removed members are tracked until they have
        learned of their removal."""
        self.first_index = first_index
        """Index of the no-op entry that opens this term. Reads and membership changes wait until the no-op
        entry is committed (6.4, 4.1)."""
        self.heartbeat_due = heartbeat_due
        self.send_policy = SendPolicy()
        self.round = 0
        """The latest confirmation round."""
        self.round_flushed = 0
        """The number of the latest heartbeat round that was sent to confirm leadership. A new read must wait
        until a quorum acknowledges a later heartbeat round."""
        self.rounds_begun: deque[tuple[int, float]] = deque(maxlen=_ROUNDS_MAX)
        """Heartbeat rounds that no quorum has acknowledged yet, as (number, start time). The oldest rounds
        are dropped if there are too many."""
        self.lease_from = -math.inf
        """Start of the read lease: the send time of the latest heartbeat round acknowledged by a quorum."""
        self.lease_given_up = False
        """Whether TimeoutNow was sent in this term. After TimeoutNow, the target of the transfer may be
        elected at any time, so the leader stops using read leases."""
        self.reads: deque[tuple[int, int, NodeId, Index]] = deque()
        """Reads awaiting confirmation, as (round, context, requester, commit index on arrival)."""
        self.reads_before_first_commit: list[tuple[int, NodeId]] = []
        """Reads that wait until `first_index` is committed, as (context, requester)."""
        self.uncommitted_bytes = 0
        self.reconfiguring = True
        """Whether a membership change is unfinished, or a removed member has not been notified yet."""
        self.transfer: LeadershipTransfer | None = None
        self.preferred_at = now
        """When this leader was elected, or last tried a transfer to a member with a higher priority."""
        self.permits: dict[NodeId, float] = {}
        """The members that the leader has permitted to write a snapshot, and when each permit expires."""
        self.awaits_paused_quorum = False
        """Whether this member only remains the leader because a pause excuses its followers' silence."""
        self.clock_index: Index = 0
        """The last entry that this leader appended only for its timestamp."""
        self.idle_since: Milliseconds = 0
        """The timestamp of the last entry before `clock_index` that had another purpose."""

    @property
    def deadline(self) -> float:
        """When the leader next has periodic work or a delayed message to send."""
        return min(self.work_due, self.send_policy.deadline)

    @property
    def work_due(self) -> float:
        """When the next heartbeat is due, or the transfer times out."""
        if self.transfer is None:
            return self.heartbeat_due
        return min(self.heartbeat_due, self.transfer.deadline)

    def awaited_by(self, peer: NodeId, index: Index) -> None:
        """Record that a follower's clients wait for `index`, so that the follower is notified on commit."""
        if peer in self.progress:
            self.progress[peer].awaited_index = max(self.progress[peer].awaited_index, index)

    def queue_heartbeats(self, now: float) -> None:
        """Make the next `leader.flush` send every follower an AppendEntries, with or without entries.

        Each such round of heartbeats has a number, so that the replies can confirm leadership for reads.
        """
        self.round += 1
        self.rounds_begun.append((self.round, now))


def leading_of(raft: Raft) -> LeaderState:
    """Return the `LeaderState` of a member that is known to be the leader."""
    if raft.leading is None:
        raise InvariantViolated("only a leader does this")
    return raft.leading


def responsive(raft: Raft, progress: Progress) -> bool:
    """Whether a follower has replied within the last election timeout."""
    return raft.now - progress.heard_at < raft.config.election_timeout


def timestamp(raft: Raft) -> Milliseconds:
    """Return the cluster time for entries that the leader appends now."""
    if raft.now - raft.clock.led_at >= raft.config.election_timeout:
        raft.clock.resume(raft.now)  # this process was paused, and the cluster had no leader in the meantime
    elif raft.leading is not None and raft.leading.awaits_paused_quorum:
        raft.clock.resume(raft.now)  # Nobody can renew a lease, so the clock stands still.
    log = raft.log
    if log.commit_index < log.last_index and raft.has_backlog(raft.now):
        # Renewals wait behind the oldest uncommitted entry, so leases must not run out meanwhile.
        waiting_since = log.entry(log.commit_index + 1).time
        if raft.clock.hold(waiting_since + round(1000 * raft.config.election_timeout), raft.now):
            raft.slow_commits.note(log.commit_index + 1, log.last_index, raft.now)
    return raft.clock.read(raft.now)
