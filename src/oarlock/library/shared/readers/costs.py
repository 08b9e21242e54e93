"""`Costs`: tells the heavy queries from the others, by the CPU time that their methods have taken so far."""

from collections.abc import Callable
from functools import partial
from time import thread_time

from oarlock.library.methods import PreparedQuery
from oarlock.library.results import Draft

HEAVY_SECONDS = 0.00075
"""Below this, the way to a reader and back costs too much of what it saves."""
LONG_SECONDS = 0.02
"""From here, a query counts as a report, for which short ones should not wait."""
_WARM_UP_SECONDS = 0.25
"""What the first run in a process may take to import modules, configure models and compile statements."""
_WEIGHT = 0.25
"""The share of the latest run in a method's cost."""


class Stopwatch:
    """Measures the queries of one process, in any thread.

    Args:
        note: Receives a query's name and its CPU time.
    """

    def __init__(self, note: Callable[[str, float], None]) -> None:
        self._note = note
        self._warm: set[str] = set()

    def timed(self, query: PreparedQuery) -> PreparedQuery:
        return PreparedQuery(partial(self._run, query.name, query.run), *query[1:])

    def _run(self, name: str, run: Callable[..., Draft], in_slices: bool = True) -> Draft:
        began, has_ended = thread_time(), False
        try:
            draft = run(in_slices)
        except Exception:
            has_ended = True
            raise
        else:
            has_ended = True
            return draft
        finally:
            seconds = thread_time() - began
            if not has_ended:
                if seconds >= HEAVY_SECONDS:  # Otherwise, it was interrupted because of another query.
                    self._note(name, max(seconds, LONG_SECONDS / _WEIGHT))
            elif name in self._warm or seconds > _WARM_UP_SECONDS:
                self._note(name, seconds)
            else:
                self._warm.add(name)


class Costs:
    """The moving average of each method's CPU time, in the member and in its readers."""

    def __init__(self) -> None:
        self._seconds: dict[str, float] = {}

    def of(self, name: str) -> float:
        return self._seconds.get(name, 0.0)

    def note(self, name: str, seconds: float) -> None:
        before = self._seconds.get(name, seconds)
        self._seconds[name] = before + _WEIGHT * (seconds - before)
