"""`OnEveryMember`: the log has the calls, and every member runs their methods."""

from collections.abc import Callable, Sequence
from contextlib import nullcontext
from typing import TYPE_CHECKING, Any, cast

from oarlock.errors import CommandFailed, DiskFailure, IncompatibleCode, UsageError, WrongVersion
from oarlock.machine.backends.base import Upgrades
from oarlock.machine.byte_commands import Returned
from oarlock.machine.commands import BoundCommand
from oarlock.machine.dispatcher import Dispatcher, Skipped
from oarlock.machine.execution.failures import (
    UPGRADE_NAME,
    failure_of,
    incompatible,
    skip_advice,
    upgrade_failure,
)
from oarlock.machine.levels import Since
from oarlock.machine.ports import Command, InThread, TakesLong
from oarlock.machine.recent_commands import CommandRecord
from oarlock.machine.values.calls import Call, MethodSignature
from oarlock.machine.values.usual_calls import UsualCalls
from oarlock.machine.versions import BUILT_IN, SWITCH, encode_switch, mark_of

if TYPE_CHECKING:
    from oarlock.machine.adapter import MachineAdapter

DecodeUsual = Callable[[bytes, int], tuple[BoundCommand, Sequence[Any]] | None]


class OnEveryMember:
    """The `Execution` for a state of objects, whose commands have to be deterministic.

    Args:
        usual_calls: The calls whose methods `apply` may call directly.
    """

    replay_runs_code = switch_needs_snapshot = rehearsal_needs_snapshot = True

    def __init__(self, adapter: MachineAdapter, usual_calls: UsualCalls[BoundCommand]) -> None:
        self._adapter, self._usual_calls = adapter, usual_calls
        self._excludes = bool(adapter.commands.declared.retired or adapter.commands.declared.skip)
        self.is_rehearsing = False

    @property
    def code_needed_until(self) -> int:
        last_run = self._adapter.last_run.copy()  # A worker thread may be applying commands.
        return max(
            (last_run[name] for name in last_run if not name.startswith((BUILT_IN, SWITCH))), default=0
        )

    @property
    def awaits_schema(self) -> bool:
        return False

    # ---- Commands

    def apply(self, dispatcher: Dispatcher, commands: Sequence[Command], results: list[Any]) -> None:
        """See `Execution.apply`. For speed, the usual calls are inlined."""
        adapter = self._adapter
        record, last_run, sessions = adapter.fingerprints.add, adapter.last_run, adapter.sessions
        loans, tenure, parts = adapter.loans, adapter.extensions.tenure, adapter.commands.original_parts
        decode_usual, unpacked = self._usual_decoder(dispatcher, commands), None
        for command in commands:
            if command.time > sessions.now:
                dispatcher.advance(command)  # before decoding, because a model's validator may read the clock
            request, level = command.request, adapter.extensions.level
            usual = decode_usual(command.data, level) if decode_usual and type(request) is not Call else None
            if usual is None or (parts is not None and parts.replaced_part_of(usual[0].name)):
                results.append(self._apply_one(dispatcher, command))
                if adapter.extensions.level != level:
                    return self._leave_level(level, command.index)
                if adapter.extensions.tenure is not tenure:
                    decode_usual = None
                continue
            target, arguments = usual
            if target is not unpacked:  # Unpacking a named tuple is slow.
                name, method, spec = unpacked = target
                if spec.keywords:
                    method = spec.by_position(method)
            last_run[name] = adapter.changed_at = index = command.index  # `note_run`, without a call
            loans.direct = spec.is_built_in
            try:
                result = method(*arguments)
            except (Exception, SystemExit) as error:
                results.append(dispatcher.as_result(self._failure(error, name, command), command))
                continue
            finally:
                if loans.stored:
                    self._settle(name)
            record(index, name, result, spec.result_shape)
            if request is None or type(result) in spec.immutable_results:
                results.append(result)
                continue
            try:
                results.append(spec.results.copy(result))
            except UsageError as error:
                results.append(error)

    def _usual_decoder(self, dispatcher: Dispatcher, commands: Sequence[Command]) -> DecodeUsual | None:
        """Return what recognizes the calls that may be inlined in this tenure, if any may."""
        adapter = self._adapter
        if adapter.watchers or adapter.recent is not None or not commands:
            return None
        if not (stamp := adapter.extensions.tenure.stamp):
            return self._usual_calls.decode
        may_execute = dispatcher.may_execute(commands[-1].index)
        return self._usual_calls.stamped(stamp).decode if may_execute else None

    def _apply_one(self, dispatcher: Dispatcher, command: Command) -> Any:
        return dispatcher.apply_call(self, command)

    def _leave_level(self, level: int, index: int) -> None:
        """Note that the entry at an index has ended a feature level."""
        if level < Since.FIXED_CONTEXT <= self._adapter.extensions.level:
            self._adapter.backend.leave_level(level)

    def run(self, call: Call, command: Command) -> tuple[MethodSignature, Any]:
        """Call the method of a command. Raises `CommandFailed`, or `IncompatibleCode`."""
        adapter, index = self._adapter, command.index
        if self._excludes:
            self._exclude(call, command)
        try:
            (name, method, spec), arguments = adapter.bind(call)
        except MemoryError:
            raise
        except Exception as error:  # model validators can raise anything
            raise incompatible(command, str(error)) from error
        is_own = not name.startswith(BUILT_IN)
        if is_own and (stage := adapter.backend.stage) is not None:
            stage(command, arguments)
        adapter.note_run(name, index)
        adapter.loans.direct = spec.is_built_in
        parts = adapter.commands.original_parts
        try:
            # A member that has loaded a snapshot cannot know of the replacement, so none may refuse here.
            if parts is not None and adapter.extensions.level >= Since.CURRENT_PARTS:
                method = parts.current_method(name, method)
            if spec.keywords:
                method = spec.by_position(method)
            if is_own:
                method = self._callable(method)
            result = method(*arguments)
        except (Exception, SystemExit) as error:
            raise self._failure(error, name, command)  # noqa: B904 (it has its cause)
        finally:
            if adapter.loans.stored:
                self._settle(name)
            for watcher in adapter.watchers:
                watcher(name, arguments)
        shown = spec.results.comparable(result) if spec.converts_result else result
        adapter.fingerprints.add(index, name, shown, spec.result_shape)
        if adapter.recent is not None and is_own:
            adapter.recent.add(self._record_of(command, spec, result))
        return spec, result

    def _callable(self, method: Callable[..., Any]) -> Callable[..., Any]:
        """Return what to call for a method of the application."""
        return method

    def _record_of(self, command: Command, spec: MethodSignature, result: Any) -> CommandRecord:
        try:
            encoded = spec.results.encode_for(spec.shape, result)
        except UsageError:  # A listener must not change the outcome of a command.
            encoded = b""
        return self._adapter.record_of(command.index, bytes(command.data), encoded)

    def _settle(self, name: str) -> None:
        adapter = self._adapter
        originals = [each[2] for each in adapter.loans.stored]
        if problem := adapter.loans.settle():
            adapter.backend.surprises[name] = f"the command {name} {problem}"
        adapter.backend.note_stored(name, originals)

    def _failure(self, error: Exception | SystemExit, name: str, command: Command) -> CommandFailed:
        """Return the result of a command that raised an exception.

        Errors that are local to this process, such as `MemoryError`, are re-raised.
        """
        adapter = self._adapter
        try:
            adapter.backend.check_storage()
        except DiskFailure as failure:
            raise DiskFailure(
                f"{failure}. If the disks are sound and have room, the command {name} at index "
                f"{command.index} has stopped this member. {skip_advice(command)}"
            ) from failure
        if isinstance(error, MemoryError | RecursionError | SystemExit):
            error.add_note(
                f"The command {name} at index {command.index} has stopped this member. {skip_advice(command)}"
            )
            raise error
        if type(error) is Returned:
            error = cast(Exception, error.__cause__)
        elif not adapter.backend.has_transactions:
            adapter.report_failed_command(name, command.index, error)
        # The failure is deterministic. Its class does not count, because new code may raise a subclass.
        has_class = adapter.extensions.level < Since.FAILURES_HASH_ALIKE  # compat-data: 0.2
        adapter.fingerprints.add(command.index, name, type(error).__qualname__ if has_class else "")
        return failure_of(error)

    def _exclude(self, call: Call, command: Command) -> None:
        """Raise `CommandFailed` if the class has retired the command, or lists the log entry in `skip`."""
        adapter = self._adapter
        found = adapter.commands.by_name.get(call.name)
        try:
            adapter.commands.check_retired(call.name, adapter.version)
            # Never skip an entry written by newer code: members running that code execute it.
            known = found is not None and len(call.arguments) < len(found.spec.since)
            if (
                known
                and adapter.commands.declared.skip
                and mark_of(command.index, command.data) in adapter.commands.declared.skip
            ):
                raise Skipped(f"the class skips the entry at index {command.index}")
        except (WrongVersion, Skipped) as error:
            adapter.fingerprints.add(command.index, call.name, type(error).__qualname__)
            raise failure_of(error) from error

    # ---- Upgrades

    def switch(self, wanted: int, command: Command) -> int:
        adapter = self._adapter
        adapter.check_version(wanted, command.index)
        before = adapter.version
        self._migrate(wanted, command.index)
        if self.is_rehearsing:
            return before
        if wanted > before:  # even without an upgrade, because `snapshot` may depend on the version
            adapter.note_run(SWITCH, command.index)
        adapter.cluster_version.number = max(before, wanted)
        adapter.announce("", ())
        adapter.fingerprints.add(command.index, SWITCH, adapter.version)
        return adapter.version

    def _migrate(self, wanted: int, index: int) -> None:
        adapter = self._adapter
        if wanted > adapter.version:
            adapter.extensions.enable()
        with adapter.backend.undoably() if self.is_rehearsing else nullcontext():
            self._run_upgrades(adapter.upgrades_up_to(wanted), index)

    def _run_upgrades(self, upgrades: Upgrades, index: int) -> None:
        adapter = self._adapter
        before = adapter.version
        try:
            for version, method in upgrades:
                adapter.cluster_version.number = (
                    version  # An upgrade sees its version in `machine_version()`.
                )
                try:
                    adapter.loans.direct = False
                    method()
                    self._settle(method.__name__)
                except Exception as error:
                    raise upgrade_failure(method, index, error) from error
        finally:
            adapter.cluster_version.number = before
            adapter.loans.stored.clear()

    async def rehearse(self, in_thread: InThread) -> None:
        adapter, self.is_rehearsing = self._adapter, True
        try:
            try:
                adapter.apply([Command(adapter.applied_index + 1, 0, encode_switch(adapter.code_version))], 0)
            except TakesLong as long:
                await long.beside(in_thread)
        except (Exception, SystemExit) as error:
            cause = error.__cause__ if isinstance(error, IncompatibleCode) and error.__cause__ else error
            name = getattr(error, UPGRADE_NAME, f"to version {adapter.code_version}")
            raise IncompatibleCode(
                f"the upgrade {name} has failed: {type(cause).__name__}: {cause}"
            ) from cause
        finally:
            self.is_rehearsing = False
