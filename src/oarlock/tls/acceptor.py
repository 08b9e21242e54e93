"""Accepts TLS connections: performs the handshake, then passes decrypted data to an asyncio protocol.

Outgoing connections use asyncio's own TLS. The TLS support of asyncio is not sufficient for accepted
connections: it drops the TLS alert for a rejected client, does not report which client was rejected, and does
not limit concurrent handshakes. This module limits the number and duration of handshakes, and logs each
failure with the client's address and the reason.

::

    socket ── encrypted ──▶ TlsTransport ── decrypted ──▶ the protocol
           ◀── encrypted ──      │       ◀── write ───────
                              SSLObject
"""

import asyncio
import logging
import ssl
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Any, cast

from oarlock.host.descriptors import is_in_reserve
from oarlock.host.forks import keep_connection_from_children
from oarlock.host.listening import Port
from oarlock.tls.contexts import RenewedContext
from oarlock.tls.error_messages import reason
from oarlock.tls.secret import DISTRUSTS_US, NO_SECRET, SecretContext

_log = logging.getLogger(__name__)

HANDSHAKES_MAX = 1000
"""Maximum concurrent handshakes per port, at about 15 KiB each.

When the limit is exceeded or file descriptors run short, the oldest handshake is aborted, because a
legitimate client needs only milliseconds.
"""
LINGER_SECONDS = 1.0
"""How long a rejected client has to read the reason before the connection is aborted."""
REPEAT_SECONDS = 60.0
"""Minimum interval between log messages for the same error, because misconfigured clients retry forever."""
LOGGED_ERRORS_MAX = 100
"""Number of distinct errors tracked for log rate limiting."""
_RECORD_BYTES = 1 << 14
"""Size of the largest TLS record."""
FIRST_BYTES = b"\x16\x03"
"""The first bytes of a TLS connection: a handshake record (RFC 8446, 5.1)."""
_NO_TLS = "it does not speak TLS, which is required: use an https URL"
HTTP_AT_PEER_PORT = (
    "it speaks HTTP, but this port is for the other members. Monitoring and browsers need a server's "
    "client port, or the port that a Replica gets as `monitor=`"
)
_HTTP_METHODS = (b"GET ", b"HEAD ", b"POST ", b"PUT ", b"DELETE ", b"OPTIONS ", b"PRI ")
_HTTP_IN_ALPN = b"\x08http/1.1"
"""How a ClientHello, which is not encrypted, offers HTTP (RFC 7301, 3.1). Members offer no protocol."""


def speaks_http(first_bytes: bytes) -> bool:
    """Return whether a connection that begins with these bytes comes from an HTTP or HTTPS client."""
    if first_bytes.startswith(FIRST_BYTES):
        return _HTTP_IN_ALPN in first_bytes
    return first_bytes.startswith(_HTTP_METHODS)


class Acceptor:
    """Accepts the TLS connections of one port. Pass it to `loop.create_server`.

    Args:
        context: the TLS context, made by `oarlock.tls.server_context`.
        factory: creates the asyncio protocol that handles a connection after its handshake.
        seconds: the handshake timeout.
        refusal: encodes a rejection in the port's application protocol. A client receives this rejection
            instead of a TLS alert if the client does not speak TLS, or if its certificate is valid but not
            allowed.
    """

    def __init__(
        self,
        context: ssl.SSLContext,
        factory: Callable[[], asyncio.Protocol],
        seconds: float,
        refusal: Callable[[str], bytes],
    ) -> None:
        self.context = context
        self.factory = factory
        self.seconds = seconds
        self.refusal = refusal
        self.has_secret = isinstance(context, SecretContext)
        self._handshakes: dict[TlsTransport, None] = {}
        """Connections with a handshake in progress, oldest first."""
        self._closed = False
        self._logged_errors: dict[tuple[str, str], float] = {}

    def __call__(self) -> asyncio.Protocol:
        return TlsTransport(self)

    def begins(self, connection: TlsTransport) -> None:
        if self._closed:  # the connection was accepted just before the port was closed
            connection.abort()
        if len(self._handshakes) >= HANDSHAKES_MAX or (self._handshakes and is_in_reserve(connection)):
            oldest = next(iter(self._handshakes))
            self.ends(oldest)
            oldest.abort()
        self._handshakes[connection] = None

    def ends(self, connection: TlsTransport) -> None:
        """Unregister a connection that has completed its handshake or closed."""
        self._handshakes.pop(connection, None)

    def complain(self, host: str, port: int | None, why: str) -> None:
        """Log a failed connection, unless the same error was logged recently."""
        now = asyncio.get_running_loop().time()
        before = self._logged_errors.pop((host, why), -REPEAT_SECONDS)
        if now - before < REPEAT_SECONDS:
            self._logged_errors[host, why] = before
            return
        if len(self._logged_errors) >= LOGGED_ERRORS_MAX:
            del self._logged_errors[next(iter(self._logged_errors))]
        self._logged_errors[host, why] = now
        place = host if port is None else f"{host}:{port}"
        _log.warning("a TLS connection from %s failed: %s", place, why)

    async def close(self) -> None:
        """Abort all handshakes in progress. Established connections are closed by their protocol."""
        self._closed = True
        for connection in list(self._handshakes):
            connection.abort()
        while self._handshakes:  # noqa: ASYNC110 - the next iterations of the loop close the sockets
            await asyncio.sleep(0)


async def stop_listening(servers: Collection[Port]) -> None:
    """Close the ports.

    When this function returns, every accepted connection has an asyncio protocol, through which it can be
    closed.

    The event loop accepts a socket in one iteration, creates its transport in the next, and calls the
    protocol in a third. Closing the server or stopping the loop before the protocol is called would leak the
    accepted socket. This function therefore stops accepting connections before it closes the server.
    """
    loop = asyncio.get_running_loop()
    for server in servers:
        for port in server.sockets:
            with suppress(NotImplementedError):  # Windows' default loop
                loop.remove_reader(port)
    for _ in range(3):
        await asyncio.sleep(0)
    for server in servers:
        server.close()


class TlsTransport(asyncio.Transport, asyncio.Protocol):
    """One accepted TLS connection, which encrypts and decrypts between its socket and an asyncio protocol."""

    def __init__(self, acceptor: Acceptor) -> None:
        super().__init__()
        self._acceptor = acceptor
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = acceptor.context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._socket: asyncio.Transport
        self._protocol: asyncio.Protocol | None = None
        """Set when the handshake is done."""
        self._timer: asyncio.TimerHandle | None = None
        self._closing = False
        self._received_data = False
        self._is_misdirected = False
        """Whether an HTTP client has come to a port with a secret. Its failure says nothing about secrets."""
        self._error: Exception | None = None

    # ---- As the protocol of the socket

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket = cast(asyncio.Transport, transport)
        keep_connection_from_children(transport)
        self._timer = asyncio.get_running_loop().call_later(self._acceptor.seconds, self._handshake_timed_out)
        self._acceptor.begins(self)

    def data_received(self, data: bytes) -> None:
        if self._closing:
            return
        if not self._received_data:
            self._received_data = True
            self._is_misdirected = self._acceptor.has_secret and speaks_http(data)
            if not FIRST_BYTES.startswith(data[:2]):
                why = NO_SECRET if self._acceptor.has_secret else _NO_TLS
                self._socket.write(self._acceptor.refusal(why))
                self._reject(why)
                return
        self._incoming.write(data)
        if self._protocol is None:
            self._continue_handshake()
        if self._protocol is not None and self._incoming.pending:
            self._read(self._protocol)

    def eof_received(self) -> None:
        """Let the socket close automatically after the remaining data is written."""

    def pause_writing(self) -> None:
        if self._protocol is not None:
            self._protocol.pause_writing()

    def resume_writing(self) -> None:
        if self._protocol is not None:
            self._protocol.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        self._end_handshake()
        protocol, self._protocol = self._protocol, None  # breaks the reference cycle between the two
        if protocol is not None:
            protocol.connection_lost(self._error or exc)
        elif self._received_data and not self._closing:
            guess = DISTRUSTS_US if self._acceptor.has_secret else "it does not trust our certificate"
            self._log_failure(f"it left during the handshake. It was stopped, or, if this repeats, {guess}")
        self._closing = True

    def _continue_handshake(self) -> None:
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            self._flush()
            return
        except ssl.SSLError as error:
            self._flush()  # sends the alert with the reason
            self._reject(reason(error))
            return
        self._flush()
        context = self._acceptor.context
        if isinstance(context, RenewedContext) and (why := context.objection(self._tls)):
            self.write(self._acceptor.refusal(why))
            # Makes OpenSSL drop the session: a client that resumed it would not resend its chain.
            del self._tls
            self._reject(why)
            return
        self._end_handshake()
        self._protocol = self._acceptor.factory()
        self._protocol.connection_made(self)

    def _end_handshake(self) -> None:
        self._acceptor.ends(self)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _reject(self, why: str) -> None:
        """Log why the client is rejected, and half-close the connection.

        A full close could send a TCP reset before the client has read the reason for the rejection.
        """
        self._log_failure(why)
        self._closing = True
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(LINGER_SECONDS, self._socket.abort)
        self._socket.write_eof()

    def _handshake_timed_out(self) -> None:
        if self._received_data:
            self._log_failure(f"its handshake took longer than {self._acceptor.seconds:g} s")
        self.abort()

    def _log_failure(self, why: str) -> None:
        name = self._socket.get_extra_info("peername")
        host, port = name[:2] if isinstance(name, tuple) else ("a Unix socket", None)
        self._acceptor.complain(host, port, HTTP_AT_PEER_PORT if self._is_misdirected else why)

    def _read(self, protocol: asyncio.Protocol) -> None:
        """Deliver all decrypted data in one call, so that the protocol can batch its responses."""
        pieces = []
        ended = False
        try:
            while self._incoming.pending and not ended:
                piece = self._tls.read(_RECORD_BYTES)
                pieces.append(piece)
                ended = not piece  # the peer sent close_notify
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            self._error = error
            ended = True
        if self._outgoing.pending:
            self._flush()  # a key update must be confirmed
        if data := pieces[0] if len(pieces) == 1 else b"".join(pieces):
            protocol.data_received(data)
        if ended:
            self.close()

    def _flush(self) -> None:
        if self._outgoing.pending:
            self._socket.write(self._outgoing.read())

    # ---- As the transport of the protocol above

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._closing or not data:
            return
        try:
            sent = self._tls.write(data)
            if sent < len(data):
                rest = memoryview(data)[sent:]
                while rest:
                    rest = rest[self._tls.write(rest) :]
        except ssl.SSLError as error:
            self._error = error
            self.abort()
            return
        self._socket.write(self._outgoing.read())

    def close(self) -> None:
        """Send close_notify, and close once all buffered data is sent."""
        if self._closing:
            return
        self._closing = True
        try:
            self._tls.unwrap()
        except ssl.SSLError:
            pass  # `unwrap` raises because it would wait for the peer's close_notify
        self._flush()
        self._socket.close()

    def abort(self) -> None:
        self._closing = True
        self._socket.abort()

    def is_closing(self) -> bool:
        return self._closing or self._socket.is_closing()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return transport information as asyncio does: ``peercert`` is the peer's certificate."""
        if name == "peercert":
            return self._tls.getpeercert()
        if name == "ssl_object":
            return self._tls
        return self._socket.get_extra_info(name, default)

    def get_write_buffer_size(self) -> int:
        return self._socket.get_write_buffer_size()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._socket.set_write_buffer_limits(high, low)

    def pause_reading(self) -> None:
        self._socket.pause_reading()

    def resume_reading(self) -> None:
        self._socket.resume_reading()
