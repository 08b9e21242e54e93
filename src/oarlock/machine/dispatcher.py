"""`Dispatcher`: applies log entries, with what all calls share: the clock, the tenure and the sessions."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

import msgspec

from oarlock.errors import (
    DECODE_ERRORS,
    Busy,
    CommandFailed,
    IncompatibleCode,
    OarlockError,
    RequestError,
    UsageError,
    with_code,
)
from oarlock.machine.built_in.sessions import (
    CLOSE,
    FAILED,
    MANAGEMENT,
    OPEN,
    VALUE,
    WRONG_RESULT,
    Outcome,
    checksum_of,
)
from oarlock.machine.built_in.tenure import BEGIN_TENURE, Tenure, decode_tenure, runs_application
from oarlock.machine.clock import CommandClock
from oarlock.machine.execution.failures import incompatible
from oarlock.machine.execution.ports import Execution
from oarlock.machine.levels import Since
from oarlock.machine.ports import Command
from oarlock.machine.tracebacks import drop_tracebacks
from oarlock.machine.values.calls import Call, decode_call
from oarlock.machine.versions import SWITCH

if TYPE_CHECKING:
    from oarlock.machine.adapter import MachineAdapter

_number = msgspec.msgpack.Decoder(int)


class Skipped(OarlockError):
    """The cause of `CommandFailed` for a log entry that the state machine class lists in `skip`."""


class Dispatcher:
    """Applies entries to the state of an adapter, whose `Execution` runs the application's commands.

    Args:
        may_execute: Returns whether this member's build may execute the command at an index.
        on_tenure: Gets the previous tenure and the index, whenever a tenure begins. Tools need none.
    """

    def __init__(
        self,
        adapter: MachineAdapter,
        may_execute: Callable[[int], bool],
        on_tenure: Callable[[Tenure, int], None] | None = None,
    ) -> None:
        self._adapter, self.may_execute, self._on_tenure = adapter, may_execute, on_tenure
        self._clock = CommandClock(extensions=adapter.extensions)

    def apply(self, commands: Sequence[Command], applied_index: int) -> list[Any]:
        """See `Machine.apply`."""
        return self._adapter.backend.apply(self._dispatch, commands, applied_index)

    def _dispatch(self, commands: Sequence[Command], applied_index: int) -> list[Any]:
        adapter, level = self._adapter, -1
        results: list[Any] = []
        # A new feature level can change the context and the execution, so the rest is another batch.
        while level != adapter.extensions.level:
            level, rest = adapter.extensions.level, commands[len(results) :] if results else commands
            if level < Since.FIXED_CONTEXT:  # compat-data: 0.3, whose entries ran in the event loop's context
                adapter.run_batch(self._apply_batch, rest, results)
            else:
                adapter.context.of_commands.run(adapter.run_batch, self._apply_batch, rest, results)
        adapter.reach(applied_index)
        # The traceback of a failure leads to the frames that hold `results`, which would close a cycle. For
        # the same reason, the copy has no name here.
        try:
            return results.copy()
        finally:
            results.clear()

    def _apply_batch(self, commands: Sequence[Command], results: list[Any]) -> None:
        adapter = self._adapter
        with self._clock:
            self._clock.milliseconds = adapter.sessions.now
            adapter.execution.apply(self, commands, results)
        adapter.extensions.cleanup.run()

    def advance(self, command: Command) -> None:
        """Set the clock to a command's timestamp, and delete the keys whose TTL has expired by then.

        Watchers get each deletion as a command named `expire`.
        """
        adapter = self._adapter
        adapter.sessions.advance(command.time)
        self._clock.milliseconds = command.time
        for prefix, arguments in adapter.extensions.expire(command.time / 1000):
            adapter.note_run(f"{prefix}expire", command.index)
            adapter.announce(f"{prefix}expire", arguments)

    # ---- Entries that are calls

    def apply_call(self, execution: Execution, command: Command) -> Any:
        """Apply an entry that is a call, and return its result, which may be an exception."""
        try:
            return self._apply_call(execution, command)
        except (RequestError, UsageError) as error:
            return self.as_result(error, command)

    def _apply_call(self, execution: Execution, command: Command) -> Any:
        try:
            call = command.request if type(command.request) is Call else decode_call(command.data)
        except DECODE_ERRORS as error:
            raise incompatible(command, f"it is not an encoded command: {error}") from None
        has_builds = self._adapter.extensions.tenure.number
        if has_builds and runs_application(call.name) and not execution.is_rehearsing:
            self._check_tenure(execution, call, command)
        if call.session or call.name in MANAGEMENT:
            return self._apply_in_session(execution, call, command)
        if call.name == SWITCH:
            return execution.switch(_version_in(call, command), command)
        if call.name == BEGIN_TENURE:
            return self._begin_tenure(command)
        spec, result = execution.run(call, command)
        if command.request is call:
            return spec.results.encode_for(call.shape, result)
        # Without a local caller, nobody can mutate the result, so skip the copy.
        return result if command.request is None else spec.results.copy(result)

    def _check_tenure(self, execution: Execution, call: Call, command: Command) -> None:
        """Raise `Busy` if a command is void, or `IncompatibleCode` if it is for another build."""
        tenure = self._adapter.extensions.tenure
        if tenure.voids(call.tenure):
            raise with_code(Busy("the build in force has changed: nothing was done"), "other_build")
        # A member stands by before it gets here, so this is only a second line of defense.
        if execution.replay_runs_code and not self.may_execute(command.index):
            raise IncompatibleCode(
                f"only the build {tenure.build!r} may execute the entry at index {command.index}: start this "
                "member with that build, and stop it cleanly"
            )

    def _begin_tenure(self, command: Command) -> None:
        adapter = self._adapter
        before, proposed = adapter.extensions.tenure, decode_tenure(command.data)
        if before.is_followed_by(proposed):
            adapter.extensions.tenure = proposed
            if self._on_tenure is not None:
                self._on_tenure(before, command.index)

    def as_result(self, error: Exception, command: Command) -> Exception:
        """Return an exception as a result, with tracebacks only if a `StateMachine`'s caller can see them."""
        request = command.request
        if type(request) is Call:
            self._adapter.causes.keep_frames(error)
        if request is None or type(request) is Call or self._adapter.backend.stage is not None:
            drop_tracebacks(error)
        return error

    # ---- Sessions

    def _manage(self, call: Call, index: int) -> int | None:
        """Open, close or renew a session. Raises `SessionExpired`, `Busy` or `UsageError`."""
        adapter = self._adapter
        if call.name == OPEN:
            try:
                [timeout] = call.arguments
                return adapter.sessions.open(adapter.extensions.epoch.number + index, _number.decode(timeout))
            except (ValueError, msgspec.DecodeError) as error:
                raise UsageError(f"cannot open a session: {error}") from None
        if call.name == CLOSE:
            adapter.sessions.close(call.session)
        else:
            adapter.sessions.use(call.session)
        return None

    def _apply_in_session(self, execution: Execution, call: Call, command: Command) -> Any:
        """Execute a command in a session and return its result, or the cached result for a retry.

        Raises `SessionExpired`, `Busy`, `CommandFailed` or `UsageError`.
        """
        sessions, causes = self._adapter.sessions, self._adapter.causes
        if call.name in MANAGEMENT:
            opened = self._manage(call, command.index)
            return msgspec.msgpack.encode(opened) if command.request is call else opened
        id_, serial = call.session, call.serial
        known = sessions.enter(id_, serial, call.lowest)
        called = call.original or checksum_of(call)
        if known is not None:
            if known.call not in (0, called):
                raise UsageError(
                    f"session {id_}: serial number {serial} was used for another command, so this one was "
                    "not executed: use a session in one place at a time, and resume it with its next_serial"
                )
            return self._result_of(call, command, known)
        try:
            spec, result = execution.run(call, command)
            encoded = spec.results.encode(result)
        except CommandFailed as failure:
            sessions.leave(id_, serial, Outcome.of_error(FAILED, failure, called))
            if (cause := failure.__cause__) is not None:
                # Every member does this, and the exception may refer to the whole state.
                causes.keep_for_retries(call, causes.as_data(cause, is_brief=True), causes.frames_note(cause))
                del cause  # Its traceback refers to this frame, which would close a cycle.
            raise
        except UsageError as error:
            sessions.leave(id_, serial, Outcome.of_error(WRONG_RESULT, error, called))
            raise
        # Every member keeps the exact result, because a retry may reach any of them.
        is_atom = type(result) in spec.immutable_results
        exact = encoded if is_atom else spec.results.encode_for(call.shape, result, encoded)
        sessions.leave(id_, serial, Outcome(VALUE, encoded, b"" if exact is encoded else exact, called))
        if command.request is None:
            return None
        return exact if command.request is call else spec.results.decode(exact)

    def _result_of(self, call: Call, command: Command, outcome: Outcome) -> Any:
        """Return or raise the cached outcome of a command, if its retry has a caller on this member."""
        if command.request is None:
            return None
        if outcome.kind != VALUE:
            raise self._adapter.causes.error_for_retry(call, outcome)
        encoded = outcome.exact or outcome.data
        if command.request is call:
            return encoded
        return self._adapter.commands.find(call.name).spec.results.decode(encoded)

    def cached_result(self, call: Call) -> bytes | None:
        """Return or raise what a logged retry of a command would; None if no outcome is cached for it."""
        known = self._adapter.sessions.outcome(call.session, call.serial)
        if known is None or known.call not in (0, call.original or checksum_of(call)):
            return None
        if known.kind != VALUE:
            raise self._adapter.causes.error_for_retry(call, known)
        return known.exact or known.data


def _version_in(call: Call, command: Command) -> int:
    """Return the version to which an entry switches. Raises `IncompatibleCode`."""
    try:
        [wanted] = map(_number.decode, call.arguments)
    except DECODE_ERRORS as error:
        raise incompatible(command, f"it is not a valid version switch: {error}") from None
    return wanted
