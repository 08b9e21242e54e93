"""Detect a dead connection before TCP does.

TCP retransmits lost packets with exponential backoff, so after a network outage an existing connection can
stay idle for seconds, whereas a new one works immediately. The sender therefore polls the kernel for
acknowledgements, and replaces the connection if none arrive. A connection to a suspended process is kept,
because its kernel still acknowledges data.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import Callable

_INFO = struct.Struct("@24xI28xI")
"""Two fields of Linux's `struct tcp_info`: the number of unacknowledged segments, and the milliseconds since
the latest acknowledgement."""
_CHECKS = 4
"""Number of polls per timeout period."""


class AckTimeout:
    """Checks whether the peer's host still acknowledges data, until `stop` is called.

    Args:
        seconds: how long sent data may remain without any acknowledgement.
        on_timeout: called once, when the timeout expires.
    """

    def __init__(self, raw: socket.socket | None, seconds: float, on_timeout: Callable[[], None]) -> None:
        self._raw = raw
        self._seconds = seconds
        self._on_timeout = on_timeout
        self._loop = asyncio.get_running_loop()
        self._since: float | None = None
        """The time since which sent data has been waiting without any acknowledgement."""
        self._timer: asyncio.TimerHandle | None = None
        if raw is not None and hasattr(socket, "TCP_INFO"):
            self._check_later()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def postpone(self) -> None:
        """Start the timeout again, because acknowledgements may be waiting behind the peer's own data."""
        self._since = None

    def _check_later(self) -> None:
        self._timer = self._loop.call_later(self._seconds / _CHECKS, self._check)

    def _check(self) -> None:
        now = self._loop.time()
        waiting, acknowledged_at = self._state(now)
        if not waiting:
            self._since = None
        elif self._since is None or acknowledged_at > self._since:
            self._since = now
        elif now - self._since >= self._seconds:
            self._on_timeout()
            return
        self._check_later()

    def _state(self, now: float) -> tuple[bool, float]:
        """Return whether data is unacknowledged, and when the latest acknowledgement arrived."""
        if self._raw is None or self._raw.fileno() < 0:
            return False, now
        info = self._raw.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO.size)
        if len(info) < _INFO.size:
            return False, now
        waiting, milliseconds = _INFO.unpack(info)
        return waiting > 0, now - milliseconds / 1000
