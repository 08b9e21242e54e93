"""Implement `Transport` within one process, without a network.

This transport is meant for tests, examples and learning.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing, closing

from oarlock.errors import StorageError
from oarlock.raft.messages import AppendEntries, Message, Propose
from oarlock.raft.types import Member, NodeId
from oarlock.transport.base import BaseTransport
from oarlock.transport.snapshot_transfer import read_chunks
from oarlock.transport.status import PeerStatus

QUEUE_BYTES_MAX = 64 << 20
_MESSAGE_BYTES = 100
"""Bytes that an empty message counts towards the queue limit: roughly its size on the wire."""


class ChannelNetwork:
    """A network within one process: creates transports that deliver messages to each other."""

    def __init__(self) -> None:
        self._transports: dict[tuple[int, NodeId], ChannelTransport] = {}

    def transport(
        self, cluster_id: int, node_id: NodeId, *, queue_bytes_max: int = QUEUE_BYTES_MAX
    ) -> ChannelTransport:
        """Create a transport for one member. A stopped transport with the same IDs is replaced."""
        return ChannelTransport(self, cluster_id, node_id, queue_bytes_max)

    def attach(self, transport: ChannelTransport) -> None:
        self._transports[transport.cluster_id, transport.node_id] = transport

    def detach(self, transport: ChannelTransport) -> None:
        key = transport.cluster_id, transport.node_id
        if self._transports.get(key) is transport:
            del self._transports[key]
            for (cluster_id, _), other in self._transports.items():
                if cluster_id == transport.cluster_id:
                    other.peer_stopped(transport.node_id)

    def find(self, cluster_id: int, node_id: NodeId) -> ChannelTransport | None:
        """Return a member's transport if it is running. Transports of other clusters cannot be reached."""
        return self._transports.get((cluster_id, node_id))


class ChannelTransport(BaseTransport[None]):
    """One member's transport in a `ChannelNetwork` (implements `oarlock.runtime.ports.Transport`).

    Messages are immutable, so they are not copied. As with a socket, messages are delivered in a later
    iteration of the event loop, never from within `send`.
    """

    def __init__(
        self, network: ChannelNetwork, cluster_id: int, node_id: NodeId, queue_bytes_max: int
    ) -> None:
        self.cluster_id = cluster_id
        self.node_id = node_id
        self._network = network
        self._queue_bytes_max = queue_bytes_max
        super().__init__()
        self._inbound_peers: dict[NodeId, None] = {}
        """Peers that have sent this member a message.

        These peers get replies even if they are not in this member's configuration.
        """
        self._inbox: deque[tuple[int, Message]] = deque()
        self._inbox_bytes: dict[NodeId, int] = {}
        """Bytes queued by each sender: in effect, each sender has a queue of its own."""
        self._running = False

    def set_members(self, group: int, members: Iterable[Member]) -> None:
        self._members[group] = {member.id: () for member in members if member.id != self.node_id}

    def set_removed(self, group: int, removed: Iterable[NodeId]) -> None:
        removed = sorted(removed)
        super().set_removed(group, removed)
        for node_id in removed:
            self._inbound_peers.pop(node_id, None)
            other = self._network.find(self.cluster_id, node_id)
            if other is not None and self._running:
                other.refused(group, self.node_id)

    async def fetch_snapshot(
        self, group: int, source: NodeId, index: int, offset: int
    ) -> AsyncGenerator[bytes]:
        other = self._network.find(self.cluster_id, source)
        known = source in self._members.get(group, ()) or source in self._inbound_peers
        if other is None or not known or not self._running:
            raise ConnectionError(f"no connection to member {source:x}")
        try:
            with closing(other.open_transfer(group, index, offset)) as reader:
                async with aclosing(read_chunks(reader, offset)) as chunks:
                    async for chunk in chunks:
                        if not (other.running and self._running):
                            raise ConnectionError(f"member {source:x} has stopped")
                        yield chunk
        except StorageError as error:
            raise ConnectionError(f"member {source:x} cannot read its snapshot: {error}") from None

    def send(self, group: int, messages: Iterable[Message]) -> None:
        members = self._members.get(group)
        for message in messages:
            known = members is not None and (message.to in members or message.to in self._inbound_peers)
            if self._running and known:
                receiver = self._network.find(self.cluster_id, message.to)
                if receiver is not None and not receiver.receive(group, message):
                    self.refused(group, message.to)

    def peer_status(self) -> dict[NodeId, PeerStatus]:
        """Return an empty mapping: channels have no connections that could fail."""
        return {}

    async def start(self) -> None:
        self._running = True
        self._network.attach(self)

    async def close(self) -> None:
        self._running = False
        self._network.detach(self)
        self._unregister_all()
        self._inbox.clear()
        self._inbox_bytes.clear()

    # ---- Called by the other transports of the network

    @property
    def running(self) -> bool:
        return self._running

    def refused(self, group: int, peer: NodeId) -> None:
        """Handle a peer's report that this member was removed from the Raft group."""
        if peer in self._members.get(group, ()):
            self._notify_removed(group, peer)

    def receive(self, group: int, message: Message) -> bool:
        """Queue a message for the next loop iteration, or drop it. Return False if its sender was removed."""
        if self._has_removed(group, message.sender):
            return False
        self._inbound_peers[message.sender] = None
        queued = self._inbox_bytes.get(message.sender, 0)
        size = _size(message)
        if queued and queued + size > self._queue_bytes_max:
            return True
        self._inbox_bytes[message.sender] = queued + size
        if not self._inbox:
            asyncio.get_running_loop().call_soon(self._deliver)
        self._inbox.append((group, message))
        return True

    def _deliver(self) -> None:
        by_group: dict[int, list[Message]] = {}
        while self._inbox:
            group, message = self._inbox.popleft()
            by_group.setdefault(group, []).append(message)
        self._inbox_bytes.clear()
        for group, messages in by_group.items():
            self._dispatch(group, messages)


def _size(message: Message) -> int:
    if isinstance(message, AppendEntries):
        return _MESSAGE_BYTES + sum(len(entry.data) for entry in message.entries)
    if isinstance(message, Propose):
        return _MESSAGE_BYTES + sum(map(len, message.commands))
    return _MESSAGE_BYTES
