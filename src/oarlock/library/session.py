"""A client session: each command is executed exactly once, even if it has to be sent repeatedly.

If the outcome of a plain `submit` is unknown, a retry may execute the command twice. In a session, the
cluster caches each result until the client has received it, and responds to a retry with the cached result
(section 6.3 of the Raft dissertation). A session therefore retries automatically when a leader fails or a
message is lost. Another member can resume a session, given its ID and next serial number.

A session that is idle for longer than its timeout expires. A retry in an expired session fails, because the
cluster no longer knows whether the command was executed.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Concatenate, Protocol, overload

import msgspec

from oarlock.errors import (
    Busy,
    RequestError,
    RequestTimeout,
    SessionExpired,
    Stopped,
    UsageError,
)
from oarlock.host.concurrency.loop_affinity import LoopAffinity
from oarlock.host.concurrency.relay import relay
from oarlock.host.concurrency.slots import Slots
from oarlock.library import tracing
from oarlock.library.access import Decode
from oarlock.library.exactly_once import Attempts
from oarlock.machine import Machine, StateMachine
from oarlock.machine.built_in.extensions import LOCKS
from oarlock.machine.built_in.sessions import OUTSTANDING_MAX, encode_close, encode_keep_alive
from oarlock.machine.byte_commands import encode_bytes
from oarlock.machine.parts import locate, name_of_part
from oarlock.machine.values.calls import decode_call, encode_decoded, spec_of_command

_RESUME = "resume the session with `resume_session` of a Replica that runs here"
_RENEW, _RESERVED = f"{LOCKS}renew", 8
"""Some of the commands in flight are reserved for the renewals of locks, which must not wait for others."""
_NO_TIMEOUT = contextlib.nullcontext()
_PAUSE_SHARE, _PAUSE_SECONDS_MAX = 0.02, 0.1
"""For this share of its timeout, a refusal also holds for similar calls, unless no call is pending."""


class LoopClock:
    """The `Clock` of an event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.time = loop.time

    def sleep(self, seconds: float) -> Awaitable[None]:
        return asyncio.sleep(seconds)


class TakesBytes(Protocol):
    """The `self` type of the overload of `submit` that takes bytes. It excludes `StateMachine`."""

    @property
    def machine(self) -> Machine: ...


class Session[M: StateMachine | Machine]:
    """A client session: each command is executed exactly once, even if it has to be sent repeatedly.

    `Replica.session` opens one, and `Replica.resume_session` resumes it. Use the session with ``async with``,
    or call `close`. A background task keeps the session alive while its replica and its loop run. Commands
    may be submitted concurrently. The session of a remote client or a shared member serves all threads and
    event loops of the process that opened it.

    Attributes:
        id: The session's ID, for `Replica.resume_session`.
        next_serial: The serial number of the next command, for `Replica.resume_session`.
    """

    def __init__(
        self,
        machine: M,
        send: Callable[[bytes, float, float], Awaitable[bytes]],
        id_: int,
        next_serial: int,
        *,
        timeout: float,
        patience: float,
        alive: dict[Session[M], None],
        loop: asyncio.AbstractEventLoop | None = None,
        member_name: Callable[[], str] = str,
        command_bytes_max: int = 0,
    ) -> None:
        """Called by `Replica`.

        Args:
            send, command_bytes_max: See `Access`.
            patience: The timeout in seconds for a command, including all retries.
            alive: The replica's open sessions, from which this session removes itself when it ends.
            loop: The loop that owns the session, and to which other loops relay their calls. None: only
                the running loop may use the session.
            member_name: See `Access.member_name`.
        """
        self._own_loop = LoopAffinity("this session", "session.submit(…)", _RESUME)
        self._loop = loop or asyncio.get_running_loop()
        self._check_caller = self._own_loop.check if loop is None else self._own_loop.check_process
        self._caller = asyncio.get_running_loop()
        """The loop that has last used the session, with which the keepalives end."""
        self.id = id_
        self.next_serial = next_serial
        self.machine = machine
        self._send, self._member_name = send, member_name
        self._command_bytes_max = command_bytes_max
        self._alive = alive
        alive[self] = None
        self._request_timeout = patience
        self._outstanding: dict[int, None] = {}
        """The serial numbers of the commands in flight, oldest first."""
        self._capacity = Slots(OUTSTANDING_MAX - 1 - _RESERVED)
        self._reserve = Slots(_RESERVED)
        self._refusal: tuple[str, float, str] | None = None
        """The name and the timeout of the latest command that an overloaded member refused, and why."""
        self._refused_until = 0.0
        self._used = True
        """Whether a command was sent since `_keep_alive` last checked."""
        self._ended: str | None = None
        """Why the session has ended."""
        self._clock = LoopClock(self._loop)
        self._keeping_alive: asyncio.Task[None]
        if self._loop is asyncio.get_running_loop():
            self._start(timeout)
        else:
            self._loop.call_soon_threadsafe(self._start, timeout)

    def _start(self, timeout: float) -> None:
        self._keeping_alive = self._loop.create_task(self._keep_alive(timeout / 3))

    @overload
    async def submit[**P, R](
        self, command: Callable[Concatenate[M, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...
    @overload
    async def submit[**P, R](self, command: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...

    @overload
    async def submit(self: TakesBytes, command: bytes, /) -> Any: ...
    async def submit(self, command: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Run a command exactly once: ``await session.submit(Counter.add, 5)``.

        The command is retried until there is a response, or until the replica's `request_timeout` has passed.

        Raises:
            CommandFailed: The method raised an exception.
            RequestTimeout: There was no response in time. `outcome_unknown` says whether the command may
                still be applied.
            SessionExpired: The session has expired. An earlier attempt that got no response may have executed
                the command.
            Stopped: This member has stopped. `outcome_unknown` says whether the command may still be applied.
                Another member can resume the session.
            UsageError: This is not a command of the state machine, or an argument or the result does not
                match its annotation.
        """
        return await self._submit(self.machine, "", command, args, kwargs)

    def part[Part: StateMachine](self, part: Part) -> SessionPart[Part]:
        """Address a nested state machine: see `Replica.part`."""
        return SessionPart(self, part, f"{name_of_part(self.machine, part)}.")

    async def _submit(
        self,
        machine: StateMachine | Machine,
        prefix: str,
        command: Callable[..., Any] | bytes,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
    ) -> Any:
        if not tracing.is_on():
            return await self._encode_and_run(machine, prefix, command, args, kwargs)
        with tracing.call_span("command", machine, prefix, command, self._member_name):
            return await self._encode_and_run(machine, prefix, command, args, kwargs)

    async def _encode_and_run(
        self,
        machine: StateMachine | Machine,
        prefix: str,
        command: Callable[..., Any] | bytes,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
    ) -> Any:
        self._check_caller()
        self._caller = asyncio.get_running_loop()
        # Encode first, so that invalid arguments do not consume a serial number.
        if isinstance(command, bytes):
            call = encode_bytes(machine, command, args, kwargs)
            decode: Decode = msgspec.msgpack.decode
        else:
            machine, prefix, command = locate(machine, prefix, command)
            spec_of_command(command, machine)
            method = getattr(type(machine), command.__name__)  # the method that will run may be an override
            spec = spec_of_command(method, machine)
            call, decode = spec.encode(prefix, args, kwargs, self._command_bytes_max), spec.results.decode
        deadline = self._loop.time() + self._request_timeout
        return decode(await relay(self._loop, partial(self._run, call, self._request_timeout, deadline)))

    async def _run(self, call: bytes, request_timeout: float, deadline: float) -> bytes:
        """Run an encoded command exactly once, and return the encoded result.

        Args:
            request_timeout: The timeout in seconds, including all retries.
            deadline: When the timeout expires, on the event loop's clock.

        Raises:
            Refused: The command was not executed. The command can be retried with a new serial number.
        """
        decoded, refusal = decode_call(call), self._refusal
        if refusal is not None and self._outstanding and self._loop.time() < self._refused_until:
            await self._check_not_refused(decoded.name, request_timeout)
        capacity = self._reserve if decoded.name == _RENEW and self._capacity.locked() else self._capacity
        try:
            async with asyncio.timeout_at(deadline) if capacity.locked() else _NO_TIMEOUT:
                await capacity.acquire()
        except TimeoutError:
            raise RequestTimeout(request_timeout, outcome_unknown=False) from None
        serial = self.next_serial
        self.next_serial += 1
        self._outstanding[serial] = None

        def send(seconds: float, patience: float) -> Awaitable[bytes]:
            if self._ended is not None:
                raise SessionExpired(self._ended)
            self._used, lowest = True, next(iter(self._outstanding))
            numbered = msgspec.structs.replace(decoded, session=self.id, serial=serial, lowest=lowest)
            return self._send(encode_decoded(numbered), seconds, patience)

        try:
            if self._refusal is not refusal:
                await self._check_not_refused(decoded.name, request_timeout)
            return await Attempts(request_timeout, deadline).run(send, self._clock)
        except SessionExpired as error:
            self._ended = str(error)
            raise
        except Busy as error:
            if error._is_final:
                self._refusal = decoded.name, request_timeout, str(error)
                pause = min(_PAUSE_SHARE * request_timeout, _PAUSE_SECONDS_MAX)
                self._refused_until = self._loop.time() + pause
            raise
        finally:
            del self._outstanding[serial]
            capacity.release()

    async def _check_not_refused(self, name: str, timeout: float) -> None:
        """Raise `Busy` for a call that has waited behind a similar, refused one, or follows it at once.

        There may be thousands. Their refusals by the member would delay the renewals of locks.
        """
        if (refusal := self._refusal) is not None and refusal[:2] == (name, timeout):
            await asyncio.sleep(0)  # A caller that retries at once must not keep the event loop.
            raise Busy(refusal[2])

    async def close(self) -> None:
        """Close the session. Idempotent. If there is no leader, the session is left to expire."""
        await self.leave()
        if self._ended is None:
            self._ended = f"session {self.id} was closed"
            with contextlib.suppress(RequestError):
                await self._send(encode_close(self.id), self._request_timeout, 0.0)

    async def leave(self) -> None:
        """Stop using the session but leave it open, so that another member can resume it. Idempotent."""
        self._check_caller()
        await relay(self._loop, self._leave)

    async def _leave(self) -> None:
        self._alive.pop(self, None)
        self._keeping_alive.cancel()
        await asyncio.wait([self._keeping_alive])

    async def __aenter__(self) -> Session[M]:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _keep_alive(self, interval: float) -> None:
        """Send a keepalive whenever the session has been idle for `interval` seconds."""
        abandoned = 0
        while self._ended is None:
            await asyncio.sleep(interval)
            abandoned = abandoned + 1 if self._caller.is_closed() and not self._used else 0
            if abandoned > 3:  # the timeout has passed
                self._alive.pop(self, None)
                return
            if self._used or abandoned:
                self._used = False
                continue
            try:
                await self._send(encode_keep_alive(self.id), interval, 0.0)
            except SessionExpired as error:
                self._ended = str(error)
            except Stopped:
                return
            except RequestError, UsageError:
                continue  # without a leader, the cluster clock stops, so the session does not expire


class SessionPart[M: StateMachine | Machine]:
    """Submits a session's commands to one nested state machine. `Session.part` returns it."""

    def __init__(self, session: Session[Any], machine: M, prefix: str) -> None:
        self._session = session
        self.machine = machine
        self._prefix = prefix

    @overload
    async def submit[**P, R](
        self, command: Callable[Concatenate[M, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...
    @overload
    async def submit[**P, R](self, command: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...

    @overload
    async def submit(self: TakesBytes, command: bytes, /) -> Any: ...
    async def submit(self, command: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Run a command of the nested state machine exactly once: see `Session.submit`."""
        return await self._session._submit(self.machine, self._prefix, command, args, kwargs)


def check_session_numbers(id_: int, next_serial: int) -> None:
    """Raise `UsageError` unless the session ID and the serial number are valid."""
    if id_ < 1 or next_serial < 1:
        raise UsageError(f"a session's ID and serial number must be at least 1, not {id_} and {next_serial}")
