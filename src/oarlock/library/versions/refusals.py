"""Words the error with which a member refuses to start, because its code does not fit its data."""

from oarlock.errors import IncompatibleCode, OarlockError, UsageError
from oarlock.library.versions.code_rules import ReplayDiffers
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.evolution.remedies import Remedies


def refusal_of(halted: IncompatibleCode, adapter: MachineAdapter) -> IncompatibleCode:
    """Return the error that has halted a replay, ending with the lines to write if they are known.

    Its cause is only shown if that is an exception of the application, such as that of an upgrade.
    """
    cause = halted.__cause__
    if isinstance(halted, ReplayDiffers) and (advice := _advice(adapter, halted.difference)):
        halted.args = (f"{halted}.\nIf a changed type is the cause, edit this code instead.\n{advice}",)
    if not isinstance(cause, OarlockError):
        return halted
    if isinstance(cause, UsageError):  # A log entry does not fit the class.
        advice = _advice(adapter, str(cause))
        halted = IncompatibleCode(
            f"{halted}.\nOnce the previous code has run and stopped cleanly, its commands are not replayed"
            + (f". Otherwise, edit this code.\n{advice}" if advice else "")
        )
    halted.__cause__ = None
    return halted


def _advice(adapter: MachineAdapter, problem: str) -> str:
    commands = adapter.commands
    classes = [cls for each in commands.by_name.values() for cls in each.spec.classes]
    remedies = Remedies(type(adapter.machine), classes, adapter.version, problem)
    ours = {name: each.spec.parameter_types for name, each in commands.by_name.items()}
    remedies.compare_commands(ours, commands.other_versions.parameters)
    return str(remedies)
