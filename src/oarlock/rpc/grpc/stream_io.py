"""Lets the handler of a streaming call wait: for the client's messages, for room to send, or for the end."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

from oarlock.errors import invariant
from oarlock.rpc.grpc.call_context import CallContext
from oarlock.rpc.grpc.status import RpcError, StatusCode


class StreamBase:
    """The common part of streaming calls that arrive as gRPC or as JSON: sending, receiving and waiting."""

    begun: Any = None
    _reading: asyncio.Future[None] | None = None
    _room: asyncio.Event | None = None  # created when a task first waits for room; most streams never fill up

    @property
    def host(self) -> CallContext:
        """The server that handles the call."""
        raise NotImplementedError

    @property
    def over(self) -> bool:
        """Whether nothing more can be sent."""
        raise NotImplementedError

    @property
    def writable(self) -> bool:
        """Whether there is room to send."""
        raise NotImplementedError

    async def receive(self) -> bytes | None:
        """Return the next message, or None if there are no more."""
        raise NotImplementedError

    def write(self, message: bytes, shared: bytes = b"") -> None:
        """Send a message without waiting."""
        raise NotImplementedError

    def start(self) -> None:
        """Start the handler, unless it has begun."""

    def ask_for_room(self) -> None:
        """Request a call of `on_writable`, because a task starts to wait for room."""

    async def messages(self) -> AsyncIterator[bytes]:
        while (message := await self.receive()) is not None:
            yield message

    async def wait_closed(self) -> None:
        while True:
            await self.wait_for_client()

    async def wait_for_client(self) -> None:
        """Wait until the client does something. Raises `RpcError`, UNAVAILABLE, if the server shuts down."""
        if self.host.closing:
            raise RpcError(StatusCode.UNAVAILABLE, "the server is shutting down")
        invariant(self._reading is None, "two tasks receive from one stream")
        self._reading = self.host.loop.create_future()
        try:
            await self._reading
        finally:
            self._reading = None

    def look_up(self) -> None:
        """Wake a handler that waits for its client, so that it sees what has changed."""
        if self._reading is not None and not self._reading.done():
            self._reading.set_result(None)

    async def send(self, message: bytes) -> None:
        self.write(message)
        await self.drain()

    async def drain(self) -> None:
        while not self.writable and not self.over:
            if self._room is None:
                self._room = asyncio.Event()
            self._room.clear()
            self.ask_for_room()
            await self._room.wait()
        if self.over:
            raise RpcError(StatusCode.CANCELLED, "the client has gone")

    def on_writable(self) -> None:
        """Wake waiting senders: there is room again, or the call has ended."""
        if self._room is not None:
            self._room.set()
