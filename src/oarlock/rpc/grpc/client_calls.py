"""Client-side gRPC calls: unary calls use a callback, streaming calls use coroutines."""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator, Callable
from typing import Any

from oarlock.errors import invariant
from oarlock.rpc.grpc.deadlines import TimerWheel
from oarlock.rpc.grpc.framing import PREFIX, PREFIX_SIZE, MessageReader, frame_message
from oarlock.rpc.grpc.metadata import decode_message
from oarlock.rpc.grpc.request_headers import CallMetadata, RequestHeaders
from oarlock.rpc.grpc.status import FROM_HTTP, FROM_NUMBER, FROM_RESET, RpcError, StatusCode
from oarlock.rpc.http2.errors import ErrorCode
from oarlock.rpc.http2.hpack import HeaderBlock
from oarlock.rpc.http2.stream import Stream

_log = logging.getLogger("oarlock.grpc")

OnDone = Callable[[bytes | None, RpcError | None], None]
"""A call's completion callback, called once with either the response or the error."""
_NOT_CONNECTED: Any = None
"""Placeholder for a call's connection until `ClientConnection.open` assigns one."""


class ResponseStatus:
    """The result of a gRPC call, as read from one block of response headers.

    The status is cached in `HeaderBlock.memo`, so identical header blocks are interpreted only once.

    Attributes:
        code: the gRPC status, if the block has one.
        error: status and message, if the block shows that the call failed; otherwise None.
    """

    __slots__ = ("code", "error", "message")

    def __init__(self, block: HeaderBlock) -> None:
        number = block.get(b"grpc-status")
        http_status, content_type = block.get(b":status"), block.get(b"content-type") or b""
        self.code: StatusCode | None = None
        self.message = decode_message(block.get(b"grpc-message") or b"")
        self.error: tuple[StatusCode, str] | None = None
        if number is not None:
            valid = number.isdigit() and len(number) < 4
            self.code = FROM_NUMBER.get(int(number) if valid else -1, StatusCode.UNKNOWN)
            if self.code is not StatusCode.OK:
                self.error = (self.code, self.message)
        elif http_status is not None and http_status != b"200":
            text = f"the server responded with HTTP status {http_status.decode('latin-1')}"
            self.error = (FROM_HTTP.get(int(http_status), StatusCode.UNKNOWN), text)
        elif http_status is not None and not content_type.startswith(b"application/grpc"):
            self.error = (StatusCode.UNKNOWN, "the server's response is not gRPC")


class OutgoingCall(Stream):
    """Base class of client-side unary and streaming gRPC calls.

    `id` is the ID of the call's HTTP/2 stream, or 0 while the call is queued.
    """

    _wheel: TimerWheel

    def __init__(self, method: str, metadata: CallMetadata, max_message_bytes: int) -> None:
        Stream.__init__(self, _NOT_CONNECTED, 0)
        self.done = False
        self.deadline: float | None = None
        self._bucket = 0
        self.method = method
        self.metadata = metadata
        self._max_message_bytes = max_message_bytes

    def arm(self, deadline: float, wheel: TimerWheel, loop: asyncio.AbstractEventLoop) -> None:
        """Schedule the call to expire at ``deadline``, a `loop.time()` value."""
        self.deadline = deadline
        self._wheel = wheel
        self._bucket = wheel.add(self, deadline, loop)

    def start(self, headers: RequestHeaders) -> None:
        """Send the request, now that the call has a connection and a stream ID."""
        raise NotImplementedError

    def finish(self, error: RpcError | None) -> None:
        """Report the end of the call. Called once."""
        raise NotImplementedError

    def cancel(self) -> None:
        """End the call with status CANCELLED, unless it has already ended."""
        self.abandon(RpcError(StatusCode.CANCELLED, "cancelled by the caller", not_processed=not self.id))

    def expire(self) -> None:
        """End the call because its deadline has passed."""
        self.abandon(
            RpcError(StatusCode.DEADLINE_EXCEEDED, "context deadline exceeded", not_processed=not self.id)
        )

    def abandon(self, error: RpcError) -> None:
        """Abort the call and reset its stream."""
        if not self.done:
            if self.id:
                self.reset(ErrorCode.CANCEL)
            self.end(error)

    def end(self, error: RpcError | None) -> None:
        """Finish the call, successfully or with ``error``. Idempotent."""
        if self.done:
            return
        self.done = True
        if self._bucket:
            self._wheel.discard(self, self._bucket)
        if self.id and not self.closed:
            # The server finished first, so the rest of the request is not needed.
            self.reset(ErrorCode.CANCEL)
        self.finish(error)

    def on_headers(self, block: HeaderBlock, end: bool) -> None:
        verdict: ResponseStatus | None = block.memo
        if verdict is None:
            verdict = block.memo = ResponseStatus(block)
        if verdict.error is not None:
            self.end(RpcError(*verdict.error))
        elif end:
            if verdict.code is None:
                self.end(RpcError(StatusCode.INTERNAL, "the server ended the call without a status"))
            else:
                self.complete()

    def complete(self) -> None:
        """Handle the status OK."""
        self.end(None)

    def on_closed(self, code: int, reason: str, *, processed: bool) -> None:
        self.end(RpcError(FROM_RESET.get(code, StatusCode.INTERNAL), reason, not_processed=not processed))


class ClientCall(OutgoingCall):
    """A cancellable unary gRPC call, as returned by `Channel.call`."""

    def __init__(
        self, method: str, metadata: CallMetadata, max_message_bytes: int, request: bytes, on_done: OnDone
    ) -> None:
        OutgoingCall.__init__(self, method, metadata, max_message_bytes)
        self._message: bytes | None = None
        self._reader: MessageReader | None = None
        self._request = request
        self._on_done = on_done

    def start(self, headers: RequestHeaders) -> None:
        request = self._request
        if self.deadline is None:
            template = headers.template(self.method, self.metadata)
            self.connection.output.message(self, template, PREFIX.pack(0, len(request)), request)
        else:
            self.send_headers(headers.block(self.method, self.metadata, self.deadline))
            self.send_data(frame_message(request), end=True)

    def on_data(self, data: bytes, end: bool) -> None:
        if end:
            self.end(RpcError(StatusCode.INTERNAL, "the server ended the call without a status"))
            return
        if self._message is None and self._reader is None and len(data) >= PREFIX_SIZE:
            flags, size = PREFIX.unpack_from(data)
            if not flags and size == len(data) - PREFIX_SIZE and size <= self._max_message_bytes:
                self._message = data[PREFIX_SIZE:]
                return
        self._gather(data)

    def _gather(self, data: bytes) -> None:
        if self._reader is None:
            self._reader = MessageReader(self._max_message_bytes)
        self.consume(len(data))
        try:
            messages = self._reader.feed(data)
        except RpcError as error:
            self.abandon(error)
            return
        if len(messages) + (self._message is not None) > 1:
            self.abandon(RpcError(StatusCode.INTERNAL, "the server sent more than one response"))
        elif messages:
            self._message = messages[0]

    def complete(self) -> None:
        if (
            self.closed
            and self._message is not None
            and not self._bucket
            and self._reader is None
            and not self.done
        ):
            self.done = True  # the same as `end`, but faster
            self.finish(None)
        elif self._message is None or (self._reader is not None and self._reader.held):
            self.end(RpcError(StatusCode.INTERNAL, "the server sent no complete response"))
        else:
            self.end(None)

    def finish(self, error: RpcError | None) -> None:
        try:
            self._on_done(self._message if error is None else None, error)
        except Exception:  # a bug in the caller must not close the connection
            _log.exception("%s: the call's callback raised an exception", self.method)


class ClientStream(OutgoingCall):
    """A client-side streaming gRPC call, which can send and receive any number of messages.

    Attributes:
        on_message: an optional callback that receives each message on arrival and must not raise. If
            `on_message` is set, `receive` returns no messages and only reports the end of the call.
    """

    def __init__(self, method: str, metadata: CallMetadata, max_message_bytes: int) -> None:
        super().__init__(method, metadata, max_message_bytes)
        self._loop = asyncio.get_running_loop()
        self._reader = MessageReader(max_message_bytes)
        self._inbox: deque[tuple[bytes, int]] = deque()
        self.on_message: Callable[[bytes], None] | None = None
        self._error: RpcError | None = None
        self._reading: asyncio.Future[None] | None = None
        self._writing: asyncio.Future[None] | None = None

    def start(self, headers: RequestHeaders) -> None:
        self.send_headers(headers.block(self.method, self.metadata, self.deadline))
        _wake(self._writing)

    async def send(self, message: bytes) -> None:
        """Send one message, and wait for the server's flow control.

        Raises:
            RpcError: the call has ended. If the call has already ended with status OK, the error's code is
                CANCELLED.
        """
        await self._until_open()
        self.send_data(frame_message(message))
        while not self.done and not self.writable:
            await self._wait_writing()

    def write(self, message: bytes) -> None:
        """Send one message without waiting. The stream must already have been opened by `send`."""
        if not self.closed and not self.local_closed:
            self.connection.output.part(self, frame_message(message))

    async def end_sending(self) -> None:
        """Half-close the stream: the client sends no more messages."""
        if not self.done:
            await self._until_open()
            self.send_data(b"", end=True)

    async def _until_open(self) -> None:
        while not self.id and not self.done:
            await self._wait_writing()
        if self.done:
            raise _copy(self._error or RpcError(StatusCode.CANCELLED, "the server has ended this call"))

    async def _wait_writing(self) -> None:
        invariant(self._writing is None, "two tasks send on one stream")
        self._writing = self._loop.create_future()
        try:
            await self._writing
        finally:
            self._writing = None

    async def receive(self) -> bytes | None:
        """Return the next message, or None after the last one if the call ended with status OK.

        Raises:
            RpcError: the call ended with another status.
        """
        while not self._inbox:
            if self._error is not None:
                raise _copy(self._error)
            if self.done:
                return None
            invariant(self._reading is None, "two tasks receive from one stream")
            self._reading = self._loop.create_future()
            try:
                await self._reading
            finally:
                self._reading = None
        message, window = self._inbox.popleft()
        if not self.done:
            self.consume(window)
        return message

    async def messages(self) -> AsyncIterator[bytes]:
        """Iterate over the server's messages. Raises `RpcError` like `receive`."""
        while (message := await self.receive()) is not None:
            yield message

    def on_data(self, data: bytes, end: bool) -> None:
        try:
            messages = self._reader.feed(data)
        except RpcError as error:
            self.abandon(error)
            return
        unread = 0
        if self.on_message is not None:
            for message in messages:
                self.on_message(message)
        elif messages:
            unread = len(data) - self._reader.held
            for message in messages:
                self._inbox.append((message, 0))
            self._inbox[-1] = (messages[-1], unread)
            _wake(self._reading)
        self.consume(len(data) - unread)
        if end:
            self.end(RpcError(StatusCode.INTERNAL, "the server ended the call without a status"))

    def on_writable(self) -> None:
        _wake(self._writing)

    def finish(self, error: RpcError | None) -> None:
        self._error = error
        _wake(self._reading)
        _wake(self._writing)


def _wake(future: asyncio.Future[None] | None) -> None:
    if future is not None and not future.done():
        future.set_result(None)


def _copy(error: RpcError) -> RpcError:
    """Copy a stream's error before it is raised, because its traceback would refer back to the stream."""
    return RpcError(error.code, error.message, not_processed=error.not_processed)
