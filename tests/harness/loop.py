"""`SkippingLoop`: an event loop on virtual time, for members with real sockets, files and threads.

On the real clock, a busy machine makes timeouts fire, because work takes longer than any test expects. This
clock does not count that time:

| while | the clock |
|---|---|
| nothing but a timer can make anything happen | jumps to that timer |
| a thread works, or the kernel delivers a packet | stands still |
| a thread sleeps or waits for a socket, or a socket is full | runs as fast as the real one |
| the loop works | counts its CPU time, so that a loop that is never idle also reaches its timers |

Another process cannot follow such a clock, so `keep_real_time` ends all this for the rest of the test.

`tests/runtime/virtual_time.py` has a simpler and deterministic loop, for tests without threads.
"""

import asyncio
import selectors
import time
from typing import Any

from tests.harness.activity import Activity, Loopback, Threads

_ITERATION_SECONDS_MAX = 0.005
"""A longer iteration of the loop, such as one with an import, counts for no more. So members never pause."""
_LOOK_SECONDS_MIN, _LOOK_SECONDS_MAX = 0.001, 0.02
"""The real time between two looks at the threads. Most wake the loop when they are done, but not all."""
RESTLESS_SECONDS = 5.0
"""After so much CPU time without an idle moment, a thread is taken to work until a timer stops it."""


class _SkippingSelector(selectors.DefaultSelector):
    def __init__(self) -> None:
        super().__init__()
        self.now = time.monotonic()
        self.lead: float | None = None
        """By how much this clock is ahead of the real one, once it keeps real time."""
        self._threads, self._loopback = Threads(), Loopback()
        self._cpu_time = time.thread_time()
        self._restless_seconds = 0.0

    def select(self, timeout: float | None = None) -> Any:
        if self.lead is not None:
            return super().select(timeout)
        worked = min(time.thread_time() - self._cpu_time, _ITERATION_SECONDS_MAX)
        self.now += worked
        events = super().select(0)
        if not events and (timeout is None or timeout > worked):
            events = super().select() if timeout is None else self._wait_until(self.now - worked + timeout)
        self._cpu_time = time.thread_time()
        return events

    def _wait_until(self, due: float) -> Any:
        look = _LOOK_SECONDS_MIN
        while self.now < due and self.lead is None:
            # Work moves from a thread through the kernel to the loop, so it cannot slip past in this order.
            activity = self._threads.activity()
            if activity is not Activity.WORKING:
                activity = max(activity, self._loopback.activity(self.get_map().values()))
            if activity is Activity.WORKING:
                events = self._stand_still(look)
            else:
                events = self._pass_time(due, 0.0 if activity is Activity.IDLE else look)
            if events:
                return events
            look = min(2 * look, _LOOK_SECONDS_MAX)
        return []

    def _stand_still(self, seconds: float) -> Any:
        began = time.process_time()
        events = super().select(seconds)
        self._restless_seconds += time.process_time() - began
        if self._restless_seconds > RESTLESS_SECONDS:
            self.keep_real_time()
        return events

    def _pass_time(self, due: float, real_seconds: float) -> Any:
        """Let time pass at its real speed, or without `real_seconds` at once, unless an event comes first."""
        self._restless_seconds, began = 0.0, time.monotonic()
        events = super().select(min(real_seconds, due - self.now))
        if real_seconds:
            self.now = min(self.now + min(time.monotonic() - began, real_seconds), due)
        elif not events:
            self.now = due
        return events

    def keep_real_time(self) -> None:
        if self.lead is None:
            self.lead = self.now - time.monotonic()

    def close(self) -> None:
        self._threads.close()
        self._loopback.close()
        super().close()


class SkippingLoop(asyncio.SelectorEventLoop):
    """It needs `activity.IS_OBSERVABLE`, and has to run in the thread that has created it."""

    def __init__(self) -> None:
        self._skipping = _SkippingSelector()
        super().__init__(self._skipping)

    def time(self) -> float:
        lead = self._skipping.lead
        return self._skipping.now if lead is None else time.monotonic() + lead

    @property
    def is_virtual(self) -> bool:
        return self._skipping.lead is None

    def keep_real_time(self) -> None:
        """Let the clock go on from here at the speed of the real one. Any thread may call this."""
        if self.is_virtual and not self.is_closed():
            self._skipping.keep_real_time()
