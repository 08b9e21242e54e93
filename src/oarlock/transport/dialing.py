"""Dial peers, and explain why an attempt failed."""

import asyncio
import socket
import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import cast

from oarlock.errors import WireError
from oarlock.host.addresses import Address
from oarlock.host.connecting import connect_to_first
from oarlock.host.forks import keep_from_children
from oarlock.host.lookups import look_up
from oarlock.tls import reason
from oarlock.tls.secret import SecretMismatch
from oarlock.transport.ack_timeout import AckTimeout
from oarlock.transport.rtt_probe import OnRoundTrip, RttProbe
from oarlock.wire.framing import PROTOCOL_VERSION, PROTOCOL_VERSION_OLDEST, Frame, FrameKind, FrameReader
from oarlock.wire.handshake import (
    HANDSHAKE_BYTES_MAX,
    REASON_CHARACTERS_MAX,
    Handshake,
    Hello,
    HelloAccepted,
    HelloRejected,
    RejectionCode,
    decode_handshake,
    encode_handshake,
)

HANDSHAKE_SECONDS_MAX = 5.0
"""How long each side of a connection waits for the other side's handshake message."""
SOCKET_BUFFER_BYTES = 1 << 20
"""High-water mark of the write buffer. Sending pauses while the buffer is above this mark."""
BACKLOG_SHARE = 0.2
"""A connection has a backlog if its messages are delayed by this share of the election timeout."""
REVERSE_BYTES_MAX = 256 << 10
"""Limit on a frame, and on the write buffer, in the reverse direction of a connection."""
UNSENT_BYTES_MAX = 128 << 10
"""Limit on the bytes that wait in the kernel. It sends them even if this process hangs, and on a slow link
the peer would take them for a sign of life."""
UNACKNOWLEDGED_SECONDS_MAX = 10
"""A connection is closed if sent data stays unacknowledged for this long: the peer lost power or network."""
SILENCE_CHECK_SECONDS = 2.0
SILENT_CHECKS_MAX = 10
"""A running peer sends and returns an echo every five seconds. A proxy, however, keeps acknowledging data
after the host behind it has died, and that connection would keep the peer's next process out."""


class HandshakeRejected(Exception):
    """A peer rejected this member's handshake."""

    def __init__(self, rejection: HelloRejected) -> None:
        self.rejection = rejection
        super().__init__(rejection.reason[:REASON_CHARACTERS_MAX])


class OutboundConnection(asyncio.Protocol):
    """A connection on which this member sends messages to a peer.

    The peer sends back its handshake reply, the echoes that measure the round-trip time, and the messages
    that overtake a backlog on its own connection.

    Args:
        silence_max: timeout in seconds for the TCP connect, and for the acknowledgement of sent data.
        on_writable: called when a full write buffer has drained.
        on_frame: called with each frame of messages from the peer. It may raise `WireError`.
    """

    def __init__(
        self,
        hello: Hello,
        silence_max: float,
        on_writable: Callable[[], None],
        on_round_trip: OnRoundTrip,
        on_frame: Callable[[Frame], None],
    ) -> None:
        loop = asyncio.get_running_loop()
        self.paused = False
        """Whether the socket's buffer is full."""
        self.accepted: asyncio.Future[HelloAccepted] = loop.create_future()
        self.lost: asyncio.Future[str] = loop.create_future()
        """A future that resolves when the connection ends, with the reason as its result."""
        self.gone = asyncio.Event()
        """Set when the socket is closed."""
        self._hello = hello
        self._on_writable = on_writable
        self._on_round_trip = on_round_trip
        self._on_frame = on_frame
        self._rtt_probe: RttProbe | None = None
        """None until the handshake has been accepted."""
        self._ack_timeout: AckTimeout | None = None
        self._silence_max = silence_max
        self._silent_checks = self._inbound_bytes = 0
        self._reader = FrameReader(HANDSHAKE_BYTES_MAX)
        self._transport: asyncio.Transport

    async def dial(self, address: Address, ssl_client: ssl.SSLContext | None) -> None:
        """Connect to the peer, and wait until it has accepted the handshake.

        Raises:
            HandshakeRejected: the peer rejected the handshake.
            OSError, WireError: the connection failed.
        """
        loop = asyncio.get_running_loop()
        found = await look_up(address.host, address.port)
        async with asyncio.timeout(HANDSHAKE_SECONDS_MAX):
            # The timeout is short, because the kernel retransmits a lost SYN with exponential backoff, and
            # the network may recover in between.
            raw = await connect_to_first(found, self._silence_max)
            await loop.create_connection(lambda: self, sock=raw, **address.tls_options(ssl_client))
            try:
                await self.accepted
            except BaseException:
                self.abort()
                raise

    @property
    def buffered_bytes(self) -> int:
        return self._transport.get_write_buffer_size()

    @property
    def closing(self) -> bool:
        """Whether the connection is closed or closing. Tasks that await `lost` may not have woken yet."""
        return self._transport.is_closing()

    @property
    def has_backlog(self) -> bool:
        """Whether a message that is written now would be late, because it would wait behind others."""
        return self._rtt_probe is not None and self._rtt_probe.delay > BACKLOG_SHARE * self._silence_max

    def write(self, data: bytes) -> None:
        """Send bytes.

        Do not call this method while `closing` is true, because uvloop would raise an exception.
        """
        self._transport.write(data)
        if self._rtt_probe is not None:
            self._rtt_probe.written(len(data))

    def probe(self) -> bool:
        """Ping the peer, and return whether the previous ping has reached its host, but not its process."""
        if self._rtt_probe is None or self._ack_timeout is None or self.closing:
            return False
        age = self._rtt_probe.ping_age
        is_paused = age is not None and self._ack_timeout.host_has_answered(age)
        self._rtt_probe.ping()
        return is_paused

    def drop_if_silent(self, inbound_bytes: int) -> bool:
        """End the connection if the peer has sent nothing during many calls, and return whether it has.

        Calls are counted instead of seconds, so that a pause of this process is not taken for silence.

        Args:
            inbound_bytes: how much the peer has sent on its own connections so far.
        """
        self._silent_checks = self._silent_checks + 1 if inbound_bytes == self._inbound_bytes else 0
        self._inbound_bytes = inbound_bytes
        if self._silent_checks <= SILENT_CHECKS_MAX:
            return False
        self._fail(TimeoutError("the peer's process has stopped responding"))
        return True

    def expect_late_acknowledgements(self) -> None:
        if self._ack_timeout is not None:
            self._ack_timeout.postpone()

    def close(self) -> None:
        """Close the connection after the buffered bytes are sent."""
        if not self.closing:  # A TLS transport that is closed twice can no longer be aborted.
            self._transport.close()

    def abort(self) -> None:
        self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(high=SOCKET_BUFFER_BYTES)
        set_socket_options(transport)
        self._transport.write(encode_handshake(self._hello))

    def data_received(self, data: bytes) -> None:
        self._silent_checks = 0
        try:
            for frame in self._reader.feed(data):
                if self._rtt_probe is not None and frame.kind == FrameKind.ECHO:
                    self._rtt_probe.answered()
                elif self._rtt_probe is not None and frame.kind == FrameKind.MESSAGES:
                    self._on_frame(frame)
                elif frame.kind == FrameKind.HANDSHAKE and not self.accepted.done():
                    self._answer(decode_handshake(frame.payload))
                else:
                    raise WireError("the peer sent an unexpected frame on our outbound connection")
        except WireError as error:
            self._fail(error)

    def _answer(self, answer: Handshake) -> None:
        if isinstance(answer, HelloRejected):
            self._fail(HandshakeRejected(answer))
        elif not isinstance(answer, HelloAccepted):
            raise WireError(f"the peer answered with a {type(answer).__name__}")
        elif not PROTOCOL_VERSION_OLDEST <= answer.version <= PROTOCOL_VERSION:
            raise WireError(f"the peer chose protocol version {answer.version}, which we did not offer")
        else:
            self.accepted.set_result(answer)
            self._reader.payload_bytes_max = REVERSE_BYTES_MAX
            self._rtt_probe = RttProbe(self._send_echo, self._on_round_trip)
            raw = self._transport.get_extra_info("socket")
            self._ack_timeout = AckTimeout(raw, self._silence_max, self._ack_timed_out)

    def _ack_timed_out(self) -> None:
        self._fail(TimeoutError(f"the peer's machine has acknowledged nothing for {self._silence_max:g} s"))

    def _send_echo(self, echo: bytes) -> None:
        if not self.closing:
            self._transport.write(echo)

    def _fail(self, error: Exception) -> None:
        if not self.accepted.done():
            self.accepted.set_exception(error)
            self.accepted.exception()  # mark it as retrieved: the dialing task may have timed out
        elif not self.lost.done():
            self.lost.set_result(str(error))
        self._transport.abort()

    def pause_writing(self) -> None:
        self.paused = True

    def resume_writing(self) -> None:
        self.paused = False
        self._on_writable()

    def connection_lost(self, error: Exception | None) -> None:
        if self._rtt_probe is not None:
            self._rtt_probe.stop()
        if self._ack_timeout is not None:
            self._ack_timeout.stop()
        why = reason(error) if error is not None else "the peer closed the connection"
        self._fail(error if isinstance(error, SecretMismatch) else WireError(why))
        if not self.lost.done():
            self.lost.set_result(why)
        self.gone.set()


def explained(error: BaseException, address: Address) -> str:
    """Return why an attempt to connect failed; "" if the reason is unknown."""
    text = reason(error)
    if not text and isinstance(error, TimeoutError):
        return f"no answer within {HANDSHAKE_SECONDS_MAX:g} s"
    if not text and isinstance(error, ConnectionError):
        # Only a member with a secret speaks TLS to an http URL.
        guess = "not speak TLS" if address.tls else "have no secret"
        return f"it ended the TLS handshake without a reason: it may {guess}; see its log"
    return text


def is_secret_mismatch(error: BaseException) -> bool:
    """Return whether an attempt to connect failed because the members do not have the same secret."""
    if isinstance(error, HandshakeRejected):
        return error.rejection.code == RejectionCode.SECRET
    return isinstance(error, SecretMismatch)


def set_socket_options(transport: asyncio.BaseTransport) -> None:
    """Disable Nagle's algorithm, limit the unsent bytes, and enable keepalives to detect dead peers."""
    raw: socket.socket | None = transport.get_extra_info("socket")
    if raw is None:
        return
    keep_from_children(raw)
    options: Sequence[tuple[int, str, int]] = (
        (socket.IPPROTO_TCP, "TCP_NODELAY", 1),
        (socket.SOL_SOCKET, "SO_KEEPALIVE", 1),
        (socket.IPPROTO_TCP, "TCP_KEEPIDLE", 5),
        (socket.IPPROTO_TCP, "TCP_KEEPALIVE", 5),  # its name on macOS
        (socket.IPPROTO_TCP, "TCP_KEEPINTVL", 2),
        (socket.IPPROTO_TCP, "TCP_KEEPCNT", 3),
        (socket.IPPROTO_TCP, "TCP_NOTSENT_LOWAT", UNSENT_BYTES_MAX),
        (socket.IPPROTO_TCP, "TCP_USER_TIMEOUT", UNACKNOWLEDGED_SECONDS_MAX * 1000),
    )
    for level, name, value in options:
        if hasattr(socket, name):  # not every system has all of these options
            with suppress(OSError):  # macOS refuses once the peer has reset the connection
                raw.setsockopt(level, getattr(socket, name), value)
