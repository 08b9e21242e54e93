"""`Link`: a client's connection to a member, which is re-established whenever it ends."""

from __future__ import annotations

import asyncio
import os
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any, cast

from oarlock.errors import DECODE_ERRORS, OutcomeUnknown, RequestTimeout, Stopped, WireError
from oarlock.host import LoopAffinity, keep_connection_from_children
from oarlock.library.access import CLOSED, ONE_LOOP
from oarlock.library.changes import StateChange
from oarlock.library.remote.failures import Failure, FindClass
from oarlock.library.remote.messages import Cancel, Request, Response, Result, Wait, decode_response, frame
from oarlock.library.session import Session
from oarlock.library.waits import time_out
from oarlock.wire.framing import FRAME_BYTES_MAX, FrameReader

_GRACE_SECONDS = 0.5
"""Grace period after a timeout, in which the member can still report whether the outcome is unknown."""


class Channel(asyncio.Protocol):
    """One connection to a member, which matches responses to requests.

    Args:
        greeting: The handshake frame, which is sent first.
        on_notice: Called with each unsolicited message, such as a heartbeat.

    Attributes:
        closed: A future that resolves when the connection ends. The future's result is the connection error,
            if any.
        received_at: When data last arrived, on the event loop's clock.
    """

    def __init__(self, greeting: bytes, on_notice: Callable[[Channel, Response], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self.closed: asyncio.Future[Exception | None] = self._loop.create_future()
        self.received_at = self._loop.time()
        self._greeting = greeting
        self._on_notice = on_notice
        self._frames = FrameReader()
        self._transport: asyncio.Transport | None = None
        self._number = 0
        self._pending: dict[int, asyncio.Future[Response | None]] = {}

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        keep_connection_from_children(transport)
        self._transport.write(self._greeting)

    def data_received(self, data: bytes) -> None:
        self.received_at = self._loop.time()
        try:
            messages = [(each.group, decode_response(each.payload)) for each in self._frames.feed(data)]
        except (WireError, *DECODE_ERRORS) as error:
            self.abort(WireError(f"it does not speak the client protocol of this version: {error}"))
            return
        for number, message in messages:
            if self.closed.done():
                return
            if number == 0:
                self._on_notice(self, message)
            elif (future := self._pending.get(number)) is not None and not future.done():
                future.set_result(message)

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        self.abort(exc)

    def abort(self, error: Exception | None = None) -> None:
        """Close the connection. Pending requests get no response. Idempotent."""
        if not self.closed.done():
            self.closed.set_result(error)
        if self._transport is not None:
            self._transport.abort()
        for future in self._pending.values():
            if not future.done():
                future.set_result(None)

    async def exchange(self, request: Request, seconds: float, bytes_max: int) -> Response | None:
        """Send a request, and return the response; None if the connection ends or `seconds` pass first."""
        if self._transport is None or self._transport.is_closing():
            self.abort()
            return None
        self._number = number = self._number + 1
        self._transport.write(frame(number, request, bytes_max))
        future: asyncio.Future[Response | None] = self._loop.create_future()
        self._pending[number] = future
        timer = self._loop.call_later(seconds, time_out, future)
        try:
            return await future
        except asyncio.CancelledError:
            if isinstance(request, Wait) and self._transport is not None and not self.closed.done():
                self._transport.write(frame(number, Cancel()))
            raise
        finally:
            timer.cancel()
            del self._pending[number]


class Link(ABC):
    """This process's connection to a member, on the event loop that created it.

    Attributes:
        index: The highest log index that a member has reported.
        session: The client session in which this process's commands run, if it is open.
        former_session: The session of the process's previous event loop, to be resumed. Some programs have an
            event loop for each request, and the cluster limits the number of sessions.
        changes: The pending requests for a state change, keyed by the log index after which the change must
            occur.
    """

    request_bytes_max = FRAME_BYTES_MAX

    def __init__(self, find_class: FindClass, former_session: Session[Any] | None) -> None:
        self.own_loop = LoopAffinity("this Replica", "replica.submit(…)", ONE_LOOP)
        self.process = os.getpid()
        self.loop = loop = asyncio.get_running_loop()
        self.index = 0
        self.was_connected = False
        self.session: Session[Any] | None = None
        self.former_session = former_session
        self.opening_session = asyncio.Lock()
        self.changes: dict[int, asyncio.Task[StateChange]] = {}
        self._find_class = find_class
        self._ready: asyncio.Future[Channel] = loop.create_future()
        """This future is done while a connection is usable, or once connecting has failed permanently."""
        self._staying = loop.create_task(self._stay_connected())

    @abstractmethod
    async def _stay_connected(self) -> None:
        """Connect, and reconnect whenever the connection ends. Runs until cancelled."""

    @abstractmethod
    def obstacle(self) -> str:
        """Return why there is no connection, for error messages."""

    def _should_leave(self, error: Exception | None) -> bool:
        """Whether to drop the connection after this error. None means that the member did not respond."""
        return False

    @property
    def is_connected(self) -> bool:
        return self._ready.done() and not self._ready.exception() and not self._ready.result().closed.done()

    async def close(self) -> None:
        """Close the connection. Pending requests fail with `Stopped`. Idempotent."""
        self._staying.cancel()
        await asyncio.wait([self._staying])
        self._reject(Stopped(CLOSED))

    async def connected(self, timeout: float | None = None, left: float | None = None) -> Channel:
        """Wait until a member is usable.

        Args:
            timeout: The timeout of the request in seconds, or None.
            left: The remaining seconds, or None for the full timeout.

        Raises:
            RequestTimeout: No member became usable in time.
            OarlockError: The member rejected this client, or the member failed to start.
        """
        while True:
            ready = self._ready
            if not ready.done():
                await asyncio.wait([ready], timeout=timeout if left is None else left)
                if not ready.done():
                    raise RequestTimeout(timeout or 0.0, False, self.obstacle())
            if error := ready.exception():
                raise error.with_traceback(None)
            if not ready.result().closed.done():
                return ready.result()
            self._disconnected(ready.result())

    async def ask(
        self, request: Callable[[float], Request], timeout: float, *, repeat: bool = False
    ) -> bytes:
        """Send a request, and return the encoded result or raise the exception.

        Args:
            request: Creates the request, given its timeout in seconds.
            repeat: Whether the request is idempotent, and so is retried on the next connection.

        Raises:
            OutcomeUnknown: The connection has ended, and the request is not idempotent.
        """
        deadline = self.loop.time() + timeout
        while True:
            channel = await self.connected(timeout, max(deadline - self.loop.time(), 0.0))
            left = max(deadline - self.loop.time(), 0.001)
            response = await channel.exchange(request(left), left + _GRACE_SECONDS, self.request_bytes_max)
            if isinstance(response, Result):
                self.index = max(self.index, response.index)
                return response.value
            error = response.exception(self._find_class) if isinstance(response, Failure) else None
            timed_out = error is None and not channel.closed.done()
            if self._should_leave(error):
                channel.abort(error or TimeoutError())
            elif error is not None:
                raise error
            if timed_out:
                raise RequestTimeout(timeout, outcome_unknown=not repeat)
            if not repeat:
                raise OutcomeUnknown("the connection to the member ended before it responded")

    def _accept(self, channel: Channel) -> None:
        """Make a newly connected channel available for requests."""
        if self._ready.done():
            self._ready = self.loop.create_future()
        self.was_connected = True
        self._ready.set_result(channel)

    def _disconnected(self, channel: Channel) -> None:
        channel.abort()
        if self._ready.done() and not self._ready.exception() and self._ready.result() is channel:
            self._ready = self.loop.create_future()

    def _reject(self, error: Exception) -> None:
        """Fail all requests that are waiting for a connection, and all new requests until `_resume`."""
        self._resume()
        self._ready.set_exception(error)
        self._ready.exception()  # so that asyncio does not complain if nobody waits

    def _resume(self) -> None:
        if self._ready.done():
            self._ready = self.loop.create_future()
