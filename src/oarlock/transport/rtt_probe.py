"""Measure the round-trip time to a peer, for metrics.

Every few seconds, a member sends a small *echo* frame, which the peer sends back. The measurement includes
queueing behind earlier messages and the peer's event loop delay, but never disk latency.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from oarlock.errors import WireError
from oarlock.host.clock import monotonic
from oarlock.wire.framing import FrameKind, encode_frame

ECHO_SECONDS = 5.0
"""Interval between two measurements.

This interval yields sixty samples in a typical five-minute alert window.
"""
ECHO = encode_frame(FrameKind.ECHO, 0, b"")

OnRoundTrip = Callable[[float], None]


class RttProbe:
    """Measures the round-trip time of one connection, with small frames that the peer sends back.

    Args:
        write: sends bytes on the connection.
        on_round_trip: called after each round trip, with its duration in seconds.
    """

    def __init__(self, write: Callable[[bytes], None], on_round_trip: OnRoundTrip) -> None:
        self._write = write
        self._on_round_trip = on_round_trip
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._send_echo()

    def _send_echo(self) -> None:
        self._timer = None
        self._sent_at = monotonic()  # the loop's time may date from the start of this iteration
        self._write(ECHO)

    def answered(self) -> None:
        """Handle an echo that the peer sent back. Raises `WireError` if no echo is outstanding."""
        if self._timer is not None:
            raise WireError("the peer returned an echo that was not sent")
        self._on_round_trip(monotonic() - self._sent_at)
        self._timer = self._loop.call_later(ECHO_SECONDS, self._send_echo)

    def stop(self) -> None:
        """Stop measuring, because the connection is closed or about to be closed."""
        if self._timer is not None:
            self._timer.cancel()
