"""Buffering of new log entries on a follower that is still waiting for a snapshot.

Without buffering, the leader would have to retain new entries until the snapshot is installed, and then send
that backlog on top of its normal load. The follower buffers the messages in memory until it can append their
entries to its log::

    leader                                                    follower, whose log ends at 20
      AppendEntries(after 70, early_after=70) ──────────────▶ lacks 70
      ◀────────── rejected, early_index=70, wants_early
      AppendEntries(after 70: 71…90, early_after=70) ───────▶ buffers the message
      ◀────────── rejected, early_index=90, wants_early
    compacts its in-memory log up to 90
      InstallSnapshot(75) ──────────────────────────────────▶ installs it, and appends 76…90
      ◀────────── matches up to 90

Buffering is safe, because it is equivalent to a network delay, and buffered entries never count towards a
commit. If a restart loses the buffer, the next heartbeat reveals the loss, and the follower needs a newer
snapshot.
"""

from collections import deque
from collections.abc import Iterator
from typing import TYPE_CHECKING

import msgspec

from oarlock.errors import WireError
from oarlock.raft import replication
from oarlock.raft.leader_state import leading_of
from oarlock.raft.log import BATCH_ENTRIES_MAX
from oarlock.raft.messages import AppendEntries, AppendEntriesReply
from oarlock.raft.progress import Progress
from oarlock.raft.types import NOBODY, Index, NodeId, Term

if TYPE_CHECKING:
    from oarlock.raft.raft import Raft

_ENTRY_BYTES = 160
"""Approximate memory overhead of an entry or a message."""

# ---- Leader


def send(raft: Raft, peer: NodeId, progress: Progress) -> None:
    """Send new entries to a follower that is buffering, or a heartbeat to check that its buffer is intact."""
    if progress.snapshot_transfer.buffered_index < raft.log.base_index:
        _pause(progress, progress.snapshot_transfer.buffered_index, raft.log.base_index)
    replication.pipeline(raft, peer, progress)


def handle_rejection(raft: Raft, progress: Progress, message: AppendEntriesReply) -> None:
    """Record which entries a follower has buffered or lost."""
    transfer, index = progress.snapshot_transfer, message.early_index
    if index > raft.log.last_index:
        raise WireError(
            f"AppendEntriesReply from {message.sender:x}: buffered entries up to {index}, "
            f"but the leader has only sent {raft.log.last_index}"
        )
    if index > transfer.buffered_index:
        transfer.buffered_round = leading_of(raft).round
    elif message.round <= transfer.buffered_round:
        index = transfer.buffered_index  # reordered: only a reply to a later round proves a loss
    if not message.wants_early:
        _pause(progress, index, raft.log.base_index)
        return
    transfer.wants_entries = True
    transfer.buffered_index = max(transfer.buffered_index, index)
    progress.next_index = max(progress.next_index, index + 1)
    progress.release(index)


def _pause(progress: Progress, index: Index, base_index: Index) -> None:
    """Stop sending until the follower requests the entries after `index` or `base_index`."""
    transfer = progress.snapshot_transfer
    if index < base_index:
        index = transfer.buffer_after = base_index
    transfer.wants_entries = False
    transfer.buffered_index = index
    progress.resend_from(index + 1)


# ---- Follower


def must_wait(raft: Raft, message: AppendEntries) -> bool:
    """Whether a message's entries must be buffered, because they cannot be appended to the log yet."""
    return raft.log.term_at(message.previous_index) != message.previous_term or raft.durable.restarting


def drain(raft: Raft) -> Iterator[AppendEntries]:
    """Yield the buffered messages that can now be appended to the log.

    The caller must append each message before it requests the next. After a snapshot has replaced the log, no
    messages are yielded until the new log is durable. While the new log is being written, the old log still
    takes up space, so the disk may be full. Each disk write is limited in size, so that it does not stall the
    member.
    """
    buffer, log = raft.snapshots.buffer, raft.log
    buffer.forget_before(raft.term)
    if raft.leader_id == NOBODY or raft.durable.disk_full or raft.durable.restarting:
        return
    while (
        log.last_index - log.stored_index < BATCH_ENTRIES_MAX
        and log.bytes_between(log.stored_index + 1, log.last_index) < raft.config.committed_bytes_max
        and (message := buffer.oldest(log.base_index)) is not None
        and log.term_at(message.previous_index) == message.previous_term
    ):
        buffer.drop_oldest()
        yield message


class BufferedEntries:
    """A follower's buffer of AppendEntries: all from one term, without gaps, up to about `bytes_max`."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._term: Term = 0
        self.messages: deque[AppendEntries] = deque()
        """Oldest first. They may overlap."""
        self.last_index: Index = 0
        """Index of the last buffered entry, or 0 if buffering has not started."""
        self.bytes = 0

    def hold(self, message: AppendEntries, rejection: AppendEntriesReply) -> AppendEntriesReply:
        """Buffer a message if possible, and return the `rejection` reply with the buffer's state added."""
        wants_more = self.keep(message)
        return msgspec.structs.replace(rejection, early_index=self.last_index, wants_early=wants_more)

    def keep(self, message: AppendEntries) -> bool:
        """Buffer a message of the current term if possible.

        Return whether the leader should send more entries.
        """
        self.forget_before(message.term)
        if self.last_index < message.previous_index == message.early_after:
            self._begin(message.previous_index)  # the leader has compacted the entries in between
        if self.last_index < message.previous_index or self.bytes >= self._bytes_max:
            return False
        last_index = message.previous_index + len(message.entries)
        if last_index > self.last_index:
            self.messages.append(message)
            self.last_index = last_index
            self.bytes += _size(message)
        return True

    def forget_before(self, term: Term) -> None:
        """Drop the buffered messages if they are from an earlier term, like any other stale message."""
        if self._term < term:
            self._term = term
            self._begin(0)

    def oldest(self, base_index: Index) -> AppendEntries | None:
        """Return the oldest buffered message, minus the entries covered by the snapshot at `base_index`."""
        while self.messages:
            message = self.messages[0]
            covered = base_index - message.previous_index
            if covered <= 0:
                return message
            if covered < len(message.entries):
                return msgspec.structs.replace(
                    message,
                    previous_index=base_index,
                    previous_term=message.entries[covered - 1].term,
                    entries=message.entries[covered:],
                )
            self.drop_oldest()
        return None

    def drop_oldest(self) -> None:
        """Drop the oldest message."""
        self.bytes -= _size(self.messages.popleft())

    def _begin(self, after: Index) -> None:
        self.messages.clear()
        self.last_index = after
        self.bytes = 0


def _size(message: AppendEntries) -> int:
    return _ENTRY_BYTES + sum([_ENTRY_BYTES + len(entry.data) for entry in message.entries])
