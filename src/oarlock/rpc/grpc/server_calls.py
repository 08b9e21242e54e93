"""Server-side gRPC calls: unary calls use callbacks, streaming calls use one task each.

`oarlock.rpc.grpc.calls` describes the interface for their handlers.

Unary calls are the most frequent kind, so they run without a task or future. The handler of a streaming call
runs in a task, so that it can await messages and backpressure. A streaming call needs no task as long as its
fast path (`EarlyHandler`) handles every message."""

import asyncio
import time
from collections import deque
from collections.abc import Iterable, Sequence
from typing import Final

from oarlock.errors import invariant
from oarlock.rpc.grpc.call_context import CallContext, Route, status_of_failure
from oarlock.rpc.grpc.framing import ACCEPTED_ENCODINGS, PREFIX, PREFIX_SIZE, MessageReader
from oarlock.rpc.grpc.metadata import decode_metadata, encode_message
from oarlock.rpc.grpc.status import RpcError, StatusCode
from oarlock.rpc.grpc.stream_io import StreamBase
from oarlock.rpc.http2.connection import Connection
from oarlock.rpc.http2.errors import ErrorCode, Http2ConnectionError, Http2StreamError
from oarlock.rpc.http2.frames import FrameTemplate
from oarlock.rpc.http2.hpack import HeaderBlock, encode_stateless
from oarlock.rpc.http2.stream import Stream

_HEADERS: Final = ((b":status", b"200"), (b"content-type", b"application/grpc"))
_ENCODINGS: Final = (b"grpc-accept-encoding", ACCEPTED_ENCODINGS)
_OK_TRAILERS: Final = encode_stateless([(b"grpc-status", b"0")])
_OK: Final = FrameTemplate(encode_stateless(_HEADERS), _OK_TRAILERS)
_OK_WITH_ENCODINGS: Final = FrameTemplate(encode_stateless([*_HEADERS, _ENCODINGS]), _OK_TRAILERS)
"""For requests that name an encoding. Other clients would decode the extra header for nothing."""
_MAX_STATUS_MESSAGE: Final = 4096  # characters of grpc-message; clients limit their header lists to 8 KiB
SHARE_BYTES_MIN: Final = 16 * 1024  # bytes (one frame); a smaller shared suffix is simply copied
_INFLATED_PER_STRIKE: Final = 64 * 1024  # bytes whose decompression costs as much as one useless frame
_YIELD_EVERY: Final = 64  # messages that a stream may handle in one iteration of the event loop
_MESSAGE_OVERHEAD: Final = 100  # bytes charged per queued message, on top of its payload


class GrpcCall(Stream):
    """Base class of server-side unary and streaming calls. Implements `ServerCall`.

    Attributes:
        deadline: the call's deadline in `loop.time()`, or None.
        cancelled: whether the client cancelled the call or disconnected, or the deadline passed.
        route: the call's handler and settings, resolved once per header block.
        began: when the call arrived, in `time.monotonic()`; 0 if the server does not time this call.
    """

    deadline: float | None = None
    cancelled: bool = False
    _held: int = 0
    _headers_sent: bool = False

    def __init__(self, connection: Connection, stream_id: int, block: HeaderBlock) -> None:
        Stream.__init__(self, connection, stream_id)
        self.block = block
        self.route: Route = block.memo
        self.began = 0.0
        self._bucket = self._kept = 0

    @property
    def method(self) -> str:
        return self.route.method

    @property
    def metadata(self) -> Sequence[tuple[str, str | bytes]]:
        return decode_metadata(self.block.fields)

    def header(self, name: str) -> str | None:
        value = self.block.get(name.encode())
        return None if value is None else value.decode("latin-1")

    @property
    def peer(self) -> str:
        return self.connection.peer

    @property
    def certificate_name(self) -> str:
        return self.connection.certificate_name

    def fail(self, code: StatusCode, message: str) -> None:
        if self.closed or self.local_closed:
            return
        self.release()
        self.route.counter.failed[code] += 1
        trailers = [
            (b"grpc-status", b"%d" % code),
            (b"grpc-message", encode_message(message[:_MAX_STATUS_MESSAGE])),
        ]
        if code == StatusCode.UNIMPLEMENTED or (self.route.encoding and not self._headers_sent):
            trailers.append(_ENCODINGS)
        if not self._headers_sent:  # gRPC's "Trailers-Only"
            trailers[:0] = _HEADERS
        self.send_headers(encode_stateless(trailers), end=True)

    def _send_initial_headers(self) -> None:
        self._headers_sent = True
        self.send_headers((_OK_WITH_ENCODINGS if self.route.encoding else _OK).block)

    def crashed(self, error: Exception) -> None:
        """End the call after its handler raised an error."""
        self.fail(*status_of_failure(error, self.method))

    def arm(self, deadline: float, bucket: int) -> None:
        """Record the call's deadline, and the timer wheel bucket in which the call is registered."""
        self.deadline = deadline
        self._bucket = bucket

    def expire(self) -> None:
        """End the call because its deadline has passed."""
        self.fail(StatusCode.DEADLINE_EXCEEDED, "context deadline exceeded")
        self.cancelled = True

    def hold(self, change: int) -> None:
        """Adjust the number of received bytes that this call has buffered: see `Connection.buffered`."""
        self._held += change
        code = ErrorCode.ENHANCE_YOUR_CALM if self.long_lived else ErrorCode.REFUSED_STREAM  # safe to retry
        self.connection.buffered(change, code)

    def read(self, reader: MessageReader, data: bytes) -> list[bytes]:
        """Buffer ``data``, and return all gRPC messages that are now complete. Raises `RpcError`.

        Decompression costs the server far more than the client, so it counts against the connection's flood
        protection limit."""
        messages = reader.feed(data)
        if reader.inflated:
            self.connection.strike(reader.inflated // _INFLATED_PER_STRIKE)
            reader.inflated = 0
        return messages

    def release(self) -> None:
        """Release the resources of a finished call."""
        if self._bucket:
            self.route.host.wheel.discard(self, self._bucket)
            self._bucket = 0
        if self._held:
            self.connection.buffered(-self._held)
            self._held = 0
        self.connection.kept -= self._kept
        self._kept = 0

    def on_closed(self, code: int, reason: str, *, processed: bool) -> None:
        self.cancelled = True
        self.release()
        if not self.local_closed:
            self.route.counter.failed[StatusCode.CANCELLED] += 1


class UnaryCall(GrpcCall):
    """One unary RPC on the server. `oarlock.rpc.grpc.Call` documents the methods that handlers can use."""

    _reader: MessageReader | None = None
    _message: bytes | None = None  # a complete message whose END_STREAM has not arrived yet
    _large: bool = False  # see `oarlock.rpc.http2.receive_budget`
    _drained: asyncio.Event | None = None  # for `reply_in_parts`

    @property
    def writable(self) -> bool:
        return not self.connection.output.crowded

    def reply(self, message: bytes) -> None:
        if self.closed or self.local_closed:
            return
        if self._bucket or self._kept or self.began:
            self.release()
        output = self.connection.output
        template = _OK_WITH_ENCODINGS if self.route.encoding else _OK
        output.message(self, template, PREFIX.pack(0, len(message)), message)
        if output.queued and output.overflowing:  # check now: one iteration may complete thousands of calls
            self.connection.fail(
                Http2ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, "responses are not being read")
            )

    async def reply_in_parts(self, size: int, parts: Iterable[bytes], held: int) -> None:
        """Send one response of `size` bytes in parts, producing each part when the client is ready for it.

        Args:
            held: memory that `parts` holds in the meantime, which counts towards the connection's limits.
        """
        if self.closed or self.local_closed:
            return
        self._kept += held
        self.connection.kept += held
        self._drained = drained = asyncio.Event()
        self._send_initial_headers()
        self.send_data(PREFIX.pack(0, size))
        for part in parts:
            self.send_data(part)
            size -= len(part)
            await asyncio.sleep(0)  # a fast reader must not starve the event loop
            while self.full and not (self.closed or self.local_closed):
                drained.clear()
                await drained.wait()
            if self.closed or self.local_closed:
                return
        invariant(not size, "the parts of a response do not have the announced size")
        self.release()
        self.send_headers(_OK_TRAILERS, end=True)

    def on_writable(self) -> None:
        if self._drained is not None:
            self._drained.set()

    def on_data(self, data: bytes, end: bool) -> None:
        route = self.route
        if end and self._reader is None and len(data) >= PREFIX_SIZE:
            flags, size = PREFIX.unpack_from(data)
            if not flags and size == len(data) - PREFIX_SIZE and size <= route.host.max_message_bytes:
                try:
                    route.handler(self, data[PREFIX_SIZE:])
                except Exception as error:
                    self.crashed(error)
                return
        self._gather(route, data, end)

    def _gather(self, route: Route, data: bytes, end: bool) -> None:
        """Handle a request that is compressed or arrives in several pieces."""
        if self.local_closed:
            return  # the response is complete, so the rest of the request is not needed
        if self._reader is None:
            self._reader = MessageReader(route.host.max_message_bytes, route.encoding)
        try:
            messages = self.read(self._reader, data)
            if self._message is not None:
                messages.insert(0, self._message)
            if len(messages) > 1 or (messages and self._reader.held) or (end and not messages):
                raise RpcError(StatusCode.INTERNAL, "a unary call takes exactly one message")
        except RpcError as error:
            self.fail(error.code, error.message)
            return
        if end:
            self._dispatch(route, messages[0])
        else:
            self._message = messages[0] if messages else None
            # Exceeds the bytes received if the message was compressed.
            kept = self._reader.held + len(self._message or b"")
            self.hold(kept - self._held)
            expected = self._reader.expected
            # The other half of the window is reserved for padding, which counts too.
            if 2 * expected > self.connection.stream_window and not self._large:
                self._large = True
                self.connection.receive_budget.enter(self, expected)

    def _dispatch(self, route: Route, message: bytes) -> None:
        if self._held:
            self.connection.buffered(-self._held)
            self._held = 0
        self._kept = len(message)
        self.connection.kept += self._kept
        if self.connection.kept > self.connection.limits.max_receive_buffer:
            raise Http2StreamError(ErrorCode.REFUSED_STREAM, "too many large requests on one connection")
        try:
            route.handler(self, message)
        except Exception as error:
            self.crashed(error)

    def release(self) -> None:
        super().release()
        if self._drained is not None:
            self._drained.set()
        if self.began:
            self.route.counter.observe(time.monotonic() - self.began)
            self.began = 0.0
        if self._large:
            self._large = False
            self.connection.receive_budget.leave(self)


class StreamingCall(StreamBase, GrpcCall):
    """One streaming RPC on the server.

    `oarlock.rpc.grpc.ServerStream` documents the methods that handlers can use.
    """

    long_lived = True
    # `start` creates these two, because a call on the fast path needs neither.
    _reader: MessageReader
    _inbox: deque[tuple[bytes, int]]
    """Unread messages, each with the flow-control credit to return when it is read."""

    def __init__(self, connection: Connection, stream_id: int, block: HeaderBlock) -> None:
        GrpcCall.__init__(self, connection, stream_id, block)
        self._task: asyncio.Task[None] | None = None
        """The handler's task, or None until it starts."""
        self._response_pending = False
        """Whether the fast path (`EarlyHandler`) has accepted a message and not yet responded."""
        route = self.route
        if route.early is None or route.host.closing:
            self.start()
        else:
            route.host.early[self] = None

    @property
    def host(self) -> CallContext:
        return self.route.host

    @property
    def over(self) -> bool:
        return self.closed or self.local_closed

    @property
    def writable(self) -> bool:
        output = self.connection.output
        return not self.full and (not output.busy or output.may_queue(self))

    def request_writable(self) -> None:
        self.connection.output.waiting[self] = None

    def start(self) -> None:
        if self._task is None and not self.over:
            self.host.early.pop(self, None)
            self._reader = MessageReader(self.host.max_message_bytes, self.route.encoding)
            self._inbox = deque()
            self._task = self.host.serve(self, self.route.handler)

    def release(self) -> None:
        GrpcCall.release(self)
        self.route.host.early.pop(self, None)
        self.begun = None  # break the reference cycle
        if self in self.connection.output.waiting:
            del self.connection.output.waiting[self]
            self.on_writable()  # wakes the senders, which then see that the call has ended

    def finish(self) -> None:
        if self.closed:
            return self.release()
        if not self._headers_sent:
            self._send_initial_headers()
        self.release()
        self.send_headers(_OK_TRAILERS, end=True)

    # ---- Receiving

    async def receive(self) -> bytes | None:
        while not self._inbox:
            if self.remote_closed or self.closed:
                return None
            await self.wait_for_client()
        if not len(self._inbox) % _YIELD_EVERY:
            await asyncio.sleep(0)  # a client may send thousands of messages in a burst; yield to the loop
        message, window = self._inbox.popleft()
        if not self.closed:
            self.hold(-len(message) - _MESSAGE_OVERHEAD)
            self.consume(window)
        return message

    def on_data(self, data: bytes, end: bool) -> None:
        route = self.route
        # No task implies no partial message, because `_gather` would have started the task.
        idle = self._task is None and not self._response_pending and not self.local_closed
        if idle and route.early is not None and not end and len(data) >= PREFIX_SIZE and self.writable:
            flags, size = PREFIX.unpack_from(data)
            if not flags and size == len(data) - PREFIX_SIZE and size <= route.host.max_message_bytes:
                self._response_pending = True  # `early` may respond synchronously
                if route.early(self, data[PREFIX_SIZE:]):
                    route.counter.received += 1
                    self.consume(len(data))
                    return
                self._response_pending = False
        elif idle and end and not data and self._headers_sent:
            # etcd's client cancels the call right after this frame, which makes the trailers unnecessary.
            route.host.finish_soon(self)
            return
        self._gather(data, end)

    def _gather(self, data: bytes, end: bool) -> None:
        """Start the handler's task if necessary, and queue the messages in ``data`` for it."""
        if self.over:
            self.consume(len(data))
            return
        self.start()
        before = self._reader.held
        try:
            messages = self.read(self._reader, data)
            if end and self._reader.held:
                raise RpcError(StatusCode.INTERNAL, "the last message is not complete")
        except RpcError as error:
            self.fail(error.code, error.message)
            self._cancel()
            return
        self.route.counter.received += len(messages)
        kept = self._reader.held - before + sum(map(len, messages)) + _MESSAGE_OVERHEAD * len(messages)
        unfinished = self._reader.held if messages else len(data)
        for message in messages:
            self._inbox.append((message, 0))
        if messages:
            # The window of unread messages is returned only when the handler reads them.
            self._inbox[-1] = (messages[-1], len(data) - unfinished)
        self.consume(unfinished)
        self.wake_handler()
        self.hold(kept)

    # ---- Sending

    def write(self, message: bytes, shared: bytes = b"") -> None:
        if self.closed or self.local_closed:
            return
        if not self._headers_sent:
            self._send_initial_headers()
        self._response_pending = False
        self.route.counter.sent += 1
        head = PREFIX.pack(0, len(message) + len(shared)) + message
        if len(shared) < SHARE_BYTES_MIN:
            self.connection.output.part(self, head + shared)
        else:
            self.send_data(head)
            self.send_data(shared)

    # ---- Closing

    def on_closed(self, code: int, reason: str, *, processed: bool) -> None:
        if self._task is None and self.remote_closed:  # only the trailers were missing: not a failure
            self.connection.output.whole_messages += 1  # completed work, for the limit on stream resets
            return self.release()
        super().on_closed(code, reason, processed=processed)
        self._cancel()
        self.on_writable()  # wakes the senders, which then see that the call has ended

    def expire(self) -> None:
        super().expire()
        self._cancel()

    def _cancel(self) -> None:
        if self._task is not None:
            self._task.cancel()


class RejectedCall(GrpcCall):
    """A gRPC call rejected because of its headers, before the body is read."""

    def __init__(self, connection: Connection, stream_id: int, block: HeaderBlock) -> None:
        super().__init__(connection, stream_id, block)
        error = self.route.rejection
        self.fail(error.code, error.message)
