"""Detect a dead connection before TCP does.

When a network loses packets, TCP repeats them after ever longer pauses. When the network works again, TCP
still waits for the last pause to end, which takes seconds. A new connection works at once. So the sender
regularly asks the kernel whether the peer's machine has acknowledged data, and replaces the connection if it
has not. A connection to a suspended process is kept, because its machine still answers.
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
"""Number of checks within the allowed time."""


class AckTimeout:
    """Checks whether a connection's other end still acknowledges data, until `stop` is called.

    Args:
        seconds: how long sent data may stay without any acknowledgement.
        on_silence: called once, when that time is exceeded.
    """

    def __init__(self, raw: socket.socket | None, seconds: float, on_silence: Callable[[], None]) -> None:
        self._raw = raw
        self._seconds = seconds
        self._on_silence = on_silence
        self._loop = asyncio.get_running_loop()
        self._since: float | None = None
        """When unacknowledged data was first seen, if nothing has been acknowledged since."""
        self._timer: asyncio.TimerHandle | None = None
        if raw is not None and hasattr(socket, "TCP_INFO"):
            self._check_later()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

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
            self._on_silence()
            return
        self._check_later()

    def _state(self, now: float) -> tuple[bool, float]:
        """Return whether data is unacknowledged, and when the latest acknowledgement came."""
        if self._raw is None or self._raw.fileno() < 0:
            return False, now
        info = self._raw.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO.size)
        if len(info) < _INFO.size:
            return False, now
        waiting, milliseconds = _INFO.unpack(info)
        return waiting > 0, now - milliseconds / 1000
