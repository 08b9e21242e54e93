"""`AppliedCommands`: gives a listener each successful command, with its arguments and its result.

The listener asks its member for the commands after the last one that it has had, and decodes them itself. So
the member has no queue for each listener, and never waits for one: see `oarlock.library.serving.feed`.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from copy import deepcopy
from typing import Any

import msgspec

from oarlock.errors import UsageError
from oarlock.host.concurrency.cleanups import shielded
from oarlock.machine.clock import CommandClock
from oarlock.machine.commands import CommandTable
from oarlock.machine.evolution.nodes import ClassSchema
from oarlock.machine.recent_commands import CommandRecord
from oarlock.machine.values.calls import decode_call
from oarlock.machine.versions import at_version

POLL_SECONDS = 30.0
"""How long a member waits for a command before the listener has to ask again."""
_BACKLOG = 100
"""A listener that gets this many commands at once lets other tasks run, because it may never have to wait."""
_INDEX_MAX = 2**63 - 1


class AppliedCommand(msgspec.Struct, frozen=True):
    """A command that has succeeded. Its values are copies, which belong to the listener."""

    index: int
    """The index in the log, plus the cluster's `epoch`. It is the same on all members, and always rises."""
    name: str
    """The command's name, such as `add`, or `stock.set` for a part."""
    arguments: dict[str, Any]
    """The value of each parameter, as the command got it."""
    result: Any


class Gap(msgspec.Struct, frozen=True):
    """Tells a listener that it may have missed changes, so that it has to read the state again."""

    index: int
    """The index after which the listener continues."""
    reason: str


class CommandBatch(msgspec.Struct, frozen=True):
    """A member's answer to a listener: the next commands, or a gap. It has neither after a timeout."""

    records: list[CommandRecord] = []
    gap: Gap | None = None
    schema: ClassSchema | None = None
    """The types of the member's class, if the listener's process has another class."""


class AppliedCommands:
    """An endless iterator over the commands that succeed on one member, returned by `Replica.commands`.

    Args:
        table: Decodes the commands.
        listen: Has the member record its commands, and resolves to the index of the latest one.
        read: Waits for the commands after an index.
        after: The index after which to start, or None for that of `listen`.
    """

    def __init__(
        self,
        table: CommandTable,
        listen: Callable[[], Future[int]],
        read: Callable[[int], Awaitable[CommandBatch]],
        after: int | None,
    ) -> None:
        if after is not None and not (type(after) is int and 0 <= after <= _INDEX_MAX):
            raise UsageError(f"after must be the index of an earlier event, 0 or None, not {after!r:.100}")
        self._table = table
        self._read = read
        self._index = after
        """The index of the last event that was fetched."""
        self._fetched: deque[CommandRecord] = deque()
        self._listening = listen()

    def __aiter__(self) -> AppliedCommands:
        return self

    async def __anext__(self) -> AppliedCommand | Gap:
        """Wait for the next event. A cancelled call loses none. Raises `Stopped` when this member stops."""
        while not self._fetched:
            if (index := self._index) is None:
                latest = await shielded(asyncio.wrap_future(self._listening))
                self._index = latest if self._index is None else self._index
                continue
            batch = await self._read(index)
            if index != self._index:  # Another task has had this batch.
                continue
            if batch.gap is not None:
                self._index = batch.gap.index
                return batch.gap
            if batch.records:
                self._index = batch.records[-1].index
                self._fetched += batch.records
            if len(batch.records) >= _BACKLOG:
                await asyncio.sleep(0)
        record = self._fetched.popleft()
        if record.failure:
            return Gap(record.index, record.failure)
        try:
            return self._decode(record)
        except Exception as error:  # A model's validator can raise anything.
            return Gap(record.index, f"this process cannot read the command at this index: {error}")

    def _decode(self, record: CommandRecord) -> AppliedCommand:
        call = decode_call(record.call)
        name, _, spec = self._table.find(call.name)
        if not record.result:
            raise UsageError(f"the result of {name} does not match its annotation")
        with CommandClock(record.time), at_version(record.version):  # A validator may ask for these.
            given = spec.logged_arguments(call, record.level)
            if call.defaults is not None and call.shape != spec.shape:
                self._table.check_fields(call, spec, record.version)
            result = spec.results.decode(record.result)
        # A default value is the method's own object, which a command may have stored.
        omitted = [deepcopy(spec.signature.parameters[each].default) for each in spec.names[len(given) :]]
        return AppliedCommand(record.index, name, dict(zip(spec.names, given + omitted, strict=True)), result)
