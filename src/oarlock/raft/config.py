"""The settings of the consensus core, with units and defaults."""

from __future__ import annotations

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
    """Seconds without a leader after which a member may stand for election. Each wait is drawn at random from
    [election_timeout, 2 × election_timeout) (dissertation 3.4). Voters that heard a leader within this time
    refuse other candidates (4.2.3), and a leader that has not heard from a quorum for this time steps down
    (6.2)."""
    heartbeat_interval: float = 0.05
    """Seconds between a leader's heartbeats. Should be at most a fifth of the election timeout."""
    commit_delay: float = 0.0
    """Seconds that a new commit index may wait for the next entries, which take it along to the followers.
    It is sent at once to a follower whose own clients wait for it."""
    spare_interval: float = 0.0
    """Least number of seconds between two messages with entries for a *spare* follower: one that the latest
    commit did not need. It then stores several batches with one write. It gets entries at once if its own
    clients wait for them."""
    append_bytes_max: int = 1024 * 1024
    """Largest size of the entries in one AppendEntries (10.2.2). A single larger entry is sent alone."""
    inflight_messages_max: int = 256
    """Number of AppendEntries with entries that one follower may not have acknowledged yet."""
    inflight_bytes_max: int = 64 * 1024 * 1024
    """Size of the entries that one follower may not have acknowledged yet."""
    uncommitted_bytes_max: int = 64 * 1024 * 1024
    """Size of the proposed entries that are not committed yet. Beyond it, `Raft.propose` raises `Busy`."""
    committed_bytes_max: int = 4 * 1024 * 1024
    """Size of the committed entries in one `Ready`, so that applying them does not block the event loop for
    long."""
    pending_reads_max: int = 4096
    """Number of reads that wait for confirmation. Beyond it, `Raft.read` raises `Busy`."""
    log_entries_kept: int | None = None
    """Number of applied entries kept in memory for followers that lag slightly; others get a snapshot (5.1).
    None keeps all entries, for state machines without snapshots."""
    log_bytes_kept: int = 8 * 1024 * 1024
    """Size of the applied entries kept in memory. The log is trimmed when it exceeds a limit by a quarter."""
    log_bytes_max: int = 128 * 1024 * 1024
    """Size up to which a leader keeps more entries than that, for responsive followers that still need
    them. After a larger snapshot was offered, its size is the limit, up to four times this one."""
    early_bytes_max: int = 0
    """Memory in which a follower keeps the entries that arrive before the snapshot that it needs, so that the
    leader need not keep them. With 0, this member neither keeps nor sends such early entries."""
    lease_reads: bool = False
    """Whether a leader answers reads without a confirmation round while it holds a lease (6.4.1): a quorum
    that heard from it recently refuses other candidates. This relies on the members' clocks, see
    `clock_drift_bound`. All members must have the same setting and the same `election_timeout`."""
    clock_drift_bound: float = 0.1
    """Largest relative difference in speed between the clocks of two members, for `lease_reads`."""
    disk_stall_timeout: float | None = None
    """Seconds that a write may take before the disk counts as hanging: then a leader hands over, and the
    member does not stand for election. None: the election timeout."""
    strict_reconfiguration: bool = True
    """Whether to refuse a membership change if the leader is not in touch with a quorum of the new voters."""

    @property
    def stall_timeout(self) -> float:
        """Seconds that a write may take before the disk counts as hanging."""
        return self.election_timeout if self.disk_stall_timeout is None else self.disk_stall_timeout

    def __post_init__(self) -> None:
        if not 0 < self.id < 1 << 64:
            raise UsageError(f"id must be between 1 and 2^64 - 1, not {self.id}")
        if not 0 < self.heartbeat_interval < self.election_timeout:
            raise UsageError(
                f"heartbeat_interval ({self.heartbeat_interval} s) must be above 0 and below "
                f"election_timeout ({self.election_timeout} s)"
            )
        for name in ("commit_delay", "spare_interval"):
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
