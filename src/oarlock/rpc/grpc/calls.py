"""The interface through which handlers see gRPC calls.

There are two implementations: `oarlock.rpc.grpc.server_calls` for calls that arrived as gRPC, and
`oarlock.server.api.gateway.calls` for calls that arrived as JSON over plain HTTP.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Any, Protocol

from oarlock.rpc.grpc.status import StatusCode


class ServerCall(Protocol):
    """The common part of unary and streaming gRPC calls, as their handlers see them."""

    @property
    def method(self) -> str:
        """Full name, like ``/etcdserverpb.KV/Put``."""

    @property
    def metadata(self) -> Sequence[tuple[str, str | bytes]]:
        """Metadata that the client sent. Names that end in ``-bin`` have bytes as their value."""

    def header(self, name: str) -> str | None:
        """Return the first value that the client sent for a name in lower case, or None."""

    @property
    def certificate_name(self) -> str:
        """The common name in the client's certificate.

        It is "" if the client has no certificate, or if its certificate does not identify it on this
        listener: see `Server.listen`."""

    @property
    def peer(self) -> str:
        """Address of the client, like ``ipv4:127.0.0.1:50000``."""

    @property
    def deadline(self) -> float | None:
        """When the client stops waiting, in `loop.time()`; None if it never does."""

    @property
    def cancelled(self) -> bool:
        """Whether the client no longer waits: it cancelled, its deadline passed, or it disconnected."""

    @property
    def writable(self) -> bool:
        """Whether more can be sent now without waiting: the client has read most of what it was sent."""


class Call(ServerCall, Protocol):
    """One unary RPC. Its handler calls `reply` or `fail` once, at any time.

    Both do nothing if the client has disconnected. A handler can check `cancelled` to avoid useless work."""

    def reply(self, message: bytes) -> None:
        """Answer the call. The answer is sent together with all others of this event loop iteration."""

    def fail(self, code: StatusCode, message: str) -> None:
        """End the call with an error."""


class ServerStream(ServerCall, Protocol):
    """One streaming RPC. The handler is a coroutine; when it returns, the call ends with status OK.

    The handler raises `RpcError` to end the call with an error. It is cancelled if the client disconnects.

    Attributes:
        begun: what an `EarlyHandler` leaves for the handler.
    """

    begun: Any

    def start(self) -> None:
        """Start the handler, unless it has begun: an `EarlyHandler` needs it after all."""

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

        This is for calls that continue without further requests. Raises `RpcError` like `receive`."""

    async def send(self, message: bytes) -> None:
        """Call `write`, then `drain`. Raises `RpcError` with CANCELLED if the client has disconnected."""

    def write(self, message: bytes, shared: bytes = b"") -> None:
        """Send a message without waiting. Check `writable` before, or call `drain` after it.

        Args:
            shared: the end of the message, if it is the same for several clients. While it is queued, they
                all share one copy in memory.
        """

    async def drain(self) -> None:
        """Wait while too much is queued for this client. Several tasks may wait at once.

        Raises:
            RpcError: CANCELLED, because the client has disconnected.
        """


UnaryHandler = Callable[[Call, bytes], None]
StreamHandler = Callable[[ServerStream], Awaitable[None]]
EarlyHandler = Callable[[ServerStream, bytes], bool]
"""Answers a message of a streaming call with one message, now or later, and sets `ServerStream.begun`. Or it
returns False, and does nothing."""
