"""Sends HTTP/2 frames within the limits of flow control (RFC 9113, sections 5.2 and 6.9).

The frames of one event loop iteration form a *batch*, which is sent with a single write. DATA is limited by
the peer's stream window, its connection window, and the size limit of one socket write. Data that does not
fit is queued per stream. Streams are served round-robin, so a large response cannot block others. Frames
other than DATA are not subject to flow control, and are added to the next socket write immediately.

If a peer stops reading, data accumulates in the per-stream queues, which are bounded."""

from collections import deque
from collections.abc import Callable

from oarlock.errors import invariant
from oarlock.rpc.http2 import frames
from oarlock.rpc.http2.errors import ErrorCode, Http2ConnectionError, Http2StreamError
from oarlock.rpc.http2.exchange import noop
from oarlock.rpc.http2.frames import DEFAULT_FRAME_SIZE, DEFAULT_WINDOW, MAX_WINDOW, FrameTemplate
from oarlock.rpc.http2.limits import Limits
from oarlock.rpc.http2.stream import Stream

TURN_BYTES = 64 << 10
"""Bytes that one stream may send per round-robin turn."""


class FrameSender:
    """The sending half of an HTTP/2 connection: queues data until the peer's windows allow it.

    Attributes:
        parts: bytes that are ready to be written, in order.
        batch_space: bytes of DATA that still fit in the current batch; 0 or less while the transport is
            paused.
        window: the peer's window for the whole connection.
        initial_window: the peer's SETTINGS_INITIAL_WINDOW_SIZE.
        queued: body bytes in the queues of all streams.
        streamed: the part of `queued` that belongs to long-lived streams, such as streaming gRPC calls.
        busy: whether `streamed` is so large that some long-lived streams have to wait.
        waiting: the long-lived streams that are blocked from queuing more data.
        scheduled: whether a flush is already scheduled, so that no other is needed.
        whole_messages, full_frames: running totals of complete messages and of full DATA frames sent: see
            `flood_budget`.
    """

    def __init__(self, limits: Limits, on_end: Callable[[Stream], None], *, end_matters: bool) -> None:
        self._limits = limits
        self._end_matters = end_matters  # a response ends the stream even if the request is incomplete
        self._on_end = on_end
        self.wake: Callable[[], None] = noop
        self.parts: list[bytes | memoryview] = []
        self.batch_space = limits.output_batch
        self.window = DEFAULT_WINDOW
        self.initial_window = DEFAULT_WINDOW
        self.block_prefix = b""
        self.queued = 0
        self.streamed = 0
        self.waiting: dict[Stream, None] = {}
        self.busy = self._saturated = False
        self._largest = 0  # size of the largest piece queued since the queues were last empty
        self.whole_messages = self.full_frames = 0
        self.paused = False
        self.scheduled = False
        self._ready: dict[int, Stream] = {}
        self._deferred = b""

    # ---- Sending

    def write(self, data: bytes | memoryview) -> None:
        """Append a frame that is not subject to flow control to the pending socket write."""
        self.parts.append(data)
        if not self.scheduled:
            self.scheduled = True
            self.wake()

    def defer(self, frame: bytes) -> None:
        """Send a frame with the next socket write, or at `write_deferred`. At most one frame is held back."""
        if self._deferred:
            self.write(frame)
        else:
            self._deferred = frame

    def write_deferred(self) -> None:
        """Send the frame that `defer` has held back, if there is one."""
        if self._deferred:
            self.write(self._deferred)
            self._deferred = b""

    def message(self, stream: Stream, template: FrameTemplate, lead: bytes, body: bytes) -> None:
        """Send a complete message and half-close the stream.

        The message consists of the headers, a DATA payload (``lead`` followed by ``body``), and the trailers.
        In the common case, where the body fits in one frame and nothing is queued, the frames are serialized
        directly, without queueing.
        """
        size = len(lead) + len(body)
        if (
            size <= self.window
            and size <= self.batch_space
            and size <= self.initial_window + stream.window_delta
            and size <= DEFAULT_FRAME_SIZE
            and not self.block_prefix
        ):
            self.window -= size
            self.batch_space -= size + template.overhead
            template.render(self.parts, stream.id, lead, body)
            if not self.scheduled:
                self.scheduled = True
                self.wake()
            self.whole_messages += 1
            stream.local_closed = True
            if self._end_matters or stream.remote_closed:
                self._on_end(stream)
            return
        self.headers(stream, template.block, False)
        end = template.trailers is None
        first = DEFAULT_FRAME_SIZE - len(lead)  # a large body is not copied, only its first frame
        self.data(stream, lead + body[:first], end and len(body) <= first)
        if len(body) > first:
            self.data(stream, memoryview(body)[first:], end)
        if template.trailers is not None:
            self.headers(stream, template.trailers, True)

    def part(self, stream: Stream, data: bytes) -> None:
        """Send part of a body without ending the stream, with a fast path for a single small frame."""
        size = len(data)
        if (
            size <= self.window
            and size <= self.batch_space
            and size <= self.initial_window + stream.window_delta
            and size < DEFAULT_FRAME_SIZE
            and not stream.queued
        ):
            self.window -= size
            stream.window_delta -= size
            self.batch_space -= size + frames.HEAD_SIZE
            self.parts += (frames.HEAD.pack(size >> 8, size & 0xFF, frames.DATA, 0, stream.id), data)
            if not self.scheduled:
                self.scheduled = True
                self.wake()
        else:
            self.data(stream, data, False)

    def headers(self, stream: Stream, block: bytes, end: bool) -> None:
        """Send a header block.

        If the stream has queued DATA, the headers must be trailers, and they are sent after that DATA.
        """
        if stream.queued:
            invariant(end, "only trailers may follow a queued body")
            stream.queued_end = block
            stream.local_closed = True
            return
        if self.block_prefix:
            block, self.block_prefix = self.block_prefix + block, b""
        self.write(frames.headers(stream.id, block, end_stream=end))
        if end:
            self._finish(stream)

    def data(self, stream: Stream, data: bytes | memoryview, end: bool) -> None:
        """Send or queue body bytes.

        This method never raises, because a full queue is not the calling application's fault. Check
        `overflowing` to find out whether the output queue is full.
        """
        size = len(data)
        if not stream.queued:
            fits = size <= self.window and size <= self.initial_window + stream.window_delta
            if (fits and size <= self.batch_space) or not size:
                self._emit(stream, data, end)
                if end:
                    self._finish(stream)
                return
        if stream.long_lived:
            self._count_streamed(size)
        else:
            self._largest = max(size, self._largest if self.queued > self.streamed else 0)
        if stream.queue is None:
            stream.queue = deque()
        if size:
            stream.queue.append(data)
        stream.queued += size
        self.queued += size
        if end:
            stream.queued_end = b""
            stream.local_closed = True
        self._ready[stream.id] = stream
        self.drain()
        if stream.queued >= self._limits.stream_output:
            stream.full = True

    def _emit(self, stream: Stream, data: bytes | memoryview, end: bool) -> None:
        """Append DATA frames to the pending socket write.

        The caller has checked that the data fits the stream and connection windows.
        """
        size, max_frame = len(data), DEFAULT_FRAME_SIZE
        self.full_frames += size // DEFAULT_FRAME_SIZE
        self.window -= size
        stream.window_delta -= size
        if size > max_frame:
            view, whole = memoryview(data), (size - 1) // max_frame * max_frame
            head = frames.head(frames.DATA, 0, stream.id, max_frame)
            for start in range(0, whole, max_frame):
                self.parts += (head, view[start : start + max_frame])
            self.batch_space -= whole + whole // max_frame * frames.HEAD_SIZE
            data, size = view[whole:], size - whole
        self.batch_space -= size + frames.HEAD_SIZE
        self.parts.append(frames.head(frames.DATA, frames.END_STREAM if end else 0, stream.id, size))
        self.write(data)

    def _finish(self, stream: Stream) -> None:
        stream.local_closed = True
        self.whole_messages += 1
        self._on_end(stream)

    # ---- Queues

    def drain(self) -> None:
        """Send queued data round-robin, as far as the flow-control windows and the write size limit allow."""
        ready = self._ready
        while ready and self.window > 0 and self.batch_space > 0:
            stream_id = next(iter(ready))
            stream = ready.pop(stream_id)
            if self._send_piece(stream):
                ready[stream_id] = stream

    def _send_piece(self, stream: Stream) -> bool:
        """Send up to `TURN_BYTES` from the queue of ``stream``. Return whether it needs another turn."""
        size = min(
            self.window,
            self.initial_window + stream.window_delta,
            self.batch_space,
            TURN_BYTES,
            stream.queued,
        )
        if size <= 0:
            return False
        piece = _take(stream, size)
        self.queued -= len(piece)
        stream.drained_since_sweep += len(piece)
        done = not stream.queued
        self._emit(stream, piece, done and stream.queued_end == b"")
        if stream.long_lived:  # the sender may resume immediately, so emit the piece first
            self._count_streamed(-len(piece))
            if done and stream in self.waiting:
                del self.waiting[stream]
                stream.on_writable()
        if done and stream.queued_end is not None:
            trailers, stream.queued_end = stream.queued_end, None
            if trailers:
                self.headers(stream, trailers, True)
            else:
                self._finish(stream)
        else:
            self.whole_messages += done
            if stream.full and stream.queued < self._limits.stream_output // 2:
                stream.full = False
                stream.on_writable()
        return bool(stream.queued)

    def forget(self, stream: Stream) -> None:
        """Discard the queued data of a closed stream."""
        self.queued -= stream.queued
        if stream.long_lived:
            self._count_streamed(-stream.queued)
        stream.queued = 0
        stream.queue = None
        self._ready.pop(stream.id, None)

    def _count_streamed(self, change: int) -> None:
        """Update the count of bytes queued by long-lived streams.

        Blocked streams resume once the count has fallen to 3/4 of the limit.
        """
        self.streamed = streamed = self.streamed + change
        soft, hard = self._limits.soft_streamed, self._limits.max_streamed
        before = self.busy, self._saturated
        self.busy = streamed > (soft * 3 // 4 if self.busy else soft)
        self._saturated = streamed > (hard * 3 // 4 if self._saturated else hard)
        if change < 0 and before != (self.busy, self._saturated):
            waiting, self.waiting = self.waiting, {}
            for stream in waiting:
                stream.on_writable()

    def may_queue(self, stream: Stream) -> bool:
        """Return whether a long-lived stream may queue more.

        A stream whose reader has paused must not block other streams.
        """
        return not self.busy or not (self._saturated or stream.queued)

    @property
    def crowded(self) -> bool:
        """Whether the backlog of unread output is so large that new large responses should wait."""
        return self.queued - self.streamed > self._limits.soft_output

    @property
    def overloaded(self) -> bool:
        """Whether the backlog of unread output is so large that new requests are rejected."""
        return self.queued - self.streamed > 2 * self._limits.soft_output + self._largest

    @property
    def overflowing(self) -> bool:
        """Whether the queue exceeds the hard limit for one peer.

        A single response never exceeds the limit by itself, whatever its size.
        """
        return self.queued - self.streamed > self._limits.max_output + self._largest

    # ---- The peer's windows

    def grant_connection(self, increment: int) -> None:
        """Handle WINDOW_UPDATE for the connection.

        Raises:
            Http2ConnectionError: the window would exceed 2^31-1.
        """
        self.window += increment
        if self.window > MAX_WINDOW:
            raise Http2ConnectionError(ErrorCode.FLOW_CONTROL_ERROR, "connection window above 2^31-1")
        self.drain()

    def grant_stream(self, stream: Stream, increment: int) -> None:
        """Handle WINDOW_UPDATE for a stream.

        Raises:
            Http2StreamError: the window would exceed 2^31-1.
        """
        stream.window_delta += increment
        if self.initial_window + stream.window_delta > MAX_WINDOW:
            raise Http2StreamError(ErrorCode.FLOW_CONTROL_ERROR, "stream window above 2^31-1")
        if stream.queued:
            self._ready[stream.id] = stream
            self.drain()

    def set_initial_window(self, size: int, streams: dict[int, Stream]) -> None:
        """Handle SETTINGS_INITIAL_WINDOW_SIZE, which adjusts the window of every open stream.

        A window may become negative (RFC 9113, 6.9.2). The caller acknowledges the SETTINGS first and then
        calls `drain`, because DATA that only fits the new window must not arrive before the acknowledgement.

        Raises:
            Http2ConnectionError: a window would exceed 2^31-1.
        """
        if size > MAX_WINDOW:
            raise Http2ConnectionError(
                ErrorCode.FLOW_CONTROL_ERROR, "SETTINGS_INITIAL_WINDOW_SIZE above 2^31-1"
            )
        self.initial_window = size
        for stream in streams.values():
            if size + stream.window_delta > MAX_WINDOW:
                raise Http2ConnectionError(
                    ErrorCode.FLOW_CONTROL_ERROR, "SETTINGS move a stream window above 2^31-1"
                )
            if stream.queued:
                self._ready[stream.id] = stream

    # ---- The transport

    def take(self) -> bytes:
        """Return the bytes for the next socket write, and prepare the following write from the queues.

        Call this method repeatedly until it returns nothing, or until the transport pauses.
        """
        self.scheduled = True  # frames that are sent now are part of this batch, so no flush is needed
        if self._ready and self.batch_space > 0:
            self.drain()
        if self._deferred and self.parts:
            self.parts.append(self._deferred)
            self._deferred = b""
        data = b"".join(self.parts)
        self.parts.clear()
        self.scheduled = False
        if not self.paused:
            self.batch_space = self._limits.output_batch
        return data

    def pause(self) -> None:
        """Keep DATA in the queues until `resume`, because the transport's buffer is full."""
        self.paused = True
        self.batch_space = 0

    def resume(self) -> None:
        """Resume sending DATA now that the transport has drained. The caller flushes next."""
        self.paused = False
        self.batch_space = self._limits.output_batch
        self.drain()


def _take(stream: Stream, limit: int) -> bytes | memoryview:
    """Remove up to ``limit`` bytes from the first buffer in the queue, without copying."""
    queue = stream.queue
    if queue is None:  # impossible while `queued` is positive, but the type checker cannot know that
        return b""
    head = queue[0]
    offset = stream.queue_offset
    piece = memoryview(head)[offset : offset + limit]
    if offset + len(piece) == len(head):
        queue.popleft()
        stream.queue_offset = 0
    else:
        stream.queue_offset = offset + len(piece)
    stream.queued -= len(piece)
    return piece
