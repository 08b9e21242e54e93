"""Tells a thread that waits for the GIL from one that is blocked or busy itself."""

import math
import sys
import time
from typing import NamedTuple

from oarlock.host.clock import monotonic

SHORT_SWITCH_INTERVAL = 0.0005
"""Beside a busy thread, a member waits for one switch interval after each of its system calls."""
_DEFAULT_SWITCH_INTERVAL = 0.005
_SHARE_MIN = 0.2
"""The share of a delay that the evidence has to cover. A busy machine gives a process only part of a core."""


class ThreadUsage(NamedTuple):
    """The counters of the current thread at one moment.

    Attributes:
        sleeps: How often the thread has gone to sleep, or None if the system does not tell.
    """

    at: float
    own_cpu_seconds: float
    others_cpu_seconds: float
    sleeps: int | None

    @classmethod
    def now(cls) -> ThreadUsage:
        own, sleeps = time.thread_time(), None
        if sys.platform == "linux":
            import resource

            sleeps = resource.getrusage(resource.RUSAGE_THREAD).ru_nvcsw
        return cls(monotonic(), own, time.process_time() - own, sleeps)


def has_default_switch_interval() -> bool:
    return math.isclose(sys.getswitchinterval(), _DEFAULT_SWITCH_INTERVAL)


def has_waited_for_gil(before: ThreadUsage, after: ThreadUsage, delay: float) -> bool:
    """Return whether other threads explain that a thread was `delay` seconds late between two moments."""
    own = after.own_cpu_seconds - before.own_cpu_seconds
    others = after.others_cpu_seconds - before.others_cpu_seconds
    have_others_computed = others >= max(2 * own, _SHARE_MIN * delay)
    if before.sleeps is None or after.sleeps is None:
        return have_others_computed
    # A thread that waits for the GIL wakes up after each switch interval, unlike one in a blocking call.
    share = (after.sleeps - before.sleeps) * sys.getswitchinterval() / delay
    if have_others_computed:
        return share >= _SHARE_MIN
    # An extension may also hold the GIL while it blocks. This thread then does nothing but wake up on time.
    return 0.7 <= share <= 1.1 and own < 0.03 * delay
