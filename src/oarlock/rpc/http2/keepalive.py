"""Keepalive and progress timeouts for an HTTP/2 connection.

Without timeouts, a peer that vanishes, trickles bytes or stops reading could hold a connection forever.
`Limits` defines the timeouts.

- The handshake, each frame and each header block must complete in time.
- A silent peer is sent a PING. If the peer does not respond, the connection is closed.
- A unary request must arrive, and its response must be read, at a minimum rate. The reader of a long-lived
  stream may pause indefinitely.
- A connection that has no streams for an hour is closed gracefully.
"""

from typing import TYPE_CHECKING, Final

from oarlock.rpc.http2 import frames
from oarlock.rpc.http2.errors import ErrorCode, Http2ConnectionError
from oarlock.rpc.http2.limits import Limits

if TYPE_CHECKING:
    from oarlock.rpc.http2.connection import Connection
    from oarlock.rpc.http2.stream import Stream

_SWEEPS_PER_PERIOD: Final = 4
_KEEPALIVE: Final = b"oarlock?"
_LATE: Final = 3
"""A periodic timeout check is skipped if it is late by this many check intervals.

A check that runs so late means that the process was suspended or blocked.
"""


class Keepalive:
    """Tracks the timeouts of one HTTP/2 connection.

    The connection sets `received` when bytes arrive, and `completed` when a frame is complete."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self.received = False
        self.completed = False
        self._now: float | None = None
        self._opened = 0.0
        self._last_received = 0.0
        self._ping_sent: float | None = None
        self._partial_since: float | None = None
        self._idle_since: float | None = None
        self._next_sweep = 0.0
        self._was_paused = False

    def advance(self, now: float) -> float:
        """Set the current time. Return the seconds since the last call."""
        if self._now is None:
            self._opened = self._last_received = now
            self._next_sweep = now + self._limits.stall_timeout / _SWEEPS_PER_PERIOD
            self._now = now
        elapsed = now - self._now
        self._now = now
        self._was_paused = elapsed > _LATE * self._limits.tick and not self._was_paused
        if self.received:
            self.received = False
            self._last_received = now
            self._ping_sent = None
        return elapsed

    def check(self, connection: Connection, now: float, *, partial: bool) -> None:
        """Check all limits.

        Raises:
            Http2ConnectionError: a limit for the whole connection is exceeded.
        """
        if self._was_paused:
            return  # we were paused, not the peer: first read what it has sent in the meantime
        limits = self._limits
        if not connection.ready:
            # Clients have their own timeout for connecting.
            if connection.is_server and now - self._opened > limits.handshake_timeout:
                raise Http2ConnectionError(ErrorCode.SETTINGS_TIMEOUT, "timed out waiting for the preface")
            return
        self._check_partial(now, partial)
        self._check_silence(connection, now)
        if connection.is_server and now >= self._next_sweep:  # a client's calls have their own deadlines
            self._next_sweep = now + limits.stall_timeout / _SWEEPS_PER_PERIOD
            for stream in list(connection.streams.values()):
                self._sweep(connection, stream)
        self._check_idle(connection, now)

    def _check_partial(self, now: float, partial: bool) -> None:
        if self.completed or not partial:
            self.completed = False
            self._partial_since = None
        elif self._partial_since is None:
            self._partial_since = now
        elif now - self._partial_since > self._limits.partial_timeout:
            raise Http2ConnectionError(
                ErrorCode.PROTOCOL_ERROR, "timed out waiting for the rest of a frame or header block"
            )

    def _check_silence(self, connection: Connection, now: float) -> None:
        if self._ping_sent is not None:
            if now - self._ping_sent > self._limits.keepalive_timeout:
                raise Http2ConnectionError(ErrorCode.NO_ERROR, "keepalive PING timed out")
        elif not connection.streams and not connection.is_server:
            # gRPC servers reject PINGs while no stream is open, and no call depends on the connection then.
            self._last_received = now
        elif now - self._last_received >= self._limits.keepalive_interval:
            self._ping_sent = now
            connection.output.write(frames.ping(_KEEPALIVE))

    def _check_idle(self, connection: Connection, now: float) -> None:
        if connection.streams or not connection.is_server:
            self._idle_since = None
        elif self._idle_since is None:
            self._idle_since = now
        elif now - self._idle_since > self._limits.idle_timeout:
            raise Http2ConnectionError(ErrorCode.NO_ERROR, "idle")

    def _sweep(self, connection: Connection, stream: Stream) -> None:
        """Reset a stream whose reader has stalled or whose unary request has timed out."""
        limits = self._limits
        if (
            stream.queued
            and not stream.long_lived
            and stream.drained_since_sweep < limits.stall_bytes // _SWEEPS_PER_PERIOD
        ):
            stream.stalled_sweeps += 1
        else:
            stream.stalled_sweeps = 0
        stream.drained_since_sweep = 0
        if stream.stalled_sweeps >= _SWEEPS_PER_PERIOD:
            _abort(connection, stream, "the reader of this stream has stalled")
        elif not (stream.long_lived or stream.remote_closed or stream in connection.receive_budget.waiting):
            stream.age_sweeps += 1
            if stream.age_sweeps * limits.stall_timeout / _SWEEPS_PER_PERIOD > limits.request_timeout:
                _abort(connection, stream, "timed out waiting for the rest of the request")


def _abort(connection: Connection, stream: Stream, reason: str) -> None:
    connection.reset_stream(stream, ErrorCode.ENHANCE_YOUR_CALM)
    stream.on_closed(ErrorCode.ENHANCE_YOUR_CALM, reason, processed=True)
