"""Call objects that let gRPC handlers serve JSON requests.

The call objects implement `oarlock.rpc.grpc.Call` and `oarlock.rpc.grpc.ServerStream`. A handler reads and
writes protobuf bytes, as in a gRPC call, and the call object converts the messages from and to JSON.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache, partial
from http import HTTPStatus
from typing import Any, Final

from google.protobuf.message import Message

from oarlock.errors import Busy
from oarlock.rpc.grpc import RpcError, Server, StatusCode, StreamHandler
from oarlock.rpc.grpc.metadata import parse_timeout
from oarlock.rpc.grpc.server import VERSION_HEADER
from oarlock.rpc.grpc.server_calls import SHARE_BYTES_MIN
from oarlock.rpc.grpc.stream_io import StreamBase
from oarlock.rpc.http2.exchange import Exchange
from oarlock.server.api.errors import TIMED_OUT, TOO_MANY_REQUESTS, Status, not_encoded
from oarlock.server.api.gateway.json_messages import encode, encode_plain, transcode
from oarlock.server.api.gateway.websocket import WebSocketExchange
from oarlock.server.api.scheduling.worker import Worker

INLINE_BYTES: Final = 64 << 10
"""Messages up to this size are converted on the event loop, which takes about 2 ms.

Larger messages are converted in a worker thread.
"""
_JSON: Final = [("Content-Type", "application/json")]
METADATA: Final = "grpc-metadata-"
"""Prefix of the HTTP headers that carry metadata. Authorization is metadata, too."""
_HTTP_STATUS: Final = {
    StatusCode.OK: 200,
    StatusCode.CANCELLED: 408,
    StatusCode.INVALID_ARGUMENT: 400,
    StatusCode.DEADLINE_EXCEEDED: 504,
    StatusCode.NOT_FOUND: 404,
    StatusCode.ALREADY_EXISTS: 409,
    StatusCode.PERMISSION_DENIED: 403,
    StatusCode.RESOURCE_EXHAUSTED: 429,
    StatusCode.FAILED_PRECONDITION: 400,
    StatusCode.ABORTED: 409,
    StatusCode.OUT_OF_RANGE: 400,
    StatusCode.UNIMPLEMENTED: 501,
    StatusCode.UNAVAILABLE: 503,
    StatusCode.UNAUTHENTICATED: 401,
}
"""The HTTP status for each gRPC code, as in grpc-gateway. Unlisted codes become 500."""


def refuse(exchange: Exchange, code: StatusCode, message: str) -> None:
    """Respond with an error in the format of a unary method."""
    body = encode_plain({"error": message, "code": int(code), "message": message})
    exchange.respond(_HTTP_STATUS.get(code, 500), _JSON, body)


def refuse_stream(exchange: Exchange, code: StatusCode, message: str) -> None:
    """Send an error in the format of a streaming method. If the stream is already open, the error ends it."""
    status = _HTTP_STATUS.get(code, 500)
    error: dict[str, Any] = {"grpc_code": int(code), "http_code": status, "message": message}
    body = encode_plain({"error": {**error, "http_status": HTTPStatus(status).phrase}})
    if exchange.streaming:
        exchange.send(body)
        exchange.end()
    else:
        exchange.respond(status, _JSON, body)


@lru_cache(maxsize=2)
def _encode_end(decode: Callable[[bytes], Message], shared: bytes) -> bytes:
    """Encode the trailing fields of a streamed message, and its terminator.

    The result is cached, because thousands of watchers may receive the same events in a row.
    """
    return encode(decode(shared))[1:] + b"}\n"


class JsonCaller:
    """The sender of a JSON request, identified by the HTTP headers before the body is decoded.

    Args:
        refuse: responds with an error. For a server-streaming method, pass `refuse_stream`.
    """

    certificate_name = ""
    """JSON calls ignore client certificates, because browsers also send them with cross-origin requests."""
    deadline: float | None = None

    def __init__(
        self, exchange: Exchange, method: str, refuse: Callable[[Exchange, StatusCode, str], None] = refuse
    ) -> None:
        self.exchange = exchange
        self.method = method
        self._refuse = refuse

    @property
    def metadata(self) -> Sequence[tuple[str, str | bytes]]:
        return [
            (name.removeprefix(METADATA), value)
            for name, value in self.exchange.headers
            if name.startswith(METADATA) or name == "authorization"
        ]

    def header(self, name: str) -> str | None:
        return next((str(value) for key, value in self.metadata if key == name), None)

    @property
    def peer(self) -> str:
        return self.exchange.peer

    @property
    def cancelled(self) -> bool:
        return self.exchange.over

    @property
    def writable(self) -> bool:
        return not self.exchange.crowded

    def reply(self, message: bytes) -> None:
        raise NotImplementedError

    def fail(self, code: StatusCode, message: str) -> None:
        self._refuse(self.exchange, code, message)

    def convert[Result](
        self,
        worker: Worker,
        size: int,
        work: Callable[[], Result],
        done: Callable[[Result], None],
        refusal: Status = TOO_MANY_REQUESTS,
    ) -> None:
        """Call `done(work())`. If `size` is large, `work` runs in a thread to keep the event loop free.

        Args:
            refusal: the status to respond with if the worker's queue is full.
        """
        if size <= INLINE_BYTES:
            return done(work())
        exchange = self.exchange

        def finish(converted: asyncio.Future[Result]) -> None:
            exchange.hold(-size)
            error = converted.exception()
            if exchange.over:
                return  # a stream started now would miss the disconnect
            try:
                if isinstance(error, Busy):
                    self._refuse(exchange, *refusal)
                else:
                    done(converted.result())
            except Exception:
                exchange.crashed()
                raise

        exchange.hold(size)
        worker.run(self, work).add_done_callback(finish)


class _GatewayCall(JsonCaller):
    """The common part of unary and streaming calls that arrive as JSON.

    Raises:
        RpcError: the client's timeout is malformed.
    """

    def __init__(self, server: Server, exchange: Exchange, method: str, response: type[Message]) -> None:
        super().__init__(exchange, method)
        self._server = server
        self.response = response
        self._bucket = 0
        self._tally = server.call_counters[method]
        self._open = False
        if given := exchange.header("grpc-timeout"):
            try:
                self.deadline = server.loop.time() + parse_timeout(given.encode("latin-1"))
            except RpcError:
                raise RpcError(StatusCode.INVALID_ARGUMENT, f"invalid grpc-timeout: {given}") from None
            self._bucket = server.wheel.add(self, self.deadline, server.loop)
        self._open = True
        self._tally.calls(server.version(self.header(VERSION_HEADER.decode()) or "")).count += 1
        self._tally.elsewhere += 1

    def ended(self, code: StatusCode = StatusCode.OK) -> None:
        """Stop counting the call as open, after a response or a disconnect."""
        if self._bucket:
            self._server.wheel.discard(self, self._bucket)
            self._bucket = 0
        if self._open:
            self._open = False
            self._tally.elsewhere -= 1
            if code:
                self._tally.failed[code] += 1

    def expire(self) -> None:
        """Fail the call: its deadline has passed."""
        self._bucket = 0
        self.fail(StatusCode.DEADLINE_EXCEEDED, "context deadline exceeded")


class GatewayCall(_GatewayCall):
    """A unary call that arrives as JSON: one request, one response."""

    _answered = False

    def __init__(
        self, worker: Worker, server: Server, exchange: Exchange, method: str, response: type[Message]
    ) -> None:
        super().__init__(server, exchange, method, response)
        self._worker = worker

    def reply(self, message: bytes) -> None:
        if self._answers(StatusCode.OK):
            # If the response cannot be converted, report an unknown outcome: the request was executed.
            work = partial(self._encode, message)
            self.convert(self._worker, len(message), work, self._respond, refusal=TIMED_OUT)

    @property
    def takes_parts(self) -> bool:
        """Whether the response can be sent in chunks.

        Only Range responses can be sent in chunks. A WebSocket does not allow chunks, because it needs the
        total length in advance.
        """
        return self.method.endswith("/Range") and not isinstance(self.exchange, WebSocketExchange)

    async def reply_in_parts(self, size: int, parts: Iterator[bytes], held: int) -> None:
        """Send a large `RangeResponse` as JSON in chunks, as fast as the client reads them."""
        if not self._answers(StatusCode.OK):
            return
        exchange, room = self.exchange, asyncio.Event()
        exchange.on_writable = exchange.on_gone = room.set
        exchange.hold(held)
        try:
            exchange.begin(200, _JSON)
            lead = transcode(self.response, next(parts))[:-1] + b',"kvs":['
            for part in parts:
                text = transcode(self.response, part)
                if text.startswith(b'{"kvs":['):
                    exchange.send(lead + text.removeprefix(b'{"kvs":[').removesuffix(b"]}"))
                    lead = b","
                else:
                    exchange.send(b"]," + text[1:])
                await asyncio.sleep(0)
                while not (exchange.writable or exchange.over):
                    room.clear()
                    exchange.request_writable()
                    await room.wait()
                if exchange.over:
                    return
            exchange.end()
        finally:
            exchange.hold(-held)
            exchange.crashed()  # aborts an incomplete response

    def _encode(self, message: bytes) -> bytes | Status:
        try:
            return transcode(self.response, message)
        except Exception as error:
            return not_encoded(error, self.method)

    def fail(self, code: StatusCode, message: str) -> None:
        if self._answers(code):
            refuse(self.exchange, code, message)

    def _answers(self, code: StatusCode) -> bool:
        """Return True if no response has been sent yet and the client is still connected."""
        first, self._answered = not self._answered, True
        self.ended(code)
        return first and not self.exchange.over

    def _respond(self, body: bytes | Status) -> None:
        if isinstance(body, tuple):
            return refuse(self.exchange, *body)
        self.exchange.respond(200, _JSON, body)


class GatewayStream(StreamBase, _GatewayCall):
    """A streaming call that arrives as JSON. Each message that the handler sends becomes one line of JSON.

    Args:
        messages: all of the client's messages, which arrive before the call starts.
    """

    _begun = False

    def __init__(
        self,
        server: Server,
        exchange: Exchange,
        method: str,
        response: type[Message],
        handler: StreamHandler,
        messages: list[bytes],
    ) -> None:
        super().__init__(server, exchange, method, response)
        self._inbox = deque(messages)
        self._tally.received += len(messages)
        self._task = server.serve(self, handler)
        exchange.on_gone = self._gone
        exchange.on_writable = self.on_writable

    def finish(self) -> None:
        self.ended()
        self._begin()
        self.exchange.end()

    @property
    def host(self) -> Server:
        return self._server

    @property
    def over(self) -> bool:
        return self.exchange.over

    @property
    def writable(self) -> bool:
        return self.exchange.writable

    def request_writable(self) -> None:
        self.exchange.request_writable()

    async def receive(self) -> bytes | None:
        await asyncio.sleep(0)  # thousands of messages must not block the event loop
        return self._inbox.popleft() if self._inbox else None

    def write(self, message: bytes, shared: bytes = b"") -> None:
        if self.over:
            return
        self._tally.sent += 1
        self._begin()
        if len(shared) < SHARE_BYTES_MIN:
            self.exchange.send(b'{"result":%b}\n' % encode(self.response.FromString(message + shared)))
        else:
            self.exchange.send(b'{"result":%b,' % encode(self.response.FromString(message))[:-1])
            self.exchange.send(_encode_end(self.response.FromString, shared))

    def fail(self, code: StatusCode, message: str) -> None:
        """End the call with an error, in the format of a streaming method."""
        self.ended(code)
        refuse_stream(self.exchange, code, message)

    def expire(self) -> None:
        super().expire()
        self._task.cancel()

    def _begin(self) -> None:
        if not self._begun:
            self._begun = True
            self.exchange.begin(200, _JSON)

    def _gone(self) -> None:
        self.ended(StatusCode.CANCELLED)
        self._task.cancel()
        self.on_writable()


class WebSocketStream(GatewayStream):
    """A streaming call over a WebSocket, whose client can send further messages at any time.

    Args:
        read: decodes further messages. As in etcd, the first malformed message and all later ones are
            ignored.
    """

    def __init__(
        self,
        server: Server,
        exchange: WebSocketExchange,
        method: str,
        response: type[Message],
        handler: StreamHandler,
        messages: list[bytes],
        read: Callable[[bytes], list[bytes] | Status],
    ) -> None:
        super().__init__(server, exchange, method, response, handler, messages)
        self._socket = exchange
        self._read = read
        self._ignores_input = False
        exchange.on_message = self.wake_handler

    async def receive(self) -> bytes | None:
        await asyncio.sleep(0)
        while not self._inbox and not self.over:
            data = self._socket.next_message()
            if data is None:
                await self.wait_for_client()
            elif not self._ignores_input:
                messages = self._read(data)
                self._ignores_input = isinstance(messages, tuple)
                if isinstance(messages, list):
                    self._tally.received += len(messages)
                    self._inbox += messages
        return self._inbox.popleft() if self._inbox else None


class LongRunningCall(GatewayStream):
    """A JSON call with a single response that may take hours, such as a lock request."""

    def write(self, message: bytes, shared: bytes = b"") -> None:
        self.ended()
        self.exchange.respond(200, _JSON, encode(self.response.FromString(message + shared)))

    def fail(self, code: StatusCode, message: str) -> None:
        self.ended(code)
        refuse(self.exchange, code, message)
