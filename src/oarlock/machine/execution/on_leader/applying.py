"""`OnLeader`: applies the entries of calls that the leader has run, and runs no command itself.

Nothing here may decide against an entry's statements, because later entries were computed from their effect.
"""

from collections.abc import Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any

from oarlock.errors import Busy, RequestError, UsageError, with_code
from oarlock.machine.backends.base import StatementLog
from oarlock.machine.backends.entries import (
    EXECUTED_PREFIX,
    FRAGMENT_PREFIX,
    Executed,
    Fault,
    Subject,
    decode_executed,
    decode_fragment,
)
from oarlock.machine.built_in.sessions import FAILED, VALUE, WRONG_RESULT, Outcome, checksum_of
from oarlock.machine.built_in.tenure import runs_application
from oarlock.machine.dispatcher import Dispatcher
from oarlock.machine.execution.on_leader.executor import Executor, number_in
from oarlock.machine.execution.ports import Execution
from oarlock.machine.ports import Command, InThread
from oarlock.machine.values.calls import Call, MethodSignature, decode_call

if TYPE_CHECKING:
    from oarlock.machine.adapter import MachineAdapter

_ANY_COMMAND = "any/command"
"""For watchers. It stands for a command that another build has run, or that this class would misread."""


class _Arguments(Sequence[Any]):
    """The arguments of a call, which are only decoded if they are read. That can raise anything."""

    def __init__(self, adapter: MachineAdapter, call: Call) -> None:
        self._adapter, self._call = adapter, call

    @cached_property
    def _decoded(self) -> list[Any]:
        return self._adapter.bind(self._call)[1]

    def __len__(self) -> int:
        return len(self._decoded)

    def __getitem__(self, place: Any) -> Any:
        return self._decoded[place]


class OnLeader:
    """The `Execution` for a database.

    Args:
        executor: Runs the calls before they are logged, whenever this member leads.
        built_ins: Runs Oarlock's own commands, such as those of locks, which every member does.

    Attributes:
        code_needed_until: The index at which a cluster with earlier entries has begun to log statements, if
            this process has applied that entry; otherwise 0.
    """

    replay_runs_code = switch_needs_snapshot = rehearsal_needs_snapshot = False
    is_rehearsing = awaits_schema = False

    def __init__(
        self, adapter: MachineAdapter, log: StatementLog, executor: Executor, built_ins: Execution
    ) -> None:
        self._adapter, self._log, self._executor, self._built_ins = adapter, log, executor, built_ins
        self.code_needed_until = 0

    def apply(self, dispatcher: Dispatcher, commands: Sequence[Command], results: list[Any]) -> None:
        adapter = self._adapter
        sessions, level = adapter.sessions, adapter.extensions.level
        for command in commands:
            if command.time > sessions.now:
                dispatcher.advance(command)
            results.append(self.apply_entry(dispatcher, self, command))
            if adapter.extensions.level != level:
                return

    def apply_entry(self, dispatcher: Dispatcher, of_calls: Execution, command: Command) -> Any:
        """Apply an entry, and return its result, which may be an exception.

        Args:
            of_calls: Gets the entry if it is a bare call.
        """
        try:
            if command.data.startswith(EXECUTED_PREFIX):
                return self._apply_executed(dispatcher, command)
            if command.data.startswith(FRAGMENT_PREFIX):
                return self._log.add_fragment(*decode_fragment(command.data), command.term)
        except (RequestError, UsageError) as error:
            return dispatcher.as_result(error, command)
        return dispatcher.apply_call(of_calls, command)

    def run(self, call: Call, command: Command) -> tuple[MethodSignature, Any]:
        if runs_application(call.name):
            raise _not_run()
        return self._built_ins.run(call, command)

    def switch(self, wanted: int, command: Command) -> int:
        raise _not_run()

    async def rehearse(self, in_thread: InThread) -> None:
        await in_thread(self._executor.rehearse)

    def _apply_executed(self, dispatcher: Dispatcher, command: Command) -> Any:
        """Return the result of an entry, or raise its failure. After `TakesLong`, it is repeated."""
        adapter, entry = self._adapter, decode_executed(command.data)
        call = decode_call(entry.call)
        if entry.subject is Subject.COMMAND:
            return self._apply_command(dispatcher, entry, call, command)
        if entry.failed is not None:
            raise adapter.causes.error_of(entry.failed, command.term, has_caller=False)
        # The members of an earlier build stay current, and forward their calls.
        if entry.subject is Subject.UPGRADES and dispatcher.may_execute(command.index):
            adapter.check_version(number_in(call), command.index)
        self._log.replay(entry, command.index)
        if entry.subject is Subject.SCHEMA:
            adapter.extensions.enable(number_in(call))
        elif number_in(call) > adapter.version:
            adapter.cluster_version.number = number_in(call)
        else:
            return adapter.version
        adapter.note_run(call.name, command.index)
        adapter.announce("", ())
        return adapter.version

    def _apply_command(self, dispatcher: Dispatcher, entry: Executed, call: Call, command: Command) -> Any:
        adapter, result = self._adapter, self._log.replay(entry, command.index)
        own = adapter.commands.by_name.get(call.name)
        name = call.name if own is None else own.name
        adapter.note_run(name, command.index)
        self._executor.logged_seconds += entry.microseconds / 1e6
        adapter.fingerprints.add(command.index, name, None)
        called = (call.original or checksum_of(call)) if call.session else 0
        if entry.failed is not None:
            error = adapter.causes.error_of(
                entry.failed, command.term, has_caller=command.request is not None
            )
            kind = FAILED if entry.failed.fault is Fault.RAISED else WRONG_RESULT
            adapter.sessions.settle(call, Outcome.of_error(kind, error, called))
            if call.session:
                note = adapter.causes.place_note(entry.failed, command.term)
                adapter.causes.keep_for_retries(call, entry.failed.cause, note)
            try:
                raise error
            finally:
                del error  # Its traceback refers to this frame, which would close a cycle.
        if call.session:
            adapter.sessions.settle(call, Outcome(VALUE, result, b"", called))
        if adapter.watchers:
            is_known = entry.signature and entry.signature == self._executor.signatures.of(call)
            if is_known and dispatcher.may_execute(command.index):
                adapter.announce(name, _Arguments(adapter, call))
            else:
                adapter.announce(_ANY_COMMAND, ())
        if adapter.recent is not None:
            record = adapter.record_of(command.index, bytes(entry.call), result)
            if self._executor.signatures.of(call) != entry.signature:
                why = f"this member's class lacks {name}, or declares it differently than the leader's"
                record = record.of_failure(record.index, why)
            adapter.recent.add(record)
        if command.request is None or type(command.request) is Call:
            return result
        return adapter.commands.find(call.name).spec.results.decode(result)


def _not_run() -> Busy:
    """Return the answer to a call that a halted leader has logged, instead of running it."""
    return with_code(Busy("the leader could not run this call: nothing was done"), "other_build")
