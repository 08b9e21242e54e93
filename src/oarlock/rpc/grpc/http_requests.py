"""Serves plain (non-gRPC) HTTP/2 requests through the same `Exchange` interface as HTTP/1.1."""

from typing import Final

from oarlock.rpc.grpc.call_context import Route
from oarlock.rpc.http2.aio import http_date
from oarlock.rpc.http2.connection import Connection
from oarlock.rpc.http2.errors import ErrorCode
from oarlock.rpc.http2.exchange import Exchange, Headers
from oarlock.rpc.http2.hpack import HeaderBlock, encode_stateless
from oarlock.rpc.http2.http1_request import body_too_large
from oarlock.rpc.http2.stream import Stream

_CONTINUE: Final = encode_stateless([(b":status", b"100")])
_HOP_BY_HOP: Final = frozenset(("connection", "transfer-encoding", "keep-alive"))


class PlainHttpStream(Stream):
    """A plain HTTP/2 request, passed to its handler once it is complete."""

    def __init__(self, connection: Connection, stream_id: int, block: HeaderBlock) -> None:
        super().__init__(connection, stream_id)
        self._block = block
        self._body: list[bytes] = []
        self._size = 0
        self._exchange: Exchange | None = None
        expected = (block.get(b"expect") or b"").lower()
        if expected not in (b"", b"100-continue"):
            self._make_exchange(b"").respond(417, (), b"only 100-continue is supported in an Expect header\n")
        elif (block.content_length or 0) > connection.limits.max_http_body:
            self._refuse_size()
        elif expected:
            self.send_headers(_CONTINUE)

    def on_data(self, data: bytes, end: bool) -> None:
        length = self._block.content_length or 0
        if length <= self.connection.stream_window // 2 or length > self.connection.limits.max_http_body:
            self.consume(len(data))
        elif not self._size and not end and not self.local_closed:
            self.connection.receive_budget.enter(self, length)
        if self.local_closed:
            return
        if data:
            self._body.append(data)
            self._size += len(data)
            self.connection.buffered(len(data))
        if self._size > self.connection.limits.max_http_body:
            self._refuse_size()
        elif end:
            exchange = self._make_exchange(b"".join(self._body))
            route: Route = self._block.memo
            route.handler(exchange)

    def _refuse_size(self) -> None:
        text = body_too_large(self.connection.limits.max_http_body)
        self._make_exchange(b"").respond(413, (), f"{text}\n".encode())

    def _make_exchange(self, body: bytes) -> Exchange:
        self._release()
        self._exchange = exchange = _Http2Exchange(self, self._block, body)
        return exchange

    def _release(self) -> None:
        self.connection.buffered(-self._size)
        self._body, self._size = [], 0

    def on_writable(self) -> None:
        if self._exchange is not None:
            self._exchange.on_writable()

    def release_budget(self) -> None:
        """Release the memory that was reserved for receiving this request."""
        self.connection.receive_budget.leave(self)

    def on_closed(self, code: int, reason: str, *, processed: bool) -> None:
        self._release()
        self.release_budget()
        if self._exchange is not None:
            self._exchange.leave()


class _Http2Exchange(Exchange):
    """A plain HTTP/2 request and its response."""

    def __init__(self, stream: PlainHttpStream, block: HeaderBlock, body: bytes) -> None:
        text = [(name.decode("latin-1"), value.decode("latin-1")) for name, value in block.fields]
        headers = [("host", value) for name, value in text if name == ":authority"]
        headers += [(name, value) for name, value in text if not name.startswith(":")]
        method, target = (block.get(name) or b"" for name in (b":method", b":path"))
        super().__init__(
            method.decode("latin-1"), target.decode("latin-1"), headers, body, stream.connection.peer
        )
        self.encrypted = stream.connection.encrypted
        self._stream = stream

    @property
    def writable(self) -> bool:
        return self._stream.writable and self._stream.connection.output.may_queue(self._stream)

    def request_writable(self) -> None:
        self._stream.connection.output.waiting[self._stream] = None

    def _finish(self) -> None:
        super()._finish()
        self._stream.connection.output.waiting.pop(self._stream, None)
        self._stream.release_budget()

    @property
    def crowded(self) -> bool:
        return self._stream.connection.output.crowded

    def _send_head(self, status: int, headers: Headers, length: int | None) -> None:
        self._stream.long_lived = length is None
        fields = [(b":status", b"%d" % status), (b"date", http_date().encode())]
        if length is not None:
            fields.append((b"content-length", b"%d" % length))
        fields += [
            (name.lower().encode("latin-1"), value.encode("latin-1"))
            for name, value in headers
            if name.lower() not in _HOP_BY_HOP
        ]
        self._stream.send_headers(encode_stateless(fields), end=self.is_head or length == 0)

    def _send(self, data: bytes, *, end: bool) -> None:
        self._stream.send_data(data, end=end)

    def _abort_response(self) -> None:
        self._stream.reset(ErrorCode.INTERNAL_ERROR)

    def hold(self, change: int) -> None:
        # Bypass `buffered`: it is too late to reject the request.
        self._stream.connection.receive_buffered += change
