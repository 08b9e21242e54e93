"""A small, strict HTTP/1.1 server for curl, browsers and health checks, sharing the HTTP/2 port (RFC 9112).

A connection serves one request at a time, in order, and calls the handler once the request is complete.
Pipelined requests wait in a bounded buffer. `http1_request` does the parsing.

Like the HTTP/2 connection, this module does no I/O. HTTP/1.1 and HTTP/2 connections present the same
interface to `oarlock.rpc.http2.aio`, which passes bytes to `receive_data`, writes the result of
``output.take()``, and calls `tick` with the time.
"""

from collections import deque
from collections.abc import Callable
from http import HTTPStatus
from typing import Final

from oarlock.rpc.http2.exchange import Exchange, Handler, Headers, noop
from oarlock.rpc.http2.http1_request import (
    BadRequest,
    ChunkedBodyReader,
    RequestHead,
    body_too_large,
    looks_like_a_request,
)
from oarlock.rpc.http2.limits import Limits

_MAX_PIPELINED: Final = 64
"""Maximum number of requests served back to back.

A client that pipelines more requests in one burst gets status 429.
"""
_WORTH_SHARING: Final = 16 * 1024
"""Chunks of at least this many bytes are queued without copying, since many connections may share them."""
_CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
_LAST_CHUNK: Final = b"0\r\n\r\n"


class Http1Connection:
    """The server side of an HTTP/1.1 connection, without I/O.

    Args:
        date: returns the value of the Date header, or "" to omit the header.

    Attributes:
        output: the bytes that still have to be sent.
        closed: whether the connection is finished and flushed, so that the transport can be closed.
        peer, encrypted: the client's address, and whether TLS is used. `oarlock.rpc.http2.aio` sets `peer`
            and `encrypted`.
        on_loopback: whether the listener is bound to a loopback address. `aio` sets this, too.
        kept: memory in bytes that the handler uses to build the response.
    """

    is_server = True
    fault = None
    encrypted = on_loopback = False

    def __init__(self, limits: Limits, handler: Handler, date: Callable[[], str] = str) -> None:
        self.output = OutputQueue(limits, self._on_drained)
        self.peer = ""
        self.kept = 0
        self._limits = limits
        self._handler = handler
        self.date = date
        self._buffer = bytearray()
        self._head: RequestHead | None = None
        """The request line and headers of the request being received or served."""
        self._chunks: ChunkedBodyReader | None = None
        self._exchange: Exchange | None = None
        """The request being served."""
        self._receive: Callable[[bytes], None] | None = None
        """The callback that receives all input after a protocol upgrade."""
        self._last = False
        """Whether the connection has stopped accepting requests."""
        self._unwanted = 0
        """How many bytes of a refused body are still to be discarded, within `Limits.request_timeout`.

        Most clients read the response only once they have sent the body, and would miss it after a close."""
        self._advancing = False
        self._since: float | None = None
        """When the server started waiting for the client; None until the next tick."""

    @property
    def closed(self) -> bool:
        is_over = self._last and self._exchange is None and self._unwanted <= 0
        return is_over and not self.output.queued and not self.output.paused

    @property
    def held(self) -> int:
        """Bytes of memory that this connection currently uses."""
        body = 0 if self._chunks is None else self._chunks.held
        return self.output.queued + len(self._buffer) + body + self.kept

    # ---- Requests

    def receive_data(self, data: bytes) -> None:
        """Process received bytes. Never raises for invalid input."""
        if self._receive is not None:
            self._since = None
            return self._receive(data)
        if self._last and self._exchange is None:
            self._unwanted -= len(data)
            return
        if not self._buffer and self._head is None:
            self._since = None
        self._buffer += data
        if self._exchange is None:
            self._advance()
        if len(self._buffer) > self._limits.max_http1_head + self._limits.max_http_body:
            self.abort()  # no legitimate client pipelines this much

    def _advance(self) -> None:
        """Serve buffered requests in order, until blocked on input, output or the handler."""
        if self._advancing:
            return
        self._advancing = True
        try:
            for _ in range(_MAX_PIPELINED):
                if self._last or self._exchange is not None or self.output.full or not self._request():
                    return
            raise BadRequest(429, "too many pipelined requests")
        except BadRequest as error:
            self._reject(error)
        finally:
            self._advancing = False

    def _request(self) -> bool:
        """Pass the next request to the handler. Return False if the request has not fully arrived yet."""
        head = self._head
        if head is None:
            head = self._read_head()
            if head is None:
                return False
        body = self._read_body(head)
        if body is None:
            if head.expects_continue and not self._buffer:
                self.output.write(_CONTINUE)
            head.expects_continue = False
            return False
        self._since = None
        self._exchange = exchange = _Http1Exchange(self, head, body)
        self._handler(exchange)
        if self._receive is not None and self._buffer:
            early = bytes(self._buffer)
            self._buffer.clear()
            self._receive(early)
        return True

    def _read_head(self) -> RequestHead | None:
        buffer, limit = self._buffer, self._limits.max_http1_head
        if not looks_like_a_request(buffer):
            raise BadRequest(400, "this is neither HTTP/1.1 nor HTTP/2")
        end = buffer.find(b"\r\n\r\n", 0, limit)
        if end < 0:
            if len(buffer) >= limit:
                raise BadRequest(431, "request head is too large")
            return None
        data = bytes(buffer[:end])
        del buffer[: end + 4]
        self._head = head = RequestHead(data)
        if head.length is None:
            self._chunks = ChunkedBodyReader(self._limits.max_http_body, limit)
        elif head.length > self._limits.max_http_body:
            self._unwanted = 0 if head.expects_continue else head.length - len(buffer)
            buffer.clear()
            raise BadRequest(413, body_too_large(self._limits.max_http_body))
        self._since = None
        return head

    def _read_body(self, head: RequestHead) -> bytes | None:
        if self._chunks is not None:
            return self._chunks.take(self._buffer)
        length = head.length or 0
        if len(self._buffer) < length:
            return None
        body = bytes(self._buffer[:length])
        del self._buffer[:length]
        return body

    def _reject(self, error: BadRequest) -> None:
        body = f"{error.reason}\n".encode()
        self._last = True
        self.output.write(_head(error.status, self.dated(()), len(body), keep_alive=False) + body)

    # ---- Responses

    def dated(self, headers: Headers) -> Headers:
        """Return these headers with the date added."""
        date = self.date()
        return [*headers, ("Date", date)] if date else headers

    def switch(self, receive: Callable[[bytes], None]) -> None:
        """Route all further input to another protocol."""
        self._receive = receive

    def response_complete(self) -> None:
        """Move on to the next request now that the response is complete."""
        self._receive = None
        head, self._head, self._chunks, self._exchange = self._head, None, None, None
        self._since = None
        if head is None or not head.keep_alive:
            self._last = True
        elif self._buffer:
            self._advance()

    def _on_drained(self) -> None:
        """Resume after the client has read queued output."""
        if self._exchange is not None:
            self._exchange.on_writable()
        elif self._buffer:
            self._advance()

    # ---- Timeouts and shutdown

    def tick(self, now: float) -> None:
        """Close the connection if the client is idle for too long, or sends or reads too slowly.

        Args:
            now: the time in seconds, from any monotonic clock.
        """
        limits, output = self._limits, self.output
        answering = (self._exchange is not None or output.queued) and not self._switched_idle
        if self._since is None or (answering and (not output.queued or output.taken >= limits.stall_bytes)):
            self._since = now
            output.taken = 0
            return
        if answering:
            if self._exchange is not None and self._exchange.streaming:
                self._since = now  # a watcher may pause; TCP keepalive detects a dead one
                return
            bound = limits.stall_timeout
        elif self._head is not None:
            bound = limits.request_timeout
        else:
            bound = limits.handshake_timeout if self._buffer else limits.http1_idle_timeout
        if now - self._since > bound:
            self.abort()

    @property
    def _switched_idle(self) -> bool:
        """Whether the client has upgraded to another protocol but not yet sent a request."""
        return self._receive is not None and self._exchange is not None and not self._exchange.streaming

    def shutdown(self) -> None:
        """Accept no more requests. `closed` becomes true after the current response."""
        self._last, self._unwanted = True, 0
        if self._switched_idle:
            self.abort()

    def abort(self) -> None:
        """Abort the connection, even in the middle of a request."""
        self.connection_lost("")

    def connection_lost(self, reason: str) -> None:
        """End the current exchange after the connection is lost. Idempotent."""
        exchange, self._exchange = self._exchange, None
        self._receive = None
        self._last, self._unwanted = True, 0
        self._buffer.clear()
        self.output.close()
        if exchange is not None:
            exchange.leave()


class _Http1Exchange(Exchange):
    """An HTTP/1.1 request and its response, which is chunked if its length is unknown."""

    def __init__(self, connection: Http1Connection, head: RequestHead, body: bytes) -> None:
        super().__init__(head.method, head.target, head.headers, body, connection.peer)
        self.encrypted = connection.encrypted
        self.is_loopback_http1 = connection.on_loopback
        self._connection = connection
        self._head = head
        self._chunked = False

    @property
    def writable(self) -> bool:
        return not self._connection.output.full

    def _send_head(self, status: int, headers: Headers, length: int | None) -> None:
        self._chunked = length is None and self._head.is_http11
        self._head.keep_alive &= length is not None or self._chunked
        headers = self._connection.dated(headers)
        data = _head(status, headers, length, keep_alive=self._head.keep_alive, chunked=self._chunked)
        self._connection.output.write(data)

    def _send(self, data: bytes, *, end: bool) -> None:
        if data:
            output = self._connection.output
            if not self._chunked:
                output.write(data)
            elif len(data) < _WORTH_SHARING:
                output.write(b"%x\r\n%b\r\n" % (len(data), data))
            else:
                output.write(b"%x\r\n" % len(data))
                output.write(data)
                output.write(b"\r\n")
        if end:
            if self._chunked and not self.is_head:
                self._connection.output.write(_LAST_CHUNK)
            self._connection.response_complete()

    def _abort_response(self) -> None:
        self._connection.abort()

    def switch(
        self, headers: Headers, receive: Callable[[bytes], None]
    ) -> Callable[[bytes | memoryview], None]:
        self._begun = True
        self._head.keep_alive = False
        output = self._connection.output
        output.write(_head(101, [("Connection", "Upgrade"), *headers], None, keep_alive=True))
        self._connection.switch(receive)
        return output.write

    def hold(self, change: int) -> None:
        self._connection.kept += change


class OutputQueue:
    """The output queue of an HTTP/1.1 connection.

    Attributes:
        parts: the queued buffers, in order.
        queued: their total size in bytes.
        taken: bytes that the transport accepted since the caller last reset this to 0.
        full: whether the handler should wait. `full` becomes true when `Limits.stream_output` bytes are
            queued, and false when fewer than half as many are left.
        paused: whether the transport's own buffer is full.
        scheduled: whether a flush is already scheduled.
        wake: called when there is something to write and `scheduled` is false.
    """

    def __init__(self, limits: Limits, on_drained: Callable[[], None]) -> None:
        self._limits = limits
        self._on_drained = on_drained
        self.wake: Callable[[], None] = noop
        self.parts: deque[bytes | memoryview] = deque()
        self.queued = self.taken = 0
        self.full = self.paused = self.scheduled = False

    def write(self, data: bytes | memoryview) -> None:
        """Queue bytes for sending."""
        self.parts.append(data)
        self.queued += len(data)
        if self.queued >= self._limits.stream_output:
            self.full = True
        if not self.scheduled:
            self.scheduled = True
            self.wake()

    def take(self) -> bytes:
        """Return the next bytes to write. Call this method repeatedly until it returns nothing."""
        self.scheduled = True  # bytes that are queued during this call are part of the same flush
        batch = self._limits.output_batch
        pieces: list[bytes | memoryview] = []
        size = 0
        while self.parts and size < batch and not self.paused:
            piece = self.parts.popleft()
            if size + len(piece) > batch:
                view = memoryview(piece)
                piece, rest = view[: batch - size], view[batch - size :]
                self.parts.appendleft(rest)
            pieces.append(piece)
            size += len(piece)
        self.queued -= size
        self.taken += size
        if self.full and self.queued < self._limits.stream_output // 2:
            self.full = False
            self._on_drained()
        self.scheduled = False
        return b"".join(pieces)

    def pause(self) -> None:
        """Stop writing, because the transport's buffer is full."""
        self.paused = True

    def resume(self) -> None:
        """Resume writing now that the transport has drained. The caller flushes next."""
        self.paused = False

    def close(self) -> None:
        """Drop the queue and its callback after the client has disconnected."""
        self._on_drained = noop
        self.parts.clear()
        self.queued = 0
        self.full = self.paused = False


def _head(
    status: int, headers: Headers, length: int | None, *, keep_alive: bool, chunked: bool = False
) -> bytes:
    try:
        phrase = HTTPStatus(status).phrase
    except ValueError:
        phrase = ""
    lines = [f"HTTP/1.1 {status} {phrase}"]
    lines += [f"{name}: {value}" for name, value in headers]
    if length is not None:
        lines.append(f"content-length: {length}")
    elif chunked:
        lines.append("transfer-encoding: chunked")
    if not keep_alive:
        lines.append("connection: close")
    return "\r\n".join(lines).encode("latin-1") + b"\r\n\r\n"
