"""Applies the entries of calls that the leader has run. This runs none of the application's commands.

Nothing here may decide against an entry's statements, because later entries were computed from their effect.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from oarlock.machine.backends.base import StatementLog
from oarlock.machine.built_in.sessions import FAILED, VALUE, WRONG_RESULT, Outcome, checksum_of
from oarlock.machine.executed.entries import Executed, Fault, Subject, decode_executed
from oarlock.machine.executed.executor import number_in
from oarlock.machine.ports import Command
from oarlock.machine.values.calls import Call, decode_call

if TYPE_CHECKING:
    from oarlock.machine.dispatcher import MachineAdapter

_ANY_COMMAND = "any/command"
"""For `on_change`. This member's class may lack the real command, or take other arguments."""


def apply_executed(adapter: MachineAdapter, log: StatementLog, command: Command) -> Any:
    """Return the result of an entry, or raise its failure. Can raise `TakesLong`, and is then repeated."""
    entry = decode_executed(command.data)
    call = decode_call(entry.call)
    if entry.subject is Subject.COMMAND:
        return _apply_command(adapter, log, entry, call, command)
    if entry.failed is not None:
        raise adapter.causes.error_of(entry.failed, has_caller=False)
    # The members of an earlier build stay current, and forward their calls.
    if entry.subject is Subject.UPGRADES and adapter.may_execute(command.index):
        adapter.check_version(number_in(call), command.index)
    log.replay(entry, command.index)
    if entry.subject is Subject.SCHEMA:
        adapter.extensions.enable(number_in(call))
    elif number_in(call) > adapter.version:
        adapter.cluster_version.number = number_in(call)
    else:
        return adapter.version
    adapter.last_run[call.name] = adapter.changed_at = command.index
    if adapter.on_change is not None:
        adapter.on_change("", ())
    return adapter.version


def _apply_command(
    adapter: MachineAdapter, log: StatementLog, entry: Executed, call: Call, command: Command
) -> Any:
    result = log.replay(entry, command.index)
    own = adapter.commands.by_name.get(call.name)
    name = call.name if own is None else own.name
    adapter.last_run[name] = adapter.changed_at = command.index
    if adapter.executor is not None:
        adapter.executor.logged_seconds += entry.microseconds / 1e6
    adapter.fingerprints.add(command.index, name, None)
    called = (call.original or checksum_of(call)) if call.session else 0
    if entry.failed is not None:
        error = adapter.causes.error_of(entry.failed, has_caller=command.request is not None)
        kind = FAILED if entry.failed.fault is Fault.RAISED else WRONG_RESULT
        adapter.sessions.settle(call, Outcome.of_error(kind, error, called))
        if call.session:
            adapter.causes.keep_for_retries(call, entry.failed.cause, entry.failed.place)
        try:
            raise error
        finally:
            del error  # Its traceback refers to this frame, which would close a cycle.
    if call.session:
        adapter.sessions.settle(call, Outcome(VALUE, result, b"", called))
    if adapter.on_change is not None:
        adapter.on_change(_ANY_COMMAND, ())
    if adapter.recent is not None:
        record = adapter.record_of(command.index, bytes(entry.call), result)
        if adapter.executor is None or adapter.executor.signatures.of(call) != entry.signature:
            why = f"this member's class lacks {name}, or declares it differently than the leader's"
            record = record.of_failure(record.index, record.call, why)
        adapter.recent.add(record)
    if command.request is None or type(command.request) is Call:
        return result
    return adapter.commands.find(call.name).spec.results.decode(result)
