"""Expires requests with a single shared timer.

Most requests are answered long before their deadline, so a timer for each would be wasted work.
"""

import asyncio
import math
from collections.abc import Callable

from oarlock.errors import InvariantViolated


class DeadlineTimer:
    """A timer for many deadlines, which calls `sweep` when the earliest one has passed.

    `sweep(now)` removes the requests that have expired. `sweep` returns the earliest remaining deadline, or
    infinity if there is none.
    """

    def __init__(self, sweep: Callable[[float], float]) -> None:
        self._sweep = sweep
        self.due = math.inf
        self._timer: asyncio.TimerHandle | None = None

    def watch(self, deadline: float) -> None:
        """Make sure that the timer fires by `deadline`."""
        if deadline < self.due:
            self.close()
            self.due = deadline
            self._timer = asyncio.get_running_loop().call_at(deadline, self._fire)

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _fire(self) -> None:
        # Reset first, because `sweep` runs callbacks, which may add new deadlines.
        self._timer = None
        self.due = math.inf
        self.watch(self._sweep(asyncio.get_running_loop().time()))


def report(error: Exception) -> None:
    """Report an exception from a caller's callback, without affecting the member or other callers.

    Raises:
        InvariantViolated: re-raised, because it is always fatal.
    """
    if isinstance(error, InvariantViolated):
        raise error
    asyncio.get_running_loop().call_exception_handler(
        {"message": "a request's callback raised", "exception": error}
    )
