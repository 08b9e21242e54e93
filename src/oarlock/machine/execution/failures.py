"""The errors for commands and upgrades that have failed while every member has run them."""

from collections.abc import Callable
from typing import Any

from oarlock.errors import CommandFailed, IncompatibleCode
from oarlock.machine.error_texts import command_failure
from oarlock.machine.ports import Command
from oarlock.machine.versions import mark_of

UPGRADE_NAME = "_upgrade"
"""The attribute in which an `upgrade_failure` names the method."""


def upgrade_failure(method: Callable[[], Any], index: int, error: Exception) -> IncompatibleCode:
    """Return the error that halts a member whose upgrade has raised an exception."""
    failure = IncompatibleCode(
        f"the upgrade {method.__qualname__} failed at index {index}: {type(error).__name__}: {error}. Fix "
        "it, and the member will run it again"
    )
    setattr(failure, UPGRADE_NAME, method.__qualname__)
    return failure


def skip_advice(command: Command) -> str:
    """Return advice on how to skip a log entry that crashes every member."""
    return (
        "If it does so on every member, correct the command, or add "
        f'skip=["{mark_of(command.index, command.data)}"] to the class statement on all members. '
        "Skipping discards the command, so never skip one that has finished on any member."
    )


def failure_of(error: Exception) -> CommandFailed:
    """Wrap an exception raised by a command in `CommandFailed`."""
    failure = command_failure(f"{type(error).__name__}: {error}")
    failure.__cause__ = error
    return failure


def incompatible(command: Command, why: str) -> IncompatibleCode:
    """Return the error that halts a member whose code cannot apply an entry."""
    return IncompatibleCode(
        f"this code cannot apply the log entry at index {command.index}: {why}. Run code that has this "
        "command with these arguments: the member then continues. If no code ever had it, so that "
        "Oarlock 0.1 failed it with CommandFailed, give the class a command of this name, and "
        f'skip=["{mark_of(command.index, command.data)}"]'
    )
