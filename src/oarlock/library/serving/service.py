"""`Service`: the member's end of the client protocol, which executes the requests of its connections."""

import asyncio
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from pathlib import Path
from typing import cast

import msgspec

from oarlock.errors import (
    Busy,
    Stopped,
    UsageError,
)
from oarlock.host.timeouts import wait_for
from oarlock.library.methods import PreparedQuery
from oarlock.library.remote.interface import schema_for_callers
from oarlock.library.remote.messages import (
    AdminRequest,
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
)
from oarlock.library.serving.call_meter import name_in
from oarlock.library.serving.connection import Acceptor, Connection, Pending
from oarlock.library.serving.frontend import Frontend
from oarlock.library.serving.queries import Readers
from oarlock.library.serving.replies import AwaitedReply, Ticket
from oarlock.library.serving.routing import Routing
from oarlock.machine.built_in.sessions import OPEN
from oarlock.machine.commands import decode_command
from oarlock.machine.values.calls import Call
from oarlock.wire.framing import FRAME_BYTES_MAX

_TIMEOUT_MAX = 24 * 60 * 60.0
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


class _Read(msgspec.Struct, frozen=True):
    """A `Query` that was validated."""

    connection: Connection
    request: Query
    query: PreparedQuery
    timeout: float
    deadline: float
    max_staleness: float
    with_age: bool


class Service(Acceptor):
    """Serves the clients of one member. Subclasses decide who may connect.

    Attributes:
        forwards: Whether a member that stands by passes the requests on.
    """

    forwards = True

    def __init__(self, frontend: Frontend) -> None:
        super().__init__(frontend)
        self._machine, self._reads, self._queries = frontend.machine, frontend.reads, frontend.waits.queries
        self._loop, self._meter_clock = asyncio.get_running_loop(), frontend.meter.clock

    @property
    def _router(self) -> Routing | None:
        return self._reads.router if self.forwards else None

    def execute(self, pending: Pending, request: Request) -> None:
        timeout = _timeout_of(request)
        if isinstance(request, (Query, Wait)):
            self.frontend.check_remote(request.call)
            # A backlog is executed in the context of whoever has made room, who may be a local caller.
            self.frontend.waits.context.copy().run(self._execute, pending, request, timeout)
        else:
            self._execute(pending, request, timeout)

    def _execute(self, pending: Pending, request: Request, timeout: float) -> None:
        if not isinstance(request, (Submit, Query)):
            pending.finish_with(partial(self._perform, pending.connection, request, timeout))
        elif self._reads.runtime.removed.done():
            # No leader would answer, so the request could only time out.
            raise Stopped("this member was removed from the cluster")
        elif isinstance(request, Submit):
            self._start_command(pending, request, timeout)
        else:
            self._start_query(pending, request, timeout)

    # ---- For subclasses

    def knows_epoch(self, connection: Connection) -> bool:
        """Whether the indexes that a client has seen are certainly those of the current epoch."""
        return True

    def note_command(self, call: Call) -> None:
        """Take account of a command that was not refused on arrival."""

    async def open_session(self, connection: Connection, call: Call, data: bytes, timeout: float) -> bytes:
        """Replicate the command that opens a session. Raises `Busy` if the client may not have another."""
        self.frontend.admission.enter(
            Ticket(call, data, timeout, reply := AwaitedReply(), connection, self.forwards)
        )
        return cast(bytes, await reply.outcome())

    def check_backup(self) -> None:
        """Raise `UsageError` unless clients are allowed to choose the path of a backup file."""

    def check_status(self, connection: Connection) -> None:
        """Raise `UsageError` unless a client may read the member's status."""
        connection.require_admin()

    async def read_backup(self, connection: Connection, piece: int, timeout: float) -> bytes:
        raise UsageError("this member does not send backups")

    async def answer_listener(self, request: ListenerRequest, timeout: float) -> bytes:
        # The arguments of other callers' commands may have more than any query reveals.
        raise UsageError("this member does not send its commands to clients")

    # ---- Commands

    def _start_command(self, pending: Pending, request: Submit, timeout: float) -> None:
        self.frontend.admission.check_size(request.call)
        call, connection = decode_command(request.call), pending.connection
        if self.forwards:  # Otherwise, the member that has the caller counts it.
            pending.method, pending.began = call.name, self._meter_clock()
        if call.name == OPEN:
            return pending.finish_with(partial(self._open_session, connection, call, request, timeout))
        ticket = Ticket(
            call, request.call, timeout, pending, connection, self.forwards, connection.has_same_code
        )
        ticket.is_retry = request.is_retry
        if not self.forwards:
            ticket.forwarder = connection.transport.get_extra_info("member")
        if request.patience > timeout:  # A second attempt would lose its place in line.
            ticket.timeout, ticket.attempt = min(request.patience, _TIMEOUT_MAX), timeout
        is_behind = self._machine.applied_index < request.after
        catch_up = partial(self._catch_up, connection, request.after, timeout) if is_behind else None
        self.frontend.admission.enter(ticket, catch_up)
        self.note_command(call)

    async def _open_session(
        self, connection: Connection, call: Call, request: Submit, timeout: float
    ) -> bytes:
        await self._catch_up(connection, request.after, timeout)
        return await self.open_session(connection, call, request.call, timeout)

    async def _catch_up(self, connection: Connection, after: int, timeout: float) -> None:
        """Wait until this member has applied an index. Raises `UsageError` if the cluster has lost it."""
        reads = self._reads
        if (reads.index if self.forwards else self._machine.applied_index) < after:
            await (reads.routed_barrier(timeout) if self.forwards else reads.barrier(timeout))
            self._check_includes(connection, after)

    def _check_includes(self, connection: Connection, after: int) -> None:
        if self.knows_epoch(connection):
            self._reads.check_includes(after)

    # ---- Queries

    def _start_query(self, pending: Pending, request: Query, timeout: float) -> None:
        connection, readers, name = pending.connection, self._queries.readers, name_in(request.call)
        if self.forwards:
            pending.method, pending.began = name, self._meter_clock()
        if (router := self._router) is not None and not router.is_local:
            return pending.finish_with(partial(self._route_query, router, connection, request, timeout))
        if readers is not None and readers.is_heavy(name):
            return self._start_heavy(pending, readers, name, request, timeout)
        read = self._prepare_read(connection, request, timeout)
        # A query must not change the context variables of the runtime, which applies the commands.
        on_ready = partial(copy_context().run, partial(self._after_barrier, pending, read))
        if not self._reads.start_barrier(on_ready, timeout, read.max_staleness):
            self._continue_read(pending, read, self._read_after_barrier)

    def _prepare_read(self, connection: Connection, request: Query, timeout: float) -> _Read:
        query = self._reads.methods.prepare_query(request.call, FRAME_BYTES_MAX)
        if (readers := self._queries.readers) is not None and not query.prefix:
            query = readers.timed(query)
        if request.may_block:
            query = self._reads.off_the_loop(query)
        deadline, max_staleness = self._loop.time() + timeout, self._staleness_for(request)
        return _Read(connection, request, query, timeout, deadline, max_staleness, request.max_staleness != 0)

    def _staleness_for(self, request: Query) -> float:
        is_current = self._machine.applied_index >= request.after
        return request.max_staleness if request.max_staleness > 0 and is_current else 0.0

    def _start_heavy(
        self, pending: Pending, readers: Readers, name: str, request: Query, timeout: float
    ) -> None:
        """Let a reader run a query. If anything is unusual, start over in the member."""
        connection, deadline = pending.connection, self._loop.time() + timeout

        def on_ready(error: BaseException | None) -> None:
            if error is not None and not isinstance(error, Busy | Stopped):
                connection.fail(pending, self._reads.explained(error))
            elif error is not None or self._machine.applied_index < request.after:
                on_outcome(None)
            elif not pending.is_abandoned():
                left, with_age = self._time_until(deadline), request.max_staleness != 0
                pending.on_cancel = readers.start(
                    name, request.call, left, connection.writable, with_age, on_outcome
                )

        def on_outcome(outcome: Result | BaseException | None) -> None:
            if outcome is None:
                start_over = partial(self._read_in_member, connection, request, deadline)
                self.frontend.waits.context.copy().run(pending.finish_with, start_over)
            elif isinstance(outcome, Result):
                connection.respond(pending, outcome)
            else:
                connection.fail(pending, outcome)

        if not self._reads.start_barrier(on_ready, timeout, self._staleness_for(request)):
            on_outcome(None)

    async def _read_in_member(self, connection: Connection, request: Query, deadline: float) -> Result:
        left = self._time_until(deadline)
        if (router := self._router) is not None:
            return await self._route_query(router, connection, request, left)
        return await self._read_after_barrier(self._prepare_read(connection, request, left))

    async def _route_query(
        self, router: Routing, connection: Connection, request: Query, timeout: float
    ) -> Result:
        async def here(left: float) -> Result:
            return await self._read_after_barrier(self._prepare_read(connection, request, left))

        async def elsewhere(left: float) -> Result:
            await self._catch_up(connection, request.after, left)
            await connection.drain()
            value = await router.forward_query(request.call, request.max_staleness, left, request.may_block)
            return Result(value, router.index)

        return await router.read(here, elsewhere, timeout)

    def _continue_read(
        self, pending: Pending, read: _Read, rest: Callable[[_Read], Awaitable[Result]]
    ) -> None:
        """Finish a query in a task. With builds, it starts over there, so that it follows a switch."""
        if (router := self._router) is None:
            return pending.finish_with(partial(rest, read))
        left = self._time_until(read.deadline)
        pending.finish_with(partial(self._route_query, router, read.connection, read.request, left))

    def _time_until(self, deadline: float) -> float:
        """A client leaves a member that does not report the timeout of a slow query in time."""
        return max(round(deadline - self._loop.time(), 2), 0.001)

    def _after_barrier(self, pending: Pending, read: _Read, error: BaseException | None) -> None:
        if pending.is_abandoned():
            return
        has_switched = (router := self._router) is not None and not router.is_local
        if (has_switched or self._reads.is_interrupted) and (error is None or isinstance(error, Busy)):
            return self._continue_read(pending, read, self._read_after_barrier)
        if error is not None:
            return read.connection.fail(pending, self._reads.explained(error))
        result = None
        if read.connection.writable.is_set() and self._machine.applied_index >= read.request.after:
            try:
                result = self._queries.result_now(read.query, read.max_staleness, read.with_age)
            except (Exception, asyncio.CancelledError) as raised:  # None of a query's may reach the runtime.
                return read.connection.fail(pending, raised)
        if result is not None:
            return read.connection.respond(pending, result)
        readers, name = self._queries.readers, read.query.prefix + read.query.name
        if readers is None or not readers.is_heavy(name):
            return self._continue_read(pending, read, self._read)
        left = self._time_until(read.deadline)  # It has been interrupted just now.
        self._start_heavy(pending, readers, name, read.request, left)

    async def _read_after_barrier(self, read: _Read) -> Result:
        await self._reads.barrier(read.timeout, read.max_staleness)
        return await self._read(read)

    async def _read(self, read: _Read) -> Result:
        self._check_includes(read.connection, read.request.after)
        await read.connection.drain()  # Results must not pile up for a client that does not read.
        return await self._queries.result_of(
            read.query,
            self._time_until(read.deadline),
            read.max_staleness,
            read.connection.writable,
            read.with_age,
        )

    # ---- Other requests

    async def _perform(self, connection: Connection, request: _OtherRequest, timeout: float) -> bytes:
        frontend, forwards = self.frontend, self.forwards
        match request:
            case Wait(call, known, rationed, after):
                await self._catch_up(connection, after, timeout)
                wait = frontend.wait if forwards else frontend.waits.wait
                return await wait(call, known, rationed, timeout, connection.writable) or b""
            case NextChange(after):
                return await self._next_change(after, timeout)
            case Listen() | NextCommands():
                return await self.answer_listener(request, timeout)
            case WaitForLeader(after=after):
                if forwards:
                    await frontend.wait_for_leader(timeout)
                else:  # A member that stands by also sends this for its own periodic check.
                    await frontend.reads.barrier(timeout, is_query=False)
                self._check_includes(connection, after)
                return b""
            case GetSchema():
                return encode(schema_for_callers(frontend.machine))
            case EncodeCall(name, args, kwargs):
                bytes_max = frontend.runtime.limits.batch_bytes_max
                return encode(frontend.reads.methods.call_from_json(name, args, kwargs, bytes_max))
            case GetStatus():
                self.check_status(connection)
                return msgspec.json.encode(frontend.runtime.status())
            case GetEvents(since):
                self.check_status(connection)
                return msgspec.json.encode(frontend.runtime.turning_points(since))
            case GetIdleWorkers():
                return encode(frontend.waits.idle_workers())
        return await self._administer(connection, request, timeout)

    async def _next_change(self, after: int, timeout: float) -> bytes:
        wait = self._reads.next_change if self.forwards else self._reads.next_change_here
        with suppress(TimeoutError):
            if (change := await wait_for(wait(after), timeout)) is not None:
                return encode(change)
        return b""

    async def _administer(self, connection: Connection, request: AdminRequest, timeout: float) -> bytes:
        admin = connection.require_admin()
        match request:
            case ReadBackup(piece):
                await connection.drain()
                return await self.read_backup(connection, piece, timeout)
            case Upgrade():
                return (await admin.upgrade(timeout)).to_bytes(8)
            case WriteSnapshot(backup):
                if backup:
                    self.check_backup()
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
