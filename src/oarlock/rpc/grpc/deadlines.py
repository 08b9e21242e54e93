"""A timer wheel for gRPC deadlines.

A timer per call would cost more than the call itself, so calls are grouped into buckets by deadline, rounded
up, with one event loop timer per bucket. A call that completes in time leaves its bucket, so buckets hold
only in-flight calls. Calls with the same timeout share a few buckets.
"""

import asyncio
from typing import Final, Protocol

_RESOLUTION: Final = 0.01  # seconds by which a call may expire late
_FAR: Final = 86_400.0 * 30  # a month: later deadlines are ignored


class CallWithDeadline(Protocol):
    """A call that `TimerWheel` expires at its deadline."""

    def expire(self) -> None:
        """End the call because its deadline has passed."""


class TimerWheel:
    """Expires the calls of one event loop at their deadlines."""

    def __init__(self) -> None:
        self._buckets: dict[int, dict[CallWithDeadline, None]] = {}
        self._timers: dict[int, asyncio.TimerHandle] = {}

    def add(self, call: CallWithDeadline, deadline: float, loop: asyncio.AbstractEventLoop) -> int:
        """Schedule ``call.expire()`` at ``deadline``, a `loop.time()` value.

        Returns:
            The bucket, for `discard`; 0 if the deadline is too far away to matter.
        """
        if deadline - loop.time() > _FAR:
            return 0
        key = int(deadline / _RESOLUTION) + 1
        bucket = self._buckets.get(key)
        if bucket is None:
            bucket = self._buckets[key] = {}
            self._timers[key] = loop.call_at(key * _RESOLUTION, self._expire, key)
        bucket[call] = None
        return key

    def discard(self, call: CallWithDeadline, key: int) -> None:
        """Remove a call that completed in time."""
        bucket = self._buckets.get(key)
        if bucket is not None:
            bucket.pop(call, None)
            if not bucket:
                del self._buckets[key]
                self._timers.pop(key).cancel()

    def _expire(self, key: int) -> None:
        self._timers.pop(key, None)
        for call in self._buckets.pop(key, {}):
            call.expire()

    def close(self) -> None:
        """Cancel all timers and drop all calls."""
        for timer in self._timers.values():
            timer.cancel()
        self._timers.clear()
        self._buckets.clear()
