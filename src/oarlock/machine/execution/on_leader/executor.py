"""`Executor`: runs calls on the leader, and turns them into log entries. It leaves the state as it was.

A command on a database need not be deterministic, because only the leader runs it, and the log gets the
statements that it has written. So it has to run before its entry exists, although that entry may never be
committed: the leader can be deposed at any moment.

The calls therefore run in a *draft*, a transaction that nobody else sees, and that is always rolled back. The
calls that share a draft are a *batch*, and each sees the effects of those before it. The leader's own state
only changes later, when it applies the committed entries like any other member. The sessions are drafted in
the same way, in a disposable copy.

The statements of an entry are applied without any condition, because later entries were computed from their
effect. So all that could keep a call from running has to be decided here: whether it is a retry, whether its
session has expired, and whether its build is still in force. Such a call is logged *bare*, as it came, and
gets its answer when it is applied. So are Oarlock's own commands, which every member runs. Those that change
how later calls run, such as a switch of the version, are each a batch of their own.

All of this holds only if the draft begins on the state after the leader's whole log, and if no entry is
applied while it lasts. The caller of `execute` sees to both.
"""

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import zip_longest
from typing import TYPE_CHECKING, Any, Protocol

import msgspec

from oarlock.errors import DECODE_ERRORS, IncompatibleCode, RequestError, UsageError, WrongVersion
from oarlock.machine.backends.base import Draft, StatementLog
from oarlock.machine.backends.entries import (
    Effects,
    Executed,
    Failed,
    Fault,
    NotPortable,
    Subject,
    encode_executed,
    encode_fragments,
)
from oarlock.machine.built_in.extensions import BEGIN_EPOCH, ENABLE, LOCKS
from oarlock.machine.built_in.sessions import (
    CLOSE,
    FAILED,
    KEEP_ALIVE,
    VALUE,
    Outcome,
    Sessions,
    encode_keep_alive,
    is_upkeep,
)
from oarlock.machine.built_in.tenure import BEGIN_TENURE, runs_application
from oarlock.machine.clock import CommandClock
from oarlock.machine.context import isolated
from oarlock.machine.execution.causes import text_of
from oarlock.machine.execution.on_leader.forwarded import without_forwarder
from oarlock.machine.execution.on_leader.operator_sql import OPERATOR_SQL, run_sql
from oarlock.machine.execution.on_leader.signatures import Signatures
from oarlock.machine.levels import Since
from oarlock.machine.ports import BATCH_SECONDS
from oarlock.machine.values.calls import Call, MethodSignature, decode_call
from oarlock.machine.versions import BUILT_IN, SWITCH, current_version

if TYPE_CHECKING:
    from oarlock.machine.adapter import MachineAdapter


_BATCH_BYTES = 1 << 20
"""A batch takes no further call from this size, or after `BATCH_SECONDS`."""
LONG_SECONDS = 0.1
"""The statements of a command that has taken so long are applied in a worker thread."""
_RETRY_SECONDS = 2.0
"""For this long, a failed upgrade is not run again on the same state. Requests pile up while it runs."""
_RENEWALS = tuple(map(msgspec.msgpack.encode, (KEEP_ALIVE, f"{LOCKS}renew")))
_PASS_A_STALL = (*_RENEWALS, msgspec.msgpack.encode(BEGIN_TENURE))
_CHANGE_THE_RULES = frozenset({ENABLE, BEGIN_EPOCH, BEGIN_TENURE, SWITCH})
"""These commands decide how later calls run, so each is a batch of its own."""
_BETWEEN_COMMANDS = "a step between commands"
_UNDECODABLE = Call("oarlock/")
_FAILURE = Outcome(FAILED, b"")


class Batch(msgspec.Struct):
    """What to log for the first few of the calls that wait."""

    commands: list[bytes]
    """One command for each call."""
    fragments: Iterable[bytes] = ()
    """These have to be logged first."""


class SenderGuard(Protocol):
    """Compares the leader's class with that of the member which has a call's caller. Thread-safe."""

    def check_sender(self, member: int, call: Call) -> None:
        """Raise `WrongVersion` if the leader would misread the arguments."""

    def readable(self, member: int, forwarder: int, name: str, result: bytes) -> bytes:
        """Return a result as the member and its forwarder, if any, can read it. Raises `WrongVersion`."""


class Sender(msgspec.Struct, frozen=True, gc=False):
    """The member that has the caller of a command."""

    member: int
    guard: SenderGuard


class RunningCommand(msgspec.Struct):
    """The command that is running, and its place in the batch."""

    batch: Batch
    place: int
    call: Call
    data: bytes
    time: int


class _UnusableResult(Exception):
    """Undoes a command whose result its caller could not get. Its argument is the outcome to log."""


def _no_time() -> float:
    return 0.0


class Executor:
    """Runs the calls of one state machine. While it does, in any thread, no entry may be applied.

    Attributes:
        should_stop: Is set from another thread once the running batch is no longer wanted.
        should_stop_rehearsal: The same for `rehearse`.
        running: What the batch is doing, such as the name of a command.
        current: The command that is running, if any.
        is_upgrading: Whether the latest batch is a switch to another version.
        logged_seconds: How long the leaders have taken for the commands that this member has applied.
    """

    def __init__(self, adapter: MachineAdapter, log: StatementLog) -> None:
        self._adapter, self._log = adapter, log
        self.signatures = Signatures(adapter.commands)
        self._clock: Callable[[], float] = _no_time
        self.should_stop = self.should_stop_rehearsal = self.is_upgrading = False
        self.current: RunningCommand | None = None
        self.running, self._failure = _BETWEEN_COMMANDS, ""
        self._failed_on, self._retry_at = 0, -math.inf
        self.logged_seconds = 0.0

    @property
    def failed_upgrade(self) -> str:
        """Why a pending upgrade has failed on this member, or ""."""
        return self._failure if self._adapter.version < self._adapter.code_version else ""

    @property
    def is_active(self) -> bool:
        """Whether the cluster logs statements, as of the applied index."""
        return self._adapter.logs_statements

    @property
    def is_bootstrapping(self) -> bool:
        """Whether a new cluster has yet to log its feature level, which decides who runs its upgrades."""
        return self._adapter.execution.awaits_schema

    def needs_state(self, command: bytes) -> bool:
        """Whether a command has to go through `execute`."""
        name = _call_in(command).name
        return runs_application(name) if self.is_active else name == ENABLE

    def needs_code(self, command: bytes) -> bool:
        """Whether a command would run the application's code here."""
        return self._is_runnable(_call_in(command))

    def _is_runnable(self, call: Call) -> bool:
        is_valid = runs_application(call.name) and not self._adapter.extensions.tenure.voids(call.tenure)
        return is_valid and self.is_active

    def execute(
        self,
        commands: Sequence[bytes],
        time: int,
        senders: Sequence[Sender] = (),
        clock: Callable[[], float] = _no_time,
        on_failed_upgrade: Callable[[IncompatibleCode], None] | None = None,
    ) -> Batch:
        """Run the first command, and as many more as suit one batch. Raises `DiskFailure`.

        A command that is not run, such as a retry or one of a lock, is logged as it is.

        Args:
            senders: One for each command, if there is a cluster.
            clock: Returns seconds, to measure commands. Without one, they take no time.
            on_failed_upgrade: Gets an error whose cause is the application's exception.
        """
        self._clock = clock
        adapter, first, self.running = self._adapter, _call_in(commands[0]), _BETWEEN_COMMANDS
        time = max(time, adapter.sessions.now)
        adapter.causes.forget()
        self.is_upgrading = first.name == SWITCH and self._is_runnable(first)
        if self.is_upgrading:
            switch = partial(self._switch, number_in(first), on_failed_upgrade)
            return self._alone(Subject.UPGRADES, commands[0], time, switch)
        if first.name == ENABLE and self.is_bootstrapping and number_in(first) >= Since.STATEMENTS:
            self.running = "the creation of the schema"
            return self._alone(Subject.SCHEMA, commands[0], time, self._log.record_schema)
        if first.name in _CHANGE_THE_RULES:
            return Batch([commands[0]])
        with self._log.draft(lambda: self.should_stop) as draft:
            return self._as_command(time, self._run_batch, draft, zip_longest(commands, senders), time)

    def _alone(self, subject: Subject, data: bytes, time: int, run: Callable[[], Effects | Failed]) -> Batch:
        began, batch = self._clock(), Batch([])
        _add(batch, subject, data, time, self._as_command(time, run), self._clock() - began)
        return batch

    def _as_command[T](self, time: int, function: Callable[..., T], *arguments: Any) -> T:
        def call() -> T:
            current_version.set(self._adapter.cluster_version)
            with CommandClock(time, self._adapter.extensions):
                return function(*arguments)

        return self._adapter.context.of_commands.copy().run(isolated, call)

    # ---- Commands

    def _run_batch(self, draft: Draft, commands: Iterable[tuple[bytes, Sender | None]], time: int) -> Batch:
        batch, size, sessions = Batch([]), 0, self._adapter.sessions.disposable(time)
        now = self._clock()
        deadline = now + BATCH_SECONDS
        for sent, sender in commands:
            call = _call_in(sent)
            data, forwarder = (sent, 0) if call is _UNDECODABLE else without_forwarder(call, sent)
            if call.name in _CHANGE_THE_RULES:
                break
            if self._is_runnable(call) and _is_first_attempt(sessions, call):
                self.running = call.name
                self.current = RunningCommand(batch, len(batch.commands), call, data, time)
                try:
                    effects, outcome = isolated(self._run, draft, call, data, sender, forwarder)
                finally:
                    self.current, self.running = None, _BETWEEN_COMMANDS
                began, now = now, self._clock()
                _add(batch, Subject.COMMAND, data, time, effects, now - began, self.signatures.of(call))
                if call.session:
                    sessions.leave(call.session, call.serial, outcome)
            else:
                _note_built_in(sessions, call)
                batch.commands.append(data)
            size += len(batch.commands[-1])
            if draft.is_finished or batch.fragments or size >= _BATCH_BYTES or now >= deadline:
                break
        return batch

    def _run(
        self, draft: Draft, call: Call, data: bytes, sender: Sender | None, forwarder: int
    ) -> tuple[Effects | Failed, Outcome]:
        adapter, result = self._adapter, b""
        if call.name == OPERATOR_SQL:
            return self._run_sql(draft, call), _FAILURE  # It has no session that would keep an outcome.
        try:
            if adapter.commands.declared.retired:
                adapter.commands.check_retired(call.name, adapter.version)
        except WrongVersion as error:
            return adapter.causes.describe(error), _FAILURE
        try:
            (self.running, method, spec), arguments = draft.prepare(lambda: adapter.bind_encoded(call, data))
            if sender is not None:
                sender.guard.check_sender(sender.member, call)
        except BaseException as error:  # A validator can raise anything.
            text = f"this call was not executed, because the leader's code cannot run it: {text_of(error)}"
            return Failed(Fault.WRONG_VERSION, text), _FAILURE
        if spec.keywords:
            method = spec.by_position(method)

        def run() -> bytes:
            nonlocal result
            result = _encode_result(spec, call, method(*arguments))
            if sender is not None:
                try:
                    result = sender.guard.readable(sender.member, forwarder, call.name, result)
                except WrongVersion as error:
                    raise _UnusableResult(Failed(Fault.WRONG_VERSION, str(error))) from None
            return result

        try:
            return draft.run(run, data), Outcome(VALUE, result)
        except _UnusableResult as error:
            return error.args[0], _FAILURE
        except NotPortable as error:
            text = f"this call of {call.name} was undone, because {error}"
            return Failed(Fault.WRONG_VERSION, text), _FAILURE
        except BaseException as error:  # Even `sys.exit` only fails this call.
            if not self.should_stop:  # Otherwise, this member has interrupted the command.
                adapter.report_undone_command(self.running, error)
            return adapter.causes.describe(error), _FAILURE

    def _run_sql(self, draft: Draft, call: Call) -> Effects | Failed:
        try:
            return run_sql(call, draft, self._log, self._clock, lambda: self.should_stop)
        except NotPortable as error:
            return Failed(Fault.WRONG_VERSION, f"the command was undone, because {error}")
        except BaseException as error:  # An interruption is no `Exception`.
            return self._adapter.causes.describe(error)

    # ---- A command that takes too long, as another thread sees it

    @property
    def is_in_command(self) -> bool:
        return self.current is not None

    def delays_others(self, waiting: Iterable[bytes]) -> bool:
        """Whether anybody else waits for the running command, given all calls from the start of its batch.

        Its own retries do not count, nor does the upkeep of a session, whose caller may have given up.
        """
        if (current := self.current) is None:
            return False
        own = current.call.session, current.call.serial
        for place, call in enumerate(map(_call_in, waiting)):
            is_own = place == current.place or (call.session and (call.session, call.serial) == own)
            if not is_own and not is_upkeep(call):
                return True
        return False

    def batch_with_failure(self, current: RunningCommand, error: Exception, seconds: float) -> list[bytes]:
        """Return what to log instead of the running batch: its finished commands, and a failure.

        This needs nothing from the command, which may never return. Its draft is never committed anyway.
        """
        batch = Batch(current.batch.commands[: current.place])
        failed, signature = self._adapter.causes.describe(error), self.signatures.of(current.call)
        _add(batch, Subject.COMMAND, current.data, current.time, failed, seconds, signature)
        return batch.commands

    def interrupt(self, *, raises: bool) -> None:
        """Hasten the end of a batch or a rehearsal that should stop: see `StatementLog.interrupt`."""
        self._log.interrupt(raises=raises)

    def abandon(self, why: str) -> None:
        """Give the database up, because the running batch cannot be ended."""
        self._log.abandon(why)

    # ---- Upgrades

    def rehearse(self) -> None:
        """Run the pending upgrades without logging them. Raises `IncompatibleCode` or `DiskFailure`.

        After `should_stop_rehearsal`, it returns without a verdict.
        """
        adapter = self._adapter
        upgrades = adapter.upgrades_up_to(adapter.code_version)
        record = partial(self._log.record_upgrades, upgrades, lambda: self.should_stop_rehearsal)
        try:
            self._as_command(adapter.sessions.now, record)
        except IncompatibleCode:
            if not self.should_stop_rehearsal:
                raise

    def _switch(self, wanted: int, on_failure: Callable[[IncompatibleCode], None] | None) -> Effects | Failed:
        adapter, self.running = self._adapter, f"the upgrade to version {wanted}"
        if wanted > adapter.code_version:
            text = f"cannot switch to version {wanted}: the leader's code has version {adapter.code_version}"
            return Failed(Fault.WRONG_VERSION, text)
        if self._clock() >= self._retry_at or self._failed_on != adapter.changed_at:
            try:
                return self._log.record_upgrades(adapter.upgrades_up_to(wanted), lambda: self.should_stop)
            except IncompatibleCode as error:
                if not self.should_stop:
                    if on_failure is not None:
                        on_failure(error)
                    self._failure = text_of(error)
                    self._failed_on, self._retry_at = adapter.changed_at, self._clock() + _RETRY_SECONDS
        return Failed(Fault.WRONG_VERSION, f"cannot switch, and nothing has changed: {self._failure}")


def as_logged(adapter: MachineAdapter, command: bytes, time: int) -> Iterator[bytes]:
    """Yield the entries that a leader would log for a command, for tools that have no cluster."""
    if adapter.executor is None:
        yield command
    else:
        batch = adapter.executor.execute([command], time)
        yield from batch.fragments
        yield from batch.commands


def keepalives_for(commands: Iterable[bytes]) -> list[bytes]:
    """Return one keepalive for each session of some commands."""
    sessions = dict.fromkeys(_call_in(each).session for each in commands)
    return [encode_keep_alive(each) for each in sessions if each]


def may_overtake(command: bytes, *, is_stalled: bool = True) -> bool:
    """Whether a command may be logged before earlier calls. Another build can end a stall."""
    return command.startswith(_PASS_A_STALL if is_stalled else _RENEWALS, 1)  # An array's header comes first.


def number_in(call: Call) -> int:
    """Return the version of a switch, or the feature level that a call enables."""
    return msgspec.msgpack.decode(call.arguments[0], type=int) if call.arguments else Since.BUILT_INS


def _call_in(command: bytes) -> Call:
    try:
        return decode_call(command)
    except DECODE_ERRORS:
        return _UNDECODABLE


def _is_first_attempt(sessions: Sessions, call: Call) -> bool:
    """Whether a call's session lets it run. If not, applying the bare call gives its caller the answer."""
    try:
        return not call.session or sessions.enter(call.session, call.serial, call.lowest) is None
    except RequestError, UsageError:
        return False


def _note_built_in(sessions: Sessions, call: Call) -> None:
    """Do to a session what a command of Oarlock's own will do, as far as later calls depend on it."""
    if call.name == CLOSE:
        sessions.close(call.session)
    elif call.session and call.name.startswith(BUILT_IN) and _is_first_attempt(sessions, call):
        sessions.leave(call.session, call.serial, Outcome(VALUE, b""))


def _encode_result(spec: MethodSignature, call: Call, result: Any) -> bytes:
    try:
        encoded = spec.results.encode_for(call.shape, result)
        if type(result) not in spec.immutable_results:
            spec.results.decode(encoded)
    except UsageError as error:
        raise _UnusableResult(
            Failed(Fault.WRONG_RESULT, f"{text_of(error)}. The command was undone")
        ) from None
    return encoded


def _add(
    batch: Batch,
    subject: Subject,
    call: bytes,
    time: int,
    outcome: Effects | Failed,
    seconds: float,
    signature: int = 0,
) -> None:
    effects, failed = (Effects(b""), outcome) if isinstance(outcome, Failed) else (outcome, None)
    is_slow = subject is not Subject.COMMAND or seconds >= LONG_SECONDS
    entry = Executed(
        takes_long=effects.fragment_bytes > 0 or (is_slow and bool(effects.body)),
        subject=subject,
        call=msgspec.Raw(call),
        time=time,
        microseconds=int(seconds * 1e6),
        body=effects.body,
        fragment_bytes=effects.fragment_bytes,
        failed=failed,
        signature=signature,
    )
    batch.commands.append(encode_executed(entry))
    if effects.fragment_bytes:
        batch.fragments = encode_fragments(effects.fragments)
