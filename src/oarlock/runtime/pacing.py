"""Throttles bulk work on snapshots, so that it does not starve the rest of a member."""

import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager

_DISK_SECONDS = 0.03
"""Snapshot work that takes longer than this has probably been competing with the log for the disk."""
_PIECE_BYTES = 32 << 10
_BUSY_SECONDS, _REST_SECONDS = 0.002, 0.0005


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


def with_rests(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield data in small pieces to a worker thread that decodes it, and let that thread sleep now and then.

    The event loop gives up the GIL at each system call, and a busy thread returns it only after five
    milliseconds. So a step with ten calls would take fifty. During a rest, the loop can finish its step.
    """
    rested_at = time.thread_time()
    for chunk in chunks:
        for start in range(0, len(chunk), _PIECE_BYTES):
            yield chunk[start : start + _PIECE_BYTES]
            if time.thread_time() - rested_at >= _BUSY_SECONDS:
                time.sleep(_REST_SECONDS)
                rested_at = time.thread_time()
