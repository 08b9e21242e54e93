"""The client side of an HTTP/2 connection: opens streams within the server's concurrency limit."""

from collections.abc import Callable

from oarlock.rpc.http2 import frames
from oarlock.rpc.http2.connection import Connection
from oarlock.rpc.http2.errors import ErrorCode, Http2ConnectionError, Http2StreamError, code_name
from oarlock.rpc.http2.exchange import noop
from oarlock.rpc.http2.headers import RESPONSE, TRAILERS, validate
from oarlock.rpc.http2.hpack import Encoder, HeaderBlock
from oarlock.rpc.http2.limits import Limits
from oarlock.rpc.http2.stream import Stream


class ClientConnection(Connection):
    """The client side of an HTTP/2 connection, without I/O.

    Args:
        on_capacity: called when another stream can be opened: after the server raises its limit and, while
            `notify_closed` is set, after a stream closes.
        on_first_settings: called once, when the server's first SETTINGS frame arrives.
        going_away: called with the server's reason when GOAWAY arrives.

    Attributes:
        encoder: the HPACK encoder for requests. Blocks must be sent in the order they were encoded.
        open_limit: maximum number of concurrent streams; 0 once no new streams can be opened.
    """

    def __init__(
        self,
        limits: Limits,
        *,
        on_capacity: Callable[[], None] = noop,
        on_first_settings: Callable[[], None] = noop,
        going_away: Callable[[str], None] = lambda reason: None,
    ) -> None:
        super().__init__(limits)
        self.encoder = Encoder()
        self._on_capacity = on_capacity
        self._on_first_settings = on_first_settings
        self._going_away = going_away
        self.settled = False
        """Whether the server's first SETTINGS have been processed."""
        self._next_id = 1
        # RFC 9113 6.5.2 recommends a limit of at least 100, which we assume until the server sends its own.
        self.open_limit = 100
        self.output.write(frames.PREFACE)
        self._send_settings({frames.SETTINGS_ENABLE_PUSH: 0})

    def open(self, stream: Stream) -> None:
        """Assign an ID to ``stream``. Streams must send their HEADERS in the order of their IDs.

        The caller must ensure that fewer than `open_limit` streams are open.
        """
        stream.connection = self
        stream.id = stream_id = self._next_id
        self._next_id = stream_id + 2
        self.streams[stream_id] = stream
        if stream_id >= frames.MAX_STREAM_ID - 2:
            self._drain()  # stream IDs are exhausted (5.1.1) after a billion calls

    def _drain(self) -> None:
        self.draining = True
        self.open_limit = 0
        self.notify_closed = True

    def headers_received(self, stream_id: int, block: HeaderBlock, end: bool) -> None:
        """Handle a response, an interim response or trailers."""
        stream = self.streams.get(stream_id)
        if stream is None:
            if self.is_idle(stream_id):
                raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, f"HEADERS on idle stream {stream_id}")
            self.strike()
            return
        if stream.remote_closed:
            raise Http2StreamError(ErrorCode.STREAM_CLOSED, "HEADERS after END_STREAM")
        if stream.responded:
            if block.role != TRAILERS:
                validate(block, TRAILERS)
            if not end:
                raise Http2StreamError(ErrorCode.PROTOCOL_ERROR, "trailers without END_STREAM")
            if stream.length_left:
                stream.count_length(0, True)
        else:
            if block.role != RESPONSE:
                validate(block, RESPONSE)
            if not self._response(stream, block, end):
                return
        if end:
            stream.fast_data = False
            stream.remote_closed = True
            if stream.local_closed and not stream.queued:
                self._local_end(stream)
        stream.on_headers(block, end)

    def _response(self, stream: Stream, block: HeaderBlock, end: bool) -> bool:
        """Handle response headers. Return False for interim (1xx) responses, which gRPC does not need."""
        if block.fields[0][1][:1] == b"1":
            if end:
                raise Http2StreamError(ErrorCode.PROTOCOL_ERROR, "interim response with END_STREAM")
            self.strike()
            return False
        stream.responded = True
        if block.content_length is not None and not end:
            stream.length_left = block.content_length
            stream.fast_data = False
        return True

    def is_idle(self, stream_id: int) -> bool:
        return stream_id >= self._next_id or not stream_id & 1

    def header_table_setting(self, size: int) -> None:
        self.encoder.resize(size)

    def max_streams_setting(self, limit: int) -> None:
        if not self.draining:
            self.open_limit = limit
            self.stream_closed()

    def _on_settings(self, flags: int, stream_id: int, payload: bytes) -> None:
        first = not self.settled and not flags & frames.ACK
        if first:
            self.settled = True
            self.open_limit = frames.MAX_STREAM_ID  # unlimited, unless this frame sets a limit
        super()._on_settings(flags, stream_id, payload)
        if first:
            self._on_first_settings()

    def stream_closed(self) -> None:
        if self.draining:
            if not self.streams:
                self.closed = True  # fully drained
        elif len(self.streams) < self.open_limit:
            self._on_capacity()

    def connection_lost(self, reason: str) -> None:
        self.open_limit = 0
        super().connection_lost(reason)

    def goaway_received(self, last_stream: int, code: int, debug: str) -> None:
        """Stop opening streams. Streams above ``last_stream`` were not processed and can be retried."""
        self._drain()
        reason = f"the server is going away ({code_name(code)}: {debug})"
        for stream in [s for s in self.streams.values() if s.id > last_stream]:
            self._forget(stream)
            stream.on_closed(ErrorCode.REFUSED_STREAM, reason, processed=False)
        self._going_away(reason)
        self.stream_closed()
