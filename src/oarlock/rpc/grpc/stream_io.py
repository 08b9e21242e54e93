"""Waiting and backpressure for the handlers of streaming calls."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

from oarlock.errors import invariant
from oarlock.rpc.grpc.call_context import CallContext
from oarlock.rpc.grpc.status import RpcError, StatusCode


class StreamBase:
    """Base class of streaming calls that arrive as gRPC or through the JSON gateway."""

    begun: Any = None
    _reading: asyncio.Future[None] | None = None
    _drained: asyncio.Event | None = None  # created lazily: most streams never fill up

    @property
    def host(self) -> CallContext:
        """The server that handles the call."""
        raise NotImplementedError

    @property
    def over(self) -> bool:
        """Whether the call has ended."""
        raise NotImplementedError

    @property
    def writable(self) -> bool:
        """Whether more can be sent without waiting."""
        raise NotImplementedError

    async def receive(self) -> bytes | None:
        """Return the next message, or None if there are no more."""
        raise NotImplementedError

    def write(self, message: bytes, shared: bytes = b"") -> None:
        """Send a message without waiting."""
        raise NotImplementedError

    def start(self) -> None:
        """Start the handler, if it is not running yet."""

    def request_writable(self) -> None:
        """Request an `on_writable` callback, because a task is about to wait for it."""

    async def messages(self) -> AsyncIterator[bytes]:
        while (message := await self.receive()) is not None:
            yield message

    async def wait_closed(self) -> None:
        while True:
            await self.wait_for_client()

    async def wait_for_client(self) -> None:
        """Wait until the client sends more data or ends the call.

        Raises `RpcError` (UNAVAILABLE) during shutdown.
        """
        if self.host.closing:
            raise RpcError(StatusCode.UNAVAILABLE, "the server is shutting down")
        invariant(self._reading is None, "two tasks receive from one stream")
        self._reading = self.host.loop.create_future()
        try:
            await self._reading
        finally:
            self._reading = None

    def wake_handler(self) -> None:
        """Wake a handler that is waiting for the client, so that it rechecks the call's state."""
        if self._reading is not None and not self._reading.done():
            self._reading.set_result(None)

    async def send(self, message: bytes) -> None:
        self.write(message)
        await self.drain()

    async def drain(self) -> None:
        while not self.writable and not self.over:
            if self._drained is None:
                self._drained = asyncio.Event()
            self._drained.clear()
            self.request_writable()
            await self._drained.wait()
        if self.over:
            raise RpcError(StatusCode.CANCELLED, "the client has disconnected")

    def on_writable(self) -> None:
        """Wake waiting senders: the queue has drained, or the call has ended."""
        if self._drained is not None:
            self._drained.set()
