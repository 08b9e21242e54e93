"""An event loop with virtual time: when nothing can run, the clock jumps to the next timer.

So tests of timeouts and elections take no time, and do not depend on the machine's load.
"""

import asyncio
import selectors
from collections.abc import Callable
from typing import Any

from tests import polling


class _JumpingSelector(selectors.DefaultSelector):
    def __init__(self) -> None:
        super().__init__()
        self.now = 1000.0

    def select(self, timeout: float | None = None) -> Any:
        events = super().select(0)
        if not events:
            if timeout is None:
                raise RuntimeError("nothing runs, and nothing is due: the test waits for ever")
            self.now += max(timeout, 0.0)
        return events


class VirtualLoop(asyncio.SelectorEventLoop):
    """The loop does not wait for threads, and only for sockets that answer at once."""

    def __init__(self) -> None:
        self._jumping = _JumpingSelector()
        super().__init__(self._jumping)

    def time(self) -> float:
        return self._jumping.now

    def stand_still(self, seconds: float) -> None:
        """Let time pass while nothing runs."""
        self._jumping.now += seconds


async def until(condition: Callable[[], object], seconds: float = 10.0) -> None:
    """Wait for a condition. On virtual time, the limit is a claim, and frequent polls cost little."""
    await polling.until(condition, seconds, pause_max=0.005)
