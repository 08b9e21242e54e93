"""Ends gRPC calls at their deadlines, with few timers for many calls.

A timer per call would cost more than the call itself. So calls are grouped into buckets by their deadline,
rounded up. Each bucket has one timer of the event loop. A call that ends in time is removed from its bucket,
so buckets only hold open calls. If many calls have the same timeout, they share a few buckets.
"""

from __future__ import annotations

import asyncio
from typing import Final, Protocol

_RESOLUTION: Final = 0.01  # seconds by which a call may expire late
_FAR: Final = 86_400.0 * 30  # a month: later deadlines are ignored


class Expiring(Protocol):
    """A call that `TimerWheel` ends at its deadline."""

    def expire(self) -> None:
        """End the call because its deadline has passed."""


class TimerWheel:
    """Ends the calls of one event loop at their deadlines."""

    def __init__(self) -> None:
        self._buckets: dict[int, dict[Expiring, None]] = {}
        self._timers: dict[int, asyncio.TimerHandle] = {}

    def add(self, call: Expiring, deadline: float, loop: asyncio.AbstractEventLoop) -> int:
        """Schedule a call of `expire` at ``deadline``, in the loop's time.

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

    def discard(self, call: Expiring, key: int) -> None:
        """Remove a call that ended in time."""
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
        """Cancel all timers and forget all calls."""
        for timer in self._timers.values():
            timer.cancel()
        self._timers.clear()
        self._buckets.clear()
