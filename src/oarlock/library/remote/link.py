"""`Link`: one process's connection to a member, and its client session.

If the connection is lost, the pending commands are retried on the next one, possibly to another member. The
session ensures that no command is executed twice.
"""

from __future__ import annotations

import asyncio
import logging
import os
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, cast

import msgspec
from msgspec.structs import replace

from oarlock.errors import (
    DECODE_ERRORS,
    OarlockError,
    OutcomeUnknown,
    RequestTimeout,
    SessionExpired,
    Stopped,
    WireError,
)
from oarlock.host import keep_connection_from_children
from oarlock.host.clock import suspended
from oarlock.library.access import CLOSED
from oarlock.library.changes import StateChange
from oarlock.library.long_polls import time_out
from oarlock.library.remote.failures import Failure, FindClass
from oarlock.library.remote.messages import (
    Cancel,
    GetSchema,
    NextChange,
    Query,
    Request,
    Result,
    Submit,
    Wait,
    decode_change,
    decode_response,
    decode_schema,
    frame,
)
from oarlock.library.remote.read_cache import ReadCache
from oarlock.library.remote.schema_guard import SchemaGuard, refuse_tags
from oarlock.library.session import Session
from oarlock.machine import Refused, encode_close, encode_open
from oarlock.machine.values.compatibility import ClassSchema
from oarlock.wire.framing import FRAME_BYTES_MAX, FrameReader

_log = logging.getLogger("oarlock.library")

_GRACE_SECONDS = 0.5
"""Grace period after a timeout, in which the member can still report whether the outcome is unknown."""
_SESSION_SECONDS = 60.0
"""How long the cluster keeps the session of a client that has exited or is disconnected."""
_CHANGE_SECONDS = 60.0
"""How long the member waits for a state change before the client has to renew the request."""
_PAUSE_SECONDS = 0.05
"""Delay before a rejected command is retried."""
_CLOSE_SECONDS = 1.0
"""How long `close` tries to end the session. Otherwise, the session expires."""


class Seen:
    """What a client has seen of its cluster. Only its `Link` writes here, and a forked child inherits it.

    Attributes:
        index: The highest log index that a member has reported in this epoch.
        epoch: The cluster's epoch; None before the first connection.
        restores: How often the epoch has changed.
        reads: The results of stale reads in this epoch.
        guard: Knows the fields that the client's class has had to drop.
    """

    def __init__(self, schema: ClassSchema) -> None:
        self.guard = SchemaGuard(schema)
        self.index = self.restores = 0
        self.epoch: int | None = None
        self.reads = ReadCache()


class Channel(asyncio.Protocol):
    """One connection to a member, which matches responses to requests.

    Args:
        greeting: The handshake frame, which is sent first.
        on_notice: Called with each unsolicited message, such as a heartbeat.

    Attributes:
        closed: A future that resolves when the connection ends. The future's result is the connection error,
            if any.
        calls: How many requests are pending, apart from long polls.
        received_at: When data last arrived, on the event loop's clock.
    """

    def __init__(
        self,
        greeting: bytes,
        on_notice: Callable[[Channel, object], None],
        decode: Callable[[bytes], object] = decode_response,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self.closed: asyncio.Future[Exception | None] = self._loop.create_future()
        self.received_at = self._loop.time()
        self.schema_checksum = self.level = 0
        self.schema: ClassSchema | None = None
        """The schema of the member's class, if it differs from the client's."""
        self._greeting = greeting
        self._on_notice = on_notice
        self._decode = decode
        self._frames = FrameReader()
        self._transport: asyncio.Transport | None = None
        self._number = self.calls = 0
        self._deadlines: dict[asyncio.Future[object], float] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._output: list[bytes] = []
        self._pending: dict[int, asyncio.Future[object]] = {}

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        keep_connection_from_children(transport)
        self._transport.write(self._greeting)

    def data_received(self, data: bytes) -> None:
        self.received_at = self._loop.time()
        try:
            messages = [(each.group, self._decode(each.payload)) for each in self._frames.feed(data)]
        except (WireError, *DECODE_ERRORS) as error:
            self.abort(WireError(f"it does not speak the client protocol of this version: {error}"))
            return
        for number, message in messages:
            if self.closed.done():
                return
            if number == 0:
                self.schema_checksum = getattr(message, "schema", self.schema_checksum)
                self.level = getattr(message, "level", self.level)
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
        if self._timer is not None:
            self._timer.cancel()
        for future in self._pending.values():
            if not future.done():
                future.set_result(None)

    async def exchange(self, request: Request, seconds: float, bytes_max: int) -> object:
        """Send a request, and return the response; None if the connection ends or `seconds` pass first."""
        if self._transport is None or self._transport.is_closing():
            self.abort()
            return None
        self._number = number = self._number + 1
        self._write(frame(number, request, bytes_max))
        future: asyncio.Future[object] = self._loop.create_future()
        self._pending[number] = future
        self._deadlines[future] = deadline = self._loop.time() + seconds
        if self._timer is None or deadline < self._timer.when():
            self._set_timer(deadline)
        is_call = not isinstance(request, (Wait, NextChange))
        self.calls += is_call
        try:
            return await future
        except asyncio.CancelledError:
            if isinstance(request, Wait):
                self._write(frame(number, Cancel()))
            raise
        finally:
            self.calls -= is_call
            del self._pending[number], self._deadlines[future]

    def _set_timer(self, when: float) -> None:
        """Arm the one timer of all requests, most of which end long before it fires."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_at(when, self._expire, when)

    def _expire(self, now: float) -> None:
        self._timer, now = None, max(now, self._loop.time())
        for future, deadline in self._deadlines.items():
            if deadline <= now:
                time_out(future)
        if later := [each for each in self._deadlines.values() if each > now]:
            self._set_timer(min(later))

    def _write(self, data: bytes) -> None:
        """Send data. Concurrent requests share a system call, because each one hands over the GIL."""
        self._output.append(data)
        if not self.calls:
            self._flush()
        elif len(self._output) == 1:
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        output, self._output = self._output, []
        if output and self._transport is not None and not self.closed.done():
            self._transport.write(b"".join(output))


class Link(ABC):
    """This process's connection to a member, which is re-established whenever it ends.

    Only the event loop that created the link uses it.

    Attributes:
        session: The client session in which this process's commands run, if it is open.
        callers: How many requests are in progress.
        changes: The pending requests for a state change, keyed by the log index after which the change must
            occur.
    """

    request_bytes_max = FRAME_BYTES_MAX
    caches_reads = False
    """False for a shared member, whose stale reads include the writes of all its processes."""

    def __init__(self, find_class: FindClass, seen: Seen) -> None:
        self.process = os.getpid()
        self.loop = loop = asyncio.get_running_loop()
        self.seen = seen
        self.callers = 0
        self.was_connected = False
        self.session: Session[Any] | None = None
        self._opening_session = asyncio.Lock()
        self.changes: dict[int, asyncio.Task[StateChange]] = {}
        self._find_class = find_class
        self._closing: asyncio.Task[None] | None = None
        self._ready: asyncio.Future[Channel] = loop.create_future()
        """This future is done while a connection is usable, or once connecting has failed permanently."""
        self._staying = loop.create_task(self._stay_connected())

    @abstractmethod
    async def _stay_connected(self) -> None:
        """Connect, and reconnect whenever the connection ends. Runs until cancelled."""

    @abstractmethod
    def obstacle(self) -> str:
        """Return why there is no connection, for error messages."""

    def _after_call(self, channel: Channel) -> None:  # noqa: B027
        """Called after each request that has needed the leader."""

    def _should_leave(self, error: Exception | None) -> bool:
        """Whether to drop the connection after this error. None means that the member did not respond."""
        return False

    @property
    def is_connected(self) -> bool:
        return self._ready.done() and not self._ready.exception() and not self._ready.result().closed.done()

    @property
    def is_closing(self) -> bool:
        return self._closing is not None

    async def close(self) -> None:
        """Close the connection. Pending requests fail with `Stopped`. Idempotent."""
        self._closing = self._closing or self.loop.create_task(self._close())
        await asyncio.shield(self._closing)

    async def close_when_cancelled(self) -> None:
        """Wait until the link is closed, and close it if this call is cancelled first."""
        try:
            await asyncio.wait([self._staying])
        except asyncio.CancelledError:
            await self.close()

    async def _close(self) -> None:
        if (session := self.session) is not None:
            await session.leave()
            if self.is_connected:  # short-lived clients, such as cron jobs, must not use up the sessions
                with suppress(OarlockError):
                    await self.send(encode_close(session.id), _CLOSE_SECONDS)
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
                raise Failure.of(error).exception()  # a copy, because callers in many threads may get it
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
            message, reads = request(left), self.seen.reads
            sent_at = self.loop.time() + suspended() if type(message) is Query else 0.0
            response = await self._exchange(channel, message, left + _GRACE_SECONDS)
            if isinstance(response, (Result, Failure)) and reads is self.seen.reads:  # in the same epoch
                self.seen.index = max(self.seen.index, response.index)
            if isinstance(response, Result):
                if channel.schema is not None and isinstance(message, Submit | Query | Wait):
                    value = self.seen.guard.translate_result(message.call, response.value, channel.schema)
                    response = replace(response, value=value)
                if type(message) is Query and message.max_staleness and self.caches_reads:
                    reads.add(message.call, response, sent_at)
                elif isinstance(message, (Submit, Query)):
                    self._after_call(channel)
                return response.value
            timed_out = not isinstance(response, Failure) and not channel.closed.done()
            self._raise_or_leave(channel, response)
            if timed_out:
                raise RequestTimeout(timeout, outcome_unknown=not repeat)
            if not repeat:
                raise OutcomeUnknown("the connection to the member ended before it responded")

    def _raise_or_leave(self, channel: Channel, response: object) -> None:
        """Raise the exception that a member has sent, unless another member may do better."""
        error = response.exception(self._find_class) if isinstance(response, Failure) else None
        try:
            if self._should_leave(error):
                channel.abort(error or TimeoutError())
            elif error is not None:
                raise error
        finally:
            del error  # Its traceback refers to this frame, which would close a cycle.

    def _exchange(self, channel: Channel, request: Request, seconds: float) -> Awaitable[object]:
        if channel.level < 3 and type(request) is Submit:  # compat: 0.3
            refuse_tags(request.call)
        if channel.schema_checksum not in (0, self.seen.guard.checksum) and isinstance(
            request, Submit | Query | Wait
        ):
            return self._exchange_guarded(channel, request, seconds)
        return channel.exchange(request, seconds, self.request_bytes_max)

    async def _exchange_guarded(
        self, channel: Channel, request: Submit | Query | Wait, seconds: float
    ) -> object:
        """Exchange a call with a member that has another class. Raises what `translate_call` raises."""
        if channel.schema is None:
            response = await channel.exchange(GetSchema(seconds), seconds, self.request_bytes_max)
            if not isinstance(response, Result):
                return response
            channel.schema = decode_schema(response.value)
        guard, schema = self.seen.guard, channel.schema
        call = guard.translate_call(request.call, schema, writes=isinstance(request, Submit))
        if isinstance(request, Wait):
            request = replace(request, known=guard.translate_digest(request.call, request.known, schema))
        return await channel.exchange(replace(request, call=call), seconds, self.request_bytes_max)

    # ---- Commands

    async def send(self, command: bytes, timeout: float) -> bytes:
        """Send a command once, and return the encoded result."""
        return await self.ask(partial(Submit, command), timeout)

    async def submit(self, command: bytes, timeout: float) -> bytes:
        """Run a command exactly once, and return the encoded result."""
        deadline = self.loop.time() + timeout
        while True:
            if self.is_closing:
                raise Stopped(CLOSED)
            session = self.session or await self.open_session(timeout, deadline)
            try:
                return await session._run(command, timeout, deadline)
            except Refused:  # perhaps because this process receives many large results concurrently
                if self.loop.time() + _PAUSE_SECONDS >= deadline:
                    raise
                await asyncio.sleep(_PAUSE_SECONDS)
            except SessionExpired as error:
                if self.session is session:
                    self.session = None
                if error.outcome_unknown:
                    raise OutcomeUnknown(f"the response is lost, and {error}") from None
            except RequestTimeout as error:
                if self.is_connected:
                    raise
                raise RequestTimeout(timeout, error.outcome_unknown, self.obstacle()) from None

    async def open_session(self, timeout: float, deadline: float) -> Session[Any]:
        """Return the session, and open it if necessary. Raises `RequestTimeout` at the deadline."""
        try:
            async with asyncio.timeout_at(deadline), self._opening_session:
                while self.session is None:
                    with suppress(OutcomeUnknown):  # an unused session expires
                        opened = await self.send(encode_open(round(_SESSION_SECONDS * 1000)), timeout)
                        id_ = msgspec.msgpack.decode(opened, type=int)
                        self.session = Session[Any](
                            None, self.send, id_, 1, timeout=_SESSION_SECONDS, patience=timeout, alive={}
                        )
                return self.session
        except (RequestTimeout, TimeoutError):
            why = "there is no leader" if self.is_connected else self.obstacle()
            raise RequestTimeout(timeout, False, why) from None

    # ---- Changes

    async def next_change(self, after: int) -> StateChange:
        """Wait for a state change after a log index, or after the first connection if `after` is -1."""
        request = self.changes.get(after)
        if request is None:
            for index in [index for index, each in self.changes.items() if each.done()]:
                del self.changes[index]  # nobody has fetched it
            self.changes[after] = request = self.loop.create_task(self._request_change(after))
            request.add_done_callback(lambda done: done.cancelled() or done.exception())  # perhaps unwanted
        try:
            return await asyncio.shield(request)
        finally:
            if request.done():
                self.changes.pop(after, None)

    async def _request_change(self, after: int) -> StateChange:
        """Wait for a state change. The request outlives a timeout, so that a later call can reuse it."""
        restores = self.seen.restores

        def request(left: float) -> NextChange:
            return NextChange(after if restores == self.seen.restores else 0, left)

        while True:
            with suppress(RequestTimeout):
                if after < 0:
                    await self.connected()
                    after = self.seen.index
                if change := await self.ask(request, _CHANGE_SECONDS, repeat=True):
                    return decode_change(change)

    # ---- For subclasses

    def _enter(self, epoch: int) -> None:
        """Continue in the epoch that a member reports. The cluster has ended the sessions of earlier ones."""
        seen = self.seen
        if seen.epoch is not None and epoch > seen.epoch:
            _log.warning("the cluster was restored or recovered: this client's locks and jobs are lost")
            seen.reads = ReadCache()
            seen.index, seen.restores = 0, seen.restores + 1
            self.changes.clear()
        seen.epoch = max(epoch, seen.epoch or 0)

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
