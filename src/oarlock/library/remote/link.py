"""`Link`: the driver for asyncio, with one process's connection to a member and its client session.

If the connection is lost, the pending commands are retried on the next one, possibly to another member. The
session ensures that no command is executed twice.
"""

import asyncio
import logging
import os
from abc import abstractmethod
from collections.abc import Awaitable
from contextlib import suppress
from typing import Any

from oarlock.errors import OarlockError, RequestError, RequestTimeout, Stopped
from oarlock.host.clock import suspended
from oarlock.host.concurrency.cleanups import shielded
from oarlock.library.access import CLOSED, claiming
from oarlock.library.changes import StateChange
from oarlock.library.remote.acknowledger import TIMEOUT, Acknowledger
from oarlock.library.remote.channel import Channel
from oarlock.library.remote.failures import Failure, FindClass
from oarlock.library.remote.line import Line
from oarlock.library.remote.messages import NextChange, Request, decode_change
from oarlock.library.remote.protocol.caller import SESSION_SECONDS, Caller
from oarlock.library.remote.protocol.conversation import Deadlines
from oarlock.library.remote.protocol.seen import Seen
from oarlock.library.session import Session
from oarlock.machine.built_in.sessions import ACKNOWLEDGMENT, encode_close
from oarlock.machine.values.calls import decode_call

_log = logging.getLogger("oarlock.library")

_CHANGE_SECONDS = 60.0
"""How long the member waits for a state change before the client has to renew the request."""
_CLOSE_SECONDS = 1.0
"""How long `close` tries to end a session. Otherwise, the session expires."""


class Link(Caller[Channel, Session[Any]]):
    """This process's connection to a member, which is re-established whenever it ends.

    Only the event loop that created the link uses it. Other threads may read its attributes.

    Attributes:
        channel: The connection in use. It may just have ended.
        unanswered: Stands for a command in the session that was given up, and may still be on its way. It is
            None once a later command has been applied, after which the earlier one cannot be.
        callers: How many requests are in progress.
        changes: The pending requests for a state change, keyed by the log index after which the change must
            occur.
    """

    def __init__(self, find_class: FindClass, seen: Seen) -> None:
        super().__init__(find_class, seen)
        self.process = os.getpid()
        self.loop = loop = asyncio.get_running_loop()
        self.channel: Channel | None = None
        self.unanswered: object = None
        self.callers = 0
        self.was_connected = False
        self._in_line = 0
        """How many calls are in `open_session`. Later ones line up behind them, to keep their order."""
        self._not_opening = asyncio.Event()
        self._not_opening.set()
        self.changes: dict[int, asyncio.Task[StateChange]] = {}
        self._closing: asyncio.Task[None] | None = None
        self._ready: asyncio.Future[Channel] = loop.create_future()
        """This future is done while a connection is usable, or once connecting has failed permanently."""
        self._line = Line(self._may_send_commands)
        self._schema_turn = asyncio.Lock()
        self._acknowledger = Acknowledger(loop, self._acknowledge, lambda: self._begun != self._ended)
        self._begun = self._ended = 0
        """How many calls of `submit` have begun, and how many have ended."""
        self._staying = loop.create_task(self._stay_connected())

    @abstractmethod
    async def _stay_connected(self) -> None:
        """Connect, and reconnect whenever the connection ends. Runs until cancelled."""

    def time(self) -> float:
        return self.loop.time()

    def elapsed(self) -> float:
        return self.loop.time() + suspended()

    def sleep(self, seconds: float) -> Awaitable[None]:
        return asyncio.sleep(seconds)

    def _after_call(self, connection: Channel) -> None:
        pass

    def _leave(self, connection: Channel, request: Request, error: Exception | None) -> None:
        connection.abort(error or TimeoutError())

    @property
    def is_connected(self) -> bool:
        return (channel := self.channel) is not None and not channel.is_closed

    @property
    def is_closing(self) -> bool:
        return self._closing is not None

    async def close(self) -> None:
        """Close the connection. Pending requests fail with `Stopped`. Idempotent."""
        self._closing = self._closing or self.loop.create_task(self._close())
        await shielded(self._closing)

    async def close_when_cancelled(self) -> None:
        """Wait until the link is closed, and close it if this call is cancelled first."""
        try:
            await asyncio.wait([self._staying])
        except asyncio.CancelledError:
            await self.close()

    async def _close(self) -> None:
        self._acknowledger.close()
        if self.session is not None:
            await self.session.leave()
        if self.is_connected:  # Short-lived clients, such as cron jobs, must not use up the sessions.
            await asyncio.gather(*map(self.close_session, self._own_sessions()))
        self._staying.cancel()
        await asyncio.wait([self._staying])
        self._reject(Stopped(CLOSED))

    async def connected(self, timeout: float | None = None, left: float | None = None) -> Channel:
        while True:
            ready = self._ready
            if not ready.done():
                await asyncio.wait([ready], timeout=timeout if left is None else left)
                if not ready.done():
                    raise RequestTimeout(timeout or 0.0, False, self.obstacle())
            if error := ready.exception():
                raise Failure.of(error).exception()  # a copy, because callers in many threads may get it
            channel = ready.result()
            # A command on a dead connection would have an unknown outcome.
            if self.has_other_members and channel.conversation.silent_at() <= self.loop.time():
                await channel.abort_if_silent()
            if not channel.is_closed:
                return channel
            self._disconnected(channel)

    async def _schema_of(self, connection: Channel, timeout: float, deadlines: Deadlines) -> object:
        async with self._schema_turn:  # No call may overtake one that waits for the schema.
            return await super()._schema_of(connection, timeout, deadlines)

    # ---- Commands

    def send(
        self, command: bytes, timeout: float, patience: float = 0.0, overtime: float = 0.0
    ) -> Awaitable[bytes]:
        send = self._send_now if self._line.is_clear() else self._send_in_turn
        return send(command, timeout, patience, overtime)

    def _send_now(self, command: bytes, timeout: float, patience: float, overtime: float) -> Awaitable[bytes]:
        return super().send(command, timeout, patience, overtime)

    def _may_send_commands(self) -> bool:
        """Whether there is a connection, or an error for all requests."""
        return self._ready.done() if self.channel is None else not self.channel.is_closed

    async def _send_in_turn(self, command: bytes, timeout: float, patience: float, overtime: float) -> bytes:
        """Send a command once that is possible, after all that have lower serial numbers."""
        began = self.time()
        try:
            async with asyncio.timeout(timeout):
                await self._line.wait(decode_call(command).serial)
        except TimeoutError:
            raise RequestTimeout(timeout, False, self.obstacle()) from None
        waited = self.time() - began
        return await self._send_now(command, max(timeout - waited, 0.001), patience - waited, overtime)

    # ---- Sessions

    @property
    def needs_session(self) -> bool:
        """Whether the next command would have to open a session first."""
        return self.session is None

    async def submit(
        self, command: bytes, timeout: float, deadline: float, begun: Awaitable[bytes] | None = None
    ) -> bytes:
        earlier, ended_before = self.unanswered, self._ended
        self._begun += 1
        try:
            result = await super().submit(command, timeout, deadline, begun)
        except (OarlockError, asyncio.CancelledError) as error:
            is_cancelled = isinstance(error, asyncio.CancelledError)
            if is_cancelled or (isinstance(error, RequestError) and error.outcome_unknown):
                self.unanswered = object()
            self._acknowledger.note_error(error)
            raise
        finally:
            self._ended += 1
        if self.unanswered is earlier:
            self.unanswered = None
        self._acknowledger.note_result(len(result), is_only=self._begun == ended_before + 1)
        return result

    async def _acknowledge(self) -> None:
        if self.session is not None:
            await self._run(self.session, ACKNOWLEDGMENT, TIMEOUT, self.time() + TIMEOUT)

    def trusted_session(self) -> Session[Any] | None:
        return None if self._in_line else self._usable_session()

    def _usable_session(self) -> Session[Any] | None:
        # A command in another session could overtake the unanswered one.
        return super().trusted_session() if self.unanswered is None else self.session

    async def open_session(self, timeout: float, deadline: float) -> Session[Any]:
        """Return the session, and open it if necessary. Raises `RequestTimeout` at the deadline."""
        self._in_line += 1
        try:
            async with asyncio.timeout_at(deadline):
                if self._in_line > 1 and self._not_opening.is_set():
                    await asyncio.sleep(0)  # The calls ahead have been woken, but have not run yet.
                while not self._not_opening.is_set():
                    await self._not_opening.wait()
                return self._usable_session() or await self._replace_session(timeout, deadline)
        except TimeoutError:
            raise self._no_session(timeout) from None
        finally:
            self._in_line -= 1

    async def _replace_session(self, timeout: float, deadline: float) -> Session[Any]:
        self._not_opening.clear()
        try:
            if (doubtful := self.session) is not None:
                self.session = None
                await doubtful.leave()
            return await super().open_session(timeout, deadline)
        finally:
            self._not_opening.set()

    async def close_session(self, id_: int) -> None:
        """Try to close a session, which otherwise expires."""
        with suppress(OarlockError):
            await self.send(encode_close(id_), _CLOSE_SECONDS)

    def _own_sessions(self) -> list[int]:
        """Return the IDs of the sessions that end with the link."""
        return [] if self.session is None else [self.session.id]

    def _use_session(self, id_: int, timeout: float) -> Session[Any]:
        def send(command: bytes, seconds: float, patience: float) -> Awaitable[bytes]:
            claim = claiming.get()
            return self.send_in_session(command, seconds, patience, 0.0 if claim is None else claim.seconds)

        return Session[Any](None, send, id_, 1, timeout=SESSION_SECONDS, patience=timeout, alive={})

    def _run(
        self, session: Session[Any], command: bytes, timeout: float, deadline: float
    ) -> Awaitable[bytes]:
        return session._run(command, timeout, deadline)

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
            return await shielded(request)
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

    def _after_restore(self) -> None:
        """Called when the client has followed its cluster into a new epoch, which has ended its sessions."""
        _log.warning("the cluster was restored or recovered: this client's locks and jobs are lost")
        self.changes.clear()

    def _accept(self, channel: Channel) -> None:
        """Make a newly connected channel available for requests."""
        self._resume()
        self.channel, self.was_connected = channel, True
        self._ready.set_result(channel)
        self._line.wake()

    def _disconnected(self, channel: Channel) -> None:
        channel.abort()
        if self.channel is channel:
            self._resume()

    def _reject(self, error: Exception) -> None:
        """Fail all requests that are waiting for a connection, and all new requests until `_resume`."""
        self._resume()
        self._ready.set_exception(error)
        self._ready.exception()  # so that asyncio does not complain if nobody waits
        self._line.wake()

    def _resume(self) -> None:
        """Let requests wait for the next connection."""
        self.channel = None
        if self._ready.done():
            self._ready = self.loop.create_future()
