"""Accepts TLS connections: does the handshake, then passes decrypted data to an asyncio protocol.

For outgoing connections, Oarlock uses asyncio's own TLS. For accepted connections, asyncio is not good
enough: it drops the alert that tells a refused client the reason, does not report which client was refused,
and does not limit the number of handshakes. This module limits the number and the duration of handshakes.
When one fails, the log gets a line with the client's address and the reason.

::

    socket ── encrypted ──▶ TlsTransport ── decrypted ──▶ the protocol
           ◀── encrypted ──      │       ◀── write ───────
                              SSLObject
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Callable, Collection
from typing import Any, cast

from oarlock.host import keep_connection_from_children
from oarlock.host.descriptors import is_in_reserve
from oarlock.tls.contexts import RenewedContext
from oarlock.tls.reasons import reason

_log = logging.getLogger(__name__)

HANDSHAKES_MAX = 1000
"""Number of simultaneous handshakes on each port. Above it, the oldest is cut: an honest client takes only
milliseconds. Each handshake needs about 15 KiB. The oldest is also cut if descriptors run short."""
FAREWELL_SECONDS = 1.0
"""How long a refused client may take to read the reason."""
REPEAT_SECONDS = 60.0
"""A misconfigured client retries for ever. Its error is logged at most once in this period."""
COMPLAINTS_MAX = 100
"""Number of errors that are remembered for that."""
_RECORD_BYTES = 1 << 14
"""Size of the largest TLS record."""
FIRST_BYTES = b"\x16\x03"
"""The first bytes of a TLS connection: a handshake record (RFC 8446, 5.1)."""


class Acceptor:
    """Accepts the TLS connections of one port. Pass it to `loop.create_server`.

    Args:
        context: the TLS context, made by `oarlock.tls.server_context`.
        factory: creates the asyncio protocol that handles a connection after its handshake.
        seconds: time limit of a handshake.
        refusal: encodes the reason for a refusal in the port's own protocol. Two kinds of clients get this
            instead of a TLS alert: those that do not speak TLS, and those whose certificate is valid, but not
            allowed here.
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
        self._shaking: dict[TlsTransport, None] = {}
        """Connections in their handshake, the oldest first."""
        self._closed = False
        self._complaints: dict[tuple[str, str], float] = {}

    def __call__(self) -> asyncio.Protocol:
        return TlsTransport(self)

    def begins(self, connection: TlsTransport) -> None:
        if self._closed:  # the connection was accepted just before the port was closed
            connection.abort()
        if len(self._shaking) >= HANDSHAKES_MAX or (self._shaking and is_in_reserve(connection)):
            oldest = next(iter(self._shaking))
            self.ends(oldest)
            oldest.abort()
        self._shaking[connection] = None

    def ends(self, connection: TlsTransport) -> None:
        """Unregister a connection whose handshake is done or that is gone."""
        self._shaking.pop(connection, None)

    def complain(self, host: str, port: int | None, why: str) -> None:
        """Log a failed connection, unless the same error was logged recently."""
        now = asyncio.get_running_loop().time()
        before = self._complaints.pop((host, why), -REPEAT_SECONDS)
        if now - before < REPEAT_SECONDS:
            self._complaints[host, why] = before
            return
        if len(self._complaints) >= COMPLAINTS_MAX:
            del self._complaints[next(iter(self._complaints))]
        self._complaints[host, why] = now
        place = host if port is None else f"{host}:{port}"
        _log.warning("a TLS connection from %s failed: %s", place, why)

    async def close(self) -> None:
        """Cut connections in their handshake. Established connections belong to their protocol."""
        self._closed = True
        for connection in list(self._shaking):
            connection.abort()
        while self._shaking:  # noqa: ASYNC110 - the next iterations of the loop close the sockets
            await asyncio.sleep(0)


async def stop_listening(servers: Collection[asyncio.Server]) -> None:
    """Close the ports. When this returns, all accepted connections have a protocol, which can close them.

    The event loop accepts a socket in one iteration, creates its transport in the next, and calls the
    protocol in a third. If the server were closed or the loop ended in between, that socket would never be
    closed. So the ports stop accepting first.
    """
    loop = asyncio.get_running_loop()
    for server in servers:
        for port in server.sockets:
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
        self._heard = False
        self._error: Exception | None = None

    # ---- As the protocol of the socket

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket = cast(asyncio.Transport, transport)
        keep_connection_from_children(transport)
        self._timer = asyncio.get_running_loop().call_later(self._acceptor.seconds, self._too_late)
        self._acceptor.begins(self)

    def data_received(self, data: bytes) -> None:
        if self._closing:
            return
        if not self._heard:
            self._heard = True
            if not FIRST_BYTES.startswith(data[:2]):
                why = "it does not speak TLS, which is required: use an https URL"
                self._socket.write(self._acceptor.refusal(why))
                self._refuse(why)
                return
        self._incoming.write(data)
        if self._protocol is None:
            self._shake_hands()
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
        elif self._heard and not self._closing:
            self._complain("it left during the handshake, maybe because it does not trust our certificate")
        self._closing = True

    def _shake_hands(self) -> None:
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            self._flush()
            return
        except ssl.SSLError as error:
            self._flush()  # sends the alert with the reason
            self._refuse(reason(error))
            return
        self._flush()
        context = self._acceptor.context
        if isinstance(context, RenewedContext) and (why := context.objection(self._tls)):
            self.write(self._acceptor.refusal(why))
            # OpenSSL then forgets the session. A client that resumed it would show fewer certificates.
            del self._tls
            self._refuse(why)
            return
        self._end_handshake()
        self._protocol = self._acceptor.factory()
        self._protocol.connection_made(self)

    def _end_handshake(self) -> None:
        self._acceptor.ends(self)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _refuse(self, why: str) -> None:
        """Log the reason, and close after the other side has read it: a reset could overtake it."""
        self._complain(why)
        self._closing = True
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(FAREWELL_SECONDS, self._socket.abort)
        self._socket.write_eof()

    def _too_late(self) -> None:
        if self._heard:
            self._complain(f"its handshake took longer than {self._acceptor.seconds:g} s")
        self.abort()

    def _complain(self, why: str) -> None:
        name = self._socket.get_extra_info("peername")
        host, port = name[:2] if isinstance(name, tuple) else ("a Unix socket", None)
        self._acceptor.complain(host, port, why)

    def _read(self, protocol: asyncio.Protocol) -> None:
        """Pass on all received data in one piece, so that the protocol can answer it in one piece."""
        pieces = []
        ended = False
        try:
            while self._incoming.pending and not ended:
                piece = self._tls.read(_RECORD_BYTES)
                pieces.append(piece)
                ended = not piece  # the other side closed the connection properly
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
        """Close after all data is sent. A TLS alert first tells the other side that this is intended."""
        if self._closing:
            return
        self._closing = True
        try:
            self._tls.unwrap()
        except ssl.SSLError:
            pass  # `unwrap` raises because it would wait for the other side's answer
        self._flush()
        self._socket.close()

    def abort(self) -> None:
        self._closing = True
        self._socket.abort()

    def is_closing(self) -> bool:
        return self._closing or self._socket.is_closing()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return the same information as event loops: ``peercert`` is the other side's certificate."""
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
