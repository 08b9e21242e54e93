"""The server side of an HTTP/2 connection: stream admission and graceful shutdown."""

from collections.abc import Callable
from typing import Final

from oarlock.rpc.http2 import frames
from oarlock.rpc.http2.connection import Connection
from oarlock.rpc.http2.errors import ErrorCode, Http2ConnectionError, Http2StreamError
from oarlock.rpc.http2.frames import MAX_STREAM_ID
from oarlock.rpc.http2.headers import REQUEST, TRAILERS, validate
from oarlock.rpc.http2.hpack import HeaderBlock
from oarlock.rpc.http2.limits import Limits
from oarlock.rpc.http2.stream import Stream

_SHUTDOWN: Final = b"shutdown"

_REFUSAL_STRIKES: Final = 3
"""Extra cost, counted against the flood protection limit, of opening more streams than the server allows."""

Accept = Callable[["ServerConnection", int, HeaderBlock], Stream]
"""Creates the stream object for a request with valid headers.

The callback may raise `Http2StreamError` to reject the request.
"""


class ServerConnection(Connection):
    """The server side of an HTTP/2 connection, without I/O.

    Args:
        accept: called once per request with this connection, the stream ID and the headers. The callback
            returns the `Stream` that handles the request.
    """

    is_server = True

    def __init__(self, limits: Limits, accept: Accept) -> None:
        super().__init__(limits)
        self._accept = accept
        self._shutdown_phase: str = ""
        self._max_streams = limits.max_concurrent_streams
        self._overload_threshold = 2 * limits.soft_output
        self._send_settings({frames.SETTINGS_MAX_CONCURRENT_STREAMS: limits.max_concurrent_streams})

    def headers_received(self, stream_id: int, block: HeaderBlock, end: bool) -> None:
        """Handle the headers or trailers of a request."""
        if stream_id <= self.last_peer_stream or not stream_id & 1:
            stream = self.streams.get(stream_id)
            if stream is None:
                self._on_stale_headers(stream_id)
            else:
                self._trailers(stream, block, end)
            return
        self.last_peer_stream = stream_id
        if block.role != REQUEST:
            validate(block, REQUEST)
        streams = self.streams
        unusual = (
            len(streams) >= self._max_streams
            or self.output.queued > self._overload_threshold
            or self._shutdown_phase
        )
        if unusual and self._refuse(stream_id):
            return
        stream = self._accept(self, stream_id, block)
        if stream.closed:
            return  # the handler has already responded
        streams[stream_id] = stream
        if block.content_length is not None:
            stream.length_left = block.content_length
            stream.fast_data = False
            if end and block.content_length:
                raise Http2StreamError(ErrorCode.PROTOCOL_ERROR, "content-length without a body")
        if end:
            self.end_received(stream)

    def _refuse(self, stream_id: int) -> bool:
        """Return whether to ignore a new stream during shutdown. Raises `Http2StreamError` under overload."""
        if self._shutdown_phase == "last":  # the final GOAWAY excluded this stream
            self._track_reset(stream_id)
            return True
        if len(self.streams) >= self._max_streams:
            self.strike(_REFUSAL_STRIKES)
            raise Http2StreamError(ErrorCode.REFUSED_STREAM, "too many streams")
        if self.output.overloaded:
            raise Http2StreamError(ErrorCode.REFUSED_STREAM, "too much unread output")
        return False

    def _trailers(self, stream: Stream, block: HeaderBlock, end: bool) -> None:
        if stream.remote_closed:
            raise Http2StreamError(ErrorCode.STREAM_CLOSED, "HEADERS after END_STREAM")
        if not end:
            raise Http2StreamError(ErrorCode.PROTOCOL_ERROR, "second HEADERS without END_STREAM")
        validate(block, TRAILERS)
        stream.count_length(0, True)
        self.end_received(stream)

    def _on_stale_headers(self, stream_id: int) -> None:
        if stream_id in self._our_resets:
            self.strike()
            return
        if not stream_id & 1:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, f"client opened even stream {stream_id}")
        raise Http2ConnectionError(ErrorCode.STREAM_CLOSED, f"HEADERS on closed stream {stream_id}")

    def is_idle(self, stream_id: int) -> bool:
        return stream_id > self.last_peer_stream or not stream_id & 1

    # ---- Shutdown

    def shutdown(self) -> None:
        """Start a graceful shutdown: send GOAWAY now, and the final GOAWAY one round trip later.

        Requests sent before the client received the first GOAWAY are still served. `closed` becomes True when
        the last stream has ended."""
        if self.draining or self.closed:
            return
        self.draining = True
        self._shutdown_phase = "announced"
        self.output.write(frames.goaway(MAX_STREAM_ID, ErrorCode.NO_ERROR, "shutting down"))
        self.output.write(frames.ping(_SHUTDOWN))

    def ping_acked(self, payload: bytes) -> None:
        if payload == _SHUTDOWN and self._shutdown_phase == "announced":
            self._shutdown_phase = "last"
            self.notify_closed = True
            self.output.write(frames.goaway(self.last_peer_stream, ErrorCode.NO_ERROR, "shutting down"))
            self.stream_closed()

    def stream_closed(self) -> None:
        if self._shutdown_phase == "last" and not self.streams:
            self.closed = True
