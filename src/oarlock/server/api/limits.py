"""Limits of the etcd services, such as the largest request. `oarlock.server.flag_table` has the defaults."""

from __future__ import annotations

import msgspec


class Limits(msgspec.Struct, frozen=True, kw_only=True):
    """Limits and intervals of one member's etcd services."""

    request_bytes: int
    """The largest write, in bytes: etcd's --max-request-bytes."""
    txn_operations: int
    """Operations in one list of a transaction: etcd's --max-txn-ops."""
    quota_bytes: int
    """Size in bytes that a store may reach before puts are refused: etcd's --quota-backend-bytes."""
    keep_seconds: float
    """Seconds of history that the leader keeps when it compacts automatically. 0: it does not compact by
    time."""
    keep_revisions: int
    """Number of revisions to keep. Like `keep_seconds`, a form of etcd's --auto-compaction-retention."""
    compare_seconds: float
    """Seconds between two corruption checks: etcd's --corrupt-check-time. 0: never."""
    lease_ttl_min: int
    """The shortest TTL in seconds, for leases that ask for less: one and a half election timeouts, as in
    etcd."""
    unlogged_renewals: bool
    """Whether the leader renews leases without the log, if all members do (`--unlogged-renewals`)."""
    timeout: float
    """Seconds until a request times out: etcd's 5 s plus two of its default election timeouts."""
    learners_max: int
    """Learners at the same time: etcd's --max-learners. Each gets the whole log from the leader, which many
    of them would slow down. The limit exceeds etcd's 1 because every new voter starts as a learner here."""
    leaderless: float
    """Seconds without a leader after which streams that require one end: etcd's three election timeouts."""
    progress_interval: float
    """Seconds between two progress notifications to an idle watch, etcd's
    --watch-progress-notify-interval."""
