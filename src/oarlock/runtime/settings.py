"""Settings of a running member: its limits, snapshot policy, name and URLs, and its clock and threads."""

import asyncio
from collections.abc import Callable
from random import Random

import msgspec

from oarlock.errors import UsageError
from oarlock.machine.ports import InThread
from oarlock.raft.trace import Event
from oarlock.unbound import unbound

COMMIT_DELAY = 0.002
"""The value that the runtime uses for `Config.commit_delay`. Under load, the commit index can nearly always
be piggybacked within this delay, which saves one message and one system call per follower."""
SPARE_INTERVAL = 0.005
"""The value that the runtime uses for `Config.spare_interval`.

The fixed overhead of one message, including the disk write and the reply, is about the cost of processing
fifty entries.
"""
UNWATCHED_INTERVAL = 0.025
"""The value that the runtime uses for `Config.unwatched_interval`."""
ELECTION_TIMEOUT = 0.5
PAUSE_TOLERANCE = 6.0
"""Covers a pause of five seconds, and the time that a busy process then needs to send a heartbeat."""
CLOCK_INTERVAL = 10.0
"""The value that the library uses for `Config.clock_interval`."""
SERVER_CLOCK_INTERVAL = 60.0
"""The server's value, for auth tokens. While there are leases, the server logs the time more often."""
EARLY_BYTES_MAX = 256 * 1024 * 1024
"""The runtime's value for `Config.early_bytes_max`: enough for about 20 seconds of puts at full
load."""


class RuntimeLimits(msgspec.Struct, frozen=True, kw_only=True):
    """Limits on the requests of one member. Above those on pending requests, requests fail with `Busy`.

    Raises:
        UsageError: `command_timeout` is not positive, or `readers_max` is negative.
    """

    proposals_max: int = 20_000
    """Number of pending commands."""
    proposal_bytes_max: int = 128 * 1024 * 1024
    """Total size of the pending commands."""
    batch_bytes_max: int = 2 * 1024 * 1024
    """Maximum size of a command, and of a batch of commands that is forwarded to the leader."""
    reads_max: int = 50_000
    """Number of pending linearizable reads."""
    apply_lag_max: int = 50_000
    """Number of committed entries that the member has not applied yet.

    Above this limit, the member rejects new commands. Such a backlog can build up after a restart or on a
    slow disk.
    """
    request_timeout: float = 5.0
    """Default timeout of a request, in seconds."""
    command_timeout: float = 600.0
    """For how many seconds a command on SQLite may keep others waiting. It is then undone, and fails.

    If it cannot be interrupted, its member stops. Upgrades have no limit.
    """
    readers_max: int = 4
    """Number of processes in which a shared member runs heavy queries on SQLite. With 0, it runs them itself.

    It starts at most one more than it has cores.
    """

    def __post_init__(self) -> None:
        if not self.command_timeout > 0:
            raise UsageError(f"limits: command_timeout must be positive, not {self.command_timeout}")
        if self.readers_max < 0:
            raise UsageError(f"limits: readers_max must not be negative, not {self.readers_max}")


class SnapshotPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """When a member writes a snapshot, and how much of the log it then keeps.

    Raises:
        UsageError: a value is out of range. The message names it.
    """

    entries: int = 100_000
    """Number of applied entries after which a snapshot is due, like etcd's `--snapshot-count`."""
    bytes: int = 64 * 1024 * 1024
    """A snapshot is also due when the entries since the last snapshot reach this size."""
    ratio: float = 4.0
    """Minimum size of the new entries, as a multiple of the last snapshot's size. This ratio bounds the share
    of disk bandwidth that snapshots use, however large the state is (5.1.2)."""
    bytes_max: int = 512 * 1024 * 1024
    """Log size at which a snapshot is due regardless of `ratio`."""
    trailing_entries: int = 10_000
    """Number of entries before the snapshot that are kept for followers that lag a little."""
    trailing_bytes: int = 256 * 1024 * 1024
    """Maximum size of the entries that are kept in the log although a snapshot covers them."""
    retry_after: float = 5.0
    """Seconds until the next attempt after a failure. The delay doubles with each failure, up to a minute."""
    fork: bool | None = None
    """Whether a forked child may capture a large state for a snapshot, a checksum or a backup. Otherwise, the
    member applies no commands while it captures such a state itself. None forks only where that is safe:
    not beside the native threads of a library such as NumPy or gRPC."""
    archive_seconds: float = 24 * 60 * 60.0
    """How far back a `Replica` can go after a mistake. Its archive keeps older snapshots and the log since
    then, including data that was deleted, for a quarter longer than this. 0 turns the archive off."""
    archive_bytes: int = 1024 * 1024 * 1024
    """Maximum size of the archive. It never takes more than half of the otherwise free disk space."""

    def __post_init__(self) -> None:
        for name in ("entries", "bytes", "bytes_max"):
            if getattr(self, name) < 1:
                raise UsageError(f"snapshot policy: {name} must be at least 1, not {getattr(self, name)}")
        for name in ("ratio", "trailing_entries", "trailing_bytes", "archive_seconds", "archive_bytes"):
            if not getattr(self, name) >= 0:
                raise UsageError(f"snapshot policy: {name} must not be negative, not {getattr(self, name)}")
        if not self.retry_after > 0:
            raise UsageError(f"snapshot policy: retry_after must be positive, not {self.retry_after}")


class MemberAttributes(msgspec.Struct, frozen=True, kw_only=True):
    """The name, client URLs and priority that a member wants to have in the cluster's configuration.

    If the cluster's configuration has different values, the member requests a membership change to update
    them. A field that is None leaves the value in the cluster's configuration unchanged.
    """

    name: str | None = None
    client_urls: tuple[str, ...] | None = None
    priority: int | None = None


class Host(msgspec.Struct, frozen=True, kw_only=True):
    """The clock, threads and randomness that a member uses.

    Create a `Host` while the event loop runs, because the default clock is that of the running loop.
    """

    clock: Callable[[], float] = msgspec.field(default_factory=lambda: asyncio.get_running_loop().time)
    """Returns the event loop's time in seconds, or a fresher reading of the same clock. uvloop reads its
    clock only once per iteration, so lease reads need `time.monotonic`."""
    in_thread: InThread = asyncio.to_thread
    """Runs a blocking call in a worker thread. Tests on virtual time run the call inline."""
    random: Random = msgspec.field(default_factory=Random)
    """Randomness for election timeouts and proposal tags. A fixed seed makes a run reproducible."""
    trace: Callable[[Event], None] | None = None
    """Receives the core's events."""
    wake: Callable[[], None] = unbound("Host.wake")
    """Schedules the ready loop, because the core has work. `Runtime` binds it to `ReadyLoop.schedule`."""
    fail: Callable[[BaseException], None] = unbound("Host.fail")
    """Stops the member, because it cannot continue. `Runtime` binds it to `Runtime.fail`."""
