"""`Caller`: makes requests and runs commands exactly once, on the connections that a driver provides."""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from typing import Protocol

import msgspec
from msgspec.structs import replace

from oarlock.errors import CommandFailed, OutcomeUnknown, RequestTimeout, SessionExpired, Stopped
from oarlock.library.access import CLOSED
from oarlock.library.exactly_once import retrying, timeout_of
from oarlock.library.remote.failures import Failure, FindClass
from oarlock.library.remote.messages import (
    HEARTBEAT_SECONDS,
    ROLLED_BACK,
    GetSchema,
    Query,
    Request,
    Result,
    Submit,
    Wait,
    decode_schema,
)
from oarlock.library.remote.protocol.conversation import Conversation, Deadlines
from oarlock.library.remote.protocol.seen import Seen, View
from oarlock.machine.built_in.sessions import Refused, encode_open
from oarlock.machine.evolution.nodes import ClassSchema
from oarlock.wire.framing import FRAME_BYTES_MAX

SESSION_SECONDS = 60.0
"""How long the cluster keeps the session of a client that has exited or is disconnected."""
TRUSTED_SECONDS = 0.75 * SESSION_SECONDS
"""A session that was not renewed for this long may expire before a retry, so it gets no new commands."""
GRACE_SECONDS = 0.5
"""Grace period after a timeout, in which the member can still report whether the outcome is unknown."""
_PAUSE_SECONDS = 0.05
"""Delay before a rejected command is retried."""


class Connection(Protocol):
    """A driver's connection to a member."""

    conversation: Conversation

    @property
    def is_closed(self) -> bool: ...

    def exchange(self, request: Request, deadlines: Deadlines, bytes_max: int) -> Awaitable[object]:
        """Send a request, and return the response; None if the connection ends or the time is up first."""


class Caller[C: Connection, S](ABC):
    """The requests of a client. A driver is a subclass, with its own types of connections and sessions.

    Attributes:
        session: The client session in which ordinary commands run, if it is open.
        confirmed_at: When the latest request that has renewed the session was sent, on `elapsed`.
    """

    request_bytes_max = FRAME_BYTES_MAX
    has_other_members = False
    """False for a shared member: there is no other to turn to, and its stale reads must not be cached,
    because they include the writes of all its processes."""

    def __init__(self, find_class: FindClass, seen: Seen) -> None:
        self.find_class = find_class
        self.seen = seen
        self.session: S | None = None
        self.confirmed_at = 0.0

    # ---- What a driver provides

    @abstractmethod
    def time(self) -> float:
        """Return the time in seconds, on a clock that may stop while the machine is suspended."""

    @abstractmethod
    def elapsed(self) -> float:
        """Return `time`, plus that of suspends, during which the cluster's clock continues."""

    @abstractmethod
    def sleep(self, seconds: float, /) -> Awaitable[None]: ...

    @abstractmethod
    def connected(self, timeout: float | None = None, left: float | None = None) -> Awaitable[C]:
        """Return a connection to a usable member.

        Args:
            timeout: The timeout of the request in seconds, or None.
            left: The remaining seconds, or None for the full timeout.

        Raises:
            RequestTimeout: No member became usable in time.
            OarlockError: The member rejected this client, or the member failed to start.
        """

    @property
    @abstractmethod
    def is_connected(self) -> bool: ...

    @property
    @abstractmethod
    def is_closing(self) -> bool: ...

    @abstractmethod
    def obstacle(self) -> str:
        """Return why there is no connection, for error messages."""

    @abstractmethod
    def _leave(self, connection: C, request: Request, error: Exception | None) -> None:
        """Turn to another member, because this one has stopped, or has not responded if `error` is None."""

    @abstractmethod
    def _after_call(self, connection: C) -> None:
        """Called after each request that has needed the leader."""

    @abstractmethod
    def _use_session(self, id_: int, timeout: float) -> S:
        """Return the driver's object for a session that was just opened."""

    @abstractmethod
    def _run(self, session: S, command: bytes, timeout: float, deadline: float) -> Awaitable[bytes]:
        """Give a command the next serial number, and pass it to `send_in_session` until it has a result."""

    def _is_transferring(self, connection: C) -> bool:
        """Whether data in transit may explain that a response is missing."""
        return connection.conversation.is_busy(self.time())

    # ---- Requests

    async def ask(
        self,
        request: Callable[[float], Request],
        timeout: float,
        *,
        repeat: bool = False,
        deadline: float | None = None,
        patience: float = 0.0,
        overtime: float = 0.0,
    ) -> bytes:
        """Send a request, and return the encoded result or raise the exception.

        Args:
            request: Creates the request, given its timeout in seconds.
            repeat: Whether the request is idempotent, and so is retried on the next connection.
            deadline: When the timeout expires, if it has begun earlier.
            patience: A longer timeout, which applies while the member is alive, or data is in transit.
            overtime: For how long after that the response may keep arriving.

        Raises:
            OutcomeUnknown: The connection has ended, and the request is not idempotent.
        """
        began, may_block = self.time(), False
        deadline = began + timeout if deadline is None else deadline
        limit = max(deadline, began + patience)
        while True:
            view = self.seen.view
            connection = await self.connected(timeout, max(deadline - self.time(), 0.0))
            left = max(deadline - (now := self.time()), 0.001)
            message = request(left)
            if may_block and isinstance(message, Query):
                message = replace(message, may_block=True)
            if view is not self.seen.view:  # The request's index and the connection may be of two epochs.
                continue
            if view.rollback is not None:
                raise view.rollback.exception()
            sent_at = self.elapsed() if type(message) is Query else 0.0
            deadlines = self._deadlines(now + left, limit, overtime)
            response = await self._exchange(connection, message, deadlines)
            if isinstance(response, Result):
                return self._on_result(connection, message, response, view, sent_at)
            self._on_mishap(connection, message, response, view, timeout, repeat=repeat)
            may_block |= self.time() > now + HEARTBEAT_SECONDS

    def _deadlines(self, attempt_ends: float, call_ends: float, overtime: float) -> Deadlines:
        """Return when to stop waiting. Only a client with another member to turn to gives up early."""
        limit = max(attempt_ends, call_ends) + GRACE_SECONDS
        idle = attempt_ends + GRACE_SECONDS if self.has_other_members else limit
        return Deadlines(idle, limit, limit + overtime)

    def _on_result(
        self, connection: C, request: Request, result: Result, view: View, sent_at: float
    ) -> bytes:
        view.note(result.index)
        schema = connection.conversation.schema
        if schema is not None and isinstance(request, (Submit, Query, Wait)):
            value = self.seen.guard.translate_result(request.call, result.value, schema)
            result = replace(result, value=value)
        if type(request) is Query and request.max_staleness and self.has_other_members:
            view.reads.add(request.call, result, sent_at)
        elif isinstance(request, (Submit, Query)):
            self._after_call(connection)
        return result.value

    def _on_mishap(
        self, connection: C, request: Request, response: object, view: View, timeout: float, *, repeat: bool
    ) -> None:
        """Raise the exception for a request that has no result, unless it can simply be sent again."""
        if isinstance(response, Failure):
            if not self._on_failure(connection, request, response, view):
                return
        elif not connection.is_closed:
            raise self._on_timeout(connection, request, timeout, repeat)
        if not repeat:
            raise _interrupted(connection.conversation, response)

    def _on_failure(self, connection: C, request: Request, failure: Failure, view: View) -> bool:
        """Raise the member's exception, unless a retry may do better. Return whether it may have acted."""
        if failure.attributes.get(ROLLED_BACK):
            view.rollback = failure  # The next round raises it, unless a restore explains the lower index.
            return False
        view.note(failure.index)
        error = failure.exception(self.find_class)
        try:
            if not (self.has_other_members and isinstance(error, Stopped)):
                raise error
            # Leaving ends the connection, so the other requests on it may never see their own answers.
            connection.conversation.has_stopped = True
            self._leave(connection, request, error)
            return True
        finally:
            del error  # Its traceback refers to this frame, which would close a cycle.

    def _on_timeout(self, connection: C, request: Request, timeout: float, repeat: bool) -> RequestTimeout:
        is_busy = self._is_transferring(connection)
        if self.has_other_members and not is_busy:
            self._leave(connection, request, None)
        return timeout_of(timeout, not repeat, in_transit=is_busy)

    def _exchange(self, connection: C, request: Request, deadlines: Deadlines) -> Awaitable[object]:
        conversation = connection.conversation
        if conversation.schema_checksum not in (0, self.seen.guard.checksum) and isinstance(
            request, (Submit, Query, Wait)
        ):
            return self._exchange_guarded(connection, request, deadlines)
        return connection.exchange(request, deadlines, self.request_bytes_max)

    async def _exchange_guarded(
        self, connection: C, request: Submit | Query | Wait, deadlines: Deadlines
    ) -> object:
        """Exchange a call with a member that has another class. Raises what `translate_call` raises."""
        guard, schema = self.seen.guard, await self._schema_of(connection, request.timeout, deadlines)
        if not isinstance(schema, ClassSchema):
            return schema
        call = guard.translate_call(request.call, schema, writes=isinstance(request, Submit))
        if isinstance(request, Wait):
            request = replace(request, known=guard.translate_digest(request.call, request.known, schema))
        return await connection.exchange(replace(request, call=call), deadlines, self.request_bytes_max)

    async def _schema_of(self, connection: C, timeout: float, deadlines: Deadlines) -> object:
        """Return the schema of the member's class, or else what the request for it has returned."""
        conversation = connection.conversation
        if conversation.schema is None:
            response = await connection.exchange(GetSchema(timeout), deadlines, self.request_bytes_max)
            if not isinstance(response, Result):
                return response
            conversation.schema = self.seen.guard.shared(decode_schema(response.value))
        return conversation.schema

    # ---- Commands

    def send(
        self, command: bytes, timeout: float, patience: float = 0.0, overtime: float = 0.0
    ) -> Awaitable[bytes]:
        """Send a command once, and return the encoded result. For the arguments, see `ask`."""
        is_retry = retrying.get()

        def request(left: float) -> Submit:
            return Submit(command, left, self.seen.index, max(patience - (timeout - left), 0.0), is_retry)

        return self.ask(request, timeout, patience=patience, overtime=overtime)

    async def send_in_session(
        self, command: bytes, timeout: float, patience: float = 0.0, overtime: float = 0.0
    ) -> bytes:
        """Like `send`, for a command or a keepalive of `session`."""
        session, sent_at = self.session, self.elapsed()
        try:
            result = await self.send(command, timeout, patience, overtime)
        except CommandFailed:
            self.confirm(session, sent_at)
            raise
        self.confirm(session, sent_at)
        return result

    def confirm(self, session: S | None, sent_at: float) -> None:
        """Note that a request which was sent at some time has renewed a session."""
        if session is self.session:
            self.confirmed_at = max(self.confirmed_at, sent_at)

    async def submit(
        self, command: bytes, timeout: float, deadline: float, begun: Awaitable[bytes] | None = None
    ) -> bytes:
        """Run a command exactly once, and return the encoded result.

        Args:
            timeout: The timeout of the call in seconds, which expires at the deadline.
            begun: Takes the place of the first `_run`, if the command has been sent in `session` already.
        """
        while True:
            session, running, begun = self.session, begun, None
            if running is None:
                if self.is_closing:
                    raise Stopped(CLOSED)
                session = self.trusted_session() or await self.open_session(timeout, deadline)
                running = self._run(session, command, timeout, deadline)
            try:
                return await running
            except Refused:  # perhaps because this process receives many large results concurrently
                if self.time() + _PAUSE_SECONDS >= deadline:
                    raise
                await self.sleep(_PAUSE_SECONDS)
            except SessionExpired as error:
                if self.session is session:
                    self.session = None
                if error.outcome_unknown:
                    raise OutcomeUnknown(f"the response is lost, and {error}") from None
            except RequestTimeout as error:
                if self.is_connected:
                    raise
                raise RequestTimeout(timeout, error.outcome_unknown, self.obstacle()) from None

    def trusted_session(self) -> S | None:
        """Return the session, unless it may have expired, for example while this process was frozen.

        If the first response to a command in an expired session got lost, its outcome would be unknown.
        """
        return self.session if self.elapsed() < self.confirmed_at + TRUSTED_SECONDS else None

    async def open_session(self, timeout: float, deadline: float) -> S:
        """Open a new session. Raises `RequestTimeout` at the deadline."""
        why = ""
        while (left := deadline - self.time()) > 0:
            try:
                opened = await self.send(encode_open(round(SESSION_SECONDS * 1000)), left)
            except OutcomeUnknown:
                continue  # An unused session expires.
            except RequestTimeout as error:
                why = error._why or why
                continue
            session = self._use_session(msgspec.msgpack.decode(opened, type=int), timeout)
            self.session, self.confirmed_at = session, self.elapsed()
            return session
        raise RequestTimeout(timeout, False, why) if why and self.is_connected else self._no_session(timeout)

    def _no_session(self, timeout: float) -> RequestTimeout:
        return RequestTimeout(timeout, False, self.outage() if self.is_connected else self.obstacle())

    def outage(self) -> str:
        """Return why a member that is connected logs no command."""
        return "there is no leader, or it is busy with earlier commands"


def _interrupted(conversation: Conversation, response: object) -> OutcomeUnknown:
    """Return the error for a request whose connection has ended before its response."""
    error = OutcomeUnknown("the connection to the member ended before it responded")
    if conversation.has_stopped:
        error._losses = int(isinstance(response, Failure) and bool(response.attributes.get("_losses")))
    return error
