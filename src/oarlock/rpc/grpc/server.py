"""The gRPC server: method registry, listeners and graceful shutdown.

Requests with identical headers share one decoded `HeaderBlock` object (`oarlock.rpc.http2.hpack`).
`Server._resolve` finds the handler for the first request with a given header block, and caches the handler in
that block. Non-gRPC requests get the same response over HTTP/2 and HTTP/1.1."""

import asyncio
import logging
import re
import ssl as tls
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any, Final

from oarlock.errors import invariant
from oarlock.rpc.grpc.call_context import AnyHandler, CallContext, Route
from oarlock.rpc.grpc.call_counts import CallCounter
from oarlock.rpc.grpc.calls import Call, EarlyHandler, StreamHandler, UnaryHandler
from oarlock.rpc.grpc.framing import DEFAULT_MAX_MESSAGE
from oarlock.rpc.grpc.http_requests import PlainHttpStream
from oarlock.rpc.grpc.metadata import parse_timeout
from oarlock.rpc.grpc.server_calls import GrpcCall, RejectedCall, StreamingCall, UnaryCall
from oarlock.rpc.grpc.status import RpcError, StatusCode
from oarlock.rpc.http2.aio import Listener
from oarlock.rpc.http2.exchange import Exchange, Handler, not_found
from oarlock.rpc.http2.hpack import HeaderBlock
from oarlock.rpc.http2.limits import Limits
from oarlock.rpc.http2.server_connection import ServerConnection
from oarlock.rpc.http2.stream import Stream

_log = logging.getLogger("oarlock.grpc")

VERSION_HEADER: Final = b"client-api-version"
"""The header in which etcd's Go client sends its version."""
UNKNOWN_VERSION: Final = "unknown"
_VERSION: Final = re.compile(r"[0-9A-Za-z.+-]{1,32}")
_VERSIONS_MAX: Final = 20
"""Maximum number of client versions counted separately. Every version adds a time series to the metrics."""


class Server(CallContext):
    """A gRPC server. Register methods, then call `listen`, and finally `close`.

    Args:
        limits: limits of each connection.
        max_message_bytes: size of the largest request accepted. Larger requests fail with RESOURCE_EXHAUSTED.

    Attributes:
        http: the handler for plain requests over HTTP/1.1 and HTTP/2, which may be replaced at any time.
        unavailable: if not empty, all gRPC calls fail with UNAVAILABLE and this message.
        no_grpc: the same with FAILED_PRECONDITION, for a server that only ever answers plain HTTP.
        call_counters: per-method call counters. Read the counters through `count`, which brings them up to
            date.
    """

    def __init__(self, *, limits: Limits | None = None, max_message_bytes: int = DEFAULT_MAX_MESSAGE) -> None:
        super().__init__(max_message_bytes)
        self.call_counters: dict[str, CallCounter] = {}
        self._admit: Callable[[Call, Callable[[], None]], None] | None = None
        self._versions: set[str] = set()
        self._conditional_wrapper: tuple[bytes, bytes, Callable[..., Any], Callable[..., Any]] | None = None
        self._methods: dict[str, tuple[type[GrpcCall], AnyHandler]] = {}
        self._early: dict[str, EarlyHandler] = {}
        self.http: Handler = not_found
        self.unavailable = ""
        self.no_grpc = ""
        limits = replace(limits or Limits(), max_http_body=2 * max_message_bytes)
        self._listener = Listener(limits, self._accept)
        self._listener.http = self._plain

    def add_unary(self, method: str, handler: UnaryHandler) -> None:
        """Register a unary method. ``handler(call, message)`` is called for each request.

        The handler responds with `Call.reply` or `Call.fail`, immediately or later. ``method`` is the full
        name, like ``/etcdserverpb.KV/Put``.
        """
        self._add(method, UnaryCall, handler)

    def add_stream(self, method: str, handler: StreamHandler, early: EarlyHandler | None = None) -> None:
        """Register a streaming method. ``await handler(stream)`` serves one call: see `ServerStream`.

        Args:
            early: a fast path that responds to messages without starting the handler's task. The regular
                handler starts when the fast path declines a message, or when the client sends another message
                while a response is still pending.
        """
        self._add(method, StreamingCall, handler)
        if early is not None:
            self._early[method] = early

    def _add(self, method: str, kind: type[GrpcCall], handler: AnyHandler) -> None:
        invariant(
            method.startswith("/") and method not in self._methods, f"method {method!r} cannot be added"
        )
        invariant(self._loop is None, "methods must be added before listening")
        self._methods[method] = (kind, handler)
        self.call_counters[method] = CallCounter()

    def wrap_handlers(
        self,
        unary: Callable[[str, UnaryHandler], UnaryHandler],
        stream: Callable[[str, StreamHandler], StreamHandler],
        admit: Callable[[Call, Callable[[], None]], None],
    ) -> None:
        """Wrap the handler of every method added so far with `unary` or `stream`.

        Args:
            admit: does the wrappers' work ahead of them, for a large JSON body. It gets the call and a
                function that decodes the body, and either calls that function or fails the call.
        """
        self._admit = admit
        for method, (kind, handler) in self._methods.items():
            self._methods[method] = kind, (unary if kind is UnaryCall else stream)(method, handler)

    def admit(self, call: Call, decode: Callable[[], None]) -> None:
        """Have a large JSON body decoded, unless the wrappers would refuse its call."""
        if self._admit is None:
            decode()
        else:
            self._admit(call, decode)

    def wrap_handlers_with_metadata(
        self,
        name: str,
        value: str,
        unary: Callable[[str, UnaryHandler], UnaryHandler],
        stream: Callable[[str, StreamHandler], StreamHandler],
    ) -> None:
        """Wrap handlers like `wrap_handlers`, but only for calls with this metadata key and value."""
        self._conditional_wrapper = name.encode(), value.encode(), unary, stream

    def handler(
        self, method: str, lookup: Callable[[bytes], bytes | None]
    ) -> tuple[type[GrpcCall], AnyHandler]:
        """Return the call type and handler of a registered method.

        `lookup` is a function that returns the call's metadata value for a given name.
        """
        kind, handler = self._methods[method]
        if self._conditional_wrapper is not None:
            name, value, unary, stream = self._conditional_wrapper
            if lookup(name) == value:
                handler = (unary if kind is UnaryCall else stream)(method, handler)
        return kind, handler

    @property
    def connections(self) -> int:
        """Number of open connections, of any protocol."""
        return self._listener.connections

    @property
    def traffic(self) -> tuple[int, int]:
        """Number of bytes received from clients, and sent to them."""
        return self._listener.traffic

    def count(self) -> dict[str, CallCounter]:
        """Return the current counts of all methods, by method name."""
        for counter in self.call_counters.values():
            counter.in_flight = counter.elsewhere
        for connection in self._listener.http2_connections():
            for stream in connection.streams.values():
                if isinstance(stream, GrpcCall) and not stream.local_closed:
                    stream.route.counter.in_flight += 1
        return self.call_counters

    def time_calls(self, observer: Callable[[str, float], None]) -> None:
        """Sample the latency of each unary method added so far, evenly over time.

        `observer` is called with the method name and the duration in seconds."""
        for method, (kind, _) in self._methods.items():
            if kind is UnaryCall:
                self.call_counters[method].sample(partial(observer, method))

    async def listen(
        self, host: str, port: int, *, ssl: tls.SSLContext | None = None, identify: bool = False
    ) -> tuple[str, int]:
        """Serve on an address, in addition to any previous ones. Port 0 selects a free port.

        Args:
            host: an absolute path means a Unix socket, for which the port is ignored.
            ssl: a server-side context for TLS.
            identify: whether certificates identify clients: see `ServerCall.certificate_name`.

        Returns:
            The host and port in use.

        Raises:
            OSError: the address is in use or does not belong to this machine.
        """
        self._loop = asyncio.get_running_loop()
        return await self._listener.listen(host, port, ssl=ssl, identify=identify)

    async def close(self, grace: float = 5.0) -> None:
        """Shut down: reject new calls, give in-flight calls ``grace`` seconds, then abort all connections.

        Clients receive GOAWAY. Streams that are only waiting for their client end immediately."""
        self.closing = True
        for stream in list(self.early):
            stream.start()
        for stream in self.tasks.values():
            stream.wake_handler()
        await self._listener.close(grace)
        tasks = list(self.tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self.wheel.close()

    # ---- Requests

    def _accept(self, connection: ServerConnection, stream_id: int, block: HeaderBlock) -> Stream:
        route: Route | None = block.memo
        if route is None:
            route = block.memo = self._resolve(block)
        route.calls.count += 1
        stream = route.opens(connection, stream_id, block)
        counter = route.counter
        counter.to_skip -= 1
        if counter.to_skip < 0 and counter.is_timed() and isinstance(stream, UnaryCall):
            stream.began = time.monotonic()
        if route.timeout is not None and isinstance(stream, GrpcCall):
            deadline = self.loop.time() + route.timeout
            stream.arm(deadline, self.wheel.add(stream, deadline, self.loop))
        return stream

    def _resolve(self, block: HeaderBlock) -> Route:
        path = (block.get(b":path") or b"").decode("latin-1")
        if not (block.get(b"content-type") or b"").startswith(b"application/grpc"):
            return Route(self, path, PlainHttpStream, self._plain)
        try:
            if block.get(b":method") != b"POST":
                raise RpcError(StatusCode.INTERNAL, "gRPC calls are POST requests")
            if self.unavailable:
                raise RpcError(StatusCode.UNAVAILABLE, self.unavailable)
            if self.no_grpc:
                raise RpcError(StatusCode.FAILED_PRECONDITION, self.no_grpc)
            if path not in self._methods:
                raise RpcError(StatusCode.UNIMPLEMENTED, f"unknown method {path[:200]}")
            given = block.get(b"grpc-timeout")
            timeout = None if given is None else parse_timeout(given)
        except RpcError as error:
            return Route(self, path, RejectedCall, self._plain, rejection=error)
        version = self.version((block.get(VERSION_HEADER) or b"").decode("latin-1"))
        encoding = block.get(b"grpc-encoding") or b""
        kind, handler = self.handler(path, block.get)
        counter = self.call_counters[path]
        # A handler that `wrap_handlers_with_metadata` has wrapped must see every message.
        early = self._early.get(path) if handler is self._methods[path][1] else None
        return Route(
            self, path, kind, handler, counter, counter.calls(version), timeout, encoding, early=early
        )

    def version(self, reported: str) -> str:
        """Return the metrics label for a client's reported version: the version, or `UNKNOWN_VERSION`."""
        if reported in self._versions:
            return reported
        if not _VERSION.fullmatch(reported) or len(self._versions) >= _VERSIONS_MAX:
            return UNKNOWN_VERSION
        self._versions.add(reported)
        return reported

    def _plain(self, exchange: Exchange) -> None:
        try:
            self.http(exchange)
        except Exception:
            _log.exception("HTTP handler failed on %s %s", exchange.method, exchange.target)
            exchange.crashed()
