"""Limits of the etcd services, such as the largest request. `oarlock.server.flag_table` has the defaults."""

import msgspec


class Limits(msgspec.Struct, frozen=True, kw_only=True):
    """Limits and intervals of one member's etcd services."""

    request_bytes: int
    """The largest write, in bytes: etcd's --max-request-bytes."""
    txn_operations: int
    """Maximum number of operations or compares in one list of a transaction: etcd's --max-txn-ops."""
    quota_bytes: int
    """Size in bytes that a store may reach before puts are rejected: etcd's --quota-backend-bytes."""
    keep_seconds: float
    """Seconds of history that periodic auto-compaction retains; 0 disables it."""
    keep_revisions: int
    """Revisions that auto-compaction retains in revision mode: etcd's --auto-compaction-retention."""
    corrupt_check_seconds: float
    """Seconds between corruption checks: etcd's --corrupt-check-time. 0 disables them."""
    lease_ttl_min: int
    """The minimum lease TTL in seconds: 1.5 election timeouts, as in etcd.

    Shorter TTLs are raised to this minimum.
    """
    unlogged_renewals: bool
    """Whether the leader may renew leases in memory. Requires `--unlogged-renewals` on all members."""
    timeout: float
    """The request timeout in seconds: 5 s plus two election timeouts, as in etcd."""
    learners_max: int
    """Maximum number of learners: etcd's --max-learners. Every learner adds replication load on the leader.
    The default is higher than etcd's default of 1, because every new voter starts as a learner in Oarlock."""
    leaderless: float
    """Seconds without a leader after which streams that require a leader are closed.

    As in etcd, the limit is three election timeouts.
    """
    progress_interval: float
    """Seconds between progress notifications to an idle watch: etcd's --watch-progress-notify-interval."""
