"""Lets requests expire, with a single timer for all of them.

Most requests are answered long before their deadline, so a timer for each would be wasted work.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable

from oarlock.errors import InvariantViolated


class DeadlineTimer:
    """A timer for many deadlines, which calls `sweep` when the earliest one has passed.

    `sweep(now)` removes the requests that have expired. It returns the earliest remaining deadline, or
    infinity if there is none.
    """

    def __init__(self, sweep: Callable[[float], float]) -> None:
        self._sweep = sweep
        self.due = math.inf
        self._timer: asyncio.TimerHandle | None = None

    def watch(self, deadline: float) -> None:
        """Take a new deadline into account."""
        if deadline < self.due:
            self.close()
            self.due = deadline
            self._timer = asyncio.get_running_loop().call_at(deadline, self._fire)

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _fire(self) -> None:
        # Reset first, because `sweep` makes callbacks, which may add new deadlines.
        self._timer = None
        self.due = math.inf
        self.watch(self._sweep(asyncio.get_running_loop().time()))


def report(error: Exception) -> None:
    """Report an exception of a caller's callback. It must not affect the member or other callers.

    Raises:
        InvariantViolated: if that is the exception, because then nothing may continue.
    """
    if isinstance(error, InvariantViolated):
        raise error
    asyncio.get_running_loop().call_exception_handler(
        {"message": "a request's callback raised", "exception": error}
    )
