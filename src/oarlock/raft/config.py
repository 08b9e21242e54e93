"""The settings of the consensus core, with units and defaults."""

import msgspec

from oarlock.errors import UsageError


class Config(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of the consensus core for one member, such as its ID and its timeouts.

    Raises:
        UsageError: a value is out of its range; the message names it.
    """

    id: int
    """This member's ID: between 1 and 2^64 - 1."""
    election_timeout: float = 0.5
    """Seconds without a leader before a member may campaign. Each timeout is drawn at random from
    [election_timeout, 2 × election_timeout) (dissertation 3.4). A voter that has heard from a leader within
    the election timeout rejects other candidates (4.2.3). A leader that has lost contact with a quorum for
    this long steps down (6.2)."""
    heartbeat_interval: float = 0.05
    """Seconds between a leader's heartbeats. The interval should be at most a fifth of the election
    timeout."""
    commit_delay: float = 0.0
    """Maximum seconds that the leader delays a new commit index, to piggyback it on the next entries.

    If a follower has clients that are waiting for the commit, the leader sends it the commit index
    immediately.
    """
    spare_interval: float = 0.0
    """Minimum seconds between batches of entries to a follower that was not needed for the latest commit.

    The delay lets a follower outside the commit quorum (*off-quorum*) store several batches with one disk
    write. Entries are not delayed if the follower has clients that are waiting for them.
    """
    unwatched_interval: float = 0.0
    """Seconds over which batches are merged for a follower whose clients are not waiting for changes.

    Such an *unwatched* follower applies entries at this interval. If it is off-quorum, it also receives them
    at this interval.
    """
    append_bytes_max: int = 1024 * 1024
    """Maximum size of the entries in one AppendEntries (10.2.2). An entry that exceeds this limit is sent in
    a message of its own."""
    inflight_messages_max: int = 256
    """Maximum number of unacknowledged AppendEntries with entries, per follower."""
    inflight_bytes_max: int = 32 * 1024 * 1024
    """Maximum size of unacknowledged entries, per follower.

    Keep it well below the size of the transport's send queue, because only the entries' data counts here. A
    queue that overflows drops entries, and then their retransmissions.
    """
    uncommitted_bytes_max: int = 64 * 1024 * 1024
    """Maximum size of uncommitted entries. Above this limit, `Raft.propose` raises `Busy`."""
    committed_bytes_max: int = 4 * 1024 * 1024
    """Maximum size of the committed entries in one `Ready`, so that applying them does not block the event
    loop."""
    pending_reads_max: int = 4096
    """Maximum number of reads awaiting confirmation, above which `Raft.read` raises `Busy`."""
    log_entries_kept: int | None = None
    """Number of applied entries kept in memory, so that slow followers can catch up without a snapshot (5.1).
    With None, all entries are kept, as needed for state machines without snapshots."""
    log_bytes_kept: int = 8 * 1024 * 1024
    """Size of the applied entries kept in memory. The log is trimmed when it exceeds this limit or
    `log_entries_kept` by 25 %."""
    keep_uncovered: bool = False
    """Whether entries stay in memory until a snapshot covers them, because writing one may fail."""
    log_bytes_max: int = 128 * 1024 * 1024
    """Maximum size of the log that a leader retains in memory for responsive followers that lag behind.

    If the leader's snapshot is larger than this limit, the limit is raised to the snapshot's size, up to four
    times the configured value.
    """
    early_bytes_max: int = 0
    """Size of the buffer in which a follower keeps new entries while it waits for a snapshot, so that the
    leader need not retain them. A size of 0 disables buffering on this member, both as follower and as
    leader."""
    lease_reads: bool = False
    """Whether to use lease-based reads (6.4.1), which skip the heartbeat round of ReadIndex. Lease reads rely
    on the members' clocks: see `clock_drift_bound`. All members must have the same `lease_reads` and the same
    `election_timeout`."""
    clock_drift_bound: float = 0.1
    """Maximum relative drift between the clocks of two members, for `lease_reads`."""
    clock_step: float = 0.0
    """Seconds by which a reading of this member's clock may be behind, because it advances in steps. As the
    leader, the member ends its read lease that much earlier. As a follower, it waits that much longer."""
    disk_stall_timeout: float | None = None
    """Seconds after which a pending write marks the disk as stalled. A member with a stalled disk transfers
    leadership and does not campaign. The default is the election timeout."""
    strict_reconfiguration: bool = True
    """Whether to reject a membership change unless a quorum of the new voters is responding to the leader."""
    clock_interval: float = 0.0
    """Seconds without an entry after which a leader logs the cluster time; 0: never.

    A restart of all members sets the cluster clock back by at most this interval, or by 1 % of the time for
    which the cluster was idle if that is more.
    """
    pause_tolerance: float = 0.0
    """Seconds of silence that do not count towards the election timeout if a process is only paused: see
    `oarlock.raft.pauses`."""

    @property
    def stall_timeout(self) -> float:
        """The effective `disk_stall_timeout`, in seconds."""
        return self.election_timeout if self.disk_stall_timeout is None else self.disk_stall_timeout

    def __post_init__(self) -> None:
        if not 0 < self.id < 1 << 64:
            raise UsageError(f"id must be between 1 and 2^64 - 1, not {self.id}")
        if not 0 < self.heartbeat_interval < self.election_timeout:
            raise UsageError(
                f"heartbeat_interval ({self.heartbeat_interval} s) must be above 0 and below "
                f"election_timeout ({self.election_timeout} s)"
            )
        for name in (
            "commit_delay",
            "spare_interval",
            "unwatched_interval",
            "clock_interval",
            "clock_step",
            "pause_tolerance",
        ):
            if not getattr(self, name) >= 0:
                raise UsageError(f"{name} must be at least 0 s, not {getattr(self, name)}")
        for name in (
            "append_bytes_max",
            "inflight_messages_max",
            "inflight_bytes_max",
            "uncommitted_bytes_max",
            "committed_bytes_max",
            "pending_reads_max",
            "log_bytes_kept",
            "log_bytes_max",
        ):
            if getattr(self, name) < 1:
                raise UsageError(f"{name} must be at least 1, not {getattr(self, name)}")
        if self.log_entries_kept is not None and self.log_entries_kept < 0:
            raise UsageError(f"log_entries_kept must be at least 0, not {self.log_entries_kept}")
        if self.early_bytes_max < 0:
            raise UsageError(f"early_bytes_max must be at least 0, not {self.early_bytes_max}")
        if not 0 <= self.clock_drift_bound < 1:
            raise UsageError(f"clock_drift_bound must be from 0 to below 1, not {self.clock_drift_bound}")
        if self.disk_stall_timeout is not None and not self.disk_stall_timeout > 0:
            raise UsageError(f"disk_stall_timeout must be above 0 s, not {self.disk_stall_timeout}")
