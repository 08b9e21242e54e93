"""`monotonic`: reads the kernel's monotonic clock, even while a test has replaced `time.monotonic`.

freezegun patches `time.monotonic` in every thread and module, so the reported time jumps back and forth by
decades. A member that relied on the patched clock would expire all locks when the clock jumps forward, and
would stop expiring locks when it jumps back.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from threading import get_ident

_CLOCK = getattr(time, "CLOCK_UPTIME_RAW", getattr(time, "CLOCK_MONOTONIC", None))
"""The clock behind `time.monotonic`: UPTIME_RAW on macOS, MONOTONIC on Linux, none on Windows."""

monotonic: Callable[[], float] = (
    partial(time.monotonic) if _CLOCK is None else partial(time.clock_gettime, _CLOCK)
)

_RESOLUTION = time.get_clock_info("monotonic").resolution
_STEP = _RESOLUTION if _RESOLUTION >= 0.001 else 0.0

_SUSPEND_CLOCK = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC_RAW", None))
"""The clock that continues during a suspend: BOOTTIME on Linux, MONOTONIC_RAW on macOS."""
_JITTER_SECONDS = 0.01
_suspended = 0.0
_ignoring_threads: list[int] = []


@contextmanager
def ignoring_suspends() -> Iterator[None]:
    """Let `suspended` and `clock_step` return 0 in this thread, which runs on virtual time."""
    _ignoring_threads.append(thread := get_ident())
    try:
        yield
    finally:
        _ignoring_threads.remove(thread)


def clock_step() -> float:
    """Return by how many seconds `monotonic` may be behind, which is 0 unless the system's clock is coarse.

    The difference of two readings may be wrong by as much, in either direction.
    """
    return 0.0 if _ignoring_threads and get_ident() in _ignoring_threads else _STEP


def suspended() -> float:
    """Return for how many seconds this machine has been suspended, during which `monotonic` stood still.

    The result is constant between suspends. On Windows it is 0, because `monotonic` continues there.
    """
    global _suspended
    if _ignoring_threads and get_ident() in _ignoring_threads:
        return 0.0
    if _SUSPEND_CLOCK is not None:
        # In this order, a delay between the two readings can only make the difference smaller.
        seconds = time.clock_gettime(_SUSPEND_CLOCK) - monotonic()
        if seconds > _suspended + _JITTER_SECONDS:
            _suspended = seconds
    return _suspended
