"""`Cleanup`: frees expired keys and cleared collections in short steps, between batches of commands.

No command, query, snapshot or checksum can tell how far the cleanup has got. It is therefore not logged, and
each member proceeds at its own pace.
"""

from collections import deque
from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import Any

from oarlock.machine.clock import running_extensions

Container = dict[Any, Any] | list[Any] | set[Any]
Sweep = Callable[[int], int]
"""Removes at most a given number of hidden keys, and returns how many. Fewer means that none is left."""

STEP = 1000
"""How many items are removed or freed at a time, which takes a few milliseconds."""
_RELEASES_MAX = 6
"""Limit on the releases in progress. Further ones are freed at once, so that garbage cannot pile up."""


class Cleanup:
    """The memory that one state machine has yet to free.

    Attributes:
        step: See `STEP`. Tests and the simulator lower it.
    """

    def __init__(self) -> None:
        self.step = STEP
        self._removed = 0
        """How many keys the current batch has removed at the moment of their expiry."""
        self._added = 0
        self._sweeps: dict[Hashable, Sweep] = {}
        self._releases: deque[tuple[list[Container], Sequence[list[bool]]]] = deque()

    @property
    def pending(self) -> bool:
        return bool(self._sweeps or self._releases)

    def allows(self, count: int) -> bool:
        """Return whether the current batch can afford to remove this many keys at once, and count them."""
        if self._removed + count > self.step:
            return False
        self._removed += count
        return True

    def note_key(self) -> None:
        """Lengthen the next step for a key that got a TTL, so that the removal keeps up with any load."""
        self._added += 1

    def add_sweep(self, owner: Hashable, sweep: Sweep) -> None:
        """Have hidden keys removed. Each owner has at most one sweep."""
        self._sweeps[owner] = sweep

    def cancel_sweeps(self) -> None:
        self._sweeps.clear()

    def release(self, containers: list[Container], readers: Sequence[list[bool]]) -> None:
        """Empty containers in steps, from the last to the first, once these snapshots have been written."""
        if len(self._releases) < _RELEASES_MAX:
            self._releases.append((containers, readers))

    def run(self) -> None:
        """Take one step. No command or query may be running."""
        limit, self._removed, self._added = self.step + self._added, 0, 0
        while self._sweeps and limit:
            owner, sweep = next(iter(self._sweeps.items()))
            limit -= sweep(limit)
            if limit:
                del self._sweeps[owner]
        if self._releases and not any(self._releases[0][1]):
            _free(containers := self._releases[0][0], self.step)
            if not containers:
                self._releases.popleft()


def _free(containers: list[Container], limit: int) -> None:
    while containers and limit:
        last = containers[-1]
        pop, count = last.popitem if isinstance(last, dict) else last.pop, min(limit, len(last))
        for _ in range(count):
            pop()
        limit -= count
        if not last:
            containers.pop()


# ---- For the commands of batteries


def running_cleanup() -> Cleanup | None:
    """Return the cleanup of the state machine whose command is running, or None."""
    extensions = running_extensions()
    return None if extensions is None else extensions.cleanup


def is_large(size: int) -> bool:
    """Return whether the running command should leave this many items to `release`."""
    return (cleanup := running_cleanup()) is not None and size > cleanup.step


def release(containers: Iterable[Container], readers: Sequence[list[bool]] = ()) -> None:
    """Free containers in steps if they are large, and else at once.

    They are emptied, so nothing else may refer to them. A battery has to pass copies of its own containers,
    because an iterator or a shallow copy of the battery may still use those.
    """
    containers = list(containers)
    if (cleanup := running_cleanup()) is not None and sum(map(len, containers)) > cleanup.step:
        cleanup.release(containers, readers)


def clear_table(table: dict[Any, Any], readers: Sequence[list[bool]]) -> None:
    """Clear a dictionary at once, but free its keys and values in steps if they are many."""
    if is_large(len(table)):
        release([list(table), list(table.values())], readers)
    table.clear()
