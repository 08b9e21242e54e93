"""`Timeline`: entries in the order of their times, of which any number can be cut off in one short step."""

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator
from operator import itemgetter
from typing import Any

from oarlock.machine.built_in.sorting import sorted_in_steps

Timed = tuple[Any, ...]
"""An entry: a time, a unique number that breaks ties, and then any other fields."""
Bound = tuple[float, float]
"""A time and a number, with which entries are compared."""

RUN_MAX = 512
"""Limit on the entries of a run. No operation visits the entries of more than two runs."""
_last = itemgetter(-1)


class Run(list[Timed]):
    """Consecutive entries of a timeline. A subclass keeps a summary of them, such as a sum."""

    def added(self, entry: Timed) -> None:
        """Update the summary for a new entry."""

    def removed(self, entry: Timed) -> None:
        """Update the summary for an entry that is gone."""


class Timeline[R: Run]:
    """A sorted list that is split into runs.

    A heap would give up its due entries only one by one, and would have to be rebuilt to drop obsolete ones.

    Attributes:
        runs: The runs in order, none of which is empty.
    """

    def __init__(self, run_type: type[R], entries: Iterable[Timed] = ()) -> None:
        ordered, half = sorted_in_steps(entries), RUN_MAX // 2
        self._run_type = run_type
        self.runs = [run_type(ordered[start : start + half]) for start in range(0, len(ordered), half)]
        self._size = len(ordered)

    def __len__(self) -> int:
        return self._size

    def add(self, entry: Timed) -> None:
        runs = self.runs
        self._size += 1
        if not runs:
            runs.append(self._run_type([entry]))
            return
        if entry > runs[-1][-1]:  # the usual case, because most entries have the same duration
            place = len(runs) - 1
            runs[place].append(entry)
        else:
            place = bisect_left(runs, entry, key=_last)
            insort(runs[place], entry)
        runs[place].added(entry)
        if len(runs[place]) > RUN_MAX:
            self._split(place, RUN_MAX // 2)

    def remove(self, bound: Bound) -> None:
        """Remove the entry that has this time and number, which must exist."""
        runs = self.runs
        run = runs[place := bisect_left(runs, bound, key=_last)]
        run.removed(run.pop(bisect_left(run, bound)))
        self._size -= 1
        if not run:
            del runs[place]
        elif place and len(runs[place - 1]) + len(run) <= RUN_MAX // 4:  # so that the runs stay few
            runs[place - 1 : place + 1] = [self._run_type(runs[place - 1] + run)]

    def cut(self, bound: Bound) -> list[R]:
        """Remove the entries before a bound, and return them in order."""
        runs = self.runs
        if not runs or bound < runs[0][0]:
            return []
        place = bisect_left(runs, bound, key=_last)
        if place < len(runs) and (count := bisect_left(runs[place], bound)):
            self._split(place, count)
            place += 1
        before = runs[:place]
        del runs[:place]
        self._size -= sum(map(len, before))
        return before

    def count(self, bound: Bound) -> int:
        """Return the number of entries before a bound."""
        runs = self.runs
        place = bisect_left(runs, bound, key=_last)
        return sum(map(len, runs[:place])) + (bisect_left(runs[place], bound) if place < len(runs) else 0)

    def after(self, bound: Bound) -> Timed | None:
        """Return the first entry after a bound, or None."""
        runs = self.runs
        place = bisect_left(runs, bound, key=_last)
        return runs[place][bisect_left(runs[place], bound)] if place < len(runs) else None

    def starting_at(self, bound: Bound) -> Iterator[Timed]:
        """Yield the entries from a bound on. The timeline must not change meanwhile."""
        runs = self.runs
        first = bisect_left(runs, bound, key=_last)
        for place in range(first, len(runs)):
            run = runs[place]
            yield from run[bisect_left(run, bound) :] if place == first else run

    def _split(self, place: int, count: int) -> None:
        run = self.runs[place]
        self.runs[place : place + 1] = self._run_type(run[:count]), self._run_type(run[count:])
