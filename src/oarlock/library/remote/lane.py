"""`Lane`: the driver for blocking calls, which do their I/O in the calling thread.

A lane is a socket and a client session, which one call at a time borrows from the `Pool`. So threads share no
serial numbers and need no locks. A lane connects to the member that the process's link has chosen, and the
link decides on failovers. Its coroutines run in `run_inline`, and are suspended only while they wait for the
link.

An exception from a signal handler may arrive anywhere here. It must propagate, so no code catches
`Exception` or `OSError`, and a socket is only used again if its last exchange was completed.
"""

import math
import os
import time
from abc import abstractmethod
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import NoReturn

from oarlock.errors import Busy, CommandFailed, RequestTimeout, Stopped, UsageError, WireError
from oarlock.host.blocking_streams import Broken, Stream
from oarlock.host.clock import monotonic, suspended
from oarlock.host.concurrency.relay import relay
from oarlock.library.access import claiming
from oarlock.library.exactly_once import Attempts, attempt_seconds
from oarlock.library.remote.acknowledger import TIMEOUT, Acknowledger
from oarlock.library.remote.channel import Channel
from oarlock.library.remote.link import Link
from oarlock.library.remote.messages import (
    HEARTBEAT_SECONDS,
    Request,
    Result,
    Submit,
    Wait,
)
from oarlock.library.remote.protocol.caller import TRUSTED_SECONDS, Caller
from oarlock.library.remote.protocol.conversation import SILENCE_SECONDS, Conversation, Deadlines
from oarlock.library.remote.protocol.failover import Superseded
from oarlock.library.remote.protocol.seen import View
from oarlock.machine.built_in.sessions import ACKNOWLEDGMENT, encode_keep_alive
from oarlock.machine.values.calls import encode_in_session

_CHECK_SECONDS = 0.1
"""How often a waiting call checks whether the link has left the member, or was closed. On Windows, Ctrl-C
takes effect only then."""
_FRESH_SECONDS = HEARTBEAT_SECONDS / 100
"""A socket that has delivered a response so recently is not checked for heartbeats before the next call."""
_PAUSE_SECONDS, _PAUSE_SECONDS_MAX = 1.0, 60.0
"""How long lanes leave it to the link after they got no connection or no session. The pause doubles."""


class Detour(Exception):
    """No lane can make this call now, so the link has to. Nothing was done."""


class LaneLink(Link):
    """A link that lanes can follow. Any thread may call these methods."""

    @abstractmethod
    def open_lane(self, model: Channel) -> tuple[Stream, Conversation]:
        """Begin another connection and its handshake, to the member of one of the link's. Raises `Broken`."""

    @abstractmethod
    def approves(self, model: Channel, notice: object) -> bool:
        """Process an unsolicited message on such a connection, and return whether it can still be used."""

    def after_lane_call(self) -> None:
        """Called after each request of a lane that has needed the leader."""


class Backoff:
    """Keeps the lanes of a process from asking a member again and again for what it refuses."""

    def __init__(self) -> None:
        self._channel: Channel | None = None
        self._until = self._pause = self._waited = 0.0

    def check(self, channel: Channel | None, seconds: float = 0.0) -> None:
        """Raise `Detour` during a pause, unless the link has another connection by now.

        Args:
            seconds: How long the caller can wait. One with a short timeout must not hold back the others.
        """
        if channel is self._channel and monotonic() < self._until and seconds <= 2 * self._waited:
            raise Detour

    def fail(self, channel: Channel | None, waited: float = math.inf) -> Detour:
        """Begin a pause after a refusal, or a vain wait of some seconds. Return the exception to raise."""
        is_repeated = channel is self._channel and monotonic() < self._until + _PAUSE_SECONDS_MAX
        self._pause = min(2 * self._pause, _PAUSE_SECONDS_MAX) if is_repeated else _PAUSE_SECONDS
        self._channel, self._until, self._waited = channel, monotonic() + self._pause, waited
        return Detour()


class BlockingChannel:
    """One connection to a member, with one request at a time. Creating it raises `Broken`.

    Attributes:
        model: The link's connection to the same member.
    """

    def __init__(self, link: LaneLink, model: Channel) -> None:
        self.model = model
        self.is_closed = self._is_greeted = False
        self._is_clean = False
        """Whether all that was sent is answered, and all that was read is processed."""
        self._link = link
        self._stream, self.conversation = link.open_lane(model)

    def greet(self, deadline: float) -> bool:
        """Wait for the verdict on the handshake, and return whether the member can be used."""
        while not (self._is_greeted or self.is_closed) and (left := deadline - monotonic()) > 0:
            self._read(min(left, _CHECK_SECONDS))
        self._is_clean = self._is_greeted
        return self._is_greeted and not self.is_closed

    def refresh(self) -> bool:
        """Process the heartbeats that have arrived since the last call. Return whether it can be used."""
        if not self._is_clean or self.model.is_closed:
            return False
        if monotonic() < self.conversation.received_at + _FRESH_SECONDS:
            return True
        self._is_clean, before = False, None
        while before != self.conversation.received_at and not self.is_closed:
            before = self.conversation.received_at
            self._read(0.0)
        self._is_clean = not self.is_closed and not self._is_silent(monotonic())
        return self._is_clean

    def abort(self) -> None:
        self.is_closed = True
        self._stream.close()

    async def exchange(self, request: Request, deadlines: Deadlines, bytes_max: int) -> object:
        return self.exchange_now(request, deadlines, bytes_max)

    def exchange_now(self, request: Request, deadlines: Deadlines, bytes_max: int) -> object:
        """Send a request, and return the response; None if the connection ends or the time is up first."""
        conversation, self._is_clean = self.conversation, False
        try:
            number, data = conversation.begin(request, bytes_max)
        except UsageError:  # It is too large, so nothing is sent.
            self._is_clean = True
            raise
        try:
            self._stream.write(data)
        except Broken:
            self.abort()
        response = self._await_response(number, deadlines)
        conversation.end(number)
        self._is_clean = response is not None
        return response

    def _await_response(self, number: int, deadlines: Deadlines) -> object:
        conversation, until = self.conversation, deadlines.idle
        while not self.is_closed:
            now = monotonic()  # It is read before the socket, in case this process is frozen in between.
            if (response := self._read(min(until - now, _CHECK_SECONDS), number)) is not None:
                return response
            if self._is_silent(now) or self._has_link_left(now):
                self.abort()
            elif now >= (until := conversation.gives_up_at(deadlines)):
                break
        return None

    def _is_silent(self, now: float) -> bool:
        """Whether the heartbeats are overdue. A shared member sends a lane none."""
        return self._link.has_other_members and now >= self.conversation.silent_at()

    def _has_link_left(self, now: float) -> bool:
        """Whether the link has given the member up, which it may notice first. A transfer continues."""
        closed = self.model.closed
        has_failed = closed.done() and not isinstance(closed.result(), Superseded)
        return self._link.is_closing or (has_failed and not self.conversation.is_busy(now))

    def _read(self, seconds: float, number: int = 0) -> object:
        """Process what arrives within some seconds. Return the response to a request, if it is complete."""
        try:
            data = self._stream.read(seconds)
            messages = self.conversation.receive(data, monotonic()) if data else []
        except Broken, WireError:
            self.abort()
            return None
        response = None
        for each, message in messages:
            if each == 0:
                self._on_notice(message)
            elif each == number and not self.is_closed:
                response = message
        return response

    def _on_notice(self, notice: object) -> None:
        if not self._link.approves(self.model, notice):
            self.abort()
        self._is_greeted = True


class Serials:
    """A lane's client session, which has one command at a time."""

    def __init__(self, id_: int) -> None:
        self.id = id_
        self._serial = self._reserved = 0

    def number(self, command: bytes) -> bytes:
        """Return a command with the next serial number. Once it is applied, no earlier one can be."""
        self._serial = serial = self._serial + 1
        return encode_in_session(command, self.id, serial, serial)

    def reserve(self) -> None:
        """Keep the next number for the acknowledgment of a command that has just been answered."""
        self._serial += 1
        self._reserved = self._serial

    def acknowledgment(self) -> bytes:
        """Return that acknowledgment, which any thread may send at any time: it voids no later command."""
        serial = self._reserved
        return encode_in_session(ACKNOWLEDGMENT, self.id, serial, serial)


class Lane(Caller[BlockingChannel, Serials]):
    """A socket and a client session, both of which are opened when they are first needed.

    Attributes:
        unfinished: The numbered command that the member may have got, until the pool has seen its outcome.
        used_at: When a call last began, on `monotonic`.
    """

    time = staticmethod(monotonic)

    def __init__(self, link: LaneLink, backoff: Backoff, is_transferring: Callable[[float], bool]) -> None:
        super().__init__(link.find_class, link.seen)
        self.request_bytes_max, self.has_other_members = link.request_bytes_max, link.has_other_members
        self.channel: BlockingChannel | None = None
        self.unfinished: bytes | None = None
        self.used_at = 0.0
        self._link = link
        self._backoff = backoff
        self._is_pool_transferring = is_transferring
        self._current: bytes | None = None
        self.acknowledger = Acknowledger(link.loop, self._acknowledge)

    def elapsed(self) -> float:
        return monotonic() + suspended()

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251

    @property
    def is_connected(self) -> bool:
        return self._link.is_connected

    @property
    def is_closing(self) -> bool:
        return self._link.is_closing

    def obstacle(self) -> str:
        return self._link.obstacle()

    def outage(self) -> str:
        return self._link.outage()

    # ---- The socket

    async def connected(self, timeout: float | None = None, left: float | None = None) -> BlockingChannel:
        """Return the socket, after connecting it to the link's member if necessary. Also raises `Detour`."""
        if (channel := self.channel) is not None and channel.refresh():
            return channel
        self.disconnect()
        link, began = self._link, monotonic()
        if link.process != os.getpid():  # gevent copies all greenlets into a forked child.
            raise Stopped(f"this call belongs to process {link.process}, which forked this one", True)
        if (model := link.channel) is None or model.is_closed:
            model = await relay(link.loop, partial(link.connected, timeout, left))
        # The link is connected already, so a handshake must leave it time for the call.
        seconds = SILENCE_SECONDS if left is None else min((began + left - monotonic()) / 2, SILENCE_SECONDS)
        self._backoff.check(model, seconds)
        is_refused = True
        with suppress(Broken):
            self.channel = channel = BlockingChannel(link, model)
            if channel.greet(monotonic() + seconds):
                return channel
            is_refused = channel.is_closed
        self.disconnect()
        raise self._backoff.fail(model, math.inf if is_refused else seconds)

    def disconnect(self) -> None:
        channel, self.channel = self.channel, None
        if channel is not None:
            channel.abort()

    def _leave(self, connection: BlockingChannel, request: Request, error: Exception | None) -> None:
        connection.abort()
        if not isinstance(request, Wait):  # A lane's waits are too short to say anything about the member.
            self._link.loop.call_soon_threadsafe(connection.model.abort, error or TimeoutError())

    def _is_transferring(self, connection: BlockingChannel) -> bool:
        return self._is_pool_transferring(monotonic())

    def _after_call(self, connection: BlockingChannel) -> None:
        self._link.after_lane_call()

    # ---- The session

    async def open_session(self, timeout: float, deadline: float) -> Serials:
        self._backoff.check(self._link.channel, deadline - monotonic())
        self.session = self.unfinished = None
        try:
            return await super().open_session(timeout, deadline)
        except Busy:  # The remaining sessions are kept for links.
            raise self._backoff.fail(self._link.channel) from None

    def _use_session(self, id_: int, timeout: float) -> Serials:
        return Serials(id_)

    def begin(
        self, command: bytes, timeout: float, deadline: float, overtime: float
    ) -> bytes | Awaitable[bytes]:
        """Do the same as `submit`. Return the result itself if the first attempt on an open socket gets it.

        A caller is descheduled during each call, and returns to cold caches. So the general path, with its
        nested coroutines, costs it much more than this one.
        """
        channel, session, view, now = self.channel, self.session, self.seen.view, monotonic()
        sent_at = now + suspended()
        is_ready = (
            now < deadline
            and sent_at < self.confirmed_at + TRUSTED_SECONDS
            and view.rollback is None
            and channel is not None
            and channel.refresh()
            and channel.conversation.schema_checksum == self.seen.guard.checksum
        )
        if not is_ready or channel is None or session is None:
            return self.submit(command, timeout, deadline)
        seconds = attempt_seconds(timeout, deadline - now)
        self.unfinished = numbered = session.number(command)
        request = Submit(numbered, seconds, view.index, deadline - now)
        deadlines = self._deadlines(now + seconds, deadline, overtime)
        response = channel.exchange_now(request, deadlines, self.request_bytes_max)
        if isinstance(response, Result):
            self.confirmed_at = sent_at
            view.note(response.index)
            self._after_call(channel)
            return response.value
        first = partial(self._raise_mishap, channel, request, response, view, sent_at)
        return self.submit(command, timeout, deadline, self._retry(numbered, timeout, deadline, first))

    def _raise_mishap(
        self, channel: BlockingChannel, request: Submit, response: object, view: View, sent_at: float
    ) -> NoReturn:
        """Raise what a first attempt would have raised on the general path, for a response without result."""
        try:
            self._on_mishap(channel, request, response, view, request.timeout, repeat=False)
        except CommandFailed:
            self.confirmed_at = sent_at
            raise
        raise RequestTimeout(request.timeout, outcome_unknown=False)  # The next attempt reports the rollback.

    def _run(self, session: Serials, command: bytes, timeout: float, deadline: float) -> Awaitable[bytes]:
        return self._retry(session.number(command), timeout, deadline)

    async def _retry(
        self, numbered: bytes, timeout: float, deadline: float, first: Callable[[], bytes] | None = None
    ) -> bytes:
        claim, link = claiming.get(), self._link
        overtime = 0.0 if claim is None else claim.seconds

        async def send(seconds: float, patience: float) -> bytes:
            with suppress(Detour):
                return await self.send_in_session(numbered, seconds, patience, overtime)
            self.unfinished, patience = numbered, max(deadline - monotonic(), 0.001)
            once = partial(link.send, numbered, min(seconds, patience), patience, overtime)
            return await relay(link.loop, once)

        self._current = numbered
        try:
            return await Attempts(timeout, deadline).run(send, self, first)
        finally:
            self._current = None

    def _exchange(
        self, connection: BlockingChannel, request: Request, deadlines: Deadlines
    ) -> Awaitable[object]:
        self.unfinished = self._current
        return super()._exchange(connection, request, deadlines)

    def finish(self, outcome: bytes | BaseException) -> None:
        """Note that a call has got its answer. Only a command is `unfinished` until then."""
        if self.unfinished is not None and (session := self.session) is not None:
            session.reserve()
            if isinstance(outcome, bytes):
                self.acknowledger.note_result(len(outcome), is_only=True)
            else:
                self.acknowledger.note_error(outcome)
        self.unfinished = None

    async def _acknowledge(self) -> None:
        """Acknowledge the latest result through the link, on its loop. This needs no turn."""
        if (session := self.session) is not None:
            await self._link.send(session.acknowledgment(), TIMEOUT)

    async def keep_alive(self, timeout: float) -> None:
        """Renew the session through the link, on its loop. This needs no turn. Raises like `send`."""
        if (session := self.session) is not None:
            sent_at = self.elapsed()
            await self._link.send(encode_keep_alive(session.id), timeout)
            self.confirm(session, sent_at)
