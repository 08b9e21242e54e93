"""Detect a dead connection before TCP does.

TCP retransmits lost packets with exponential backoff, so after a network outage an existing connection can
stay idle for seconds, whereas a new one works immediately. The sender therefore polls the kernel for
acknowledgements, and replaces the connection if none arrive. A connection to a suspended process is kept,
because its kernel still acknowledges data.
"""

import asyncio
import socket
import struct
from collections.abc import Callable
from typing import NamedTuple

_INFO = struct.Struct("@3xBB19xI28xI")
"""The fields of Linux's `struct tcp_info` that `_TcpInfo` has."""
_TICK_SECONDS = 0.01
"""The resolution of the kernel's times."""
_CHECKS = 4
"""Number of polls per timeout period."""


class _TcpInfo(NamedTuple):
    unanswered_window_probes: int
    backoff: int
    unacknowledged_segments: int
    milliseconds_since_ack: int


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

    def host_has_answered(self, seconds: float) -> bool:
        """Return whether the peer's host is known to have acknowledged anything within this time."""
        if (info := self._info()) is None:
            return False
        # A host whose receive buffer is full gets only window probes, at growing intervals.
        is_full = info.backoff > 0 and not info.unacknowledged_segments and not info.unanswered_window_probes
        return is_full or info.milliseconds_since_ack / 1000 <= seconds + _TICK_SECONDS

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
        if (info := self._info()) is None:
            return False, now
        return info.unacknowledged_segments > 0, now - info.milliseconds_since_ack / 1000

    def _info(self) -> _TcpInfo | None:
        if self._raw is None or self._raw.fileno() < 0 or not hasattr(socket, "TCP_INFO"):
            return None
        info = self._raw.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO.size)
        return _TcpInfo(*_INFO.unpack(info)) if len(info) == _INFO.size else None
