"""Measure the round-trip time to a peer, for metrics.

Every few seconds, a member sends a small frame, an *echo*, which the peer sends back. The echo waits for
earlier messages and for the peer's event loop, but never for a disk.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from oarlock.errors import WireError
from oarlock.host.clock import monotonic
from oarlock.wire.framing import FrameKind, encode_frame

ECHO_SECONDS = 5.0
"""From an answer to the next echo: sixty echoes in the five minutes that alerts usually cover."""
ECHO = encode_frame(FrameKind.ECHO, 0, b"")


class RttProbe:
    """Measures the round-trip time of one connection, with small frames that the peer sends back.

    Args:
        write: sends bytes on the connection.
        on_round_trip: called after each round trip, with its duration in seconds.
    """

    def __init__(self, write: Callable[[bytes], None], on_round_trip: Callable[[float], None]) -> None:
        self._write = write
        self._on_round_trip = on_round_trip
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._ask()

    def _ask(self) -> None:
        self._timer = None
        self._asked_at = monotonic()  # the loop's time may date from the start of this iteration
        self._write(ECHO)

    def answered(self) -> None:
        """Handle an echo that the peer sent back. Raises `WireError` if none was sent."""
        if self._timer is not None:
            raise WireError("the peer returned an echo that was not sent")
        self._on_round_trip(monotonic() - self._asked_at)
        self._timer = self._loop.call_later(ECHO_SECONDS, self._ask)

    def stop(self) -> None:
        """Stop, because the connection is gone or about to be closed."""
        if self._timer is not None:
            self._timer.cancel()
