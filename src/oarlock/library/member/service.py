"""`Service`: the member's end of the client protocol, with limits on what one connection can consume.

An ordinary command or query is answered from the runtime's callback. A request only gets a task once it has
to wait for something else, or has failed.
"""

from __future__ import annotations

import asyncio
import logging
import os
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from pathlib import Path
from typing import Any, cast

import msgspec
from msgspec.structs import replace

from oarlock.decoders import msgpack_decoder
from oarlock.errors import (
    DECODE_ERRORS,
    Busy,
    OarlockError,
    ResultTooLarge,
    Stopped,
    UsageError,
    WireError,
    with_code,
)
from oarlock.host.forks import keep_connection_from_children
from oarlock.host.garbage import note_processed
from oarlock.host.timeouts import wait_for
from oarlock.library.access import Access
from oarlock.library.long_polls import too_many_waits
from oarlock.library.member.builds.router import Router
from oarlock.library.member.frontend import Frontend
from oarlock.library.member.replies import AwaitedReply, Continuation, Ticket
from oarlock.library.methods import PreparedQuery
from oarlock.library.remote.failures import Failure
from oarlock.library.remote.messages import (
    LONG_POLLS,
    REQUEST_BYTES_MAX,
    AdminRequest,
    Cancel,
    ChangeMembership,
    EncodeCall,
    GetEvents,
    GetIdleWorkers,
    GetSchema,
    GetStatus,
    Listen,
    ListenerRequest,
    NextChange,
    NextCommands,
    Query,
    ReadBackup,
    ReportRequest,
    Request,
    Result,
    Submit,
    TransferLeadership,
    Upgrade,
    Wait,
    WaitForLeader,
    WriteSnapshot,
    encode,
    frame,
)
from oarlock.machine.built_in.sessions import OPEN
from oarlock.machine.commands import decode_command
from oarlock.machine.tracebacks import drop_tracebacks
from oarlock.machine.values.calls import Call
from oarlock.wire.framing import FRAME_BYTES_MAX, Frame, FrameReader

_log = logging.getLogger("oarlock.library")

REQUESTS_MAX = 1000
"""Limit on one connection's requests in flight, excluding long polls. Further requests are not read."""
WAITS_MAX = 4096
"""Limit on one connection's long polls. Excess ones fail with `Busy` rather than block lease renewals."""
_OUTPUT_BYTES = 1 << 14
"""The responses of one iteration share a system call, up to the size of a TLS record."""
_PIECE_BYTES = 4 << 20
"""A larger response is written in pieces, because copying and encrypting it blocks the event loop."""
_TIMEOUT_MAX = 24 * 60 * 60.0
_FAREWELL_SECONDS = 1.0
"""How long a rejected client may take to read the reason."""

_requests: msgspec.msgpack.Decoder[Request | Cancel] = msgpack_decoder(Request | Cancel)  # type: ignore[arg-type]
_OtherRequest = (
    WaitForLeader
    | NextChange
    | Wait
    | EncodeCall
    | GetSchema
    | ListenerRequest
    | ReportRequest
    | AdminRequest
)


class Service(ABC):
    """Serves the clients of one member. Subclasses decide who may connect.

    Attributes:
        connections: The connections whose handshake was accepted.
        greeting_bytes_max, frame_bytes_max: The limits on a client's first frame, and on later ones.
        forwards: Whether a member that stands by passes the requests on.
        should_respond: If set, it is called before each response, with the error if the request has failed.
            It returns False to drop the response, so that the client retries.
    """

    greeting_bytes_max: int
    frame_bytes_max: int
    forwards = True

    def __init__(self, frontend: Frontend) -> None:
        self.frontend = frontend
        self.connections: dict[Connection, None] = {}
        self.should_respond: Callable[[BaseException | None], bool] | None = None

    def protocol(self) -> Connection:
        """Create the asyncio protocol for a new connection."""
        return Connection(self)

    @abstractmethod
    def accept(self, connection: Connection, greeting: bytes) -> None:
        """Respond to a handshake, and set `connection.admin`. Raises `OarlockError` to reject the client."""

    def opened(self, connection: Connection) -> None:  # noqa: B027
        """Register a connection that has not sent its handshake yet."""

    def closed(self, connection: Connection) -> None:
        self.connections.pop(connection, None)

    def knows_epoch(self, connection: Connection) -> bool:
        """Whether the indexes that a client has seen are certainly those of the current epoch."""
        return True

    def note_command(self, call: Call) -> None:  # noqa: B027
        """Take account of a command that was not refused on arrival."""

    async def open_session(self, connection: Connection, call: Call, data: bytes, timeout: float) -> bytes:
        """Replicate the command that opens a session. Raises `Busy` if the client may not have another."""
        self.frontend.admission.enter(
            Ticket(call, data, timeout, reply := AwaitedReply(), connection, self.forwards)
        )
        return cast(bytes, await reply.outcome())

    def check_backup(self) -> None:  # noqa: B027
        """Raise `UsageError` unless clients are allowed to choose the path of a backup file."""

    def check_status(self, connection: Connection) -> None:
        """Raise `UsageError` unless a client may read the member's status."""
        connection.require_admin()

    async def read_backup(self, connection: Connection, piece: int, timeout: float) -> bytes:
        raise UsageError("this member does not send backups")

    async def answer_listener(self, request: ListenerRequest, timeout: float) -> bytes:
        # The arguments of other callers' commands may have more than any query reveals.
        raise UsageError("this member does not send its commands to clients")

    def broadcast(self, message: bytes) -> None:
        for connection in self.connections:
            connection.notify(message)


class _Read(msgspec.Struct, frozen=True):
    """A `Query` that was validated."""

    query: PreparedQuery
    timeout: float
    max_staleness: float
    with_age: bool
    after: int
    request: Query
    deadline: float


class _Pending(msgspec.Struct, eq=False):
    """A request in flight, and the `Reply` to it.

    Attributes:
        waits: Whether it is a long poll.
        task: Is None for as long as callbacks suffice.
    """

    connection: Connection
    number: int
    size: int
    is_command: bool
    waits: bool
    task: asyncio.Task[None] | None = None

    def finish(self, result: Any, error: BaseException | None) -> None:
        if error is None:
            self.connection.respond(self, result)
        else:
            self.connection.fail(self, error)

    def finish_with(self, continuation: Continuation) -> None:
        self.connection.continue_in_task(self, continuation)

    def is_abandoned(self) -> bool:
        return self.connection._pending.get(self.number) is not self


class Connection(asyncio.Protocol):
    """One client's connection.

    Attributes:
        admin: The interface for admin requests, if the client has admin rights.
        host: The client's IP address, or "".
        optional: See `Connect.optional`.
        has_same_code: Whether the client is a worker with this member's code, whose checks are trusted.
        is_before_0_4: Whether the client runs a release that has other names for some exceptions.
    """

    def __init__(self, service: Service) -> None:
        self.admin: Access | None = None
        self.host = ""
        self.optional = self.has_same_code = False
        self.is_before_0_4 = False  # compat-client: 0.3
        self.transport: asyncio.Transport
        self._service = service
        self._should_respond = service.should_respond
        self._machine = service.frontend.machine
        self._reads = service.frontend.reads
        self._queries = service.frontend.waits.queries
        self._loop = asyncio.get_running_loop()
        self._frames = FrameReader(service.greeting_bytes_max)
        self._accepted = self._closed = self._paused = self._resuming = False
        self._backlog: deque[Frame] = deque()
        """Requests that were read from the socket, and are queued until in-flight requests finish."""
        self._pending: dict[int, _Pending] = {}
        self._output = b""
        self._counts = {False: 0, True: 0}
        self._bytes = {False: 0, True: 0}
        """The total size of the in-flight requests, keyed by whether they are long polls."""
        self._unsent: memoryview | None = None
        """The rest of a large response."""
        self._buffer_full = False
        self._writable = asyncio.Event()
        """Is set unless the transport's buffer is full or a large response is incomplete."""
        self._writable.set()

    @property
    def _router(self) -> Router | None:
        return self._reads.router if self._service.forwards else None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        keep_connection_from_children(transport)
        peer = transport.get_extra_info("peername")
        self.host = str(peer[0]) if isinstance(peer, tuple) else ""
        self._service.opened(self)

    def data_received(self, data: bytes) -> None:
        if self._closed:
            return
        note_processed(len(data))
        try:
            self._backlog += self._frames.feed(data)
        except WireError as error:
            _log.info("closing the connection of a client: %s", error)
            self.abort()
            return
        if self._backlog and not self._accepted:
            try:
                self._service.accept(self, self._backlog.popleft().payload)
            except OarlockError as error:
                self.reject(error)
                return
            self._accepted = True
            self._frames.payload_bytes_max = self._service.frame_bytes_max
        self._start_requests()

    def connection_lost(self, exc: Exception | None) -> None:
        self._end()

    def pause_writing(self) -> None:
        self._buffer_full = True
        self._writable.clear()

    def resume_writing(self) -> None:
        self._buffer_full = False
        self._loop.call_soon(self._write_piece)

    def notify(self, message: bytes) -> None:
        """Send an unsolicited message, unless the client has stopped reading."""
        if self._writable.is_set() and not self.transport.is_closing():
            self.transport.write(message)

    def reject(self, error: OarlockError) -> None:
        """Send the client the reason for its rejection, and close the connection."""
        self.notify(self._failure_frame(0, Failure.of(error)))
        self._end()
        self.transport.close()
        self._loop.call_later(_FAREWELL_SECONDS, self.transport.abort)

    def abort(self) -> None:
        self._end()
        self.transport.abort()

    def _end(self) -> None:
        if not self._closed:
            self._closed = True
            self._backlog.clear()
            self._unsent = None
            for pending in [*reversed(self._pending.values())]:  # No command may outlast an earlier one.
                self._cancel(pending)
            self._service.closed(self)

    # ---- Requests

    def _start_requests(self) -> None:
        backlog, counts = self._backlog, self._counts
        for _ in range(REQUESTS_MAX):  # Stale reads are answered at once, and must not keep the event loop.
            if not backlog or counts[False] >= REQUESTS_MAX or self._bytes[False] >= REQUEST_BYTES_MAX:
                break
            each = backlog.popleft()
            self._start(each.group, each.payload)
        else:
            self._resume_soon()
        if bool(backlog) != self._paused and not self._closed:
            self._paused = not self._paused
            (self.transport.pause_reading if self._paused else self.transport.resume_reading)()

    def _start(self, number: int, data: bytes) -> None:
        request: Request | Cancel | OarlockError
        try:
            request = _requests.decode(data)
        except (TypeError, *DECODE_ERRORS) as error:
            request = UsageError(f"the member does not understand the request, and may be older: {error}")
        if isinstance(request, Cancel):
            if number in self._pending:
                self._cancel(self._pending[number])
            return
        if not number or number in self._pending:
            self.abort()
            return
        waits = isinstance(request, LONG_POLLS)
        if waits and (self._counts[True] >= WAITS_MAX or self._bytes[True] >= REQUEST_BYTES_MAX):
            used = f"{self._counts[True]:,} waits in progress, with {self._bytes[True]:,} bytes"
            request, waits = too_many_waits(f"this client already has {used}"), False
        self._pending[number] = pending = _Pending(self, number, len(data), type(request) is Submit, waits)
        self._counts[waits] += 1
        self._bytes[waits] += len(data)
        if isinstance(request, OarlockError):
            return self.fail(pending, request)
        if self._reads.runtime.removed.done() and isinstance(request, Submit | Query):
            # No leader would answer, so the request could only time out.
            return self.fail(pending, Stopped("this member was removed from the cluster"))
        timeout = _timeout_of(request)
        try:
            if isinstance(request, Submit):
                self._start_command(pending, request, timeout)
            elif isinstance(request, Query):
                self._start_query(pending, request, timeout)
            else:
                self.continue_in_task(pending, partial(self._perform, request, timeout))
        except Exception as error:
            self.fail(pending, error)

    def _cancel(self, pending: _Pending) -> None:
        if pending.task is None:
            self._release(pending)
        elif pending.is_command:  # A task that has not begun would leave a forwarded command on its way.
            self._loop.call_soon(pending.task.cancel)
        else:
            pending.task.cancel()

    def _release(self, pending: _Pending, task: object = None) -> None:
        """Stop counting a request against the limits. An outcome that arrives later is dropped."""
        del self._pending[pending.number]
        pending.task = None
        self._counts[pending.waits] -= 1
        self._bytes[pending.waits] -= pending.size
        if self._paused:
            self._resume_soon()

    def _resume_soon(self) -> None:
        """Continue with the backlog in the next iteration, outside the callbacks of the runtime."""
        if not self._resuming:
            self._resuming = True
            self._loop.call_soon(self._resume)

    def _resume(self) -> None:
        self._resuming = False
        self._start_requests()

    # ---- Responses

    def respond(self, pending: _Pending, outcome: bytes | Result) -> None:
        """Answer a request that has no task, unless it was cancelled."""
        if self._pending.get(pending.number) is not pending:
            return
        if not self._writable.is_set():
            return self.continue_in_task(pending, partial(_returning, outcome))
        try:
            self._send_result(pending, outcome)
        except OarlockError as error:
            return self.fail(pending, error)
        self._release(pending)

    def fail(self, pending: _Pending, error: BaseException) -> None:
        """Answer a request that has no task with an exception, unless it was cancelled."""
        if self._pending.get(pending.number) is not pending:
            return
        if type(error) is Busy and self._writable.is_set():  # Under overload, most requests end here.
            self._send_failure_now(pending, _failure_of(error), error)
            return self._release(pending)
        self._spawn(pending, self._send_failure(pending, _failure_of(error), error))

    def continue_in_task(self, pending: _Pending, work: Callable[[], Awaitable[bytes | Result]]) -> None:
        """Answer a request that has no task with the outcome of a coroutine, unless it was cancelled."""
        if self._pending.get(pending.number) is pending:
            self._spawn(pending, self._respond_after(pending, work))

    def _spawn(self, pending: _Pending, work: Coroutine[Any, Any, None]) -> None:
        pending.task = self._loop.create_task(work)
        pending.task.add_done_callback(partial(self._release, pending))

    async def _respond_after(self, pending: _Pending, work: Callable[[], Awaitable[bytes | Result]]) -> None:
        try:
            outcome = await work()
            await self._drain()
            self._send_result(pending, outcome)
        except Exception as error:  # including those of a query
            # No variable may outlive this block with the error, whose traceback refers to this frame.
            await self._send_failure(pending, _failure_of(error), error)

    def _send_result(self, pending: _Pending, outcome: bytes | Result) -> None:
        result = outcome if isinstance(outcome, Result) else Result(outcome, self._reads.index)
        response = _frame_of(pending, result)
        if self._should_respond is None or self._should_respond(None):
            self._send(pending, response)

    async def _send_failure(self, pending: _Pending, failure: Failure, error: BaseException) -> None:
        await self._drain()
        self._send_failure_now(pending, failure, error)

    def _send_failure_now(self, pending: _Pending, failure: Failure, error: BaseException) -> None:
        if self._should_respond is None or self._should_respond(error):
            failure = replace(failure, index=self._reads.index)
            self._send(pending, self._failure_frame(pending.number, failure))

    def _failure_frame(self, number: int, failure: Failure) -> bytes:
        return frame(number, failure.for_0_3() if self.is_before_0_4 else failure)

    def _send(self, pending: _Pending, response: bytes) -> None:
        """Write a response, after the others of this iteration if there may be some.

        The runtime answers a whole batch from one callback. A write in between would wake a client, which on
        the same host may take the CPU, and evict the member's code from its caches.
        """
        self._output += response
        from_callback = pending.task is None
        has_other_requests = self._counts[False] > 1 or bool(self._backlog)
        more_may_follow = from_callback or has_other_requests
        if not more_may_follow or len(self._output) >= _OUTPUT_BYTES:
            self._flush()
        elif len(self._output) == len(response):
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        output, self._output = self._output, b""
        note_processed(len(output))
        if len(output) > _PIECE_BYTES:
            self._unsent = memoryview(output)
            self._writable.clear()
            self._write_piece()
        elif output and not self.transport.is_closing():
            self.transport.write(output)

    def _write_piece(self) -> None:
        """Continue a large response, or let others write once it is complete."""
        if self._buffer_full or self.transport.is_closing():
            return
        if self._unsent is None:
            return self._writable.set()
        piece, self._unsent = self._unsent[:_PIECE_BYTES], self._unsent[_PIECE_BYTES:] or None
        self.transport.write(piece)
        self._loop.call_soon(self._write_piece)

    async def _drain(self) -> None:
        while not self._writable.is_set():
            await self._writable.wait()

    # ---- Commands

    def _start_command(self, pending: _Pending, request: Submit, timeout: float) -> None:
        call, forwards = decode_command(request.call), self._service.forwards
        if call.name == OPEN:
            return self.continue_in_task(pending, partial(self._open_session, call, request, timeout))
        ticket = Ticket(call, request.call, timeout, pending, self, forwards, self.has_same_code)
        if request.patience > timeout:  # A second attempt would lose its place in line.
            ticket.timeout, ticket.attempt = min(request.patience, _TIMEOUT_MAX), timeout
        is_behind = self._machine.applied_index < request.after
        catch_up = partial(self._catch_up, request.after, timeout) if is_behind else None
        self._service.frontend.admission.enter(ticket, catch_up)
        self._service.note_command(call)

    async def _open_session(self, call: Call, request: Submit, timeout: float) -> bytes:
        await self._catch_up(request.after, timeout)
        return await self._service.open_session(self, call, request.call, timeout)

    async def _catch_up(self, after: int, timeout: float) -> None:
        """Wait until this member has applied an index. Raises `UsageError` if the cluster has lost it."""
        reads, is_routed = self._reads, self._router is not None
        if (reads.index if is_routed else self._machine.applied_index) < after:
            await (reads.routed_barrier(timeout) if is_routed else reads.barrier(timeout))
            self._check_includes(after)

    def _check_includes(self, after: int) -> None:
        if self._service.knows_epoch(self):
            self._reads.check_includes(after)

    # ---- Queries

    def _start_query(self, pending: _Pending, request: Query, timeout: float) -> None:
        if (router := self._router) is not None and not router.is_local:
            return self.continue_in_task(pending, partial(self._route_query, router, request, timeout))
        read = self._prepare_read(request, timeout)
        # A query must not change the context variables of the runtime, which applies the commands.
        on_ready = partial(copy_context().run, partial(self._after_barrier, pending, read))
        if not self._reads.start_barrier(on_ready, timeout, read.max_staleness):
            self._continue_read(pending, read, self._read_after_barrier)

    def _prepare_read(self, request: Query, timeout: float) -> _Read:
        query = self._reads.methods.prepare_query(request.call, FRAME_BYTES_MAX)
        is_current = self._machine.applied_index >= request.after
        max_staleness = request.max_staleness if request.max_staleness > 0 and is_current else 0.0
        return _Read(
            self._reads.off_the_loop(query) if request.may_block else query,
            timeout,
            max_staleness,
            request.max_staleness != 0,
            request.after,
            request,
            self._loop.time() + timeout,
        )

    async def _route_query(self, router: Router, request: Query, timeout: float) -> Result:
        async def here(left: float) -> Result:
            return await self._read_after_barrier(self._prepare_read(request, left))

        async def elsewhere(left: float) -> Result:
            await self._catch_up(request.after, left)
            await self._drain()
            value = await router.forward_query(request.call, request.max_staleness, left, request.may_block)
            return Result(value, router.index)

        return await router.read(here, elsewhere, timeout)

    def _continue_read(
        self, pending: _Pending, read: _Read, rest: Callable[[_Read], Awaitable[Result]]
    ) -> None:
        """Finish a query in a task. With builds, it starts over there, so that it follows a switch."""
        if (router := self._router) is None:
            return self.continue_in_task(pending, partial(rest, read))
        self.continue_in_task(
            pending, partial(self._route_query, router, read.request, self._time_left(read))
        )

    def _time_left(self, read: _Read) -> float:
        """A client leaves a member that does not report the timeout of a slow query in time."""
        return max(round(read.deadline - self._loop.time(), 2), 0.001)

    def _after_barrier(self, pending: _Pending, read: _Read, error: BaseException | None) -> None:
        if self._pending.get(pending.number) is not pending:
            return
        has_switched = (router := self._router) is not None and not router.is_local
        if (has_switched or self._reads.is_interrupted) and (error is None or isinstance(error, Busy)):
            return self._continue_read(pending, read, self._read_after_barrier)
        if error is not None:
            return self.fail(pending, error)
        result = None
        if self._writable.is_set() and self._machine.applied_index >= read.after:
            try:
                result = self._queries.result_now(read.query, read.max_staleness, read.with_age)
            except (Exception, asyncio.CancelledError) as raised:  # None of a query's may reach the runtime.
                return self.fail(pending, raised)
        if result is None:
            self._continue_read(pending, read, self._read)
        else:
            self.respond(pending, result)

    async def _read_after_barrier(self, read: _Read) -> Result:
        await self._reads.barrier(read.timeout, read.max_staleness)
        return await self._read(read)

    async def _read(self, read: _Read) -> Result:
        self._check_includes(read.after)
        await self._drain()  # first, so that results do not pile up for a client that does not read
        return await self._queries.result_of(
            read.query, self._time_left(read), read.max_staleness, self._writable, read.with_age
        )

    # ---- Other requests

    async def _perform(self, request: _OtherRequest, timeout: float) -> bytes:
        frontend, forwards = self._service.frontend, self._service.forwards
        match request:
            case Wait(call, known, rationed, after):
                await self._catch_up(after, timeout)
                wait = frontend.wait if forwards else frontend.waits.wait
                return await wait(call, known, rationed, timeout, self._writable) or b""
            case NextChange(after):
                return await self._next_change(after, timeout)
            case Listen() | NextCommands():
                return await self._service.answer_listener(request, timeout)
            case WaitForLeader(after=after):
                await (frontend.wait_for_leader(timeout) if forwards else frontend.reads.barrier(timeout))
                self._check_includes(after)
                return b""
            case GetSchema():
                return encode(frontend.machine.schema)
            case EncodeCall(name, args, kwargs):
                return encode(frontend.reads.methods.call_from_json(name, args, kwargs))
            case GetStatus():
                self._service.check_status(self)
                return msgspec.json.encode(frontend.runtime.status())
            case GetEvents(since):
                self._service.check_status(self)
                return msgspec.json.encode(frontend.runtime.turning_points(since))
            case GetIdleWorkers():
                return encode(frontend.waits.idle_workers())
        return await self._administer(request, timeout)

    async def _next_change(self, after: int, timeout: float) -> bytes:
        wait = self._reads.next_change if self._service.forwards else self._reads.next_change_here
        with suppress(TimeoutError):
            if (change := await wait_for(wait(after), timeout)) is not None:
                return encode(change)
        return b""

    def require_admin(self) -> Access:
        if self.admin is None:
            why = (
                "this client may not administer the cluster: connect with admin.toml, or with a token from "
                "the members' admin_token_file"
            )
            raise with_code(UsageError(why), "not_admin")
        return self.admin

    async def _administer(self, request: AdminRequest, timeout: float) -> bytes:
        admin = self.require_admin()
        match request:
            case ReadBackup(piece):
                await self._drain()
                return await self._service.read_backup(self, piece, timeout)
            case Upgrade():
                return (await admin.upgrade(timeout)).to_bytes(8)
            case WriteSnapshot(backup):
                if backup:
                    self._service.check_backup()
                path = Path(os.fsdecode(backup)) if backup else None
                return (await admin.snapshot(path, timeout)).to_bytes(8)
            case ChangeMembership(change):
                await admin.change_membership(change, timeout)
                return b""
            case TransferLeadership(target):
                return (await admin.transfer_leadership(target, timeout)).to_bytes(8)
        return encode(await admin.configuration())


def _timeout_of(request: Request) -> float:
    """Return a request's timeout within the limits, rounded so that similar commands can share a bundle."""
    if not request.timeout > 0:  # also for NaN
        return 0.001
    return min(round(request.timeout, 2), _TIMEOUT_MAX) if request.timeout > 1 else request.timeout


async def _returning(outcome: bytes | Result) -> bytes | Result:
    return outcome


def _failure_of(error: BaseException) -> Failure:
    failure = Failure.of(error)
    drop_tracebacks(error)  # They hold the request and its result, while the client may not be reading.
    return failure


def _frame_of(pending: _Pending, result: Result) -> bytes:
    """Encode a response. Raises `ResultTooLarge` for a command, and `UsageError` for other requests."""
    try:
        if len(result.value) <= FRAME_BYTES_MAX or not pending.is_command:
            return frame(pending.number, result)
    except UsageError:  # The rest of the message does not fit.
        if not pending.is_command:
            raise
    raise ResultTooLarge(
        f"the command was applied, but its result of {len(result.value):,} bytes is too large: the limit is "
        f"{FRAME_BYTES_MAX:,}, so let it return less, and read large data in parts with queries"
    )
