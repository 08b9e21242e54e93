"""The sans-I/O HTTP/2 state machine: bytes in, bytes out, and callbacks to streams (RFC 9113).

The I/O layer (`oarlock.rpc.http2.aio`, or a test) passes received bytes to `receive_data`, and writes what
`output.take()` returns. The I/O layer also calls `tick` about once a second, and `connection_lost` when the
transport closes.

**Performance.** Nearly all traffic consists of two kinds of frames: HEADERS frames with a complete block, and
DATA frames without padding. `receive_data` handles such HEADERS and DATA frames inline, without allocating an
object per frame. All other frames are dispatched to a method for their frame type.

**Errors.** Protocol violations raise `Http2ConnectionError` or `Http2StreamError` internally. `receive_data`
catches both."""

from collections.abc import Callable
from typing import Final

from oarlock.rpc.http2 import frames
from oarlock.rpc.http2.errors import ErrorCode, Http2ConnectionError, Http2StreamError, code_name
from oarlock.rpc.http2.flood_budget import FrameRateLimiter
from oarlock.rpc.http2.flow_control import FrameSender
from oarlock.rpc.http2.frames import HEAD_SIZE, MAX_STREAM_ID, MAX_WINDOW
from oarlock.rpc.http2.header_blocks import HeaderBlockAssembler, check_dependency, unpad
from oarlock.rpc.http2.hpack import TABLE_SIZE_ZERO, Decoder, HeaderBlock
from oarlock.rpc.http2.keepalive import Keepalive
from oarlock.rpc.http2.limits import (
    RESETS_PER_SECOND,
    RESPONSE_WINDOW,
    STRIKES_PER_SECOND,
    STRIKES_PER_STREAM,
    TRACKED_RESETS,
    Limits,
)
from oarlock.rpc.http2.receive_budget import ReceiveBudget
from oarlock.rpc.http2.stream import CONNECTION_LOST, Stream

_STREAMS_PER_STRIKE: Final = 16  # visiting this many streams costs as much as one useless frame
_STREAM_BYTES: Final = 4096  # memory of an open stream, including the task that serves it
_SIMPLE_HEADERS: Final = frames.END_HEADERS | frames.PADDED | frames.HAS_PRIORITY
_BANDWIDTH_PROBE: Final = bytes((2, 4, 16, 16, 9, 14, 7, 7))
"""The payload of the PING with which grpc-go estimates the bandwidth, after nearly every response.

The acknowledgement waits for the next response, which saves both sides a system call and a wakeup. A late
acknowledgement only keeps the client from enlarging its window, which an idle connection does not need.
"""
_BANDWIDTH_PROBE_ACK: Final = frames.ping(_BANDWIDTH_PROBE, ack=True)


class Connection:
    """Base class for the client and server sides of an HTTP/2 connection, without I/O.

    Attributes:
        streams: open streams by ID.
        output: the sending half of the connection.
        closed: whether the connection is finished. The caller must still write the remaining `output` before
            closing the transport.
        fault: the protocol violation that closed the connection, if any.
        draining: whether GOAWAY was sent or received, so that no new streams can be opened.
        peer, encrypted: the peer's address, and whether TLS is used. `oarlock.rpc.http2.aio` sets `peer` and
            `encrypted`.
        certificate_name: the common name in the client's certificate, if certificates identify clients.
            `oarlock.rpc.http2.aio` sets it.
    """

    is_server: bool = False

    def __init__(self, limits: Limits) -> None:
        self.limits = limits
        self.streams: dict[int, Stream] = {}
        self.output = FrameSender(limits, self._local_end, end_matters=self.is_server)
        self.decoder = Decoder(limits)
        self.closed = self.draining = self.notify_closed = self.encrypted = False
        self.fault: Http2ConnectionError | None = None
        self.peer = self.certificate_name = ""
        self.stream_window = max(limits.stream_window, 0 if self.is_server else RESPONSE_WINDOW)
        self.window_batch = self.stream_window // 2
        self.receive_budget = ReceiveBudget(limits.large_requests, self.output)
        self.receive_buffered = 0
        self.kept = 0
        """Total size of the large requests in flight."""
        self.last_peer_stream = 0
        self.ready = False
        """Whether the peer's preface and the start of its first SETTINGS have arrived."""
        self.keepalive = Keepalive(limits)
        self._strikes = FrameRateLimiter(
            "useless frames", limits.max_strikes, STRIKES_PER_SECOND, STRIKES_PER_STREAM
        )
        self._resets = FrameRateLimiter("cancelled streams", limits.max_resets, RESETS_PER_SECOND, 1)
        self._settled = self._newest = 0  # highest stream ID two ticks ago and one tick ago
        self._tail = b""
        self._block = HeaderBlockAssembler(limits)
        self._received = 0  # flow-controlled bytes not yet returned to the peer's window
        self._our_resets: dict[int, None] = {}
        self._slow: dict[int, Callable[[int, int, bytes], None]] = {
            frames.DATA: self._on_data,
            frames.HEADERS: self._on_headers,
            frames.PRIORITY: self._on_priority,
            frames.RST_STREAM: self._on_rst_stream,
            frames.SETTINGS: self._on_settings,
            frames.PUSH_PROMISE: self._on_unexpected,
            frames.PING: self._on_ping,
            frames.GOAWAY: self._on_goaway,
            frames.WINDOW_UPDATE: self._on_window_update,
            frames.CONTINUATION: self._on_unexpected,
        }

    def _send_settings(self, own: dict[int, int]) -> None:
        """Send the initial SETTINGS, including `own`, and open the connection window."""
        limits = self.limits
        common = {
            frames.SETTINGS_INITIAL_WINDOW_SIZE: self.stream_window,
            frames.SETTINGS_HEADER_TABLE_SIZE: limits.header_table,
            frames.SETTINGS_MAX_HEADER_LIST_SIZE: limits.max_header_list,
        }
        self.output.write(frames.settings(own | common))
        if limits.connection_window > frames.DEFAULT_WINDOW:
            self.output.write(frames.window_update(0, limits.connection_window - frames.DEFAULT_WINDOW))

    # ---- Input

    def receive_data(self, data: bytes) -> None:
        """Process received bytes, without raising.

        After this method returns, the caller must flush `output` and check `closed`.
        """
        if self.closed:
            return
        self.keepalive.received = True
        if self._tail:
            data = self._tail + data
        pos = 0
        try:
            if not self.ready:
                pos = self._begin(data)
            if self.ready:
                pos = self._frames(data, pos)
            if self._received:
                self._replenish_connection()
            if self.is_server and self.output.overflowing:  # a client may queue any amount
                raise Http2ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, "responses are not being read")
        except Http2ConnectionError as fault:
            self.fail(fault)
            pos = len(data)
        self._tail = data[pos:]
        if pos:
            self.keepalive.completed = True

    def _frames(self, data: bytes, pos: int) -> int:
        """Process all complete frames, starting at offset ``pos``.

        Return the offset of the first incomplete frame.
        """
        size = len(data)
        unpack = frames.HEAD.unpack_from
        streams = self.streams
        cache = self.decoder.cache
        window = self.stream_window
        incoming = self._block
        while size - pos >= HEAD_SIZE:
            high, low, kind, flags, stream_id = unpack(data, pos)
            length = high << 8 | low
            if length > frames.DEFAULT_FRAME_SIZE:  # we never announce another SETTINGS_MAX_FRAME_SIZE
                raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, f"frame of {length} bytes")
            pos += HEAD_SIZE
            end = pos + length
            if end > size:
                return pos - HEAD_SIZE
            stream_id &= MAX_STREAM_ID  # the reserved bit is ignored
            try:
                if incoming.stream_id:
                    self._block_received(
                        stream_id, incoming.add_continuation(kind, flags, stream_id, data[pos:end])
                    )
                elif kind == frames.DATA and flags <= frames.END_STREAM:
                    stream = streams.get(stream_id)
                    if stream is None or not stream.fast_data or not (length or flags):
                        self._on_data(flags, stream_id, data[pos:end])
                    else:
                        used = stream.recv_used + length
                        if used > window:
                            raise Http2StreamError(
                                ErrorCode.FLOW_CONTROL_ERROR, "DATA beyond the stream window"
                            )
                        self._received += length
                        if flags:
                            stream.fast_data = False
                            stream.remote_closed = True
                            stream.on_data(data[pos:end], True)
                            if stream.local_closed and not stream.closed and not stream.queued:
                                self._forget(stream)
                        else:
                            stream.recv_used = used
                            stream.on_data(data[pos:end], False)
                elif kind == frames.HEADERS and flags & _SIMPLE_HEADERS == frames.END_HEADERS:
                    raw = data[pos:end]
                    block = cache.get(raw)
                    if block is None:
                        if not stream_id:
                            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "HEADERS on stream 0")
                        block = self.decoder.decode(raw)
                    self.headers_received(stream_id, block, bool(flags & frames.END_STREAM))
                else:
                    handler = self._slow.get(kind)
                    if handler is None:
                        self.strike()  # unknown types are ignored (5.5)
                    else:
                        handler(flags, stream_id, data[pos:end])
            except Http2StreamError as fault:
                self._stream_fault(stream_id, fault)
            if self.closed:
                return size
            pos = end
        return pos

    def headers_received(self, stream_id: int, block: HeaderBlock, end: bool) -> None:
        """Handle a complete header block."""
        raise NotImplementedError

    def _begin(self, data: bytes) -> int:
        """Check the peer's connection preface, and set `ready` once its first SETTINGS frame begins.

        Return that frame's offset.
        """
        start = len(frames.PREFACE) if self.is_server else 0
        if data[:start] != frames.PREFACE[: min(start, len(data))]:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "not an HTTP/2 connection preface")
        if len(data) < start + HEAD_SIZE:
            return 0
        kind, flags = data[start + 3], data[start + 4]
        if not self.is_server and data.startswith(b"HTTP/1."):
            text = "the server responded in HTTP/1: it may require https://, or not be a gRPC server"
            raise Http2ConnectionError(ErrorCode.HTTP_1_1_REQUIRED, text)
        if kind != frames.SETTINGS or flags & frames.ACK:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "the first frame is not SETTINGS")
        self.ready = True
        return start

    # ---- DATA

    def _on_data(self, flags: int, stream_id: int, payload: bytes) -> None:
        if not stream_id:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "DATA on stream 0")
        size = len(payload)
        self._received += size
        data = unpad(payload) if flags & frames.PADDED else payload
        stream = self.streams.get(stream_id)
        if stream is None:
            self._on_closed_stream(stream_id)
            return
        if stream.remote_closed:
            raise Http2StreamError(ErrorCode.STREAM_CLOSED, "DATA after END_STREAM")
        end = bool(flags & frames.END_STREAM)
        if not data and not end:
            self.strike()
        if stream.recv_used + size > self.stream_window:
            raise Http2StreamError(ErrorCode.FLOW_CONTROL_ERROR, "DATA beyond the stream window")
        stream.recv_used += size
        stream.count_length(len(data), end)
        if end:
            self.end_received(stream, data)
        else:
            if size > len(data):
                stream.consume(size - len(data))
            if data:
                stream.on_data(data, False)

    def end_received(self, stream: Stream, data: bytes = b"") -> None:
        """Handle END_STREAM from the peer, with the last chunk of the body."""
        stream.fast_data = False
        stream.remote_closed = True
        stream.on_data(data, True)
        if stream.local_closed and not stream.queued:
            self._forget(stream)

    def _on_closed_stream(self, stream_id: int) -> None:
        """Handle DATA on a closed or idle stream (RFC 9113, 5.1).

        DATA on a stream that this side has reset is ignored.
        """
        if self.is_idle(stream_id):
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, f"frame on idle stream {stream_id}")
        self.strike()
        if stream_id not in self._our_resets:
            self._send_reset(stream_id, ErrorCode.STREAM_CLOSED)

    def is_idle(self, stream_id: int) -> bool:
        """Return whether a stream with this ID was never opened."""
        raise NotImplementedError

    # ---- HEADERS, CONTINUATION, PRIORITY: see `oarlock.rpc.http2.header_blocks`

    def _on_headers(self, flags: int, stream_id: int, payload: bytes) -> None:
        if not stream_id:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "HEADERS on stream 0")
        self._block_received(stream_id, self._block.begin(flags, stream_id, payload))

    def _block_received(self, stream_id: int, raw: bytes | None) -> None:
        if raw is not None:  # None: the block is not complete yet
            block = self.decoder.cache.get(raw) or self.decoder.decode(raw)
            self.headers_received(stream_id, block, self._block.ends_stream)

    def _on_priority(self, flags: int, stream_id: int, payload: bytes) -> None:
        """Validate the frame and ignore it, because priorities are deprecated (RFC 9113, 5.3)."""
        if not stream_id:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "PRIORITY on stream 0")
        self.strike()
        if len(payload) != 5:
            raise Http2StreamError(ErrorCode.FRAME_SIZE_ERROR, "PRIORITY is not five bytes")
        check_dependency(stream_id, payload)

    def _on_unexpected(self, flags: int, stream_id: int, payload: bytes) -> None:
        raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "CONTINUATION without HEADERS, or PUSH_PROMISE")

    # ---- Control frames

    def _on_rst_stream(self, flags: int, stream_id: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "RST_STREAM is not four bytes")
        stream = self.streams.get(stream_id)
        if stream is None:
            if not stream_id or self.is_idle(stream_id):
                raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, f"RST_STREAM on idle stream {stream_id}")
            self.strike()
            return
        code = int.from_bytes(payload, "big")
        self._forget(stream)
        reason = f"stream reset by the peer: {code_name(code)}"
        stream.on_closed(code, reason, processed=code != ErrorCode.REFUSED_STREAM)
        if self.is_server and stream_id > self._settled:
            self._resets.strike(self.output.whole_messages)

    def _on_settings(self, flags: int, stream_id: int, payload: bytes) -> None:
        if stream_id:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "SETTINGS on a stream")
        if len(payload) % 6 or (flags & frames.ACK and payload):
            raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "SETTINGS of a wrong size")
        self.strike()
        if flags & frames.ACK:
            return
        for key, value in frames.parse_settings(payload):
            self._setting(key, value)
        self.output.write(frames.SETTINGS_ACK)
        self.output.drain()

    def _setting(self, key: int, value: int) -> None:
        if key == frames.SETTINGS_INITIAL_WINDOW_SIZE:
            # The only setting for which six bytes make us visit every stream.
            self.strike(len(self.streams) // _STREAMS_PER_STRIKE)
            self.output.set_initial_window(value, self.streams)
        elif key == frames.SETTINGS_MAX_FRAME_SIZE:
            if not frames.DEFAULT_FRAME_SIZE <= value <= frames.MAX_FRAME_SIZE:
                raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, f"SETTINGS_MAX_FRAME_SIZE {value}")
            # We keep the default size: larger frames would save little.
        elif key == frames.SETTINGS_HEADER_TABLE_SIZE:
            self.header_table_setting(value)
        elif key == frames.SETTINGS_MAX_CONCURRENT_STREAMS:
            self.max_streams_setting(value)
        elif key == frames.SETTINGS_ENABLE_PUSH and (value > 1 or (value and not self.is_server)):
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, f"SETTINGS_ENABLE_PUSH {value}")

    def header_table_setting(self, size: int) -> None:
        """Handle SETTINGS_HEADER_TABLE_SIZE by announcing an empty dynamic table (RFC 7541, 4.2)."""
        if size < self.limits.header_table:
            self.output.block_prefix = TABLE_SIZE_ZERO

    def max_streams_setting(self, limit: int) -> None:
        """Handle SETTINGS_MAX_CONCURRENT_STREAMS, which only affects clients."""

    def _on_ping(self, flags: int, stream_id: int, payload: bytes) -> None:
        if stream_id:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "PING on a stream")
        if len(payload) != 8:
            raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "PING is not eight bytes")
        self.strike()
        if flags & frames.ACK:
            self.ping_acked(payload)
        elif payload == _BANDWIDTH_PROBE and not self.output.queued:
            self.output.defer(_BANDWIDTH_PROBE_ACK)
        else:
            self.output.write(frames.ping(payload, ack=True))

    def ping_acked(self, payload: bytes) -> None:
        """Handle a PING acknowledgement."""

    def _on_goaway(self, flags: int, stream_id: int, payload: bytes) -> None:
        if stream_id:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "GOAWAY on a stream")
        if len(payload) < 8:
            raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "GOAWAY too short")
        self.strike()
        self.goaway_received(*frames.parse_goaway(payload))

    def goaway_received(self, last_stream: int, code: int, debug: str) -> None:
        """Handle GOAWAY. A server opens no streams, so it ignores the frame."""

    def _on_window_update(self, flags: int, stream_id: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "WINDOW_UPDATE is not four bytes")
        self.strike()
        increment = int.from_bytes(payload, "big") & MAX_WINDOW
        if not stream_id:
            if not increment:
                raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "WINDOW_UPDATE of 0")
            self.output.grant_connection(increment)
            return
        stream = self.streams.get(stream_id)
        if stream is None:
            if self.is_idle(stream_id):
                raise Http2ConnectionError(
                    ErrorCode.PROTOCOL_ERROR, f"WINDOW_UPDATE on idle stream {stream_id}"
                )
            return
        if not increment:
            raise Http2StreamError(ErrorCode.PROTOCOL_ERROR, "WINDOW_UPDATE of 0")
        self.output.grant_stream(stream, increment)

    # ---- Receive windows

    def _replenish_connection(self) -> None:
        """Send WINDOW_UPDATE once half the window is used: see `Limits.connection_window`."""
        if self._received > self.limits.connection_window:
            raise Http2ConnectionError(ErrorCode.FLOW_CONTROL_ERROR, "DATA beyond the connection window")
        if self._received * 2 >= self.limits.connection_window:
            self.output.write(frames.window_update(0, self._received))
            self._received = 0

    def replenish(self, stream: Stream) -> None:
        """Send WINDOW_UPDATE for the bytes of ``stream`` that the application has consumed."""
        self.output.write(frames.window_update(stream.id, stream.recv_unreported))
        stream.recv_used -= stream.recv_unreported
        stream.recv_unreported = 0

    def buffered(self, change: int, code: ErrorCode = ErrorCode.ENHANCE_YOUR_CALM) -> None:
        """Adjust the count of received bytes that the application holds in partial or unread messages.

        Raises:
            Http2StreamError: the connection holds more than `Limits.max_receive_buffer`. The fault carries
                ``code``.
        """
        self.receive_buffered += change
        if change > 0 and self.receive_buffered > self.limits.max_receive_buffer:
            raise Http2StreamError(code, "too many unfinished messages on one connection")

    @property
    def held(self) -> int:
        """Bytes of memory used by this connection's queued output, unread input, requests and streams."""
        return self.output.queued + self.receive_buffered + self.kept + _STREAM_BYTES * len(self.streams)

    # ---- Closing streams

    def _local_end(self, stream: Stream) -> None:
        """Half-close ``stream`` now that all of its output has been sent."""
        if stream.remote_closed:
            if not stream.closed:
                stream.closed = True
                self.streams.pop(stream.id, None)
                if self.notify_closed:
                    self.stream_closed()
        elif self.is_server and not stream.closed:
            # The response is complete, so the rest of the request is not needed (8.1).
            self.reset_stream(stream, ErrorCode.NO_ERROR)

    def _forget(self, stream: Stream) -> None:
        if not stream.closed:
            stream.closed = True
            self.streams.pop(stream.id, None)
            if stream.queued:
                self.output.forget(stream)
            if self.notify_closed:
                self.stream_closed()

    def stream_closed(self) -> None:
        """React to the closing of a stream. This hook is only called while `notify_closed` is true."""

    def reset_stream(self, stream: Stream, code: ErrorCode) -> None:
        """Close ``stream`` with RST_STREAM."""
        self._send_reset(stream.id, code)
        self._forget(stream)

    def _send_reset(self, stream_id: int, code: int) -> None:
        self.output.write(frames.reset(stream_id, code))
        self._track_reset(stream_id)

    def _track_reset(self, stream_id: int) -> None:
        self._our_resets[stream_id] = None
        if len(self._our_resets) > TRACKED_RESETS:
            del self._our_resets[next(iter(self._our_resets))]

    def _stream_fault(self, stream_id: int, fault: Http2StreamError) -> None:
        """Reset a stream after a stream error, or because the connection is at capacity.

        A client can cancel requests by provoking stream errors, so these errors count against the rate limit
        for stream resets ("MadeYouReset", CVE-2025-8671). REFUSED_STREAM is exempt from the rate limit for
        resets, because the server may refuse thousands of requests in one legitimate burst."""
        stream = self.streams.get(stream_id)
        self._send_reset(stream_id, fault.code)
        if stream is not None:
            self._forget(stream)
            stream.on_closed(fault.code, fault.reason, processed=True)
        try:
            self.strike()
            if stream is not None and self.is_server and fault.code != ErrorCode.REFUSED_STREAM:
                self._resets.strike(self.output.whole_messages)
        except Http2ConnectionError as end:
            self.fail(end)

    def strike(self, weight: int = 1) -> None:
        """Count a frame that did no useful work against the connection's flood protection limit.

        Raises:
            Http2ConnectionError: ENHANCE_YOUR_CALM, if the budget is exhausted.
        """
        self._strikes.strike(self.output.whole_messages + self.output.full_frames, weight)

    # ---- Closing the connection

    def fail(self, fault: Http2ConnectionError) -> None:
        """Send GOAWAY and stop (RFC 9113, 5.4.1).

        The caller then flushes the output and closes the transport.
        """
        if self.closed:
            return
        self.fault = fault
        self.output.write(frames.goaway(self.last_peer_stream, fault.code, fault.reason))
        self.connection_lost(f"connection closed: {fault}")

    def connection_lost(self, reason: str) -> None:
        """Close all open streams after the connection is lost. Idempotent."""
        self.closed = True
        self._tail = b""
        self._block.forget()
        for stream in list(self.streams.values()):
            self._forget(stream)
            stream.on_closed(CONNECTION_LOST, reason, processed=True)

    def tick(self, now: float) -> None:
        """Run the keepalive and timeout checks.

        Call this method about once a second, and then flush the output.

        Args:
            now: the time in seconds, from any monotonic clock.
        """
        if self.closed:
            return
        self.output.write_deferred()
        elapsed = self.keepalive.advance(now)
        self._settled, self._newest = self._newest, self.last_peer_stream
        self._strikes.forgive(elapsed)
        self._resets.forgive(elapsed)
        try:
            if self.is_server and self.output.overflowing:  # a client may queue any amount
                raise Http2ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, "responses are not being read")
            self.keepalive.check(self, now, partial=bool(self._tail or self._block.stream_id))
        except Http2ConnectionError as fault:
            self.fail(fault)
