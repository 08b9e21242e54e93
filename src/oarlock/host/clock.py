"""`monotonic`: reads the kernel's monotonic clock, even while a test has replaced `time.monotonic`.

freezegun replaces that function in all threads and modules, so its readings jump by decades, forwards and
back. A member that believed them would expire every lock at once, and none afterwards.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial

_CLOCK = getattr(time, "CLOCK_UPTIME_RAW", getattr(time, "CLOCK_MONOTONIC", None))
"""The clock behind `time.monotonic`: the first on macOS, the second on Linux. Windows has neither."""

monotonic: Callable[[], float] = (
    partial(time.monotonic) if _CLOCK is None else partial(time.clock_gettime, _CLOCK)
)
