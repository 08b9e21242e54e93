"""Sends notes: small messages between members, outside the log. A note may be lost.

A member of an older release closes the connection if it gets a message of an unknown kind. So a note is the
only command in a `Propose`, and belongs to a Raft group of its own. Older members have no such group, and
drop its messages.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from oarlock.raft import Message, NodeId
from oarlock.raft.messages import Propose
from oarlock.runtime.ports import Transport

_NOTES = 1 << 63
"""Added to the ID of a Raft group, this is the ID of the group for its notes."""


def notes_group(group: int) -> int:
    """Return the ID of the group in which the notes of a Raft group travel."""
    return group | _NOTES


class OutOfBand:
    """Exchanges notes with the other members of one Raft group.

    Attributes:
        on_note: called with the sender and the content of each note that arrives.
        listeners: more such functions. Each ignores the notes that it cannot decode.
    """

    def __init__(self, transport: Transport, group: int, node_id: NodeId) -> None:
        self.on_note: Callable[[NodeId, bytes], None] = lambda sender, note: None
        self.listeners: list[Callable[[NodeId, bytes], None]] = []
        self._transport = transport
        self._group = notes_group(group)
        self._node_id = node_id

    def open(self) -> None:
        """Receive notes from now on."""
        self._transport.register(self._group, self._receive)

    def close(self) -> None:
        self._transport.unregister(self._group)

    def send(self, note: bytes, to: Iterable[NodeId]) -> None:
        """Send a note to other members, as far as they are connected."""
        self._transport.send(self._group, [Propose(0, self._node_id, peer, 0, (note,)) for peer in to])

    def _receive(self, messages: list[Message]) -> None:
        for message in messages:
            if isinstance(message, Propose):
                for note in message.commands:
                    for listener in (self.on_note, *self.listeners):
                        listener(message.sender, note)
