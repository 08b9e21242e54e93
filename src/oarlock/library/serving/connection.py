"""`Connection`: reads a client's requests and writes the responses, with limits on what it can consume.

An ordinary command or query is answered from the runtime's callback. A request only gets a task once it has
to wait for something else, or has failed.
"""

import asyncio
import logging
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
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
from oarlock.library.access import Access
from oarlock.library.long_polls import too_many_waits
from oarlock.library.remote.failures import Failure
from oarlock.library.remote.messages import (
    LONG_POLLS,
    REQUEST_BYTES_MAX,
    Cancel,
    Request,
    Result,
    Submit,
    frame,
)
from oarlock.library.sequencing.database import sequencer_of
from oarlock.library.serving.frontend import Frontend
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.tracebacks import drop_tracebacks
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
_FAREWELL_SECONDS = 1.0
"""How long a rejected client may take to read the reason."""
RELAYED = "_oarlock_failure"
"""The attribute with the `Failure` from which an exception was rebuilt, if a client has to get just that."""

_requests: msgspec.msgpack.Decoder[Request | Cancel] = msgpack_decoder(Request | Cancel)  # type: ignore[arg-type]


class Acceptor(ABC):
    """Decides who may connect to a member, and executes the requests of its connections.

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

    @abstractmethod
    def execute(self, pending: Pending, request: Request) -> None:
        """Begin a request. An exception becomes its response."""

    def should_report(self, error: BaseException) -> bool:
        """Whether a client gets an error. If not, it retries once its connection has ended."""
        return True

    def before_responses(self) -> None:  # noqa: B027
        """Send the notices that have to arrive before the responses that are about to be written."""

    def broadcast(self, message: bytes) -> None:
        for connection in self.connections:
            connection.notify(message)


class Pending(msgspec.Struct, eq=False):
    """A request in flight, and the `Reply` to it.

    Attributes:
        command: The encoded call, if it is a command.
        waits: Whether it is a long poll.
        task: Is None for as long as callbacks suffice.
        method: The name under which the metrics count it, or "" if they do not, or have done so.
        began: When it arrived, on the clock of the metrics.
        on_cancel: Ends work that goes on without a task.
    """

    connection: Connection
    number: int
    size: int
    command: bytes | None
    waits: bool
    task: asyncio.Task[None] | None = None
    method: str = ""
    began: float = 0.0
    on_cancel: Callable[[], None] | None = None

    @property
    def is_command(self) -> bool:
        return self.command is not None

    def finish(self, result: Any, error: BaseException | None) -> None:
        if error is None:
            self.connection.respond(self, result)
        else:
            self.connection.fail(self, error)

    def finish_with(self, continuation: Callable[[], Awaitable[bytes | Result]]) -> None:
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
    """

    def __init__(self, acceptor: Acceptor) -> None:
        self.admin: Access | None = None
        self.host = ""
        self.optional = self.has_same_code = False
        self.transport: asyncio.Transport
        self._acceptor, self._reads = acceptor, acceptor.frontend.reads
        self._meter = acceptor.frontend.meter
        self._loop = asyncio.get_running_loop()
        self._frames = FrameReader(acceptor.greeting_bytes_max)
        self._accepted = self._closed = self._paused = self._resuming = False
        self._backlog: deque[Frame] = deque()
        """Requests that were read from the socket, and are queued until in-flight requests finish."""
        self._pending: dict[int, Pending] = {}
        self._output = b""
        self._counts = {False: 0, True: 0}
        self._bytes = {False: 0, True: 0}
        """The total size of the in-flight requests, keyed by whether they are long polls."""
        self._unsent: memoryview | None = None
        """The rest of a large response."""
        self._buffer_full = False
        self.writable = asyncio.Event()
        """Is set unless the transport's buffer is full or a large response is incomplete."""
        self.writable.set()

    def require_admin(self) -> Access:
        if self.admin is None:
            why = (
                "this client may not administer the cluster: connect with admin.toml, or with a token from "
                "the members' admin_token_file"
            )
            raise with_code(UsageError(why), "not_admin")
        return self.admin

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        keep_connection_from_children(transport)
        peer = transport.get_extra_info("peername")
        self.host = str(peer[0]) if isinstance(peer, tuple) else ""
        self._acceptor.opened(self)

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
                self._acceptor.accept(self, self._backlog.popleft().payload)
            except OarlockError as error:
                self.reject(error)
                return
            self._accepted = True
            self._frames.payload_bytes_max = self._acceptor.frame_bytes_max
        self._start_requests()

    def connection_lost(self, exc: Exception | None) -> None:
        self._end()

    def pause_writing(self) -> None:
        self._buffer_full = True
        self.writable.clear()

    def resume_writing(self) -> None:
        self._buffer_full = False
        self._loop.call_soon(self._write_piece)

    def notify(self, message: bytes) -> None:
        """Send an unsolicited message, unless the client has stopped reading."""
        if self.writable.is_set() and not self.transport.is_closing():
            self.transport.write(message)

    def reject(self, error: OarlockError) -> None:
        """Send the client the reason for its rejection, and close the connection."""
        self.notify(frame(0, Failure.of(error)))
        self._end()
        self.transport.close()
        self._loop.call_later(_FAREWELL_SECONDS, self.transport.abort)

    def stop(self) -> None:
        """Answer the commands in flight with `Stopped`, and begin to close the connection."""
        if self.writable.is_set():
            failure = Failure.of(Stopped("the replica is stopping", outcome_unknown=True))
            loss = replace(failure, attributes=failure.attributes | {"_losses": 1})
            sequencer, answers = sequencer_of(self._reads.runtime), deque[bytes]()
            interruption = None if sequencer is None else sequencer.interruptions.own
            for pending in self._pending.values():
                if pending.command is None or (pending.task is not None and pending.task.done()):
                    continue
                if interruption is not None and interruption.is_of_call(pending.command):
                    answers.appendleft(frame(pending.number, loss))  # A client leaves at the first answer.
                else:
                    answers.append(frame(pending.number, failure))
            self._output += b"".join(answers)
            self._flush()
        self._end()
        self.transport.close()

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
            self._acceptor.closed(self)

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
        command = request.call if type(request) is Submit else None
        self._pending[number] = pending = Pending(self, number, len(data), command, waits)
        self._counts[waits] += 1
        self._bytes[waits] += len(data)
        if isinstance(request, OarlockError):
            return self.fail(pending, request)
        try:
            self._acceptor.execute(pending, request)
        except Exception as error:
            self.fail(pending, error)

    def _cancel(self, pending: Pending) -> None:
        if pending.task is None:
            self._release(pending)
            if pending.on_cancel is not None:
                pending.on_cancel()
        elif pending.is_command:  # A task that has not begun would leave a forwarded command on its way.
            self._loop.call_soon(pending.task.cancel)
        else:
            pending.task.cancel()

    def _release(self, pending: Pending, task: object = None) -> None:
        """Stop counting a request against the limits. An outcome that arrives later is dropped."""
        del self._pending[pending.number]
        if pending.method:
            self._count(pending, asyncio.CancelledError())
        pending.task = None
        self._counts[pending.waits] -= 1
        self._bytes[pending.waits] -= pending.size
        if self._paused:
            self._resume_soon()

    def _count(self, pending: Pending, error: BaseException) -> None:
        self._meter.record(pending.method, pending.began, error)
        pending.method = ""

    def _resume_soon(self) -> None:
        """Continue with the backlog in the next iteration, outside the callbacks of the runtime."""
        if not self._resuming:
            self._resuming = True
            self._loop.call_soon(self._resume)

    def _resume(self) -> None:
        self._resuming = False
        self._start_requests()

    # ---- Responses

    def respond(self, pending: Pending, outcome: bytes | Result) -> None:
        """Answer a request that has no task, unless it was cancelled."""
        if self._pending.get(pending.number) is not pending:
            return
        if not self.writable.is_set():
            return self.continue_in_task(pending, partial(_returning, outcome))
        try:
            self._send_result(pending, outcome)
        except (OarlockError, MemoryError) as error:
            return self.fail(pending, error)
        self._release(pending)

    def fail(self, pending: Pending, error: BaseException) -> None:
        """Send an error for a request that has no task, unless it was cancelled."""
        if self._pending.get(pending.number) is not pending:
            return
        if type(error) is Busy and self.writable.is_set():  # Under overload, most requests end here.
            self._send_failure_now(pending, self._failure_of(error), error)
            return self._release(pending)
        self._spawn(pending, self._send_failure(pending, self._failure_of(error), error))

    def continue_in_task(self, pending: Pending, work: Callable[[], Awaitable[bytes | Result]]) -> None:
        """Send the outcome of a coroutine for a request that has no task, unless it was cancelled."""
        if self._pending.get(pending.number) is pending:
            self._spawn(pending, self._respond_after(pending, work))

    def _spawn(self, pending: Pending, work: Coroutine[Any, Any, None]) -> None:
        pending.task = self._loop.create_task(work)
        pending.task.add_done_callback(partial(self._release, pending))

    async def _respond_after(self, pending: Pending, work: Callable[[], Awaitable[bytes | Result]]) -> None:
        try:
            outcome = await work()
            await self.drain()
            self._send_result(pending, outcome)
        except Exception as error:  # including those of a query
            # No variable may outlive this block with the error, whose traceback refers to this frame.
            await self._send_failure(pending, self._failure_of(error), error)

    def _failure_of(self, error: BaseException) -> Failure:
        return failure_of(error, self._reads.machine)

    def _send_result(self, pending: Pending, outcome: bytes | Result) -> None:
        result = outcome if isinstance(outcome, Result) else Result(outcome, self._reads.index)
        self._send(pending, _frame_of(pending, result))
        self._meter.record(pending.method, pending.began)
        pending.method = ""

    async def _send_failure(self, pending: Pending, failure: Failure, error: BaseException) -> None:
        await self.drain()
        self._send_failure_now(pending, failure, error)

    def _send_failure_now(self, pending: Pending, failure: Failure, error: BaseException) -> None:
        self._count(pending, error)
        if self._acceptor.should_report(error):
            failure = replace(failure, index=self._reads.index)
            self._send(pending, frame(pending.number, failure))

    def _send(self, pending: Pending, response: bytes) -> None:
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
        if not output or self.transport.is_closing():
            return
        self._acceptor.before_responses()
        if len(output) > _PIECE_BYTES:
            self._unsent = memoryview(output)
            self.writable.clear()
            self._write_piece()
        else:
            self.transport.write(output)

    def _write_piece(self) -> None:
        """Continue a large response, or let others write once it is complete."""
        if self._buffer_full or self.transport.is_closing():
            return
        if self._unsent is None:
            return self.writable.set()
        piece, self._unsent = self._unsent[:_PIECE_BYTES], self._unsent[_PIECE_BYTES:] or None
        self.transport.write(piece)
        self._loop.call_soon(self._write_piece)

    async def drain(self) -> None:
        while not self.writable.is_set():
            await self.writable.wait()


def failure_of(error: BaseException, machine: MachineAdapter) -> Failure:
    """Describe an exception for a client, and drop its tracebacks."""
    failure: Failure | None = vars(error).get(RELAYED)
    if failure is None:
        failure = Failure.of(error)
        if type(error) is not Busy:  # Under overload, a refusal has to be cheap.
            failure = failure.with_notes(error, machine.causes.frames_note(error))
    drop_tracebacks(error)  # They hold the request and its result, while the client may not be reading.
    return failure


async def _returning(outcome: bytes | Result) -> bytes | Result:
    return outcome


def _frame_of(pending: Pending, result: Result) -> bytes:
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
