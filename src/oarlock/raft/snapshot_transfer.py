"""A leader's state for bringing one follower up to date with a snapshot."""

import math

from oarlock.raft.messages import InstallSnapshotReply
from oarlock.raft.types import NOBODY, Index, NodeId, StoredSnapshot


class SnapshotTransfer:
    """The snapshot offered to one follower, and the entries that the follower buffers in the meantime.

    `snapshot_sources` chooses the snapshot, and `buffered_entries` sends the entries.
    """

    def __init__(self) -> None:
        self.newest: StoredSnapshot | None = None
        """The follower's own newest snapshot, as last reported, which other followers can fetch."""
        self.unverified = False
        """Whether the follower has reported that its state machine may be corrupt."""
        self.last_size = 0
        """Size of the last snapshot that was offered. The value is kept after the transfer ends."""
        self.buffered_round = 0
        """The heartbeat round in which `buffered_index` last increased. Only a reply to a later heartbeat
        round may decrease `buffered_index`."""
        self.reset()

    def reset(self) -> None:
        """Forget the current transfer, because the follower's `ProgressState` has changed."""
        self.offer(None)
        self.needs_leader = False
        """Whether the follower cannot fetch a snapshot from another follower."""
        self.refused_index: Index = 0
        """The index of the last snapshot that the follower could not fetch from another follower."""
        self.index_min: Index = 0
        """The lowest index that another follower's snapshot must have: see `start_over`."""
        self.is_empty = False
        """Whether the follower has no entries."""
        self.required_index: Index = 0
        """The lowest index that any snapshot must have: see `SnapshotState.index_for_empty_member`."""
        self.started_over_at = -math.inf
        self.waiting_since = math.inf
        """When the follower started waiting for a snapshot; infinity if it is unresponsive or not waiting."""
        self.writer_seen_at = -math.inf
        """When the leader last saw another member with a permit to write a snapshot."""
        self.buffer_after: Index = 0
        """The follower is asked to buffer the entries after this index."""
        self.buffered_index: Index = 0
        """The last entry that the follower has reported as buffered."""
        self.wants_entries = False
        """Whether the follower has reported that it can buffer more."""

    def offer(self, snapshot: StoredSnapshot | None, source: NodeId = NOBODY) -> None:
        """Set the snapshot to offer.

        With None, no InstallSnapshot is sent until a suitable snapshot is found.
        """
        self.offered = snapshot
        self.source = source
        """The follower that holds the snapshot, or `NOBODY` for the leader."""
        self.received = 0
        """Bytes of the snapshot that the follower has received."""
        if snapshot is not None:
            self.last_size = snapshot.size

    def record_reply(self, message: InstallSnapshotReply) -> None:
        """Record how much the follower has fetched, or that it cannot fetch from the source."""
        self.received = message.received
        if self.source != NOBODY and message.source == NOBODY:
            if self.offered is not None:
                self.refused_index = self.offered.snapshot.index
            self.offer(None)
            self.needs_leader = True

    def start_over(self, now: float) -> None:
        """Turn to the other followers again, because the leader cannot write a snapshot."""
        self.needs_leader = False
        self.index_min = self.refused_index + 1  # A follower does not try a refused snapshot again.
        self.waiting_since = self.started_over_at = now

    def continues_after(self, base_index: Index) -> Index:
        """Return the index after which each entry is in either the follower's buffer or the leader's log."""
        return self.buffer_after if self.buffered_index >= base_index else base_index
