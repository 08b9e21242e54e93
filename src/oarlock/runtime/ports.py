"""The interfaces through which a member uses its storage and its network.

`oarlock.storage` implements `LogStorage` and `SnapshotStorage`, `oarlock.transport` implements `Transport`.
`Machine` is defined in `oarlock.machine.ports`. `oarlock.testing` has tests for implementations.
"""

from __future__ import annotations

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

    The data of one call of `append` becomes durable completely or not at all. It is never durable before the
    data of earlier calls.

    Each call of `append` passes a function `on_durable`, which the storage calls when the data is durable.
    These functions are called in the order of the writes, on the event loop's thread, and never before
    `append` has returned. If a write fails, its `on_durable` and all later ones receive the error. Nothing
    is retried.
    """

    @property
    def size(self) -> int:
        """Bytes that the log takes on the disk."""

    @property
    def bytes_max(self) -> float:
        """Bytes that the log may take on the disk."""

    @property
    def full(self) -> bool:
        """Whether the disk has no space for more log files. The last file still has some."""

    @property
    def lacks_snapshot_space(self) -> bool:
        """Whether the disk has too little space for the next snapshot."""

    @property
    def awaits_snapshot(self) -> bool:
        """Whether the next snapshot only just fits, so that it is due now."""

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
        """Store and sync, without blocking. `entries` replace everything stored from their first index on.

        With `base`, they replace the whole log, which then starts after `base`: a snapshot was installed.
        """

    def compact(self, index: Index) -> None:
        """Allow the deletion of entries up to `index`, which a durable snapshot covers.

        This does not block, and the entries may be deleted later. A recovered log may start before `index`,
        but never after it.
        """

    async def close(self) -> None:
        """Finish all appends, then release everything. Idempotent."""


class SnapshotReader(Protocol):
    """A stored snapshot that is open for reading. It remains readable even if its file is deleted."""

    size: int

    def read(self, offset: int, size: int) -> bytes:
        """Read from the disk, which blocks. Raises `StorageError`."""

    def close(self) -> None: ...


class SnapshotReceiver(Protocol):
    """A snapshot that is being received. Its methods wait for the disk: call them in a worker thread."""

    received: int
    """Bytes that are stored. The next chunk must continue after them."""

    def add(self, chunk: bytes) -> None:
        """Store the next bytes. Raises `StorageError`, for example if the disk is full."""

    def finish(self) -> StoredSnapshot:
        """Check size and checksum, and make the snapshot durable.

        Raises:
            WireError: the bytes are not those that were announced. They are deleted.
            StorageError: the disk failed.
        """

    def close(self) -> None:
        """Pause. The received bytes are kept for the next attempt."""


class SnapshotStorage(Protocol):
    """Stores the snapshots of one member durably, both those that it wrote and those that it received.

    After a crash, a snapshot exists completely or not at all. The newest one is kept until a newer one is
    durable.
    """

    def load(self) -> StoredSnapshot | None:
        """Check and return the newest snapshot. Called once, first; blocks.

        Raises:
            CorruptSnapshot: the snapshot is damaged.
            DataDirError: the directory cannot be used.
        """

    def write(self, snapshot: Snapshot, chunks: Iterable[bytes]) -> StoredSnapshot:
        """Write a snapshot and make it durable. Blocks: call it in a worker thread. Raises `StorageError`."""

    def check_space(self, size: int) -> None:
        """Raise `DiskFull` if a snapshot of `size` bytes would not fit."""

    def open(self, index: Index) -> SnapshotReader | None:
        """Open a snapshot to send it, or return None if it does not exist."""

    def receive(self, snapshot: Snapshot, size: int, checksum: int) -> SnapshotReceiver:
        """Start to receive a snapshot, or resume an interrupted transfer of the same one. Blocks."""

    def chunks(self, index: Index) -> Iterator[bytes]:
        """Yield the state machine's data, for `Machine.prepare`. Blocks. Raises `StorageError`."""

    def keep(self, indexes: Iterable[Index]) -> None:
        """Delete all other snapshots except the newest, and interrupted transfers of older ones. Blocks."""

    def close(self) -> None: ...


class Founding(Protocol):
    """Decides whether a member may take part in its cluster.

    A member that has possibly lost its data must not take part. `oarlock.node.admission` implements this.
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
        """Call `take_part` once, now or later. If that is not allowed, raise `DataLost`, or call `fail`."""

    def committed(self) -> None:
        """Handle the commit of a new term's first entry, of a configuration, or of a snapshot."""

    def forked(self, leader: NodeId, error: LogForked) -> None:
        """Handle a leader that lacks committed entries: none of its messages may arrive any more."""

    def heard(self, messages: list[Message]) -> None:
        """Handle messages from other members while this one waits."""

    async def close(self) -> None:
        """Stop waiting: neither function is called after this."""


class PeerStatus(Protocol):
    """The state of the connection to another member.

    Implementations have all attributes of `oarlock.runtime.status.ConnectionStatus`.
    """

    @property
    def connected(self) -> bool: ...


class Transport(Protocol):
    """Carries messages and snapshots between this process and the other members of its Raft groups.

    Each message is either delivered once and unchanged, or dropped. It only reaches the member to which it is
    addressed, and really comes from the member that it names as its sender. Messages usually arrive in the
    order in which they were sent, but this is not guaranteed. `send` never blocks, and does not raise if a
    peer cannot be reached. The size of all queues is limited.
    """

    connection_observers: list[Callable[[NodeId, bool, str], None]]
    """Called when a connection to a peer was made or lost, in the latter case with the reason."""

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
            on_lost: called when the process of a connected peer is gone: its connection ended, and its
                machine refuses new ones.
            on_removed: called when a peer refuses us because we were removed.
        """

    def unregister(self, group: int) -> None: ...

    def set_members(self, group: int, members: Iterable[Member]) -> None:
        """Set where the members are, which may include our own entry. Connections to others are closed.

        A peer that sends us something gets an answer even if it is not among them, where possible: the log of
        a member that was away for long does not say where the others are now.
        """

    def set_removed(self, group: int, removed: Iterable[NodeId]) -> None:
        """Refuse connections from members that were removed for good, and tell them why."""

    def serve_snapshots(self, group: int, open_snapshot: Callable[[Index], SnapshotReader | None]) -> None:
        """Answer other members' `fetch_snapshot`. `open_snapshot` is called on the event loop's thread."""

    def fetch_snapshot(
        self, group: int, source: NodeId, index: Index, offset: int
    ) -> AsyncGenerator[bytes, None]:
        """Yield the bytes of another member's snapshot from `offset` on, in chunks with checksums.

        The transfer has its own connection, so that heartbeats never wait for it, and is no faster than the
        consumer.

        Raises:
            SnapshotUnavailable: the source does not have this snapshot.
            OSError: the connection failed. Try again from where the transfer ended.
            WireError: the source does not speak our protocol.
        """

    def send(self, group: int, messages: Iterable[Message]) -> None:
        """Queue each message for its receiver. Drop it if the receiver is unknown or its queue is full."""

    def peer_status(self) -> Mapping[NodeId, PeerStatus]:
        """Return the status of each peer's connection, except where there is none to observe."""

    async def start(self) -> None: ...

    async def close(self) -> None: ...
