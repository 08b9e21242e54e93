"""`Channel`: an asyncio connection to a member, on which any number of requests run concurrently."""

import asyncio
from collections.abc import Callable
from typing import Any, cast

from oarlock.errors import WireError
from oarlock.host.forks import keep_connection_from_children
from oarlock.library.long_polls import time_out
from oarlock.library.remote.messages import Cancel, Query, Request, Submit, Wait, decode_response, frame
from oarlock.library.remote.protocol.conversation import Conversation, Deadlines

_SHARED_BYTES_MAX = 64 << 10
"""A larger request waits for no others, because joining a burst of those would copy all of them at once."""


class Channel(asyncio.Protocol):
    """One connection to a member, which matches responses to requests.

    Args:
        greeting: The handshake frame, which is sent first.
        on_notice: Called with each unsolicited message, such as a heartbeat.

    Attributes:
        closed: A future that resolves when the connection ends. The future's result is the connection error,
            if any.
        peer: The address family and the socket address of the member, if the connection has a socket.
    """

    def __init__(
        self,
        greeting: bytes,
        on_notice: Callable[[Channel, object], None],
        decode: Callable[[bytes], object] = decode_response,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self.closed: asyncio.Future[Exception | None] = self._loop.create_future()
        self.conversation = Conversation(self._loop.time(), decode)
        self.peer: tuple[int, Any] | None = None
        self._greeting = greeting
        self._on_notice = on_notice
        self._transport: asyncio.Transport | None = None
        self._pending: dict[int, tuple[asyncio.Future[object], Deadlines]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0.0
        """When `_timer` fires. On uvloop, a timer that is due at once has no `when`."""
        self._output: list[bytes] = []
        self._has_many_callers = False
        """Whether the latest responses have arrived together, so that the next requests probably will."""

    @property
    def is_closed(self) -> bool:
        return self.closed.done()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        keep_connection_from_children(transport)
        socket, peer = transport.get_extra_info("socket"), transport.get_extra_info("peername")
        self.peer = None if socket is None or peer is None else (socket.family, peer)
        self.conversation.received_at = self._loop.time()
        self._transport.write(self._greeting)

    def data_received(self, data: bytes) -> None:
        try:
            messages = self.conversation.receive(data, self._loop.time())
        except WireError as error:
            self.abort(error)
            return
        self._has_many_callers = len(messages) > 1
        for number, message in messages:
            if self.closed.done():
                return
            if number == 0:
                self._on_notice(self, message)
            elif (pending := self._pending.get(number)) is not None and not pending[0].done():
                pending[0].set_result(message)

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        self.abort(exc)

    def abort(self, error: Exception | None = None) -> None:
        """Close the connection. Pending requests get no response. Idempotent."""
        if not self.closed.done():
            self.closed.set_result(error)
        if self._transport is not None:
            self._transport.abort()
        if self._timer is not None:
            self._timer.cancel()
        for future, _ in self._pending.values():
            time_out(future)

    async def abort_if_silent(self) -> None:
        """Close the connection if heartbeats are overdue, and none is waiting to be read either.

        In a process that was frozen, timers fire before the event loop has looked at its sockets.
        """
        if self.conversation.silent_at() <= self._loop.time():
            await asyncio.wait([self.closed], timeout=0)
            if self.conversation.silent_at() <= self._loop.time():
                self.abort(TimeoutError())

    async def exchange(self, request: Request, deadlines: Deadlines, bytes_max: int) -> object:
        """Send a request, and return the response; None if the connection ends or the time is up first."""
        if self._transport is None or self._transport.is_closing():
            self.abort()
            return None
        # A request that went ahead of the others would cost the cluster a round of its own.
        is_alone = not (self.conversation.calls or self._has_many_callers)
        number, data = self.conversation.begin(request, bytes_max)
        future: asyncio.Future[object] = self._loop.create_future()
        self._pending[number] = future, deadlines
        try:
            self._write(data, is_alone)
            self._wake_at(deadlines.idle)
            return await future
        except asyncio.CancelledError:
            if isinstance(request, (Wait, Query, Submit)):
                self._write(frame(number, Cancel()), not self.conversation.calls)
            raise
        finally:
            self.conversation.end(number)
            del self._pending[number]

    def _wake_at(self, when: float) -> None:
        """Arm the one timer of all requests, most of which end long before it fires."""
        if self._timer is not None:
            if self._timer_at <= when:
                return
            self._timer.cancel()
        self._timer, self._timer_at = self._loop.call_at(when, self._on_timer, when), when

    def _on_timer(self, when: float) -> None:
        """Let the event loop read the socket first: see `abort_if_silent`."""
        self._timer = self._loop.call_later(0, self._expire, max(when, self._loop.time()))

    def _expire(self, now: float) -> None:
        self._timer = None
        for future, deadlines in self._pending.values():
            if (when := self.conversation.gives_up_at(deadlines)) <= now:
                time_out(future)
            else:
                self._wake_at(when)

    def _write(self, data: bytes, is_alone: bool) -> None:
        """Send data. Concurrent requests share a system call, because each one hands over the GIL."""
        self._output.append(data)
        if is_alone or len(data) > _SHARED_BYTES_MAX:
            self._flush()
        elif len(self._output) == 1:
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        output, self._output = self._output, []
        if output and self._transport is not None and not self.closed.done():
            self._transport.write(b"".join(output))
