"""`Execution`: what the dispatcher and the library need from a way to run commands."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Protocol

from oarlock.machine.ports import Command, InThread
from oarlock.machine.values.calls import Call, MethodSignature

if TYPE_CHECKING:
    from oarlock.machine.dispatcher import Dispatcher


class Execution(Protocol):
    """Runs the application's commands and upgrades: on every member, or on the leader.

    Attributes:
        replay_runs_code: Whether applying an entry runs the application's code. The state then depends on a
            member's build, and commands have to be deterministic.
        switch_needs_snapshot: Whether another build can only take over from a snapshot.
        rehearsal_needs_snapshot: Whether the state is undefined after `rehearse`, until one is installed.
        is_rehearsing: Whether the switch that is being applied is not in the log.
    """

    replay_runs_code: bool
    switch_needs_snapshot: bool
    rehearsal_needs_snapshot: bool
    is_rehearsing: bool

    @property
    def code_needed_until(self) -> int:
        """The last index that this process has applied, and whose replay may need this code; or 0."""

    @property
    def awaits_schema(self) -> bool:
        """Whether the leader of a new cluster has yet to log the initial state, and the feature level."""

    def apply(self, dispatcher: Dispatcher, commands: Sequence[Command], results: list[Any]) -> None:
        """Append a result for each entry. An entry that raises the feature level is the last."""

    def run(self, call: Call, command: Command) -> tuple[MethodSignature, Any]:
        """Run a logged call that its tenure and its session allow. Return its signature and its result.

        Raises:
            CommandFailed: The method has raised an exception.
            Busy: The call is not run.
            IncompatibleCode: This code cannot run it.
        """

    def switch(self, wanted: int, command: Command) -> int:
        """Apply a logged call that switches to a version, and return the cluster's. Raises like `run`."""

    async def rehearse(self, in_thread: InThread) -> None:
        """Run the pending upgrades without an entry.

        Raises:
            IncompatibleCode: They have failed in any way. The cause is the application's exception.
        """
