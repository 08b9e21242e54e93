"""Notifies a program without an event loop of changes of the state, and of the cluster.

::

    for change in replica.changes():
        print(change.commands, replica.query(Dict.copy))
"""

import asyncio

from oarlock.library.applied_commands import AppliedCommand, Gap
from oarlock.library.applied_commands import AppliedCommands as AsyncAppliedCommands
from oarlock.library.changes import StateChange
from oarlock.library.changes import StateChanges as AsyncStateChanges
from oarlock.library.events import ClusterChange
from oarlock.library.events import ClusterChanges as AsyncClusterChanges
from oarlock.sync.items import Items


class StateChanges:
    """An endless iterator over the state changes on this member, returned by `Replica.changes`.

    Several threads can share one object: each event goes to one of them.
    """

    def __init__(self, changes: AsyncStateChanges) -> None:
        self._changes = Items(changes, asyncio.Lock(), "oarlock.Replica")

    def __iter__(self) -> StateChanges:
        return self

    def __next__(self) -> StateChange:
        """Wait for the next change. Raises `Stopped` when this member stops."""
        return self._changes.next()

    def poll(self, timeout: float) -> StateChange | None:
        """Wait up to `timeout` seconds for the next change. Return None if there is none."""
        return self._changes.poll(timeout)


class AppliedCommands:
    """An endless iterator over the commands that succeed on this member, returned by `Replica.commands`.

    Several threads can share one object: each event goes to one of them.
    """

    def __init__(self, commands: AsyncAppliedCommands) -> None:
        self._commands = Items(commands, asyncio.Lock(), "oarlock.Replica")

    def __iter__(self) -> AppliedCommands:
        return self

    def __next__(self) -> AppliedCommand | Gap:
        """Wait for the next event. Raises `Stopped` when this member stops."""
        return self._commands.next()

    def poll(self, timeout: float) -> AppliedCommand | Gap | None:
        """Wait up to `timeout` seconds for the next event. Return None if there is none."""
        return self._commands.poll(timeout)


class ClusterChanges:
    """An endless iterator over the changes of the leader and of the members, returned by `Replica.events`.

    Several threads can share one object: each event goes to one of them.
    """

    def __init__(self, changes: AsyncClusterChanges) -> None:
        self._changes = Items(changes, asyncio.Lock(), "oarlock.Replica")

    def __iter__(self) -> ClusterChanges:
        return self

    def __next__(self) -> ClusterChange:
        """Wait for the next change. Raises `Stopped` when this member has stopped."""
        return self._changes.next()

    def poll(self, timeout: float) -> ClusterChange | None:
        """Wait up to `timeout` seconds for the next change. Return None if there is none."""
        return self._changes.poll(timeout)
