"""The interface that gRPC calls present to their handlers.

There are two implementations: `oarlock.rpc.grpc.server_calls` for calls that arrived as gRPC, and
`oarlock.server.api.gateway.calls` for calls that arrived as JSON over plain HTTP.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Any, Protocol

from oarlock.rpc.grpc.status import StatusCode


class ServerCall(Protocol):
    """The interface shared by unary and streaming gRPC calls."""

    @property
    def method(self) -> str:
        """Full name, like ``/etcdserverpb.KV/Put``."""

    @property
    def metadata(self) -> Sequence[tuple[str, str | bytes]]:
        """Metadata that the client sent. Names that end in ``-bin`` have bytes values."""

    def header(self, name: str) -> str | None:
        """Return the first value of the header with this lowercase name, or None."""

    @property
    def certificate_name(self) -> str:
        """The common name in the client's certificate.

        Empty if the client has no certificate, or if the listener does not use certificates for identity: see
        `Server.listen`."""

    @property
    def peer(self) -> str:
        """Address of the client, like ``ipv4:127.0.0.1:50000``."""

    @property
    def deadline(self) -> float | None:
        """The call's deadline in `loop.time()`, or None."""

    @property
    def cancelled(self) -> bool:
        """Whether the client cancelled the call or disconnected, or the deadline passed."""

    @property
    def writable(self) -> bool:
        """Whether more can be sent without waiting for the client to read."""


class Call(ServerCall, Protocol):
    """One unary RPC. The handler ends the call with `reply` or `fail`, immediately or later.

    `reply` and `fail` do nothing if the client has disconnected. A handler can check `cancelled` to avoid
    useless work."""

    def reply(self, message: bytes) -> None:
        """Send the response, in one write with the other responses of this event loop iteration."""

    def fail(self, code: StatusCode, message: str) -> None:
        """End the call with an error."""


class ServerStream(ServerCall, Protocol):
    """One streaming RPC. The handler is a coroutine; when it returns, the call ends with status OK.

    The handler raises `RpcError` to end the call with an error. The handler is cancelled if the client
    disconnects.

    Attributes:
        begun: state that the call's fast path (`EarlyHandler`) passes to the regular handler.
    """

    begun: Any

    def start(self) -> None:
        """Start the handler's task if necessary.

        The call's fast path (`EarlyHandler`), which runs without a task, calls this method to fall back to
        the regular handler.
        """

    async def receive(self) -> bytes | None:
        """Return the next message, or None after the client's last one.

        An invalid message ends the call and cancels the handler.

        Raises:
            RpcError: UNAVAILABLE, because the server is shutting down.
        """

    def messages(self) -> AsyncIterator[bytes]:
        """Iterate over the client's messages."""

    async def wait_closed(self) -> None:
        """Wait until the client cancels the call, which cancels the handler.

        Use this method for calls that expect no further requests. Raises `RpcError` like `receive`."""

    async def send(self, message: bytes) -> None:
        """Call `write`, then `drain`. Raises `RpcError` with CANCELLED if the client has disconnected."""

    def write(self, message: bytes, shared: bytes = b"") -> None:
        """Send a message without waiting.

        To respect backpressure, check `writable` before calling this method, or await `drain` afterwards.

        Args:
            shared: a suffix of the message that is identical for several clients. The output queues of all
                those clients refer to a single copy of `shared`.
        """

    async def drain(self) -> None:
        """Wait until this client's output queue has room for more messages.

        Several tasks may wait concurrently.

        Raises:
            RpcError: CANCELLED, because the client has disconnected.
        """


UnaryHandler = Callable[[Call, bytes], None]
StreamHandler = Callable[[ServerStream], Awaitable[None]]
EarlyHandler = Callable[[ServerStream, bytes], bool]
"""Fast path for a streaming call, which handles a message without starting the handler's task.

If the fast path accepts the message, it must store its state in `ServerStream.begun` and send exactly one
response, immediately or later. To decline the message, the fast path returns False without side effects."""
