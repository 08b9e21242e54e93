"""`Service`: the member's end of the client protocol, with limits on what one connection can consume."""

from __future__ import annotations

import asyncio
import logging
import os
from abc import ABC, abstractmethod
from collections import deque
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import cast

import msgspec
from msgspec.structs import replace

from oarlock.errors import DECODE_ERRORS, OarlockError, ResultTooLarge, UsageError, WireError
from oarlock.host import keep_connection_from_children
from oarlock.host.garbage import note_processed
from oarlock.host.timeouts import wait_for
from oarlock.library.access import Access
from oarlock.library.long_polls import too_many_waits
from oarlock.library.member.frontend import Frontend
from oarlock.library.remote.failures import Failure
from oarlock.library.remote.messages import (
    REQUEST_BYTES_MAX,
    AdminRequest,
    Cancel,
    ChangeMembership,
    EncodeCall,
    GetSchema,
    GetStatus,
    NextChange,
    Query,
    ReadBackup,
    Request,
    Result,
    Submit,
    TransferLeadership,
    Upgrade,
    Wait,
    WaitForLeader,
    WriteSnapshot,
    decode_request,
    encode,
    frame,
)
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

_NoQuery = Submit | WaitForLeader | NextChange | Wait | EncodeCall | GetStatus | GetSchema | AdminRequest


class Service(ABC):
    """Serves the clients of one member. Subclasses decide who may connect.

    Attributes:
        connections: The connections whose handshake was accepted.
        greeting_bytes_max, frame_bytes_max: The limits on a client's first frame, and on later ones.
    """

    greeting_bytes_max: int
    frame_bytes_max: int

    def __init__(self, frontend: Frontend) -> None:
        self.frontend = frontend
        self.connections: dict[Connection, None] = {}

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

    def should_respond(self, error: Exception | None) -> bool:
        """Called before each response. Return False to drop the response, so that the client retries."""
        return True

    async def submit(self, connection: Connection, call: Call, data: bytes, timeout: float) -> bytes:
        return await self.frontend.send(call, data, timeout)

    def check_backup(self) -> None:  # noqa: B027
        """Raise `UsageError` unless clients are allowed to choose the path of a backup file."""

    def check_status(self, connection: Connection) -> None:
        """Raise `UsageError` unless a client may read the member's status."""
        connection.require_admin()

    async def read_backup(self, connection: Connection, piece: int, timeout: float) -> bytes:
        raise UsageError("this member does not send backups")

    def broadcast(self, message: bytes) -> None:
        for connection in self.connections:
            connection.notify(message)


class Connection(asyncio.Protocol):
    """One client's connection.

    Attributes:
        admin: The interface for admin requests, if the client has admin rights.
        host: The client's IP address, or "".
    """

    def __init__(self, service: Service) -> None:
        self.admin: Access | None = None
        self.host = ""
        self.transport: asyncio.Transport
        self._service = service
        self._loop = asyncio.get_running_loop()
        self._frames = FrameReader(service.greeting_bytes_max)
        self._accepted = self._closed = self._paused = False
        self._backlog: deque[Frame] = deque()
        """Requests that were read from the socket, and are queued until in-flight requests finish."""
        self._tasks: dict[int, asyncio.Task[None]] = {}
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
        self.notify(frame(0, Failure.of(error)))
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
            for task in self._tasks.values():
                task.cancel()
            self._service.closed(self)

    # ---- Requests

    def _start_requests(self) -> None:
        backlog, counts = self._backlog, self._counts
        while backlog and counts[False] < REQUESTS_MAX and self._bytes[False] < REQUEST_BYTES_MAX:
            each = backlog.popleft()
            self._start(each.group, each.payload)
        if bool(backlog) != self._paused and not self._closed:
            self._paused = not self._paused
            (self.transport.pause_reading if self._paused else self.transport.resume_reading)()

    def _start(self, number: int, data: bytes) -> None:
        request: Request | Cancel | OarlockError
        try:
            request = decode_request(data)
        except (TypeError, *DECODE_ERRORS) as error:
            request = UsageError(f"the member does not understand the request, and may be older: {error}")
        if isinstance(request, Cancel):
            if number in self._tasks:
                self._tasks[number].cancel()
            return
        if not number or number in self._tasks:
            self.abort()
            return
        waits = isinstance(request, (Wait, NextChange))
        if waits and (self._counts[True] >= WAITS_MAX or self._bytes[True] >= REQUEST_BYTES_MAX):
            used = f"{self._counts[True]:,} waits in progress, with {self._bytes[True]:,} bytes"
            request, waits = too_many_waits(f"this client already has {used}"), False
        self._tasks[number] = task = self._loop.create_task(self._respond(number, request))
        self._counts[waits] += 1
        self._bytes[waits] += len(data)
        task.add_done_callback(partial(self._finished, number, waits, len(data)))

    def _finished(self, number: int, waits: bool, size: int, task: asyncio.Task[None]) -> None:
        del self._tasks[number]
        self._counts[waits] -= 1
        self._bytes[waits] -= size
        if self._backlog:
            self._start_requests()

    async def _respond(self, number: int, request: Request | OarlockError) -> None:
        if isinstance(request, OarlockError):
            return await self._fail(number, request)
        try:
            timeout = min(request.timeout, _TIMEOUT_MAX) if request.timeout > 0 else 0.001  # also for NaN
            if isinstance(request, Query):
                result = await self._query(request, timeout)
            else:
                value = await self._perform(request, timeout)
                result = Result(value, self._service.frontend.machine.applied_index)
            if not self._writable.is_set():
                await self._drain()
            response = _frame_of(number, request, result)
        except Exception as error:  # including those of a query
            # No variable may outlive this block with the error, whose traceback refers to this frame.
            return await self._fail(number, error)
        if self._service.should_respond(None):
            self._send(response)

    async def _fail(self, number: int, error: Exception) -> None:
        failure = Failure.of(error)
        drop_tracebacks(error)  # They hold the request and its result, while the client may not be reading.
        await self._drain()
        if self._service.should_respond(error):
            self._send(frame(number, replace(failure, index=self._service.frontend.machine.applied_index)))

    def _send(self, response: bytes) -> None:
        self._output += response
        if self._counts[False] <= 1 or len(self._output) >= _OUTPUT_BYTES:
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

    async def _query(self, request: Query, timeout: float) -> Result:
        frontend, max_staleness = self._service.frontend, request.max_staleness
        query = frontend.reads.methods.prepare_query(request.call, FRAME_BYTES_MAX)
        if not max_staleness > 0 or frontend.machine.applied_index < request.after:
            max_staleness = 0.0
        await frontend.reads.barrier(timeout, max_staleness)
        if not self._writable.is_set():
            await self._drain()  # first, so that results do not pile up for a client that does not read
        with_age = request.max_staleness != 0
        return await frontend.waits.queries.result_of(query, timeout, max_staleness, self._writable, with_age)

    async def _perform(self, request: _NoQuery, timeout: float) -> bytes:
        frontend = self._service.frontend
        match request:
            case Submit(call):
                return await self._service.submit(self, decode_command(call), call, timeout)
            case Wait(call, known, rationed, after):
                return await frontend.waits.wait(call, known, rationed, timeout, after, self._writable) or b""
            case NextChange(after):
                with suppress(TimeoutError):
                    return encode(await wait_for(frontend.reads.next_change(after), timeout))
                return b""
            case WaitForLeader():
                await frontend.wait_for_leader(timeout)
                return b""
            case GetSchema():
                return encode(frontend.machine.schema)
            case EncodeCall(name, args, kwargs):
                return encode(frontend.reads.methods.call_from_json(name, args, kwargs))
            case GetStatus():
                self._service.check_status(self)
                return msgspec.json.encode(frontend.runtime.status())
        return await self._administer(request, timeout)

    def require_admin(self) -> Access:
        if self.admin is None:
            raise UsageError(
                "this client may not administer the cluster: connect with admin.toml, or with a token from "
                "the members' admin_token_file"
            )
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


def _frame_of(number: int, request: Request, result: Result) -> bytes:
    """Encode a response. Raises `ResultTooLarge` for a command, and `UsageError` for other requests."""
    try:
        if len(result.value) <= FRAME_BYTES_MAX or not isinstance(request, Submit):
            return frame(number, result)
    except UsageError:  # The rest of the message does not fit.
        if not isinstance(request, Submit):
            raise
    raise ResultTooLarge(
        f"the command was applied, but its result of {len(result.value):,} bytes is too large: the limit is "
        f"{FRAME_BYTES_MAX:,}, so let it return less, and read large data in parts with queries"
    )
