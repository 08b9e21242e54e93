"""Sends a follower the entries after a snapshot early, while it still waits for that snapshot.

Otherwise the leader would have to keep them all until the snapshot is installed, and then send them on top of
its usual work. Instead, the follower keeps the messages in memory, and handles them once its log reaches
them::

    leader                                                    follower, whose log ends at 20
      AppendEntries(after 70, early_after=70) ──────────────▶ lacks 70
      ◀────────── refused, early_index=70, wants_early
      AppendEntries(after 70: 71…90, early_after=70) ───────▶ keeps the message
      ◀────────── refused, early_index=90, wants_early
    removes the entries up to 90 from its memory
      InstallSnapshot(75) ──────────────────────────────────▶ installs it, and appends 76…90
      ◀────────── matches up to 90

Safety does not depend on any of this. To Raft, a message that the follower keeps is one that the network has
delayed, and early entries never count towards a commit. If they are lost, for example by a restart, the next
heartbeat reveals it, and the follower needs a newer snapshot. Older releases never ask for early entries.
"""

from __future__ import annotations

from collections import deque

import msgspec

from oarlock.raft.messages import AppendEntries
from oarlock.raft.types import Index, Term

_ENTRY_BYTES = 160
"""Memory that an entry or a message takes in addition to its data, roughly."""


class BufferedEntries:
    """The messages that a follower keeps until its log reaches them: all of one term, and without a gap.

    Args:
        bytes_max: the size at which the follower keeps no more of them.
    """

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._term: Term = 0
        self.messages: deque[AppendEntries] = deque()
        """Oldest first. They may overlap."""
        self.last_index: Index = 0
        """The follower lacks no early entry up to this index. 0: it has not begun to keep any."""
        self.bytes = 0
        """Memory that the messages take."""

    def keep(self, message: AppendEntries) -> bool:
        """Keep a message of the current term, if possible. Return whether the leader should send more."""
        self.forget_before(message.term)
        if self.last_index < message.previous_index == message.early_after:
            self._begin(message.previous_index)  # the leader no longer has the entries in between
        if self.last_index < message.previous_index or self.bytes >= self._bytes_max:
            return False
        last_index = message.previous_index + len(message.entries)
        if last_index > self.last_index:
            self.messages.append(message)
            self.last_index = last_index
            self.bytes += _size(message)
        return True

    def forget_before(self, term: Term) -> None:
        """Drop the messages if they are of an earlier term, as the member does with those that arrive."""
        if self._term < term:
            self._term = term
            self._begin(0)

    def oldest(self, base_index: Index) -> AppendEntries | None:
        """Return the oldest message, without the entries up to `base_index`, which a snapshot covers."""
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
        """Drop the oldest message, because the log has its entries."""
        self.bytes -= _size(self.messages.popleft())

    def _begin(self, after: Index) -> None:
        self.messages.clear()
        self.last_index = after
        self.bytes = 0


def _size(message: AppendEntries) -> int:
    return _ENTRY_BYTES + sum([_ENTRY_BYTES + len(entry.data) for entry in message.entries])
