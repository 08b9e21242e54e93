"""`monotonic`: reads the kernel's monotonic clock, even while a test has replaced `time.monotonic`.

freezegun patches `time.monotonic` in every thread and module, so the reported time jumps back and forth by
decades. A member that relied on the patched clock would expire all locks when the clock jumps forward, and
would stop expiring locks when it jumps back.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial

_CLOCK = getattr(time, "CLOCK_UPTIME_RAW", getattr(time, "CLOCK_MONOTONIC", None))
"""The clock behind `time.monotonic`: UPTIME_RAW on macOS, MONOTONIC on Linux, none on Windows."""

monotonic: Callable[[], float] = (
    partial(time.monotonic) if _CLOCK is None else partial(time.clock_gettime, _CLOCK)
)

_SUSPEND_CLOCK = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC_RAW", None))
"""The clock that continues during a suspend: BOOTTIME on Linux, MONOTONIC_RAW on macOS."""
_JITTER_SECONDS = 0.01
_suspended = 0.0


def suspended() -> float:
    """Return for how many seconds this machine has been suspended, during which `monotonic` stood still.

    The result is constant between suspends. On Windows it is 0, because `monotonic` continues there.
    """
    global _suspended
    if _SUSPEND_CLOCK is not None:
        # In this order, a delay between the two readings can only make the difference smaller.
        seconds = time.clock_gettime(_SUSPEND_CLOCK) - monotonic()
        if seconds > _suspended + _JITTER_SECONDS:
            _suspended = seconds
    return _suspended
