"""Throttles bulk work on snapshots, so that it does not starve the rest of a member."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

_DISK_SECONDS = 0.03
"""Snapshot work that takes longer than this has probably been competing with the log for the disk."""


@contextmanager
def throttled(clock: Callable[[], float]) -> Iterator[None]:
    """Sleep after a unit of work in a worker thread, for as long as that work kept the CPU or disk busy.

    Sleeping leaves at least half of the CPU and disk time to the member's other threads. Short waits for the
    GIL do not count as work, because other threads were running during those waits. In tests that use a
    virtual clock, work takes no time, so the thread does not sleep.
    """
    began, busy = clock(), time.thread_time()
    yield
    taken, busy = clock() - began, time.thread_time() - busy
    time.sleep(taken if taken > _DISK_SECONDS else max(min(taken, busy), 0.0))
