"""`Tunnels`: byte streams between members, inside their out-of-band messages.

A tunnel needs no port and no credentials besides those of the peer protocol. Out-of-band messages can be lost
or reordered, so the receiver acknowledges what it has, and the sender repeats the rest. The window keeps a
large result from delaying Raft's messages on the same connection.

This module is frozen, and gets no second user, because it repeats TCP's work inside a TCP connection. It
stays because released members forward their calls through it.
"""

import asyncio
from collections.abc import Callable
from itertools import count

import msgspec

from oarlock.raft import NodeId

_SEGMENT_BYTES = 64 << 10
WINDOW_BYTES = 512 << 10
"""Limit on the bytes in flight. With more than this in its buffer, a tunnel asks its protocol to pause."""
_REPEAT_SECONDS = 0.2
"""How long to wait for an acknowledgement. The time doubles with each repetition."""
_REPEATS_MAX = 5


class Segment(msgspec.Struct, frozen=True, tag="segment"):
    """An out-of-band message with a piece of a stream, or only with an acknowledgement."""

    tunnel: int
    is_from_caller: bool
    offset: int = 0
    data: bytes = b""
    received: int = 0
    """How many bytes of the opposite direction have arrived."""
    is_closed: bool = False


Send = Callable[[NodeId, Segment], None]


class Tunnel(asyncio.Transport):
    """One end of a stream. Its extra info `member` is the ID of the other end."""

    def __init__(
        self, peer: NodeId, number: int, is_caller: bool, send: Send, protocol: asyncio.Protocol
    ) -> None:
        super().__init__({"member": peer})
        self.number = number
        self._peer, self._is_caller, self._send, self._protocol = peer, is_caller, send, protocol
        self._loop = asyncio.get_running_loop()
        self._buffer = bytearray()
        """The bytes from the offset `_acknowledged` on."""
        self._acknowledged = self._sent = self._received = self._repeats = 0
        self._timer: asyncio.TimerHandle | None = None
        self._is_closed = self._is_full = self._is_paused = False
        protocol.connection_made(self)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._is_closed:
            return
        self._buffer += data
        self._transmit()
        if len(self._buffer) > WINDOW_BYTES and not self._is_full:
            self._is_full = True
            self._protocol.pause_writing()

    def pause_reading(self) -> None:
        self._is_paused = True

    def resume_reading(self) -> None:
        self._is_paused = False

    def is_closing(self) -> bool:
        return self._is_closed

    def close(self) -> None:
        self.abort()

    def abort(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._buffer.clear()
            self._stop_timer()
            self._send(self._peer, Segment(self.number, self._is_caller, is_closed=True))
            self._loop.call_soon(self._protocol.connection_lost, None)

    def receive(self, segment: Segment) -> None:
        if segment.is_closed:
            return self.abort()
        if 0 < segment.received - self._acknowledged <= len(self._buffer):
            self._advance(segment.received)
        if segment.data and not self._is_paused:
            new = segment.data[self._received - segment.offset :] if segment.offset <= self._received else b""
            self._received += len(new)
            self._send_segment(b"")
            if new:
                self._protocol.data_received(new)

    def _advance(self, acknowledged: int) -> None:
        del self._buffer[: acknowledged - self._acknowledged]
        self._acknowledged, self._sent, self._repeats = acknowledged, max(self._sent, acknowledged), 0
        self._stop_timer()
        self._transmit()
        if self._is_full and len(self._buffer) <= WINDOW_BYTES:
            self._is_full = False
            self._protocol.resume_writing()

    def _transmit(self) -> None:
        end = min(len(self._buffer), WINDOW_BYTES)
        for start in range(self._sent - self._acknowledged, end, _SEGMENT_BYTES):
            self._send_segment(bytes(self._buffer[start : min(start + _SEGMENT_BYTES, end)]))
        if self._buffer and self._timer is None:
            self._timer = self._loop.call_later(_REPEAT_SECONDS * 2**self._repeats, self._repeat)

    def _send_segment(self, data: bytes) -> None:
        self._send(self._peer, Segment(self.number, self._is_caller, self._sent, data, self._received))
        self._sent += len(data)

    def _repeat(self) -> None:
        if self._repeats == _REPEATS_MAX:
            return self.abort()
        self._timer, self._sent, self._repeats = None, self._acknowledged, self._repeats + 1
        self._transmit()

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


class Tunnels:
    """The tunnels of one member: at most one to each member, and one from each.

    Args:
        send: Sends a segment, and never delivers it before it returns.
        accept: Creates the protocol for a tunnel that a member has opened.
        first_number: Has to be random, so that segments from before a restart match no tunnel.
    """

    def __init__(self, send: Send, accept: Callable[[], asyncio.Protocol], first_number: int) -> None:
        self._send, self._accept = send, accept
        self._numbers = count(first_number)
        self._ends: dict[tuple[NodeId, bool], Tunnel] = {}
        self._is_closed = False

    def open(self, peer: NodeId, protocol: asyncio.Protocol) -> None:
        """Connect a protocol, which has to write first."""
        self._add(peer, next(self._numbers), True, protocol)

    def _add(self, peer: NodeId, number: int, is_caller: bool, protocol: asyncio.Protocol) -> Tunnel:
        if (previous := self._ends.get((peer, is_caller))) is not None:
            previous.abort()
        self._ends = {key: each for key, each in self._ends.items() if not each.is_closing()}
        self._ends[peer, is_caller] = Tunnel(peer, number, is_caller, self._send, protocol)
        return self._ends[peer, is_caller]

    def receive(self, peer: NodeId, segment: Segment) -> None:
        is_caller = not segment.is_from_caller
        end = self._ends.get((peer, is_caller))
        if end is None or end.number != segment.tunnel:
            opens = segment.is_from_caller and segment.data and not (segment.offset or self._is_closed)
            end = self._add(peer, segment.tunnel, False, self._accept()) if opens else None
        if end is not None and not end.is_closing():
            end.receive(segment)
        elif not segment.is_closed:
            self._send(peer, Segment(segment.tunnel, is_caller, is_closed=True))

    def close(self) -> None:
        self._is_closed = True
        for end in self._ends.values():
            end.abort()
