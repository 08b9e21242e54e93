"""Checks whether the peer of an HTTP/2 connection is alive and makes progress.

A peer that has disappeared, sends byte by byte or does not read could occupy the connection for ever. These
rules prevent that (`Limits` has the times):

- The handshake must be completed in time, and so must each frame and each header block.
- After a silence, the peer gets a PING; if it stays silent, the connection ends.
- A unary request must arrive, and its answer must be read, at a minimum speed. The reader of a long-lived
  stream may pause for any time.
- A connection that has no streams for an hour is closed gracefully.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from oarlock.rpc.http2 import frames
from oarlock.rpc.http2.errors import ConnectionFault, ErrorCode
from oarlock.rpc.http2.limits import Limits

if TYPE_CHECKING:
    from oarlock.rpc.http2.connection import Connection
    from oarlock.rpc.http2.stream import Stream

_SWEEPS_PER_PERIOD: Final = 4
_KEEPALIVE: Final = b"oarlock?"
_LATE: Final = 3
"""A check that is late by this many ticks shows that our process was suspended, or its event loop blocked."""


class Keepalive:
    """Tracks the timeouts of one HTTP/2 connection.

    The connection sets `heard` when bytes arrive, and `completed` when a frame is complete."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self.heard = False
        self.completed = False
        self._now: float | None = None
        self._begun = 0.0
        self._last_heard = 0.0
        self._ping_sent: float | None = None
        self._partial_since: float | None = None
        self._idle_since: float | None = None
        self._next_sweep = 0.0
        self._stood_still = False

    def advance(self, now: float) -> float:
        """Set the current time. Return the seconds since the last call."""
        if self._now is None:
            self._begun = self._last_heard = now
            self._next_sweep = now + self._limits.stall_timeout / _SWEEPS_PER_PERIOD
            self._now = now
        elapsed = now - self._now
        self._now = now
        self._stood_still = elapsed > _LATE * self._limits.tick and not self._stood_still
        if self.heard:
            self.heard = False
            self._last_heard = now
            self._ping_sent = None
        return elapsed

    def check(self, connection: Connection, now: float, *, partial: bool) -> None:
        """Check all limits.

        Raises:
            ConnectionFault: a limit for the whole connection is exceeded.
        """
        if self._stood_still:
            return  # our process stood still, not the peer: first read what the peer has sent meanwhile
        limits = self._limits
        if not connection.ready:
            # Clients have their own timeout for connecting.
            if connection.is_server and now - self._begun > limits.handshake_timeout:
                raise ConnectionFault(ErrorCode.SETTINGS_TIMEOUT, "no complete preface in time")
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
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "frame or header block not completed in time")

    def _check_silence(self, connection: Connection, now: float) -> None:
        if self._ping_sent is not None:
            if now - self._ping_sent > self._limits.keepalive_timeout:
                raise ConnectionFault(ErrorCode.NO_ERROR, "no answer to a keepalive PING")
        elif not connection.streams and not connection.is_server:
            # gRPC servers reject PINGs while no stream is open, and then no call waits for an answer anyway.
            self._last_heard = now
        elif now - self._last_heard >= self._limits.keepalive_interval:
            self._ping_sent = now
            connection.output.write(frames.ping(_KEEPALIVE))

    def _check_idle(self, connection: Connection, now: float) -> None:
        if connection.streams or not connection.is_server:
            self._idle_since = None
        elif self._idle_since is None:
            self._idle_since = now
        elif now - self._idle_since > self._limits.idle_timeout:
            raise ConnectionFault(ErrorCode.NO_ERROR, "idle")

    def _sweep(self, connection: Connection, stream: Stream) -> None:
        """Check whether a stream's reader reads fast enough, and whether its unary request has arrived."""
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
            _give_up(connection, stream, "the reader of this stream has stalled")
        elif not (stream.long_lived or stream.remote_closed or stream in connection.intake.waiting):
            stream.age_sweeps += 1
            if stream.age_sweeps * limits.stall_timeout / _SWEEPS_PER_PERIOD > limits.request_timeout:
                _give_up(connection, stream, "the request was not completed in time")


def _give_up(connection: Connection, stream: Stream, reason: str) -> None:
    connection.reset_stream(stream, ErrorCode.ENHANCE_YOUR_CALM)
    stream.on_closed(ErrorCode.ENHANCE_YOUR_CALM, reason, processed=True)
