"""The asyncio layer of HTTP: sockets, TLS and timers. No other module in this package does I/O.

Each connection has one `asyncio.Protocol`, on the standard loop or uvloop. The responses to everything
received in one `data_received` call are sent in a single write. Responses produced later are batched and
written once per event loop iteration. Neither connections nor requests need a task or future.

The protocol is detected from the first bytes, with or without TLS: the HTTP/2 preface is not a valid HTTP/1.1
request (RFC 9113, section 3.4). A TLS context should still offer ``h2`` and ``http/1.1`` through ALPN, which
browsers require for HTTP/2."""

import asyncio
import logging
import os
import socket
import ssl as tls
from collections.abc import Callable
from contextlib import suppress
from email.utils import formatdate
from math import inf, isinf
from typing import cast

from oarlock.host.addresses import is_loopback
from oarlock.host.descriptors import is_in_reserve
from oarlock.host.forks import keep_connection_from_children, keep_from_children
from oarlock.host.listening import Port, open_port
from oarlock.host.timeouts import wait_for
from oarlock.host.unix_sockets import bind_socket, remove_socket
from oarlock.rpc.http2.client_connection import ClientConnection
from oarlock.rpc.http2.connection import Connection
from oarlock.rpc.http2.exchange import Handler, noop, not_found
from oarlock.rpc.http2.frames import PREFACE
from oarlock.rpc.http2.http1 import Http1Connection
from oarlock.rpc.http2.limits import Limits
from oarlock.rpc.http2.server_connection import Accept, ServerConnection
from oarlock.tls import Acceptor, common_name, reason, stop_listening

_log = logging.getLogger("oarlock.http2")

_PROBE_SECONDS_MAX = 3600
"""Upper bound on TCP keepalive times, which the kernel limits to 32,767 seconds."""
_WARNING_SECONDS = 60.0
"""Minimum interval between warnings about rejected connections."""


class HttpProtocol(asyncio.Protocol):
    """Base class that binds a client or server connection, HTTP/1.1 or HTTP/2, to a socket."""

    connection: Connection | Http1Connection | None = None
    sent = 0
    """Number of bytes written."""

    def __init__(self, limits: Limits, loop: asyncio.AbstractEventLoop) -> None:
        self._limits = limits
        self._loop = loop
        self._transport: asyncio.Transport | None = None
        self._aborter: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        keep_connection_from_children(transport)

    def attach(self, connection: Connection | Http1Connection) -> None:
        """Bind ``connection`` to the transport."""
        self.connection = connection
        connection.peer = self.peer
        connection.encrypted = (
            self._transport is not None and self._transport.get_extra_info("ssl_object") is not None
        )
        connection.output.wake = self._wake
        connection.tick(self._loop.time())
        if connection.output.parts:
            self._wake()

    @property
    def peer(self) -> str:
        """The peer's address in gRPC's notation."""
        name = self._transport.get_extra_info("peername") if self._transport is not None else None
        if not isinstance(name, tuple):
            return "unix:"
        return f"ipv4:{name[0]}:{name[1]}" if len(name) == 2 else f"ipv6:[{name[0]}]:{name[1]}"

    @property
    def held(self) -> int:
        """Bytes of memory that this connection currently uses."""
        return self.connection.held if self.connection is not None else 0

    def _wake(self) -> None:
        self._loop.call_soon(self.flush)

    def data_received(self, data: bytes) -> None:
        connection = self.connection
        if connection is not None:
            connection.output.scheduled = True  # `flush` is called below, so no other flush is needed
            connection.receive_data(data)
            self.flush()

    def flush(self) -> None:
        """Write pending output, and close the transport if the connection is finished."""
        connection, transport = self.connection, self._transport
        if connection is None or transport is None or transport.is_closing():
            return
        output = connection.output
        while data := output.take():
            transport.write(data)
            self.sent += len(data)
            if output.paused:
                if transport.get_write_buffer_size() > self._limits.max_unsent:
                    _log.debug(
                        "%s: closing the connection: the peer is not reading responses", connection.peer
                    )
                    self.abort()
                    return
                break
        if connection.closed:
            self.close()

    def pause_writing(self) -> None:
        if self.connection is not None:
            self.connection.output.pause()

    def resume_writing(self) -> None:
        if self.connection is not None:
            self.connection.output.resume()
            self.flush()

    def tick(self, now: float) -> None:
        """Run the connection's timeout checks."""
        if self.connection is not None:
            self.connection.tick(now)
            self.flush()

    def close(self) -> None:
        """Close the transport, allowing the peer `Limits.close_timeout` to read buffered output."""
        if self._transport is not None and self._aborter is None:
            self._transport.close()
            self._aborter = self._loop.call_later(self._limits.close_timeout, self.abort)

    def abort(self) -> None:
        """Close the transport immediately, discarding buffered output."""
        if self._transport is not None:
            self._transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        if self._aborter is not None:
            self._aborter.cancel()
            self._aborter = None
        connection = self.connection
        if connection is not None:
            connection.output.wake = noop
            connection.connection_lost(f"connection lost: {exc}" if exc else "connection closed by the peer")
            if connection.fault is not None and connection.is_server:
                _log.debug("%s: %s", connection.peer, connection.fault)


class _ServerProtocol(HttpProtocol):
    """An accepted connection, detected as HTTP/2 or HTTP/1.1 from the client's first bytes.

    Args:
        wildcard: whether the listening socket is bound to all addresses of this machine.
    """

    def __init__(
        self, listener: Listener, loop: asyncio.AbstractEventLoop, identify: bool, wildcard: bool
    ) -> None:
        super().__init__(listener.limits, loop)
        self._listener = listener
        self._identify = identify
        self._wildcard = wildcard
        self._first_bytes = b""
        self._opened = loop.time()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        if not self._listener.register(self, transport):
            self.abort()

    def data_received(self, data: bytes) -> None:
        self._listener.received += len(data)
        if self.connection is not None:
            HttpProtocol.data_received(self, data)
        else:
            self._first_bytes += data
            self._detect()

    def _detect(self) -> None:
        data = self._first_bytes
        if not PREFACE.startswith(data[: len(PREFACE)]):
            self._enable_tcp_keepalive()
            http1 = Http1Connection(self._limits, self._listener.http, http_date)
            own = self._transport.get_extra_info("sockname") if self._transport is not None else None
            http1.on_loopback = not self._wildcard and isinstance(own, tuple) and is_loopback(own[0])
            self.attach(http1)
        elif len(data) >= len(PREFACE):
            connection = self._listener.new_connection()
            if self._identify and self._transport is not None:
                connection.certificate_name = common_name(self._transport.get_extra_info("peercert"))
            self.attach(connection)
        else:
            return
        self._first_bytes = b""
        super().data_received(data)

    def _enable_tcp_keepalive(self) -> None:
        """Enable TCP keepalive to detect dead readers of streamed responses: HTTP/1.1 has no PING."""
        sock = self._transport.get_extra_info("socket") if self._transport is not None else None
        if sock is None or isinf(self._limits.keepalive_interval):
            return
        idle = max(1, int(min(self._limits.keepalive_interval, _PROBE_SECONDS_MAX)))
        interval = max(1, int(min(self._limits.keepalive_timeout, _PROBE_SECONDS_MAX) / 3))
        try:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            idle_option = getattr(socket, "TCP_KEEPALIVE", None) or socket.TCP_KEEPIDLE  # macOS, or others
            sock.setsockopt(socket.IPPROTO_TCP, idle_option, idle)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, interval)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3)
        except OSError, AttributeError:
            pass  # not supported on every system, nor on Unix sockets

    def tick(self, now: float) -> None:
        if self.connection is not None:
            super().tick(now)
        elif now - self._opened > self._limits.handshake_timeout:
            self.abort()

    def shutdown(self) -> None:
        """Start a graceful shutdown: in-flight requests complete, and HTTP/2 clients receive GOAWAY."""
        if isinstance(self.connection, ServerConnection | Http1Connection):
            self.connection.shutdown()
            self.flush()
        else:
            self.close()

    def connection_lost(self, exc: Exception | None) -> None:
        self._listener.unregister(self)
        super().connection_lost(exc)


class Listener:
    """Listening sockets for HTTP, and the connections that they have accepted.

    Attributes:
        http: the handler for HTTP/1.1 requests, which may be replaced at any time, and must not raise.
        received: bytes received on all connections so far.
    """

    def __init__(self, limits: Limits, accept: Accept) -> None:
        self.limits = limits
        self.http: Handler = not_found
        self.received = 0
        self._sent_before = 0  # bytes sent on connections that have closed
        self._accept = accept
        self._servers: list[Port] = []
        self._unix: dict[str, int] = {}
        """The path of each Unix socket, and its inode."""
        self._acceptors: list[Acceptor] = []
        self._protocols: dict[_ServerProtocol, None] = {}
        self._ticker: asyncio.TimerHandle | None = None
        self._closing = False
        self._warned_at = -inf
        self._emptied: asyncio.Event = asyncio.Event()

    def new_connection(self) -> ServerConnection:
        """Create the HTTP/2 state machine for an accepted connection."""
        return ServerConnection(self.limits, self._accept)

    async def listen(
        self, host: str, port: int, *, ssl: tls.SSLContext | None = None, identify: bool = False
    ) -> tuple[str, int]:
        """Listen on an address, and return the host and port in use. Port 0 selects a free port.

        Call this method once per address.

        Args:
            host: an absolute path means a Unix socket, for which the port is ignored.
            identify: whether to record the common name of each client's certificate.

        Raises:
            OSError: the address is in use or does not belong to this machine.
        """
        loop = asyncio.get_running_loop()

        def accept() -> asyncio.Protocol:
            return _ServerProtocol(self, loop, identify, wildcard=host in ("", "0.0.0.0", "::"))

        if ssl is not None:
            accept = acceptor = Acceptor(ssl, accept, self.limits.handshake_timeout, _rejection)
            self._acceptors.append(acceptor)
        server: Port
        if host.startswith("/"):
            server = await loop.create_unix_server(accept, sock=bind_socket(host), backlog=1024)
            self._unix[host] = os.stat(host).st_ino
        else:
            server = await open_port(accept, host, port, backlog=1024)
        self._servers.append(server)
        for socket_ in server.sockets:
            keep_from_children(socket_)
        if self._ticker is None:
            self._ticker = loop.call_later(self.limits.tick, self._tick, loop)
        name = server.sockets[0].getsockname()
        return (host, port) if host in self._unix else (name[0], name[1])

    def _tick(self, loop: asyncio.AbstractEventLoop) -> None:
        self._ticker = loop.call_later(self.limits.tick, self._tick, loop)
        now = loop.time()
        for protocol in list(self._protocols):
            protocol.tick(now)
        self._bound_memory()

    def _bound_memory(self) -> None:
        """Close the connections that hold the most memory until the total is within the limit."""
        holders = [(protocol.held, number, protocol) for number, protocol in enumerate(self._protocols)]
        total = sum(held for held, _, _ in holders)
        for held, _, protocol in sorted(holders, reverse=True):
            if total <= self.limits.max_held:
                break
            _log.warning(
                "%s: closing the connection, which holds %d bytes: total memory limit exceeded",
                protocol.peer,
                held,
            )
            protocol.abort()
            total -= held

    def register(self, protocol: _ServerProtocol, transport: asyncio.BaseTransport) -> bool:
        """Register a new connection. Return False if there are too many connections."""
        self._protocols[protocol] = None
        self._emptied.clear()
        if len(self._protocols) > self.limits.max_connections:
            why = f"{self.limits.max_connections} connections are open, the maximum"
        elif is_in_reserve(transport):
            why = "the process is near its open file limit: raise the limit (ulimit -n, LimitNOFILE)"
        else:
            return not self._closing
        now = asyncio.get_running_loop().time()
        if now - self._warned_at >= _WARNING_SECONDS:
            self._warned_at = now
            _log.warning("rejecting new connections (latest from %s): %s", protocol.peer, why)
        return False

    def unregister(self, protocol: _ServerProtocol) -> None:
        """Unregister a closed connection."""
        self._sent_before += protocol.sent
        self._protocols.pop(protocol, None)
        if not self._protocols:
            self._emptied.set()

    @property
    def connections(self) -> int:
        """Number of open connections."""
        return len(self._protocols)

    @property
    def traffic(self) -> tuple[int, int]:
        """Number of bytes received and sent on all connections so far."""
        return self.received, self._sent_before + sum(protocol.sent for protocol in self._protocols)

    def http2_connections(self) -> list[Connection]:
        """Return the connections that speak HTTP/2."""
        connections = (protocol.connection for protocol in self._protocols)
        return [connection for connection in connections if isinstance(connection, Connection)]

    async def close(self, grace: float = 5.0) -> None:
        """Stop listening, wait up to ``grace`` seconds for in-flight requests, then abort connections."""
        self._closing = True
        await stop_listening(self._servers)
        for path, inode in self._unix.items():
            remove_socket(path, inode)
        self._unix.clear()
        for acceptor in self._acceptors:
            await acceptor.close()
        for protocol in list(self._protocols):
            protocol.shutdown()
        if self._protocols:
            with suppress(TimeoutError):
                await wait_for(self._emptied.wait(), grace)
        for protocol in list(self._protocols):
            protocol.abort()
        if self._protocols:
            await self._emptied.wait()
        if self._ticker is not None:
            self._ticker.cancel()
            self._ticker = None
        for server in self._servers:
            await server.wait_closed()
        self._servers.clear()


class ClientProtocol(HttpProtocol):
    """A client's HTTP/2 connection on a socket.

    Args:
        lost: called once, with the reason, when the connection is lost.
    """

    def __init__(
        self, connection: ClientConnection, loop: asyncio.AbstractEventLoop, lost: Callable[[str], None]
    ) -> None:
        super().__init__(connection.limits, loop)
        self._client = connection
        self._lost = lost
        self._ticker: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.attach(self._client)
        self._ticker = self._loop.call_later(self._limits.tick, self._tick)

    def _tick(self) -> None:
        self._ticker = self._loop.call_later(self._limits.tick, self._tick)
        self.tick(self._loop.time())

    def connection_lost(self, exc: Exception | None) -> None:
        if self._ticker is not None:
            self._ticker.cancel()
        super().connection_lost(exc)
        why = reason(exc) if exc is not None else "connection closed by the peer"
        self._lost(str(self._client.fault or why))


def http_date() -> str:
    """Return the current time in the format of the Date header."""
    return formatdate(usegmt=True)


def _rejection(why: str) -> bytes:
    """Build the response to a rejected TLS client, in HTTP/1.0, which any client can display."""
    head = "HTTP/1.0 400 Bad Request\r\nContent-Type: text/plain\r\n\r\n"
    return f"{head}This client is refused: {why}.\n".encode()
