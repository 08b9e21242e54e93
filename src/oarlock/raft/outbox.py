"""Collects the core's output until the driver takes it as a `Ready`."""

from oarlock.raft.messages import ChangeMembershipReply, InstallSnapshot, Message, ProposeReply
from oarlock.raft.ready import Ready
from oarlock.raft.types import Entry, HardState, ReadState, Snapshot


class Outbox:
    """The messages, read states and other work for the next `Ready`."""

    def __init__(self) -> None:
        self.number = 0
        """Number of the latest Ready."""
        self._clear()

    def _clear(self) -> None:
        self.messages: list[Message] = []
        self.messages_after_stored: list[Message] = []
        self.reads: list[ReadState] = []
        self.rejected_reads: list[int] = []
        self.rejected_batches: list[ProposeReply] = []
        self.changes: list[ChangeMembershipReply] = []
        self.install: Snapshot | None = None
        self.fetch: InstallSnapshot | None = None
        self.take_snapshot = False

    def empty(self) -> bool:
        """Whether the outbox has no work for the driver."""
        return not (
            self.messages
            or self.messages_after_stored
            or self.reads
            or self.rejected_reads
            or self.rejected_batches
            or self.take_snapshot
            or self.fetch is not None
            or self.install is not None
            or self.changes
        )

    def take(
        self,
        hard_state: HardState | None,
        entries: tuple[Entry, ...],
        committed: tuple[Entry, ...],
        committed_bytes: int,
    ) -> Ready:
        """Drain the outbox into a `Ready`, together with the entries to store and to apply."""
        self.number += 1
        ready = Ready(
            self.number,
            hard_state,
            entries,
            tuple(self.messages),
            tuple(self.messages_after_stored),
            committed,
            tuple(self.reads),
            tuple(self.rejected_reads),
            tuple(self.rejected_batches),
            tuple(self.changes),
            self.install,
            self.fetch,
            self.take_snapshot,
            committed_bytes,
        )
        self._clear()
        return ready
