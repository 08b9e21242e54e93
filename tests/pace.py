"""Paces background clients, which would otherwise use all the CPU time that a test spends waiting."""

import asyncio
import time

from tests.settings import NIGHTLY, TIMED

IDLE_SECONDS = 0.0 if NIGHTLY or TIMED else 0.15
"""Additional pause of each client while the test waits for something else, such as a member's start."""
_BURST_SECONDS = 0.2


class Pace:
    """The pause between a client's requests: `seconds` during a burst, and longer otherwise.

    Waiting for the clients' progress starts a burst, so a fault that follows still happens under full load.
    """

    def __init__(self, seconds: float, idle_seconds: float = IDLE_SECONDS) -> None:
        self._seconds = seconds
        self._idle_seconds = idle_seconds
        self._burst_ends = 0.0

    def burst(self) -> None:
        """Start a burst, or extend the current one."""
        self._burst_ends = time.monotonic() + _BURST_SECONDS

    async def pause(self) -> None:
        idle = time.monotonic() > self._burst_ends
        await asyncio.sleep(self._seconds + idle * self._idle_seconds)
