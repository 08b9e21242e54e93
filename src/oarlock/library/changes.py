"""`StateChanges`: notifies a program when the replicated state changes on its member.

::

    async for change in replica.changes():
        if "set" in change.commands or change.replaced:
            print(await replica.query(Dict.copy))

Changes are not queued. Each event covers all changes since the previous event. A slow reader therefore gets
fewer events, builds up no backlog, and never delays the member.
"""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

import msgspec

from oarlock.machine.versions import BUILT_IN

if TYPE_CHECKING:  # A client uses this module, and loads no adapter.
    from oarlock.machine.adapter import MachineAdapter


class StateChange(msgspec.Struct, frozen=True):
    """A state change on this member, covering everything since the previous event."""

    index: int
    """The member's applied index, which increases with each event until the cluster is restored."""
    commands: frozenset[str]
    """The names of the commands that ran, such as `add`, or `stock.set` for a nested state machine.

    The expiry of keys counts as the command `expire`."""
    replaced: bool
    """Whether a snapshot replaced the whole state. `commands` omits the commands in that snapshot."""


class StateChanges:
    """An endless iterator over the state changes on one member, returned by `Replica.changes`.

    Args:
        wait: Returns the next change after a log index.
        after: The index after which to start.
        restores: Counts the restores, after each of which indexes start again.
    """

    def __init__(
        self, wait: Callable[[int], Awaitable[StateChange]], after: int, restores: Callable[[], int] = int
    ) -> None:
        self._wait = wait
        self._index = after
        self._restores, self._reported = restores, restores()

    def __aiter__(self) -> StateChanges:
        return self

    async def __anext__(self) -> StateChange:
        """Wait for the next change. Raises `Stopped` when this member stops."""
        while True:
            restores = self._restores()
            change = await self._wait(self._index if restores == self._reported else 0)
            is_news = change.index > self._index or restores != self._reported  # another task may have had it
            if is_news and restores == self._restores():
                self._index, self._reported = change.index, restores
                return change


def change_since(machine: MachineAdapter, index: int) -> StateChange:
    """Return everything that has changed after the given log index."""
    ran = (name for name, run in machine.last_run.items() if run > index)
    commands = frozenset(name for name in ran if not name.startswith(BUILT_IN))
    return StateChange(machine.applied_index, commands, machine.replaced_at > index)
