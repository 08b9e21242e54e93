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
