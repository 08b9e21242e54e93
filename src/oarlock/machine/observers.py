"""What a member can hear from its `MachineAdapter`. An observer must not change the outcome of a command.

Observers are optional: a tool that only replays a log has none. Those of a member need its runtime, which
needs the adapter, so they subscribe once they have been built.
"""

from collections.abc import Callable, Sequence
from typing import Any, Protocol

type Watcher = Callable[[str, Sequence[Any]], None]
"""Gets the name and the arguments of each executed command, while its batch is being applied.

The name is "" if a snapshot was installed, or the version was switched.
"""


class FailureObserver(Protocol):
    """Gets the exceptions of the application's methods, in the thread that has run them."""

    def note_failed_command(self, name: str, index: int, error: BaseException) -> None:
        """Note the exception of a command whose changes stay."""

    def note_undone_command(self, name: str, error: BaseException) -> None:
        """Note the exception of a command that the leader has run on a database, and has rolled back."""

    def note_failed_query(self, error: BaseException) -> None: ...
