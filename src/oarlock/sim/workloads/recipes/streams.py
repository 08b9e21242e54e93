"""Simulated TCP connections: reliable, ordered byte streams that stall while their link is cut."""

import asyncio
from collections import deque
from collections.abc import Callable
from random import Random
from typing import Any

from oarlock.sim.engine.loop import ProcessLoop
from oarlock.sim.engine.network import Network

_RETRANSMISSION_SECONDS = 0.2


class Stream(asyncio.Transport):
    """One end of a connection.

    Args:
        stalled: Returns whether this connection is cut, in addition to the faults of the network.
    """

    peer: Stream

    def __init__(
        self,
        network: Network,
        random: Random,
        host: str,
        protocol: asyncio.Protocol,
        stalled: Callable[[], bool],
    ) -> None:
        super().__init__()
        self.host = network.hosts[host]
        self.process: ProcessLoop | None = self.host.process
        self._network = network
        self._random = random
        self._protocol = protocol
        self._stalled = stalled
        self._outgoing: deque[bytes | None] = deque()
        """Data in transit. None closes the connection."""
        self._closing = self._lost = False

    def write(self, data: Any) -> None:
        if not self._closing:
            self._send(bytes(data))

    def close(self) -> None:
        if not self._closing and self.process is not None:
            self._closing = True
            self._send(None)
            self.process.call_soon(self._receive, None)

    abort = close

    def reset(self) -> None:
        """Close the connection on behalf of a process that has exited, as its kernel does."""
        if not self._closing and self.host.powered and (self.process is None or self.process.dead):
            self._closing = True
            self._send(None)

    def is_closing(self) -> bool:
        return self._closing

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return (self.peer.host.name, 0) if name == "peername" else default

    def _send(self, data: bytes | None) -> None:
        self._outgoing.append(data)
        if len(self._outgoing) == 1:
            quality = self._network.quality
            seconds = quality.latency + self._random.random() * quality.jitter
            seconds += _RETRANSMISSION_SECONDS * (self._random.random() < quality.loss)
            self._network.world.after(seconds, self._deliver)

    def _deliver(self) -> None:
        peer, network = self.peer, self._network
        if self._stalled() or not (peer.host.powered and network.connected(self.host.name, peer.host.name)):
            network.world.after(_RETRANSMISSION_SECONDS, self._deliver)
            return
        peer.reset()
        while self._outgoing:
            data = self._outgoing.popleft()
            if peer.process is not None:
                peer.process.enter(peer._receive, data)

    def _receive(self, data: bytes | None) -> None:
        if data is None and not self._lost:
            self._closing = self._lost = True
            self._protocol.connection_lost(None)
        elif data is not None and not self._closing:
            self._protocol.data_received(data)
