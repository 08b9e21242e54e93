"""The gRPC client: one connection to one server.

A `Channel` is one HTTP/2 connection and never reconnects automatically. Once the connection is lost, calls
fail immediately with UNAVAILABLE, and `RpcError.not_processed` says whether a retry is safe. The caller
decides whether to wait, to call `connect` again, or to use another endpoint.

`Channel.call` is the fastest way to make a call: it takes a callback and needs no task or future.
`Channel.unary` and `Channel.stream` are more convenient."""

import asyncio
import functools
import math
import ssl as tls
from collections import deque
from functools import partial
from typing import Final

from oarlock.host.connecting import connect_to_first
from oarlock.host.lookups import AddressInfo, LookupHangs, look_up
from oarlock.host.sockets import describe_errno
from oarlock.host.unix_sockets import server_name
from oarlock.rpc.grpc.client_calls import ClientCall, ClientStream, OnDone, OutgoingCall
from oarlock.rpc.grpc.deadlines import TimerWheel
from oarlock.rpc.grpc.metadata import Metadata, encode_metadata
from oarlock.rpc.grpc.request_headers import RequestHeaders
from oarlock.rpc.grpc.status import RpcError, StatusCode
from oarlock.rpc.http2.aio import ClientProtocol
from oarlock.rpc.http2.client_connection import ClientConnection
from oarlock.rpc.http2.limits import Limits
from oarlock.tls import reason

MAX_QUEUED: Final = 100_000
"""Maximum number of calls that may wait for a free HTTP/2 stream.

Further calls fail with RESOURCE_EXHAUSTED.
"""
MAX_RESPONSE: Final = (1 << 31) - 1
"""Largest response accepted by default: the maximum that etcd and Oarlock send."""


CLIENT_LIMITS: Final = Limits(keepalive_interval=math.inf)
"""The default limits of a channel. Keepalive PINGs are disabled, because gRPC servers close connections that
send PINGs too often ("too many pings"; by default, more than one in five minutes). If the server allows
frequent PINGs, pass custom limits to enable them."""


class Channel:
    """One connection to a gRPC server.

    Args:
        host, port: the server to connect to. An absolute path as the host means a Unix socket.
        ssl: a client-side context for TLS.
        limits: limits of the connection.
        max_message_bytes: size of the largest response accepted.
    """

    def __init__(
        self,
        host: str,
        port: int,
        *,
        ssl: tls.SSLContext | None = None,
        limits: Limits | None = None,
        max_message_bytes: int = MAX_RESPONSE,
    ) -> None:
        self._host = host
        self._port = port
        self._ssl = ssl
        self._path = host if host.startswith("/") else ""
        shown = f"[{host}]" if ":" in host else host
        self._target = f"unix:{host}" if self._path else f"{shown}:{port}"
        self._authority = ("localhost" if self._path else self._target).encode("latin-1")
        self._limits = limits or CLIENT_LIMITS
        self._max_message_bytes = max_message_bytes
        self._wheel = TimerWheel()
        self._connection: ClientConnection | None = None
        self._shell: ClientProtocol | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._gone: asyncio.Event = asyncio.Event()
        self._reason = "not connected"
        # The reason in a GOAWAY is more informative than the disconnect that follows it.
        self._goaway_reason = ""
        self._waiting: deque[OutgoingCall] = deque()

    # ---- Connecting

    @property
    def connected(self) -> bool:
        """Whether there is a connection that accepts new calls."""
        return self._connection is not None and not self._connection.draining and not self._connection.closed

    async def connect(self, timeout: float = 5.0) -> None:
        """Connect and wait for the server's SETTINGS. Does nothing if already connected.

        Raises:
            RpcError: UNAVAILABLE, with the reason.
        """
        if self.connected:
            return
        await self._drop()
        self._loop = loop = asyncio.get_running_loop()
        settled: asyncio.Future[str | None] = loop.create_future()
        connection = ClientConnection(
            self._limits,
            on_capacity=self._start_waiting,
            on_first_settings=functools.partial(_settle, settled, None),
            going_away=self._going_away,
        )
        protocol = ClientProtocol(connection, loop, lambda reason: self._lost(connection, reason, settled))
        self._gone = asyncio.Event()
        self._goaway_reason = ""
        deadline = loop.time() + timeout
        try:
            addresses = [] if self._path else await look_up(self._host, self._port, timeout)
            async with asyncio.timeout_at(deadline):
                await self._open_socket(protocol, addresses)
                problem = await settled
        except LookupHangs as error:
            problem = str(error)
        except TimeoutError:
            problem = f"no HTTP/2 response within {timeout:g} s"
        except OSError as error:
            problem = _error_text(error)
        except asyncio.CancelledError:
            protocol.abort()
            raise
        if problem is not None:
            protocol.abort()
            raise RpcError(
                StatusCode.UNAVAILABLE, f"cannot connect to {self._target}: {problem}", not_processed=True
            )
        self._connection, self._shell = connection, protocol
        scheme = b"https" if self._ssl else b"http"
        self._headers = RequestHeaders(connection.encoder, scheme, self._authority)

    async def _open_socket(self, protocol: ClientProtocol, addresses: list[AddressInfo]) -> None:
        loop, ssl = asyncio.get_running_loop(), self._ssl
        if self._path:
            name = server_name(self._path) if ssl else None
            await loop.create_unix_connection(lambda: protocol, self._path, ssl=ssl, server_hostname=name)
        else:
            raw, name = await connect_to_first(addresses), self._host if ssl else None
            await loop.create_connection(lambda: protocol, sock=raw, ssl=ssl, server_hostname=name)

    def _lost(self, connection: ClientConnection, reason: str, settled: asyncio.Future[str | None]) -> None:
        _settle(settled, reason)
        if connection is self._connection or self._connection is None:
            self._connection = self._shell = None
            self._reason = self._goaway_reason or reason
            self._gone.set()
            self._fail_waiting(self._reason)

    def _going_away(self, reason: str) -> None:
        self._reason = self._goaway_reason = reason
        self._fail_waiting(reason)

    def _fail_waiting(self, reason: str) -> None:
        waiting, self._waiting = self._waiting, deque()
        for call in waiting:
            call.end(RpcError(StatusCode.UNAVAILABLE, f"{self._target}: {reason}", not_processed=True))

    async def wait_closed(self) -> str:
        """Wait until the connection closes, and return the reason."""
        if self._connection is not None:
            await self._gone.wait()
        return self._reason

    async def close(self) -> None:
        """Close the connection immediately. In-flight calls fail with UNAVAILABLE."""
        self._fail_waiting("the channel was closed")
        await self._drop()
        self._reason = "the channel was closed"
        self._wheel.close()

    def abort(self) -> None:
        """Like `close`, but without waiting. The socket is closed in the loop's next iteration."""
        self._fail_waiting("the channel was closed")
        if self._connection is not None and self._shell is not None:
            self._connection.connection_lost("the channel was closed")
            self._shell.abort()
        self._wheel.close()

    async def _drop(self) -> None:
        if self._connection is not None and self._shell is not None:
            gone = self._gone
            self._connection.connection_lost("the channel was closed")
            self._shell.flush()
            await gone.wait()

    # ---- Calls

    def call(
        self,
        method: str,
        message: bytes,
        on_done: OnDone,
        *,
        timeout: float | None = None,
        metadata: Metadata = (),
    ) -> ClientCall:
        """Start a unary call.

        ``on_done(response, error)`` is called exactly once, and never from within this method.

        Returns:
            A handle whose `cancel()` cancels the call immediately.

        Raises:
            UsageError: the metadata is invalid.
        """
        call = ClientCall(
            method, tuple(metadata) if metadata else (), self._max_message_bytes, message, on_done
        )
        connection = self._connection
        if (
            timeout is None
            and connection is not None
            and not self._waiting
            and len(connection.streams) < connection.open_limit
        ):
            if metadata:
                self._headers.check(call.method, call.metadata)
            connection.open(call)
            call.start(self._headers)
        else:
            self._submit(call, timeout)
        return call

    async def unary(
        self, method: str, message: bytes, *, timeout: float | None = None, metadata: Metadata = ()
    ) -> bytes:
        """Make a unary call and wait for the response.

        Raises:
            RpcError: the call failed.
        """
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        call = self.call(method, message, partial(_answer, future), timeout=timeout, metadata=metadata)
        try:
            return await future
        except asyncio.CancelledError:
            call.cancel()
            raise
        finally:
            del (
                future,
                call,
            )  # The traceback of the exception refers to this frame, which would close a cycle.

    def stream(self, method: str, *, timeout: float | None = None, metadata: Metadata = ()) -> ClientStream:
        """Start a streaming call. Any error is raised by the stream's `send` and `receive`."""
        call = ClientStream(method, tuple(metadata), self._max_message_bytes)
        self._submit(call, timeout)
        return call

    def _submit(self, call: OutgoingCall, timeout: float | None) -> None:
        """Start or queue a call, or fail it if there is no connection."""
        loop = self._loop = self._loop or asyncio.get_running_loop()
        encode_metadata(call.metadata)  # raises in the caller if the metadata is invalid
        connection = self._connection
        if timeout is not None:
            call.arm(loop.time() + timeout, self._wheel, loop)
        if connection is None or connection.draining or connection.closed:
            text = f"{self._target}: {self._reason}"
            loop.call_soon(call.end, RpcError(StatusCode.UNAVAILABLE, text, not_processed=True))
        elif len(self._waiting) >= MAX_QUEUED:
            text = f"more than {MAX_QUEUED} calls are queued for {self._target}"
            loop.call_soon(call.end, RpcError(StatusCode.RESOURCE_EXHAUSTED, text, not_processed=True))
        else:
            self._waiting.append(call)
            self._start_waiting()

    def _start_waiting(self) -> None:
        """Start as many queued calls as the server permits."""
        connection = self._connection
        if connection is None:
            return
        while self._waiting and len(connection.streams) < connection.open_limit:
            call = self._waiting.popleft()
            if not call.done:  # skip calls that were cancelled or expired in the queue
                connection.open(call)
                call.start(self._headers)
        connection.notify_closed = bool(self._waiting)


def _answer(future: asyncio.Future[bytes], response: bytes | None, error: RpcError | None) -> None:
    if future.done():
        return
    if response is not None:
        future.set_result(response)
    else:
        future.set_exception(error or RpcError(StatusCode.INTERNAL))


def _error_text(error: OSError) -> str:
    """Return the bare cause of an error, such as "Connection refused", without asyncio's additions."""
    if isinstance(error, tls.SSLError):
        return reason(error)
    if error.errno is None or error.errno <= 0:
        return error.strerror or str(error)
    return describe_errno(error.errno)


def _settle(settled: asyncio.Future[str | None], problem: str | None) -> None:
    """Complete a connection attempt. `problem` is None if the server's SETTINGS have arrived."""
    if not settled.done():
        settled.set_result(problem)
