"""Measure the round-trip time to a peer, for metrics, and to detect a backlog.

A member sends a small *echo* frame, which the peer sends back. The measurement includes queueing behind
earlier messages and the peer's event loop delay, but never disk latency. Unlike the size of a write buffer,
it also covers the queues in the kernel, in routers and in proxies.

A *ping* is an echo that is not measured. It only asks whether the peer's process is running.
"""

import asyncio
import math
from collections import deque
from collections.abc import Callable

from oarlock.errors import WireError
from oarlock.host.clock import monotonic
from oarlock.wire.framing import FrameKind, encode_frame

ECHO_SECONDS = 5.0
"""Interval between two measurements for metrics.

This interval yields sixty samples in a typical five-minute alert window.
"""
BURST_BYTES = 16 << 10
"""Once this many bytes have been written since the last echo, another one follows them."""
_PAUSE_SECONDS = 0.02
"""Minimum interval between the echoes after small bursts, which keeps their cost negligible under load."""
_LARGE_BURST_BYTES = 16 * BURST_BYTES
UNANSWERED_MAX = 256
"""This many pings last for several long pauses, between which a peer may send without getting to read."""
ECHO = encode_frame(FrameKind.ECHO, 0, b"")

OnRoundTrip = Callable[[float], None]


class RttProbe:
    """Measures the round-trip time of one connection, with one measured echo in flight at a time.

    Args:
        write: sends bytes on the connection.
        on_round_trip: called every few seconds with the duration of a round trip, in seconds.
    """

    def __init__(self, write: Callable[[bytes], None], on_round_trip: OnRoundTrip) -> None:
        self._write = write
        self._on_round_trip = on_round_trip
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        """Fires when the next sample for the metrics is due; None while one is due."""
        self._sent_at = -math.inf
        self._in_flight = False
        self._unanswered: deque[bool] = deque()
        """For each echo that has not returned, oldest first: whether it is a ping."""
        self._pinged_at = -math.inf
        self._unmeasured_bytes = 0
        """Bytes that were written after the last echo."""
        self._shortest = math.inf
        """The shortest round trip so far, which is taken as the latency of the idle link."""
        self._previous = 0.0
        """The previous round trip, if bytes were already waiting behind that echo when it returned."""
        self._send_echo()

    @property
    def delay(self) -> float:
        """How much longer than on the idle link a round trip currently takes, in seconds."""
        if not self._in_flight:
            return 0.0
        latency = self._shortest if self._shortest < math.inf else 0.0
        return max(monotonic() - self._sent_at, self._previous) - latency

    def written(self, size: int) -> None:
        """Note that `size` bytes were written, and send an echo after them if they may cause a backlog."""
        self._unmeasured_bytes += size
        if self._in_flight or self._unmeasured_bytes < BURST_BYTES:
            return
        if self._unmeasured_bytes >= _LARGE_BURST_BYTES or monotonic() >= self._sent_at + _PAUSE_SECONDS:
            self._send_echo()

    def ping(self) -> None:
        """Send an echo that is not measured, unless too many are unanswered."""
        self._pinged_at = monotonic()
        if len(self._unanswered) < UNANSWERED_MAX:
            self._unanswered.append(True)
            self._write(ECHO)

    @property
    def ping_age(self) -> float | None:
        """The seconds since the latest ping, or None if all pings have been answered."""
        return monotonic() - self._pinged_at if any(self._unanswered) else None

    def answered(self) -> None:
        """Handle an echo that the peer sent back. Raises `WireError` if no echo is outstanding."""
        if not self._unanswered:
            raise WireError("the peer returned an echo that was not sent")
        is_ping = self._unanswered.popleft()
        if is_ping:
            return
        seconds = monotonic() - self._sent_at
        self._in_flight, self._shortest = False, min(self._shortest, seconds)
        if self._timer is None:
            self._on_round_trip(seconds)
            self._timer = self._loop.call_later(ECHO_SECONDS, self._sample)
        self.written(0)
        self._previous = seconds if self._in_flight else 0.0

    def stop(self) -> None:
        """Stop measuring, because the connection is closed or about to be closed."""
        if self._timer is not None:
            self._timer.cancel()

    def _sample(self) -> None:
        self._timer = None
        if not self._in_flight:
            self._send_echo()

    def _send_echo(self) -> None:
        self._in_flight, self._unmeasured_bytes = True, 0
        self._unanswered.append(False)
        self._sent_at = monotonic()  # the loop's time may date from the start of this iteration
        self._write(ECHO)
