"""Decides on the snapshots that the length of the log does not call for.

A member writes one when writes pause, so that changed code has nothing to replay after a crash. It also
writes one when its state has shrunk, so that a start does not load what was deleted. Neither may wear out a
disk, so they have a budget.
"""

import asyncio
from collections import deque
from collections.abc import Sized
from typing import Any

from oarlock.host.malloc_tuning import return_freed_memory
from oarlock.library.in_thread import in_thread
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.encoding.graph import attributes
from oarlock.machine.encoding.incremental import CopyOnWriteMachine
from oarlock.runtime.runtime import Runtime

SAVED_BYTES_MAX = 1 << 20
"""How much of the budget can be saved up. A member starts with that much."""
_ENTRY_BYTES = 512
"""What each entry adds to the budget beyond its size: an eighth of the page that its sync has written."""
_BYTES_PER_SECOND = 500
"""What a long pause adds, so that the last write before it gets into a snapshot, too."""
_SHORT_PAUSE_SECONDS = 5.0
"""This much of each pause adds nothing, because more frequent writes already keep the disk's journal busy."""
_OVERHEAD_BYTES = 16 << 10
"""What a snapshot writes beyond its size, to create its file and to delete the previous one."""
SHRUNK_BYTES_MIN = 8 << 20
"""A state that has lost less than this is not worth a snapshot."""
_SHRUNK_ITEMS_MIN = 1000


class SnapshotBudget:
    """Counts how many bytes a member may spend on optional snapshots. It may overdraw by one snapshot."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._clock = asyncio.get_running_loop().time
        self._balance: float = SAVED_BYTES_MAX
        self._changed_at, self._idle_before = self._clock(), 0.0
        self._counted = self._earned()
        self._latest_cost = 0

    def note_change(self) -> None:
        """End the current pause."""
        self._changed_at, self._idle_before = self._clock(), self._idle_seconds()

    def _idle_seconds(self) -> float:
        return self._idle_before + max(self._clock() - self._changed_at - _SHORT_PAUSE_SECONDS, 0.0)

    def _earned(self) -> float:
        runtime = self._runtime
        written = runtime.observations.committed_bytes + _ENTRY_BYTES * runtime.applied_index
        return written + _BYTES_PER_SECOND * self._idle_seconds()

    def allows_snapshot(self) -> bool:
        """Return whether there is enough for a snapshot like the latest one."""
        before, self._counted = self._counted, self._earned()
        self._balance = min(self._balance + self._counted - before, SAVED_BYTES_MAX)
        return self._balance >= min(self._latest_cost, SAVED_BYTES_MAX)

    def spend(self, size: int) -> None:
        """Count a snapshot of this size."""
        self._latest_cost = size + _OVERHEAD_BYTES
        self._balance -= self._latest_cost


class ShrinkWatch:
    """Asks for a snapshot once the state has lost half of its size, and returns the memory to the system.

    Named structures know their size. For another class, the number of items in its collections stands in for
    it. If that has misled, so that the snapshot is hardly smaller, the snapshot counts against the budget.
    """

    def __init__(self, runtime: Runtime, adapter: MachineAdapter, budget: SnapshotBudget) -> None:
        self._runtime, self._adapter, self._budget = runtime, adapter, budget
        self._machine: Any = adapter.machine
        self._knows_size = hasattr(self._machine, "__oarlock_size__")
        self._peak = self._stored_bytes() if self._knows_size else 0
        """The largest size since the state has last shrunk."""
        self._committed_before = 0
        self._wanted = 0
        """The index at which the state had shrunk, until a snapshot covers it."""
        self._expected_bytes = 0
        self._has_freed = False

    async def check(self, may_snapshot: bool) -> None:
        """Look at the state, and take the next step. This has to be called every second or so."""
        runtime, snapshots = self._runtime, self._runtime.raft.snapshots
        if snapshots.installing:
            return
        size = self._size()
        self._peak = max(self._peak, size)
        if 2 * size <= self._peak and self._is_worthwhile(size):
            self._expected_bytes = self._loaded_bytes() * 3 // 4
            self._peak, self._wanted, self._has_freed = size, runtime.applied_index, True
            self._committed_before = runtime.observations.committed_bytes
        if self._wanted and snapshots.newest is not None and snapshots.newest.snapshot.index >= self._wanted:
            self._wanted, self._has_freed = 0, True  # The capture may have held on to deleted items.
            if not self._knows_size and snapshots.newest.size > self._expected_bytes:
                self._budget.spend(snapshots.newest.size)
        elif self._wanted and may_snapshot and not snapshots.describing:
            snapshots.request_permit(runtime.raft.now)
        if self._has_freed and not self._adapter.extensions.cleanup.pending:
            self._has_freed = False
            await in_thread(return_freed_memory)

    def _is_worthwhile(self, size: int) -> bool:
        if self._knows_size:
            return self._peak - size >= SHRUNK_BYTES_MIN
        is_large = self._peak - size >= _SHRUNK_ITEMS_MIN and self._loaded_bytes() >= SHRUNK_BYTES_MIN
        return is_large and self._budget.allows_snapshot()

    def _stored_bytes(self) -> int:
        newest = self._runtime.raft.snapshots.newest
        return 0 if newest is None else newest.size

    def _loaded_bytes(self) -> int:
        """Estimate how much of a snapshot or of the log a start would have to load."""
        return max(self._stored_bytes(), self._runtime.observations.committed_bytes - self._committed_before)

    def _size(self) -> int:
        if self._knows_size:
            return int(self._machine.__oarlock_size__()[0])
        return sum(map(_count_items, (self._machine, *self._adapter.parts)))


def _count_items(machine: object) -> int:
    if isinstance(machine, CopyOnWriteMachine) and isinstance(machine, Sized):
        return len(machine)
    values = list(attributes(machine).values())
    return sum(len(each) for each in values if isinstance(each, dict | list | set | deque))
