"""The server state that gRPC calls share, and the cache that maps request headers to handlers."""

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Protocol

from oarlock.rpc.grpc.call_counts import CallCount, CallCounter
from oarlock.rpc.grpc.calls import EarlyHandler, ServerStream, StreamHandler
from oarlock.rpc.grpc.deadlines import TimerWheel
from oarlock.rpc.grpc.status import RpcError, StatusCode
from oarlock.rpc.http2.connection import Connection
from oarlock.rpc.http2.hpack import HeaderBlock
from oarlock.rpc.http2.stream import Stream

_log = logging.getLogger("oarlock.grpc")

AnyHandler = Callable[..., Any]
_NO_REJECTION = RpcError(StatusCode.UNIMPLEMENTED)


class ServedStream(ServerStream, Protocol):
    """The methods with which the server ends a streaming call or wakes the call's handler."""

    @property
    def over(self) -> bool:
        """Whether the call has ended."""

    def finish(self) -> None:
        """End the call with status OK."""

    def fail(self, code: StatusCode, message: str) -> None:
        """End the call with an error."""

    def wake_handler(self) -> None:
        """Wake a handler that is waiting for the client, so that it rechecks the call's state."""


class CallContext:
    """Server state shared by all gRPC calls: deadlines, tasks and limits.

    Attributes:
        closing: whether the server is shutting down.
        max_message_bytes: size of the largest request accepted.
        wheel: ends calls at their deadlines.
        tasks: the tasks that serve streaming calls, each with its call.
        early: the streaming calls that have no task yet: see `Server.add_stream`.
    """

    closing: bool = False

    def __init__(self, max_message_bytes: int) -> None:
        self.max_message_bytes = max_message_bytes
        self.wheel = TimerWheel()
        self.tasks: dict[asyncio.Task[None], ServedStream] = {}
        self.early: dict[ServedStream, None] = {}
        self._finishing: list[ServedStream] = []
        self._loop: asyncio.AbstractEventLoop | None = None

    @property
    def loop(self) -> asyncio.AbstractEventLoop:
        """The event loop on which the server listens."""
        if self._loop is None:
            self._loop = asyncio.get_running_loop()
        return self._loop

    def serve(self, stream: ServedStream, handler: StreamHandler) -> asyncio.Task[None]:
        """Start the handler of a streaming call in a task."""
        task = self.loop.create_task(_serve(stream, handler))
        self.tasks[task] = stream
        task.add_done_callback(self.tasks.pop)
        return task

    def finish_soon(self, stream: ServedStream) -> None:
        """End a call with status OK in the next iteration of the event loop, unless it has ended by then."""
        if not self._finishing:  # one callback for all calls, because callbacks are expensive
            self.loop.call_soon(self._finish)
        self._finishing.append(stream)

    def _finish(self) -> None:
        streams, self._finishing = self._finishing, []
        for stream in streams:
            if not stream.over:
                stream.finish()


async def _serve(stream: ServedStream, handler: StreamHandler) -> None:
    try:
        await handler(stream)
    except asyncio.CancelledError:
        # The task ends normally. A cancelled one would keep the exception, whose traceback refers to the
        # stream and its last message, while the stream refers to the task.
        stream.fail(StatusCode.CANCELLED, "the call was cancelled")
    except Exception as error:
        if not stream.over:
            stream.fail(*status_of_failure(error, stream.method))
    else:
        stream.finish()


def status_of_failure(error: Exception, method: str) -> tuple[StatusCode, str]:
    """Return the status and message for an error in a handler. Errors other than `RpcError` are logged."""
    if isinstance(error, RpcError):
        return error.code, error.message
    _log.error("%s: handler failed", method, exc_info=error)
    text = f"{type(error).__name__} in the handler of {method}; see the server's log"
    return StatusCode.UNKNOWN, text


@dataclass(slots=True, eq=False)
class Route:
    """The handler, timeout and encoding for all gRPC requests with the same headers.

    A route is cached in `HeaderBlock.memo`, so identical headers are interpreted only once.

    Attributes:
        opens: creates the object that handles one request, such as a `UnaryCall` or a `RejectedCall`.
        calls: counts the calls of `method` from clients of one version.
        rejection: the error to return if the requests are rejected because of their headers.
        early: may respond to messages of a streaming call without a task: see `Server.add_stream`.
    """

    host: CallContext
    method: str
    opens: Callable[[Connection, int, HeaderBlock], Stream]
    handler: AnyHandler
    counter: CallCounter = field(default_factory=CallCounter)
    calls: CallCount = field(default_factory=CallCount)
    timeout: float | None = None
    encoding: bytes = b""
    rejection: RpcError = _NO_REJECTION
    early: EarlyHandler | None = None
