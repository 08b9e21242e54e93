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
import math
import selectors
import threading
import time
from collections.abc import Callable
from typing import Any

from tests.harness.activity import Activity, Loopback, Threads
from tests.harness.follower import Follower
from tests.polling import PATIENCE

_ITERATION_SECONDS_MAX = 0.005
"""A longer iteration of the loop, such as one with an import, counts for no more. So members never pause."""
_LOOK_SECONDS_MIN, _LOOK_SECONDS_MAX = 0.001, 0.02
"""The real time between two looks at the threads. Most wake the loop when they are done, but not all."""
LEAD_SECONDS_MAX = PATIENCE / 2
"""How far the clock jumps ahead of the real one. A test may be waiting for what it cannot see, such as the
time of day, or the timeout of a lock. That wait then neither times out, nor costs much CPU time."""
RESTLESS_SECONDS = 5.0
"""After so much CPU time without an idle moment, a thread is taken to work until a timer stops it."""


class _SkippingSelector(selectors.DefaultSelector):
    def __init__(self) -> None:
        super().__init__()
        self.now = time.monotonic()
        self.lead: float | None = None
        """By how much this clock is ahead of the real one, once it keeps real time."""
        self.follower: Follower | None = None
        self.changing = threading.RLock()
        """Guards the change of `follower`, which any thread can cause."""
        self._threads, self._loopback = Threads(), Loopback()
        self._cpu_time = time.thread_time()
        self._restless_seconds = 0.0

    def select(self, timeout: float | None = None) -> Any:
        if self.lead is not None:
            return super().select(timeout)
        due = math.inf if timeout is None else self.now + timeout
        self.now += min(time.thread_time() - self._cpu_time, _ITERATION_SECONDS_MAX)
        if self.follower is not None:
            self.follower.wake_if_due(self.now)
        events = super().select(0) or self._wait_until(due)
        self._cpu_time = time.thread_time()
        return events

    def _wait_until(self, due: float) -> Any:
        look = _LOOK_SECONDS_MIN
        while self.now < due and self.lead is None:
            activity, follower = self._activity(), self.follower
            first = due if follower is None else min(due, follower.due)
            if activity is Activity.WORKING or first == math.inf or first <= self.now:
                if follower is not None:
                    follower.wake_if_due(self.now)
                events = self._stand_still(super().select, look)
            else:
                may_jump = activity is Activity.IDLE and first <= time.monotonic() + LEAD_SECONDS_MAX
                events = self._pass_time(first, 0.0 if may_jump else look)
                if follower is not None and follower.wake_if_due(self.now):
                    look = _LOOK_SECONDS_MIN / 2
            if events:
                return events
            look = min(2 * look, _LOOK_SECONDS_MAX)
        return []

    def _activity(self) -> Activity:
        follower, keys = self.follower, [*self.get_map().values()]
        # Work moves from a thread through the kernel to this loop, so it cannot slip past in this order.
        threads = self._threads.activity(0 if follower is None else follower.thread)
        if threads is Activity.WORKING:
            return threads
        return max(threads, self._loopback.activity(keys if follower is None else keys + follower.keys))

    def block(self, wait: Callable[[float], bool], seconds: float) -> bool:
        if self.lead is not None:
            return wait(seconds)
        if self._stand_still(wait, seconds):
            return True
        if self._threads.activity() is Activity.WORKING:
            return False
        if not (is_done := wait(0)):  # The thread may have finished after the wait.
            self.now += seconds
        return is_done

    def _stand_still[R](self, wait: Callable[[float], R], seconds: float) -> R:
        began = time.process_time()
        result = wait(seconds)
        self._restless_seconds += time.process_time() - began
        if self._restless_seconds > RESTLESS_SECONDS:
            self.keep_real_time()
        return result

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
            self._release_follower()

    def _release_follower(self) -> None:
        with self.changing:
            follower, self.follower = self.follower, None
        if follower is not None:
            follower.release()

    def close(self) -> None:
        self._release_follower()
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
            self._write_to_self()

    def block(self, wait: Callable[[float], bool], seconds: float) -> bool:
        """Call a function that waits for a thread. A timeout counts as time unless a thread works."""
        return self._skipping.block(wait, seconds)

    def take_along(self, other: asyncio.AbstractEventLoop) -> None:
        """Fire the timers of a loop in another thread, which has to read this clock, on virtual time."""
        with self._skipping.changing:
            if self.is_virtual and not self.is_closed() and self._skipping.follower is None:
                self._skipping.follower = Follower(other)
