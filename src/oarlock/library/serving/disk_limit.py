"""`DiskLimit`: refuses commands that grow the state before the disks are too full to shrink it again.

Draining and deleting go through the log, and the log only shrinks after a snapshot. So a disk has a
*capacity*: the largest state for which it has room (`oarlock.storage.space`). Members tell each other theirs,
and admit growth up to the size that a quorum can hold. One small disk thus stops no cluster, and a large one
does not let its clients fill all the others.

Disks differ, so this is part of admission, and no logged command depends on it. If the diagnosis is wrong on
all members, growth is refused until it is right again; nothing is deleted, and no member halts.

A state machine takes part if it has these methods:

- `__oarlock_size__()` returns an upper estimate of its snapshot's size, and its own limit on that size.
- `__oarlock_growth__(call)` returns by how many bytes a command would grow the current state.
"""

import asyncio
import logging
import math
from collections.abc import Callable
from typing import Any

import msgspec

from oarlock.errors import Busy, OutOfSpace
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.clock import CommandClock
from oarlock.machine.values.calls import Call
from oarlock.raft import NodeId
from oarlock.runtime.peer_messages import send, subscribe
from oarlock.runtime.runtime import Runtime

_log = logging.getLogger("oarlock.library")

_POLL_SECONDS = 0.5
_BATCH_BYTES = 1 << 20
"""About how many bytes of commands may be pending, however small the disks are."""
_REPORT_SECONDS = 60.0
"""For how long a report counts unless it is repeated. It outlasts a restart of its sender."""


class Capacity(msgspec.Struct, frozen=True, tag="capacity"):
    """Tells the other members the largest state for which the sender's disk has room."""

    bytes: int


class DiskLimit:
    """Limits the growth of one member's state machine. `run` has to run in the background.

    Args:
        capacity: See `SnapshotWriter.disk_capacity`.

    Attributes:
        limit: The largest state that is admitted, in bytes. It is infinite if the disks have plenty of room.
    """

    def __init__(self, runtime: Runtime, machine: MachineAdapter, capacity: Callable[[int], float]) -> None:
        self._capacity = capacity
        self._runtime = runtime
        self._adapter = machine
        self._machine: Any = machine.machine
        self._clock = asyncio.get_running_loop().time
        self._reports: dict[NodeId, tuple[float, float]] = {}
        """The capacity of each member that has reported one, and when the report ends."""
        self.limit = math.inf
        self._was_full = False
        subscribe(runtime, Capacity, lambda sender, report: self._note(sender, report.bytes))

    def check(self, call: Call, size: int) -> None:
        """Raise `OutOfSpace` if a valid command of this size would grow the state beyond the limit.

        Raises `Busy` if it would join a batch that the short log of a small disk could not take.
        """
        if self.limit == math.inf:
            return
        adapter, pending_bytes = self._adapter, self._runtime.pending_bytes
        batch_bytes = max(self.limit / 8, _BATCH_BYTES)
        # Small commands, such as renewals, neither wait for large ones nor make them wait.
        if pending_bytes > batch_bytes / 2 and (self._runtime.pending + 1) * size > batch_bytes:
            raise Busy("the members' disks are small, and other large commands are waiting: try again")
        used, _ = self._machine.__oarlock_size__()
        room = self.limit - used - pending_bytes  # Each pending command may turn out to grow the state.
        if size <= room:
            return
        if adapter.has_outcome(call.session, call.serial):  # A retry only fetches the outcome.
            return
        with CommandClock(round(adapter.time * 1000), adapter.extensions):
            growth = self._machine.__oarlock_growth__(call)
        if growth > max(room, 0):
            error = OutOfSpace(
                f"the structures have {used:,} bytes, and the members' disks have room for "
                f"{int(self.limit):,}, so this write was refused: remove items, or free disk space"
            )
            error._lasting = True
            raise error

    async def run(self) -> None:
        """Keep the limit up to date. Runs until it is cancelled, unless the machine does not take part."""
        # The reports go on until the last small one has ended, which may be from before a restart.
        runtime, report_until = self._runtime, self._clock() + _REPORT_SECONDS
        while hasattr(self._machine, "__oarlock_size__"):
            used, _ = self._machine.__oarlock_size__()
            capacity = self._capacity(used)
            if self._may_matter(capacity):
                report_until = self._clock() + _REPORT_SECONDS
            if capacity < math.inf and self._clock() < report_until:
                self._note(runtime.node_id, capacity)
                send(runtime, Capacity(int(capacity)), runtime.others)
            else:
                self._update()
            self._warn(used, capacity)
            await asyncio.sleep(_POLL_SECONDS)

    def _may_matter(self, capacity: float) -> bool:
        """Return whether the state could soon reach a capacity."""
        return bool(capacity < 2 * max(self._machine.__oarlock_size__()))

    def _note(self, member: NodeId, capacity: float) -> None:
        if hasattr(self._machine, "__oarlock_size__"):
            self._reports[member] = capacity, self._clock() + _REPORT_SECONDS
            self._update()

    def _update(self) -> None:
        """Set the limit to the largest size that a quorum of the reachable voters can hold."""
        runtime, now = self._runtime, self._clock()
        self._reports = {member: each for member, each in self._reports.items() if each[1] > now}
        voters = runtime.configuration.voters
        reachable = [each for each in voters if each == runtime.node_id or runtime.is_connected(each)]
        capacities = sorted((self._reports.get(each, (math.inf,))[0] for each in reachable), reverse=True)
        quorum = len(voters) // 2 + 1
        is_limited = len(capacities) >= quorum and self._may_matter(capacities[quorum - 1])
        self.limit = capacities[quorum - 1] if is_limited else math.inf

    def _warn(self, used: int, capacity: float) -> None:
        is_full = used > 0.95 * capacity or (self._was_full and used > 0.9 * capacity)
        if is_full and not self._was_full:
            _log.warning(
                "the disk is nearly full: the structures have %d bytes, and it has room for %d. Writes that "
                "add data are refused once no quorum has room; until then, this member may fall behind",
                used,
                capacity,
            )
        self._was_full = is_full
