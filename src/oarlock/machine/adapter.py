"""`MachineAdapter`: lets the runtime replicate a `StateMachine`, whose commands are Python methods."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from types import MethodType
from typing import Any

import msgspec

from oarlock.errors import CommandFailed, RequestError, UsageError, invariant
from oarlock.machine.calls import Call, Spec, decode_call, spec_of
from oarlock.machine.clock import CommandClock
from oarlock.machine.declare import StateMachine, commands_of, queries_of
from oarlock.machine.direct_calls import allow_direct_calls, refuse_direct_calls
from oarlock.machine.fingerprints import Fingerprints
from oarlock.machine.parts import parts_of
from oarlock.machine.ports import CaptureFailed, Command
from oarlock.machine.sessions import CLOSE, FAILED, MANAGEMENT, OPEN, VALUE, WRONG_RESULT, Outcome, Sessions
from oarlock.machine.snapshot import Restored, SnapshotMethods, StateCapture

_Target = tuple[str, Callable[..., Any], Spec]
"""A command's name, method and signature. Fingerprints keep this name, and not each log entry's copy."""
_timeout = msgspec.msgpack.Decoder(int)


class MachineAdapter:
    """Executes the commands in the log by calling the methods of a `StateMachine`.

    The adapter stores nothing on disk. So after a restart, `applied_index` is 0, and the state is restored
    from a snapshot and the log.

    A command in a client session (`oarlock.machine.sessions`) is executed at most once. Every member keeps
    its outcome: the encoded result, or the text of an exception. If the command is repeated, this outcome is
    the answer.

    Attributes:
        parts: The state machines that are attributes of `machine`.
        inside: Whether a method of the state machine is running. Such a method may call commands directly.
        last_run: The index of the latest run of each command.
        replaced_at: The index of the latest snapshot that replaced the state, or 0.
        changed_at: The index of the latest change, by a command or by a snapshot.
        fingerprints: The checksums of the latest results.

    Raises:
        UsageError: `machine` is not a state machine, or its parameters or its state cannot be stored.
    """

    def __init__(self, machine: StateMachine) -> None:
        if not isinstance(machine, StateMachine):
            what = f"the class {machine.__name__}" if isinstance(machine, type) else repr(machine)[:100]
            raise UsageError(
                f"a state machine must be an object whose class is derived from StateMachine, not {what}"
            )
        self.machine = machine
        parts = parts_of(machine)
        self.parts: Sequence[Any] = list(parts.values())
        self.inside = False
        self.last_run: dict[str, int] = {}
        self.replaced_at = self.changed_at = 0
        self._clock = CommandClock()
        self._commands = _commands_in(machine)
        for name, part in parts.items():
            self._commands.update(_commands_in(part, f"{name}."))
        self._methods = SnapshotMethods.of(machine)
        self._sessions = Sessions()
        self._applied_index = 0
        self.fingerprints = Fingerprints()
        self._wanted = 0
        """The index at which `state_at` needs the state; 0 if there is none."""
        self._wanted_state: tuple[int, bytes] | None = None

    @property
    def applied_index(self) -> int:
        return self._applied_index

    def apply(self, commands: Sequence[Command], applied_index: int) -> list[Any]:
        self.inside = True
        try:
            with self._clock.running():
                self._clock.milliseconds = self._sessions.now
                if self._wanted:
                    results = [self._apply_after_capture(command) for command in commands]
                else:
                    results = [self._apply_one(command) for command in commands]
        finally:
            self.inside = False
        self._applied_index = applied_index
        self.fingerprints.reach(applied_index)
        if 0 < self._wanted <= applied_index:
            self._capture_wanted()
        return results

    def close(self) -> None:
        pass

    def guard(self) -> None:
        """Refuse commands that are called directly on the state machine, because they bypass the log."""
        refuse_direct_calls(self)

    def unguard(self) -> None:
        """Allow direct calls of the state machine's commands again."""
        allow_direct_calls(self)

    # ---- Snapshots

    @property
    def can_snapshot(self) -> bool:
        """Whether the machine's class has `snapshot` and `restore`."""
        return self._methods is not None

    def capture(self) -> StateCapture:
        """Encode the current state. Raises `CaptureFailed`."""
        self.inside = True
        try:
            return self._need_methods().capture(self._sessions)
        finally:
            self.inside = False

    def state_at(self, index: int) -> bytes | None:
        """Return the encoded state as of an index, without sessions. Raises `CaptureFailed`.

        If the state has not reached the index yet, return None and keep the state when it does. Also return
        None if it is too late.
        """
        if index > self._applied_index:
            self._wanted, self._wanted_state = index, None
        elif index == self._applied_index:
            return self._encoded_state()
        elif self._wanted_state is not None and self._wanted_state[0] == index:
            state, self._wanted_state = self._wanted_state[1], None
            return state
        return None

    def _encoded_state(self) -> bytes:
        self.inside = True
        try:
            return self._need_methods().encoded_state()
        finally:
            self.inside = False

    def _apply_after_capture(self, command: Command) -> Any:
        """Apply a command, after the state before it was captured if `state_at` needs that one."""
        if 0 < self._wanted < command.index:
            self._capture_wanted()
            self.inside = True
        return self._apply_one(command)

    def _capture_wanted(self) -> None:
        index, self._wanted = self._wanted, 0
        with suppress(CaptureFailed):  # the next snapshot will report it
            self._wanted_state = index, self._encoded_state()

    def prepare(self, chunks: Iterable[bytes]) -> Restored:
        """Decode a snapshot. Raises `StorageError` if it does not match the class of the state machine."""
        return self._need_methods().decode(chunks)

    def install(self, prepared: Restored, applied_index: int) -> None:
        """Replace the state. Raises `StorageError` if `restore` fails: this member cannot continue."""
        self.inside = True
        try:
            self._need_methods().restore(prepared.state)
        finally:
            self.inside = False
        self._sessions = prepared.sessions
        self._wanted = 0  # the snapshot may have skipped that index
        self.fingerprints.restart(applied_index)
        self._applied_index = self.replaced_at = self.changed_at = applied_index

    def _need_methods(self) -> SnapshotMethods:
        invariant(self._methods is not None, "a state machine without snapshots was asked for one")
        return self._methods  # type: ignore[return-value]

    # ---- Commands

    def _apply_one(self, command: Command) -> Any:
        """Apply a command. Return its result, or an exception as the result."""
        if command.time > self._sessions.now:
            self._sessions.advance(command.time)
            self._clock.milliseconds = command.time
        try:
            call = decode_call(command.data)
        except (msgspec.DecodeError, ValueError) as error:  # a ValueError for text that is not UTF-8
            return _failure(error)
        try:
            if call.session or call.name in MANAGEMENT:
                return self._apply_in_session(call, command)
            spec, result = self._execute(call, command.index)
            # Without a request, no caller on this member could change the result.
            return result if command.request is None else spec.copy_result(result)
        except (RequestError, UsageError) as error:
            return error

    def _execute(self, call: Call, index: int) -> tuple[Spec, Any]:
        """Call the method of a command. Raises `CommandFailed`."""
        name = ""
        try:
            name, method, spec = self._commands.get(call.name) or self._find(call.name)  # which raises
            self.last_run[name] = self.changed_at = index
            result = method(*spec.check(call.arguments))
        except (MemoryError, RecursionError):
            raise  # a problem of this member, not a result of the command: the member must not continue
        except Exception as error:
            # The same on every member, because it depends only on the command and the state.
            self.fingerprints.add(index, name, type(error).__qualname__)
            raise _failure(error) from error
        self.fingerprints.add(index, name, result)
        return spec, result

    # ---- Sessions

    def _manage(self, call: Call, index: int) -> int | None:
        """Open, close or renew a session. Raises `SessionExpired`, `Busy` or `UsageError`."""
        if call.name == OPEN:
            try:
                [timeout] = call.arguments
                return self._sessions.open(index, _timeout.decode(timeout))
            except (ValueError, msgspec.DecodeError) as error:
                raise UsageError(f"cannot open a session: {error}") from None
        if call.name == CLOSE:
            self._sessions.close(call.session)
        else:
            self._sessions.use(call.session)
        return None

    def _apply_in_session(self, call: Call, command: Command) -> Any:
        """Execute a command in a session, unless it was executed before, and return its result.

        Raises `SessionExpired`, `Busy`, `CommandFailed` or `UsageError`.
        """
        if call.name in MANAGEMENT:
            return self._manage(call, command.index)
        id_, serial = call.session, call.serial
        known = self._sessions.enter(id_, serial, call.lowest)
        if known is not None:
            return None if command.request is None else self._known_result(call, known)
        try:
            spec, result = self._execute(call, command.index)
            encoded = spec.encode_result(result)
        except CommandFailed as failure:
            self._sessions.leave(id_, serial, Outcome.of_error(FAILED, failure))
            raise
        except UsageError as error:
            self._sessions.leave(id_, serial, Outcome.of_error(WRONG_RESULT, error))
            raise
        exact = spec.exact_result(result, encoded)
        self._sessions.leave(id_, serial, Outcome(VALUE, encoded, exact))
        return None if command.request is None else spec.decode_result(exact or encoded)

    def _known_result(self, call: Call, outcome: Outcome) -> Any:
        """Return or raise the outcome of a command that was executed before."""
        if error := outcome.error():
            raise error
        return self._find(call.name)[2].decode_result(outcome.exact or outcome.data)

    def _find(self, name: str) -> _Target:
        found = self._commands.get(name)
        if found is None:
            raise UsageError(f"{type(self.machine).__name__} has no command {name!r}")
        return found


def _commands_in(machine: StateMachine, prefix: str = "") -> dict[str, _Target]:
    """Return the commands of a state machine by the names that the log has. Raises `UsageError`."""
    for function in queries_of(type(machine)):
        spec_of(function, machine)
    return {
        prefix + name: (prefix + name, MethodType(function, machine), spec_of(function, machine))
        for name, function in commands_of(type(machine)).items()
    }


def _failure(error: Exception) -> CommandFailed:
    failure = CommandFailed(f"{type(error).__name__}: {error}")
    failure.__cause__ = error
    return failure
