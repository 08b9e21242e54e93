"""The interfaces through which a member uses its storage and its network.

`oarlock.storage` implements `LogStorage` and `SnapshotStorage`, `oarlock.transport` implements `Transport`.
`Machine` is defined in `oarlock.machine.ports`. `oarlock.testing` has contract tests for custom
implementations.
"""

from collections.abc import AsyncGenerator, Callable, Iterable, Iterator, Mapping, Sequence
from typing import Protocol

from oarlock.errors import LogForked
from oarlock.raft import Raft
from oarlock.raft.messages import Message
from oarlock.raft.types import (
    CompactedPrefix,
    Configuration,
    Entry,
    HardState,
    Index,
    Member,
    NodeId,
    Recovered,
    Snapshot,
    StoredSnapshot,
    Term,
)


class LogStorage(Protocol):
    """Stores the hard state and the log of one member durably.

    Each `append` is atomic, and never becomes durable before an earlier one.

    The storage calls each append's `on_durable` callback when its data is durable: in write order, on the
    event loop's thread, and never before `append` has returned. If a write fails, the error is passed to the
    `on_durable` callbacks of that write and of all later writes. Nothing is retried.

    `oarlock.storage.disk.DiskStorage` implements this, and `oarlock.storage.memory.MemoryStorage` without a
    disk. `SnapshotWriter` also uses the former's `held_index`, and its methods that manage the disk's space.
    """

    @property
    def size(self) -> int:
        """Size of the log on disk, in bytes."""

    @property
    def bytes_max(self) -> float:
        """Maximum size of the log on disk, in bytes."""

    @property
    def full(self) -> bool:
        """Whether the disk has no space for more log files.

        Appends to the current log file can still succeed.
        """

    @property
    def lacks_snapshot_space(self) -> bool:
        """Whether the disk has too little space for the next snapshot."""

    @property
    def awaits_snapshot(self) -> bool:
        """Whether a snapshot should be written now, while the disk still has just enough space for one."""

    @property
    def blocked(self) -> bool:
        """Whether the disk is out of space, so that an append has to wait."""

    def load(self) -> Recovered:
        """Return what is stored. Called once, before the first `append`.

        Raises:
            CorruptLog: the log is damaged.
            DataDirError: the directory cannot be used.
        """

    def append(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        on_durable: Callable[[BaseException | None], None],
        base: CompactedPrefix | None = None,
    ) -> None:
        """Write and fsync, without blocking. `entries` replace everything stored from their first index on.

        If `base` is given, a snapshot was installed: `entries` replace the whole log, which then starts after
        `base`.
        """

    def compact(self, index: Index) -> None:
        """Allow the deletion of entries up to `index`, which a durable snapshot covers.

        This method does not block, and the entries may be deleted later. A recovered log may start before
        `index`, but never after it.
        """

    async def close(self) -> None:
        """Finish all appends, then release everything. Idempotent."""


class SnapshotReader(Protocol):
    """A stored snapshot that is open for reading. The snapshot stays readable if its file is deleted."""

    size: int

    def read(self, offset: int, size: int) -> bytes:
        """Read bytes from the disk, blocking the caller. Raises `StorageError`."""

    def close(self) -> None: ...


class SnapshotReceiver(Protocol):
    """A snapshot that is being received. Call its blocking methods in a worker thread."""

    received: int
    """Number of bytes stored so far, which is the offset of the next chunk."""

    def add(self, chunk: bytes) -> None:
        """Store the next bytes. Raises `StorageError`, for example if the disk is full."""

    def finish(self) -> StoredSnapshot:
        """Check size and checksum, and make the snapshot durable.

        Raises:
            WireError: the data does not match the announced size or checksum, and was deleted.
            StorageError: the disk failed.
        """

    def close(self) -> None:
        """Suspend the transfer. The received bytes are kept for the next attempt."""


class SnapshotStorage(Protocol):
    """Stores the snapshots of one member durably, both those that it wrote and those that it received.

    Snapshots are written atomically. The newest snapshot is kept until a newer one is durable.

    If a storage has a true attribute `may_lose_files`, the runtime polls its blocking `is_missing(index)`.
    A snapshot that is missing or corrupt may be written again with the same index.

    `oarlock.storage.snapshots.DiskSnapshots` implements this, and without a disk
    `oarlock.storage.memory_snapshots.MemorySnapshots`.
    """

    def load(self) -> StoredSnapshot | None:
        """Check and return the newest snapshot. Called once, first; blocks.

        Raises:
            CorruptSnapshot: the snapshot is damaged.
            DataDirError: the directory cannot be used.
        """

    def write(self, snapshot: Snapshot, chunks: Iterable[bytes]) -> StoredSnapshot:
        """Write a snapshot and make it durable.

        This method blocks, so call it in a worker thread. Raises `StorageError`.
        """

    def check_space(self, size: int) -> None:
        """Raise `DiskFull` if a snapshot of `size` bytes would not fit."""

    def open(self, index: Index) -> SnapshotReader | None:
        """Open a snapshot to send it, or return None if it does not exist."""

    def receive(self, snapshot: Snapshot, size: int, checksum: int) -> SnapshotReceiver:
        """Start to receive a snapshot, or resume an interrupted transfer of the same one. Blocks."""

    def chunks(self, index: Index) -> Iterator[bytes]:
        """Yield the state machine's data from a stored snapshot, as input for `Machine.prepare`.

        Blocks. Raises `StorageError`.
        """

    def keep(self, indexes: Iterable[Index]) -> None:
        """Delete all snapshots except the given ones and the newest, and delete older partial downloads.

        Blocks.
        """

    def close(self) -> None: ...


class VettingCheck(Protocol):
    """Decides whether a member may participate in its cluster.

    A member that may have lost its data must not participate. `oarlock.node.vetting.Vetting` implements
    this.
    """

    async def begin(
        self,
        configuration: Callable[[], Configuration],
        *,
        position: Callable[[], tuple[Term, Index]],
        has_leader: Callable[[], bool],
        take_part: Callable[[], None],
        fail: Callable[[BaseException], None],
        raft: Raft,
    ) -> None:
        """Call the callback `take_part` once this member may participate in Raft.

        On data loss, raise `DataLost` or call `fail`. These are `Runtime._participate` and `Runtime.fail`.
        """

    def obstacle(self) -> str:
        """Return for which members this one waits before its first start, or ""."""

    def committed(self) -> None:
        """Called when the first entry of a new term, a configuration or a snapshot is committed."""

    def forked(self, leader: NodeId, error: LogForked) -> None:
        """Handle a leader that lacks committed entries: its messages must no longer be delivered."""

    def heard(self, messages: list[Message]) -> None:
        """Handle messages from other members while this member may not participate yet."""

    async def close(self) -> None:
        """Stop waiting: neither `take_part` nor `fail` is called afterwards."""


class PeerStatus(Protocol):
    """The state of the connection to another member.

    Implementations have all attributes of `oarlock.runtime.status.ConnectionStatus`.
    """

    @property
    def connected(self) -> bool: ...

    @property
    def secrets_differ(self) -> bool: ...


class Transport(Protocol):
    """Carries messages and snapshots between this process and the other members of its Raft groups.

    Each message is either delivered once and unchanged, or dropped. A message is only delivered to its
    addressee, and only if it comes from the member named as its sender. Messages usually arrive in the order
    in which they were sent, but this is not guaranteed. `send` never blocks, and does not raise if a peer
    cannot be reached. All queues are bounded.

    `oarlock.transport.tcp.TcpTransport` implements this. A peer's messages and its requests for a snapshot
    arrive in `oarlock.transport.inbound.InboundConnection.data_received`.

    A transport over slow links may also have a list `progress_observers`, and call these with a peer's ID
    while a message from that peer is arriving: see `oarlock.raft.backlog`. One that can tell a paused process
    from a dead one may have a method `probe`, like `TcpTransport`. Its `has_connection` is optional, too.
    """

    connection_observers: list[Callable[[NodeId, bool, str], None]]
    """Called when a connection to a peer is established or lost, in the latter case with the reason."""

    def register(
        self,
        group: int,
        on_messages: Callable[[list[Message]], None],
        *,
        on_lost: Callable[[NodeId], None] | None = None,
        on_removed: Callable[[NodeId], None] | None = None,
    ) -> None:
        """Deliver the messages of `group` in batches, on the event loop's thread.

        Args:
            on_lost: called when a connected peer goes down: its connection closed, and its host refuses new
                ones.
            on_removed: called when a peer rejects this member because it was removed.
        """

    def unregister(self, group: int) -> None: ...

    def set_members(self, group: int, members: Iterable[Member]) -> None:
        """Set the member list, which may include this member, and close the connections to non-members.

        Where possible, replies still reach a sender that is not on the list, because a member that was down
        for a long time may have outdated addresses.
        """

    def set_removed(self, group: int, removed: Iterable[NodeId]) -> None:
        """Reject connections from permanently removed members, and report the reason to them."""

    def serve_snapshots(self, group: int, open_snapshot: Callable[[Index], SnapshotReader | None]) -> None:
        """Serve other members' `fetch_snapshot`. `open_snapshot` is called on the event loop's thread."""

    def fetch_snapshot(self, group: int, source: NodeId, index: Index, offset: int) -> AsyncGenerator[bytes]:
        """Yield the bytes of another member's snapshot from `offset` on, in chunks with checksums.

        The transfer has its own connection, so that heartbeats never wait for it, and is subject to the
        consumer's backpressure.

        Raises:
            SnapshotUnavailable: the source does not have this snapshot.
            OSError: the connection failed. The caller can retry from the last offset that it received.
            WireError: the source violated the peer protocol.
        """

    def send(self, group: int, messages: Iterable[Message]) -> None:
        """Queue each message for its receiver.

        A message is dropped if its receiver is unknown, or if the receiver's queue is full.
        """

    def peer_status(self) -> Mapping[NodeId, PeerStatus]:
        """Return the connection status of each peer, as far as the transport uses connections."""

    async def start(self) -> None: ...

    async def close(self) -> None: ...
