"""The parts of a `Queue` that let any number of its items change their state in one short step.

When many delays end together, many tasks expire, or the dead letters are retried, the items enter the queue's
`Intake` in whole runs (`oarlock.machine.built_in.timeline`). They count as waiting from then on, but the
queue only updates them, a few at a time, when one of them is next in line.
"""

import heapq
import math
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from copy import copy
from operator import itemgetter
from typing import Any, NamedTuple

from oarlock.machine.built_in.timeline import Run, Timed, Timeline

Rank = tuple[float, int]
"""The priority and the ID of an item. The item with the lowest rank is handed out first."""
_LAST: Rank = (math.inf, 0)
_third = itemgetter(2)
PIECE = 16
"""How many due items leave the intake at a time. A run's other items may be far from next in line."""


class RankedRun(Run):
    """Delayed items as (due time, ID, rank), or tasks as (deadline, token, rank), with their lowest rank."""

    def __init__(self, entries: Iterable[Timed]) -> None:
        super().__init__(entries)
        self.lowest: Rank = min(map(_third, self), default=_LAST)

    def added(self, entry: Timed) -> None:
        self.lowest = min(self.lowest, entry[2])

    def removed(self, entry: Timed) -> None:
        if entry[2] == self.lowest:
            self.lowest = min(map(_third, self), default=_LAST)


class DeadRun(Run):
    """Dead letters as (ID, ID, the queue's entry), with their lowest priority."""

    def __init__(self, entries: Iterable[Timed]) -> None:
        super().__init__(entries)
        self.priority: float = min(each[2].priority for each in self)

    def added(self, entry: Timed) -> None:
        self.priority = min(self.priority, entry[2].priority)


class DeadLetters:
    """A queue's dead letters, in the order of their IDs.

    Attributes:
        bytes: The total length of the items that are `bytes`, which is what a named queue accounts for.
        groups: After `count_by`, the number of items in each group.
    """

    groups: Counter[Any]
    _group_of: Callable[[Any], Any] | None = None

    def __init__(self, entries: Iterable[Any] = ()) -> None:
        self._by_id = Timeline(DeadRun)
        self.bytes = 0
        for entry in entries:
            self.add(entry)

    def __len__(self) -> int:
        return len(self._by_id)

    def __iter__(self) -> Iterator[Any]:
        return (each[2] for run in self.runs for each in run)

    @property
    def runs(self) -> list[DeadRun]:
        return self._by_id.runs

    def add(self, entry: Any) -> None:
        self._by_id.add((entry.id, entry.id, entry))
        self.bytes += len(entry.item) if type(entry.item) is bytes else 0
        if self._group_of is not None:
            self.groups[self._group_of(entry.item)] += 1

    def remove(self, entry: Any) -> None:
        self._by_id.remove((entry.id, entry.id))
        self.bytes -= len(entry.item) if type(entry.item) is bytes else 0
        if self._group_of is not None:
            self.groups[self._group_of(entry.item)] -= 1

    def starting_at(self, id_: float) -> Iterator[Any]:
        """Yield the entries from an ID on."""
        return map(_third, self._by_id.starting_at((id_, 0)))

    def count_by(self, group_of: Callable[[Any], Any]) -> None:
        """Keep `groups` up to date, so that nobody has to visit the items when they are all deleted."""
        self._group_of, self.groups = group_of, Counter(group_of(entry.item) for entry in self)

    def take(self) -> DeadLetters:
        """Remove all dead letters, and return them."""
        taken = copy(self)
        self._by_id, self.bytes = Timeline(DeadRun), 0
        if self._group_of is not None:
            self.groups = Counter()
        return taken

    def get(self, id_: int) -> Any:
        """Return the entry with this ID, or None."""
        found = self._by_id.after((id_, id_))
        return found[2] if found is not None and found[0] == id_ else None

    def replace(self, entry: Any) -> None:
        """Replace an entry by a copy of it."""
        self._by_id.remove((entry.id, entry.id))
        self._by_id.add((entry.id, entry.id, entry))


class Cutoff(NamedTuple):
    """The time of a `get`, with the last ID and the last token that had been issued before it."""

    time: float = 0.0
    last_id: int = 0
    last_token: int = 0

    def covers(self, entry: Any) -> bool:
        """Return whether that `get` has ended the delay or the task that an entry still shows."""
        existed = entry.token <= self.last_token if entry.token else entry.id <= self.last_id
        return bool(existed and 0 < entry.until <= self.time)


class Pending(NamedTuple):
    """A run in the intake, which no longer changes."""

    lowest: Rank
    run: Run
    first_id: int = 0
    """For dead letters that have been retried: the first of their new IDs, which are consecutive."""
    time: float | None = None
    """When they were retried, if the queue records that."""

    def retried(self, start: int = 0) -> Iterator[Any]:
        """Yield the new entries of dead letters that have been retried, from a position in the run on."""
        for id_, (*_, entry) in enumerate(self.run[start:], self.first_id + start):
            yield entry.moved(id_, 0, 0.0, self.time)


class Intake:
    """The items of a queue that are available, but whose entries do not say so yet.

    Attributes:
        runs: A heap, in which the run with the lowest rank is first.
        size: The number of items.
        retried: How many of them were dead letters. The queue has no entries for these.
        cutoff: Identifies the entries of the others.
    """

    def __init__(self) -> None:
        self.runs: list[Pending] = []
        self.size = self.retried = 0
        self.cutoff = Cutoff()

    def add_due(self, runs: Iterable[RankedRun]) -> None:
        for run in runs:
            heapq.heappush(self.runs, Pending(run.lowest, run))
            self.size += len(run)

    def add_retried(self, dead: DeadLetters, first_id: int, time: float | None) -> None:
        for run in dead.runs:
            heapq.heappush(self.runs, Pending((run.priority, first_id), run, first_id, time))
            first_id += len(run)
        self.size += len(dead)
        self.retried += len(dead)

    def remove_retried(self, pending: Pending) -> None:
        """Remove a run of retried dead letters ahead of its turn."""
        self.runs = [each for each in self.runs if each is not pending]
        heapq.heapify(self.runs)
        self.size -= len(pending.run)
        self.retried -= len(pending.run)

    def pop(self) -> Pending:
        """Remove and return the run with the lowest rank, or only the first few items of a due run."""
        pending = heapq.heappop(self.runs)
        if not pending.first_id and len(pending.run) > PIECE:
            ranked = sorted(pending.run, key=_third)
            heapq.heappush(self.runs, Pending(ranked[PIECE][2], Run(ranked[PIECE:])))
            pending = Pending(pending.lowest, Run(ranked[:PIECE]))
        self.size -= len(pending.run)
        self.retried -= len(pending.run) if pending.first_id else 0
        return pending
