"""`RunningCommand`: lets the hooks in other libraries find the command of their thread, and fail it."""

import threading
from collections.abc import Callable
from typing import NoReturn

from oarlock.errors import UsageError
from oarlock.sqlite.writer import Writer


class RunningCommand:
    """A command or an upgrade, together with the commands that it calls.

    Attributes:
        temporary_tables: Those that it has created in other databases.
        last_checks: These run after the method has returned, and can still read the database, or fail.
    """

    __slots__ = ("__weakref__", "last_checks", "temporary_tables", "writer")

    def __init__(self, writer: Writer) -> None:
        self.writer = writer
        self.temporary_tables: set[str] = set()
        self.last_checks: list[Callable[[], None]] = []

    def fail(self, reason: str) -> NoReturn:
        """Raise `UsageError`. The command fails even if it catches that."""
        self.writer.abort_reason = self.writer.abort_reason or reason
        raise UsageError(reason)


class _Thread(threading.local):
    command: RunningCommand | None = None


this_thread = _Thread()


def running_command() -> RunningCommand | None:
    """Return the command of the calling thread, unless that is one which every member runs."""
    return this_thread.command
