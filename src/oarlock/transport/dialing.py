"""Make connections to peers, and find out why an attempt failed."""

from __future__ import annotations

import asyncio
import errno
import socket
import ssl
from collections.abc import Callable, Sequence
from typing import Any, cast

from oarlock.errors import WireError
from oarlock.host import keep_from_children
from oarlock.tls import reason
from oarlock.transport.ack_timeout import AckTimeout
from oarlock.transport.addresses import Address
from oarlock.transport.rtt_probe import RttProbe
from oarlock.wire.framing import PROTOCOL_VERSION, PROTOCOL_VERSION_OLDEST, FrameKind, FrameReader
from oarlock.wire.handshake import (
    HANDSHAKE_BYTES_MAX,
    REASON_CHARACTERS_MAX,
    Handshake,
    Hello,
    HelloAccepted,
    HelloRejected,
    decode_handshake,
    encode_handshake,
)

HANDSHAKE_SECONDS_MAX = 5.0
"""From dialing to the answer; on the other side, from accepting to the Hello."""
SOCKET_BUFFER_BYTES = 1 << 20
"""Bytes that may wait in the event loop's buffer. Above that, we wait until it drains."""
UNACKNOWLEDGED_SECONDS_MAX = 10
"""A connection is closed if sent data stays unacknowledged for this long: the peer lost power or network."""


class Refused(Exception):
    """A peer refused the connection that this member tried to make."""

    def __init__(self, refusal: HelloRejected) -> None:
        self.refusal = refusal
        super().__init__(refusal.reason[:REASON_CHARACTERS_MAX])


async def dial(
    address: Address,
    ssl_client: ssl.SSLContext | None,
    hello: Hello,
    silence_max: float,
    *,
    on_writable: Callable[[], None],
    on_round_trip: Callable[[float], None],
) -> OutboundConnection:
    """Connect to a peer, and return the connection when the peer has welcomed us.

    Args:
        silence_max: seconds for which sent data may stay unacknowledged, and for which the peer's machine may
            not answer at all.
        on_writable: called when the socket accepts more data after it was full.

    Raises:
        Refused: the peer refused us.
        OSError, WireError: the connection failed.
    """
    connection: OutboundConnection | None = None
    try:
        async with asyncio.timeout(HANDSHAKE_SECONDS_MAX):
            _, connection = await asyncio.get_running_loop().create_connection(
                lambda: OutboundConnection(hello, on_writable, on_round_trip, silence_max),
                sock=await connected(address, silence_max),
                **address.tls_options(ssl_client),
            )
            await connection.welcomed
            return connection
    except BaseException:
        if connection is not None:
            connection.abort()
        raise


class OutboundConnection(asyncio.Protocol):
    """A connection that this member made to a peer, to send messages to it.

    The peer sends only two things back: its answer to the handshake, and the echoes that measure the
    round-trip time.
    """

    def __init__(
        self,
        hello: Hello,
        resume: Callable[[], None],
        on_round_trip: Callable[[float], None],
        silence_max: float,
    ) -> None:
        loop = asyncio.get_running_loop()
        self.paused = False
        """Whether the socket's buffer is full."""
        self.welcomed: asyncio.Future[HelloAccepted] = loop.create_future()
        self.lost: asyncio.Future[str] = loop.create_future()
        """Resolves to the reason when the connection ends."""
        self.gone = asyncio.Event()
        """Set when the socket is closed."""
        self._hello = hello
        self._resume = resume
        self._on_round_trip = on_round_trip
        self._echoes: RttProbe | None = None
        """None until the peer has welcomed us."""
        self._silence: AckTimeout | None = None
        self._silence_max = silence_max
        self._reader = FrameReader(HANDSHAKE_BYTES_MAX)
        self._transport: asyncio.Transport

    @property
    def buffered_bytes(self) -> int:
        return self._transport.get_write_buffer_size()

    @property
    def closing(self) -> bool:
        """Whether the connection is closed or closing. Tasks that await `lost` may not know it yet."""
        return self._transport.is_closing()

    def write(self, data: bytes) -> None:
        """Send bytes. Not allowed while `closing`, which uvloop reports as a mistake."""
        self._transport.write(data)

    def close(self) -> None:
        """Close the connection after the buffered bytes are sent."""
        self._transport.close()

    def abort(self) -> None:
        self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(high=SOCKET_BUFFER_BYTES)
        set_socket_options(transport)
        self._transport.write(encode_handshake(self._hello))

    def data_received(self, data: bytes) -> None:
        try:
            for frame in self._reader.feed(data):
                if self._echoes is not None and frame.kind == FrameKind.ECHO:
                    self._echoes.answered()
                    continue
                if self.welcomed.done() or frame.kind != FrameKind.HANDSHAKE:
                    raise WireError("the peer sent more than a handshake answer on our connection")
                self._answer(decode_handshake(frame.payload))
        except WireError as error:
            self._fail(error)

    def _answer(self, answer: Handshake) -> None:
        if isinstance(answer, HelloRejected):
            self._fail(Refused(answer))
        elif not isinstance(answer, HelloAccepted):
            raise WireError(f"the peer answered with a {type(answer).__name__}")
        elif not PROTOCOL_VERSION_OLDEST <= answer.version <= PROTOCOL_VERSION:
            raise WireError(f"the peer chose protocol version {answer.version}, which we did not offer")
        else:
            self.welcomed.set_result(answer)
            self._echoes = RttProbe(self._ask, self._on_round_trip)
            raw = self._transport.get_extra_info("socket")
            self._silence = AckTimeout(raw, self._silence_max, self._silent)

    def _silent(self) -> None:
        self._fail(TimeoutError(f"the peer's machine has acknowledged nothing for {self._silence_max:g} s"))

    def _ask(self, echo: bytes) -> None:
        if not self.closing:
            self.write(echo)

    def _fail(self, error: Exception) -> None:
        if not self.welcomed.done():
            self.welcomed.set_exception(error)
            self.welcomed.exception()  # mark it as retrieved: the dialing task may have given up already
        elif not self.lost.done():
            self.lost.set_result(str(error))
        self._transport.abort()

    def pause_writing(self) -> None:
        self.paused = True

    def resume_writing(self) -> None:
        self.paused = False
        self._resume()

    def connection_lost(self, error: Exception | None) -> None:
        if self._echoes is not None:
            self._echoes.stop()
        if self._silence is not None:
            self._silence.stop()
        why = reason(error) if error is not None else "the peer closed the connection"
        self._fail(WireError(why))
        if not self.lost.done():
            self.lost.set_result(why)
        self.gone.set()


async def connected(address: Address, seconds: float) -> socket.socket:
    """Connect to one of the host's addresses, with a time limit for each.

    The limit is short, because the system repeats a lost request only after ever longer pauses, during which
    the network may have recovered.

    Raises:
        ConnectionRefusedError: the other machine answered that no process listens at any of the addresses.
        OSError: no address could be reached. The message has the reason for each.
    """
    loop = asyncio.get_running_loop()
    problems: list[OSError] = []
    for family, kind, protocol, _, place in await loop.getaddrinfo(
        address.host, address.port, type=socket.SOCK_STREAM
    ):
        try:
            return await _connected(socket.socket(family, kind, protocol), place, seconds)
        except OSError as error:
            silence = TimeoutError(errno.ETIMEDOUT, f"no answer within {seconds:g} s")
            problems.append(error if str(error) else silence)
    if len(problems) == 1:
        raise problems[0]
    refused = {problem.errno for problem in problems} - _OUR_OWN_FAULT == {errno.ECONNREFUSED}
    text = f"Multiple exceptions: {', '.join(map(str, problems))}"
    raise ConnectionRefusedError(text) if refused else OSError(text)


async def _connected(raw: socket.socket, place: Any, seconds: float) -> socket.socket:
    """Return the socket once it is connected. If that fails, close it."""
    try:
        raw.setblocking(False)
        async with asyncio.timeout(seconds):
            await asyncio.get_running_loop().sock_connect(raw, place)
    except BaseException:
        raw.close()
        raise
    return raw


_OUR_OWN_FAULT = {errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT, errno.ENETUNREACH}
"""Errors of this machine, such as a missing route to IPv6 addresses. They say nothing about the peer."""


def explained(error: BaseException, address: Address) -> str:
    """Return why an attempt to connect failed; "" if the reason is unknown."""
    text = reason(error)
    if not text and isinstance(error, TimeoutError):
        return f"no answer within {HANDSHAKE_SECONDS_MAX:g} s"
    if not text and address.tls and isinstance(error, ConnectionError):
        return "it ended the TLS handshake without a reason: it may not speak TLS; see its log"
    return text


def set_socket_options(transport: asyncio.BaseTransport) -> None:
    """Disable Nagle's algorithm, and enable the detection of peers that vanished silently."""
    raw: socket.socket | None = transport.get_extra_info("socket")
    if raw is None:
        return
    keep_from_children(raw.fileno())
    options: Sequence[tuple[int, str, int]] = (
        (socket.IPPROTO_TCP, "TCP_NODELAY", 1),
        (socket.SOL_SOCKET, "SO_KEEPALIVE", 1),
        (socket.IPPROTO_TCP, "TCP_KEEPIDLE", 5),
        (socket.IPPROTO_TCP, "TCP_KEEPALIVE", 5),  # its name on macOS
        (socket.IPPROTO_TCP, "TCP_KEEPINTVL", 2),
        (socket.IPPROTO_TCP, "TCP_KEEPCNT", 3),
        (socket.IPPROTO_TCP, "TCP_USER_TIMEOUT", UNACKNOWLEDGED_SECONDS_MAX * 1000),
    )
    for level, name, value in options:
        if hasattr(socket, name):  # not every system has all of these options
            raw.setsockopt(level, getattr(socket, name), value)
