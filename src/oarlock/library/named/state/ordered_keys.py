"""`OrderedKeys`: the keys of a named structure in sorted order, so that a page costs the same at any size.

The position in a scan is then just a key. It means the same to every member, whatever has changed meanwhile.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator

from oarlock.machine.built_in.cleanup import release
from oarlock.machine.built_in.sorting import sorted_in_steps

_RUN_MAX = 1024


class OrderedKeys:
    """A sorted set of strings, which is split into runs. Snapshots do not contain it."""

    def __init__(self, keys: Iterable[str] = ()) -> None:
        ordered, half = sorted_in_steps(keys), _RUN_MAX // 2
        self._runs = [ordered[start : start + half] for start in range(0, len(ordered), half)]
        self._lasts = [run[-1] for run in self._runs]

    def add(self, key: str) -> None:
        """Add a key that is not in the set."""
        runs, lasts = self._runs, self._lasts
        if not runs:
            runs.append([])
            lasts.append(key)
        run = runs[place := min(bisect_left(lasts, key), len(runs) - 1)]
        run.insert(bisect_left(run, key), key)
        lasts[place] = run[-1]
        if len(run) > _RUN_MAX:
            half = _RUN_MAX // 2
            runs[place : place + 1] = run[:half], run[half:]
            lasts.insert(place, run[half - 1])

    def remove(self, key: str) -> None:
        """Remove a key that is in the set."""
        runs, lasts = self._runs, self._lasts
        run = runs[place := bisect_left(lasts, key)]
        del run[bisect_left(run, key)]
        if not run:
            del runs[place], lasts[place]
            return
        lasts[place] = run[-1]
        if place and len(runs[place - 1]) + len(run) <= _RUN_MAX // 4:  # so that the runs stay few
            runs[place - 1] += run
            del runs[place], lasts[place - 1]

    def clear(self) -> None:
        release(self._runs)
        self._runs, self._lasts = [], []

    def starting_at(self, first: str) -> Iterator[str]:
        """Yield the keys that are not lower than `first`. The set must not change meanwhile."""
        for place in range(bisect_left(self._lasts, first), len(self._runs)):
            run = self._runs[place]
            yield from run[bisect_left(run, first) :]
