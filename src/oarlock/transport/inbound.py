"""Accept connections from peers, to receive their messages or to send them snapshots.

Anybody can connect, so each handshake is limited to 4 KiB and five seconds, and the number of concurrent
handshakes is limited too. Each peer has at most one connection for messages; a new one replaces the old one.
A peer may also have one snapshot connection per Raft group (`snapshot_transfer`).
"""

import asyncio
import logging
import math
from collections import Counter
from typing import TYPE_CHECKING, cast

from oarlock.errors import SnapshotUnavailable, StorageError, WireError
from oarlock.raft.messages import Message
from oarlock.tls.acceptor import FIRST_BYTES, HTTP_AT_PEER_PORT, speaks_http
from oarlock.transport.dialing import HANDSHAKE_SECONDS_MAX, REVERSE_BYTES_MAX, set_socket_options
from oarlock.transport.handshake import version_rejection
from oarlock.transport.rtt_probe import ECHO, UNANSWERED_MAX
from oarlock.transport.snapshot_transfer import TRANSFERS_MAX, SnapshotReader, SnapshotSender
from oarlock.wire.framing import FRAME_BYTES_MAX, Frame, FrameKind, FrameReader, encode_frame
from oarlock.wire.handshake import (
    HANDSHAKE_BYTES_MAX,
    Fetch,
    Hello,
    HelloAccepted,
    HelloRejected,
    Join,
    JoinResponse,
    RejectionCode,
    decode_handshake,
    encode_handshake,
)
from oarlock.wire.messages import decode_messages, encode_messages

if TYPE_CHECKING:
    from oarlock.transport.tcp import TcpTransport

_log = logging.getLogger(__name__)

HANDSHAKES_MAX = 64
"""Maximum concurrent handshakes. A handshake takes one round trip, so a backlog indicates an attack or a
misconfiguration."""
CLOSE_SECONDS_MAX = 2.0
"""How long `wait_closed` waits for disk reads, which may hang."""
PEERS_MAX = 256
"""Maximum connections from identified peers: far more than a Raft group has members."""
_ECHO_RESERVE_BYTES = (UNANSWERED_MAX + 1) * len(ECHO)
PROGRESS_SHARE = 0.1
"""A frame that is still arriving is reported at intervals of this share of the election timeout."""
_NO_TLS = HelloRejected(
    "it speaks TLS, but this port does not: its URL begins with http://. If the caller is a Replica with a "
    "secret, this member needs the same secret"
)


class InboundHandler:
    """All inbound peer connections of this member."""

    def __init__(self, owner: TcpTransport, silence_max: float) -> None:
        self.owner = owner
        self.progress_seconds = PROGRESS_SHARE * silence_max
        """Interval between the reports of a frame that is still arriving."""
        self._unidentified: dict[InboundConnection, None] = {}
        self._peers: dict[int, InboundConnection] = {}
        self._transfers: dict[tuple[int, int], InboundConnection] = {}
        """Connections for snapshots, by peer and group."""
        self._ending: dict[asyncio.Task[None], None] = {}
        """Snapshot transfers whose connection is closed, but whose disk read is still in flight."""
        self._drained = asyncio.Event()
        self._closed = False
        self.received: Counter[int] = Counter()
        """Bytes of messages received from each peer."""
        self.failures: Counter[int] = Counter()
        """How often each peer sent invalid data."""
        self._logged_reasons: dict[str, None] = {}
        """The rejection reasons that have already been logged. The set is bounded, because any
        client can add to it."""

    def accept(self) -> asyncio.Protocol:
        """Create the protocol for a new connection."""
        return InboundConnection(self)

    @property
    def _connections(self) -> list[InboundConnection]:
        return [*self._unidentified, *self._peers.values(), *self._transfers.values()]

    def sending_to(self, peer: int) -> SnapshotSender | None:
        """Return the snapshot transfer to a peer, if there is one."""
        return next((each.sending for (to, _), each in self._transfers.items() if to == peer), None)

    def reverse_path(self, peer: int, process: int) -> InboundConnection | None:
        """Return the connection from this process of a peer, if messages may travel back on it."""
        connection = self._peers.get(peer)
        return connection if connection is not None and connection.leads_back_to(process) else None

    def close(self) -> None:
        self._closed = True
        for connection in self._connections:
            connection.abort()

    async def wait_closed(self) -> None:
        """After `close`, wait until the sockets are closed, which takes an iteration of the event loop."""
        if self._connections:
            self._drained.clear()
            await self._drained.wait()
        if self._ending:
            await asyncio.wait(list(self._ending), timeout=CLOSE_SECONDS_MAX)

    def drop(self, sender: int) -> None:
        """Close all connections from a peer. The peer learns the reason in its next handshake."""
        if sender in self._peers:
            self._peers[sender].abort()
        for (peer, _), connection in list(self._transfers.items()):
            if peer == sender:
                connection.abort()

    def opened(self, connection: InboundConnection) -> bool:
        """Register a new connection.

        Return False if too many handshakes are in progress, or if the transport is closing.
        """
        if self._closed or len(self._unidentified) >= HANDSHAKES_MAX:
            return False
        self._unidentified[connection] = None
        return True

    def identified(self, connection: InboundConnection, sender: int) -> bool:
        """Register a connection after its `Hello`. Return False if there are too many peers."""
        previous = self._peers.get(sender)
        if previous is None and len(self._peers) >= PEERS_MAX:
            return False
        self._unidentified.pop(connection, None)
        self._peers[sender] = connection
        if previous is not None:
            previous.abort()
        return True

    def open_transfer(self, connection: InboundConnection, fetch: Fetch) -> SnapshotReader | HelloRejected:
        """Open a snapshot for a peer. Any earlier transfer to the peer is presumed dead, and aborted."""
        key = fetch.hello.sender, fetch.group
        previous = self._transfers.get(key)
        # Closing transfers count too, because each holds a thread while the disk hangs.
        others = len(self._transfers) + len(self._ending) - (previous is not None)
        if others >= TRANSFERS_MAX:
            return HelloRejected(f"{TRANSFERS_MAX} snapshots are being sent already", RejectionCode.BUSY)
        try:
            reader = self.owner.open_transfer(fetch.group, fetch.index, fetch.offset)
        except SnapshotUnavailable as error:
            return HelloRejected(str(error), RejectionCode.UNAVAILABLE)
        except StorageError as error:
            return HelloRejected(f"the snapshot cannot be read: {error}", RejectionCode.UNAVAILABLE)
        self._unidentified.pop(connection, None)
        self._transfers[key] = connection
        if previous is not None:
            previous.abort()
        return reader

    def closed(self, connection: InboundConnection) -> None:
        """Unregister a connection that is gone."""
        self._unidentified.pop(connection, None)
        sender, sending = connection.sender, connection.sending
        if sending is not None:
            key = sending.peer, sending.group
            if self._transfers.get(key) is connection:
                del self._transfers[key]
            task = sending.stop()
            self._ending[task] = None
            task.add_done_callback(self._ending.pop)
        elif sender and self._peers.get(sender) is connection:
            del self._peers[sender]
            self.owner.lost(sender, connection.aborted)
        if not self._connections:
            self._drained.set()

    def forget(self, sender: int) -> None:
        """Drop the counters of a non-member, so that arbitrary sender IDs cannot exhaust memory."""
        del self.received[sender], self.failures[sender]

    def warn_once(self, address: str, reason: str) -> None:
        """Log a rejection once per reason, because a misconfigured peer keeps dialing."""
        if reason not in self._logged_reasons and len(self._logged_reasons) < HANDSHAKES_MAX:
            self._logged_reasons[reason] = None
            _log.warning("rejected a connection from %s: %s", address, reason)


class InboundConnection(asyncio.Protocol):
    """One inbound peer connection."""

    def __init__(self, inbound: InboundHandler) -> None:
        self.sender = 0
        """The peer whose messages arrive on this connection; 0 before the handshake."""
        self.sending: SnapshotSender | None = None
        """The snapshot transfer, if this connection carries a snapshot instead of messages."""
        self.aborted = False
        """Whether this side closed the connection."""
        self._inbound = inbound
        self._reader = FrameReader(HANDSHAKE_BYTES_MAX)
        self._closing = False
        self._transport: asyncio.Transport
        self._deadline: asyncio.TimerHandle | None = None
        self._hello: Hello | None = None
        self._loop = asyncio.get_running_loop()
        self.received_at = self._loop.time()
        """When the last bytes arrived."""
        self._report_at = math.inf
        """When to report progress if a frame is still incomplete; infinity between frames."""

    @property
    def _address(self) -> str:
        name = self._transport.get_extra_info("peername")
        return f"{name[0]}:{name[1]}" if isinstance(name, tuple) else "an unknown address"

    def abort(self) -> None:
        self.aborted = self._closing = True
        self._transport.abort()

    def leads_back_to(self, process: int) -> bool:
        """Whether this process has opened the connection, and it is still open."""
        hello = self._hello
        return hello is not None and hello.process == process and not self._closing

    def send(self, group: int, messages: list[Message]) -> bool:
        """Send small messages back to the peer. Return False if they are dropped."""
        payload = encode_messages(messages)
        if not self._has_room(len(payload), REVERSE_BYTES_MAX):
            return False
        self._transport.write(encode_frame(FrameKind.MESSAGES, group, payload))
        return True

    def _has_room(self, size: int, limit: int) -> bool:
        return not self._transport.is_closing() and self._transport.get_write_buffer_size() + size <= limit

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if not self._inbound.opened(self):
            self.abort()
            return
        set_socket_options(transport)
        self._deadline = self._loop.call_later(HANDSHAKE_SECONDS_MAX, self.abort)

    def data_received(self, data: bytes) -> None:
        if self._closing:
            return
        self.received_at = self._loop.time()
        by_group: dict[int, list[Message]] = {}
        echoes = 0
        try:
            for frame in self._reader.feed(data):
                if self.sender and frame.kind == FrameKind.ECHO:
                    echoes += 1
                elif self.sender:
                    self._receive(frame, by_group)
                elif not self._handle_first_frame(frame):
                    return
        except WireError as error:
            self._inbound.failures[self.sender] += 1
            if not self.sender and speaks_http(data):
                self._answer(HelloRejected(HTTP_AT_PEER_PORT))
            elif not self.sender and data.startswith(FIRST_BYTES):
                self._answer(_NO_TLS)  # from any reply in the clear, the caller learns what is wrong
            else:
                self._inbound.warn_once(self._address, str(error))
                self.abort()
        if echoes:
            self._send_echoes(echoes)
        if self.sender:
            self._inbound.received[self.sender] += len(data)
        # Messages that arrived intact before an invalid frame are valid.
        for group, messages in by_group.items():
            self._inbound.owner.deliver(group, messages)
        if self._hello is not None and not self._closing:
            self._note_progress()

    def _note_progress(self) -> None:
        """Report the peer as alive if its frames keep arriving in pieces.

        A small frame that happens to be split does not count: a member that is no longer the leader, or that
        cannot hear its leader, still sends such frames.
        """
        if not self._reader.buffered_bytes:
            self._report_at = math.inf
            return
        now = self.received_at
        is_due = now >= self._report_at
        if is_due or self._report_at == math.inf:
            self._report_at = now + self._inbound.progress_seconds
        if is_due:
            self._inbound.owner.receiving_from(self.sender)

    def pause_writing(self) -> None:
        if self.sending is not None:
            self.sending.pause()

    def resume_writing(self) -> None:
        if self.sending is not None:
            self.sending.resume()

    def connection_lost(self, error: Exception | None) -> None:
        self._closing = True
        if self._deadline is not None:
            self._deadline.cancel()
        self._inbound.closed(self)

    def _handle_first_frame(self, frame: Frame) -> bool:
        """Handle the first frame of a connection. Return whether messages follow."""
        if self.sending is not None:
            raise WireError("it sent data after a Fetch")
        first = decode_handshake(frame.payload) if frame.kind == FrameKind.HANDSHAKE else None
        if isinstance(first, Hello):
            return self._begin_messages(first)
        if isinstance(first, Fetch):
            self._begin_snapshot(first)
        elif isinstance(first, Join):
            answer = version_rejection(first) or self._inbound.owner.answer_join(first)
            self._answer(answer, is_survey=first.presence is not None)
        else:
            raise WireError("it did not begin with a Hello")
        return False

    def _begin_messages(self, hello: Hello) -> bool:
        answer = self._inbound.owner.handshaker.answer(hello)
        if isinstance(answer, HelloAccepted) and not self._inbound.identified(self, hello.sender):
            answer = HelloRejected("too many members are connected")
        if isinstance(answer, HelloRejected):
            self._answer(answer)
            return False
        self._accept(answer)
        self.sender, self._hello = hello.sender, hello
        self._reader.payload_bytes_max = FRAME_BYTES_MAX
        self._inbound.owner.heard_from(hello.sender, hello.urls)
        return True

    def _begin_snapshot(self, fetch: Fetch) -> None:
        answer = self._inbound.owner.handshaker.answer(fetch.hello)
        if isinstance(answer, HelloRejected):
            self._answer(answer)
            return
        reader = self._inbound.open_transfer(self, fetch)
        if isinstance(reader, HelloRejected):
            self._answer(reader)
            return
        self._accept(answer)
        self.sending = SnapshotSender(self._transport, fetch, reader)

    def _accept(self, answer: HelloAccepted) -> None:
        if self._deadline is not None:
            self._deadline.cancel()
        self._transport.write(encode_handshake(answer))

    def _answer(self, answer: HelloRejected | JoinResponse, *, is_survey: bool = False) -> None:
        """Send a final reply and close.

        The handshake timeout stays active, because the peer may never read the reply.
        """
        routine = RejectionCode.UNAVAILABLE, RejectionCode.BUSY
        if isinstance(answer, HelloRejected) and answer.code not in routine and not is_survey:
            self._inbound.warn_once(self._address, answer.reason)
        self._closing = True
        self._transport.write(encode_handshake(answer))
        self._transport.close()

    def _send_echoes(self, count: int) -> None:
        """Return echoes in one write.

        Pings pile up while this process waits for the GIL, and it would wait again after each write.
        """
        # Messages leave room for the echoes: without them, the peer would see a backlog for ever.
        if self._has_room(count * len(ECHO), REVERSE_BYTES_MAX + _ECHO_RESERVE_BYTES):
            self._transport.write(count * ECHO)

    def _receive(self, frame: Frame, by_group: dict[int, list[Message]]) -> None:
        messages = messages_in(frame, self.sender, self._inbound.owner.node_id)
        if frame.group in by_group:
            by_group[frame.group] += messages
        else:
            by_group[frame.group] = messages


def messages_in(frame: Frame, sender: int, to: int) -> list[Message]:
    """Decode a frame, and check that its messages name the two ends of its connection. Raises `WireError`."""
    if frame.kind != FrameKind.MESSAGES:
        raise WireError(f"a frame of kind {frame.kind} where messages were expected")
    messages = decode_messages(frame.payload)
    for message in messages:
        if message.sender != sender or message.to != to:
            raise WireError(f"member {sender:x} sent a message from {message.sender:x} to {message.to:x}")
    return messages
