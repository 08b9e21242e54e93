"""Out-of-band messages: small, best-effort messages between members that bypass the log.

A member closes the connection on an unknown message type, but ignores messages for unknown Raft groups.
Each out-of-band payload is therefore wrapped in a `Propose` message with a separate Raft group
ID.
"""

from collections.abc import Callable, Iterable

from oarlock.raft import Message, NodeId
from oarlock.raft.messages import Propose
from oarlock.runtime.ports import Transport

_OUT_OF_BAND_BIT = 1 << 63
"""The bit that is set in a Raft group's ID to get the ID of its out-of-band group."""


def out_of_band_group(group: int) -> int:
    """Return the ID of the group that carries a Raft group's out-of-band messages."""
    return group | _OUT_OF_BAND_BIT


class OutOfBandChannel:
    """Exchanges out-of-band messages with the other members of one Raft group.

    Attributes:
        listeners: called with the sender and the payload of each message. Each listener ignores the payloads
            that it cannot decode.
    """

    def __init__(self, transport: Transport, group: int, node_id: NodeId) -> None:
        self.listeners: list[Callable[[NodeId, bytes], None]] = []
        self._transport = transport
        self._group = out_of_band_group(group)
        self._node_id = node_id

    def open(self) -> None:
        """Start receiving messages."""
        self._transport.register(self._group, self._receive)

    def close(self) -> None:
        self._transport.unregister(self._group)

    def send(self, payload: bytes, to: Iterable[NodeId]) -> None:
        """Send a payload to those of the given members that are connected."""
        messages = [
            Propose(term=0, sender=self._node_id, to=peer, batch=0, commands=(payload,)) for peer in to
        ]
        self._transport.send(self._group, messages)

    def _receive(self, messages: list[Message]) -> None:
        for message in messages:
            if isinstance(message, Propose):
                for payload in message.commands:
                    for listener in tuple(self.listeners):
                        listener(message.sender, payload)
