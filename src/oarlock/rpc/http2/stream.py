"""One HTTP/2 stream, as the application sees it (RFC 9113, section 5.1).

An application subclasses `Stream`, with one instance per request. The connection calls the ``on_...`` methods
as frames arrive, and the application responds through the other methods.

The state of a stream consists of three flags::

    remote_closed   the peer has sent END_STREAM (half-closed (remote))
    local_closed    the application has finished sending; data and END_STREAM may still be queued
    closed          the connection has dropped the stream; no more callbacks are made

Rarely used fields default to class attributes, which keeps streams cheap to create. Fields that every request
uses are set in `__init__`, because attributes with a class default are several times slower to access.
"""

from collections import deque
from typing import TYPE_CHECKING, Final

from oarlock.rpc.http2.errors import ErrorCode, Http2StreamError
from oarlock.rpc.http2.hpack import HeaderBlock

if TYPE_CHECKING:
    from oarlock.rpc.http2.connection import Connection

CONNECTION_LOST: Final = -1
"""The ``code`` of `Stream.on_closed` when the whole connection was lost."""


class Stream:
    """One HTTP/2 request and its response. On a closed stream, all methods do nothing."""

    responded: bool = False
    """On the client: whether the final response headers have arrived.

    Any header block after the final response headers contains the trailers.
    """

    fast_data: bool
    """Whether DATA may use the fast path: the peer's side is open, and no content-length must be checked."""

    length_left: int | None = None
    """Body bytes still expected according to content-length; None if no length was declared."""

    recv_used: int
    """Used part of the receive window: bytes received and not yet returned to the peer."""

    recv_unreported: int
    """Bytes that the application has consumed, and that no WINDOW_UPDATE has returned to the peer yet.

    Invariant: at most `recv_used`.
    """

    window_delta: int
    """The send window, relative to the peer's SETTINGS_INITIAL_WINDOW_SIZE. Storing the difference lets a new
    setting adjust all open streams at once (RFC 9113, 6.9.2)."""

    queue: deque[bytes | memoryview] | None = None
    """Body bytes blocked by flow control or a slow transport."""

    queue_offset: int = 0
    """Number of bytes of the first queued piece that are already sent."""

    queued: int
    """Number of bytes in `queue` that are still to be sent."""

    full: bool = False
    """Whether the send queue is full.

    The flag is set when the queue reaches `Limits.stream_output` bytes, and cleared when the queue has
    drained to half that size.
    """

    queued_end: bytes | None = None
    """What ends the stream once its queue is empty: encoded trailers, or b"" for a bare END_STREAM."""

    drained_since_sweep: int = 0
    """Number of queued bytes sent since the last check for a stalled reader."""

    stalled_sweeps: int = 0
    """Number of consecutive checks in which the peer had read too little of the response."""

    long_lived: bool = False
    """Whether this stream is exempt from timeouts, as streaming calls are.
    All other streams are subject to `Limits.request_timeout` and `stall_timeout`. Only change this attribute
    while no output is queued."""

    age_sweeps: int = 0
    """Number of periodic timeout checks that have found the request still incomplete."""

    def __init__(self, connection: Connection, stream_id: int) -> None:
        self.connection = connection
        self.id = stream_id
        self.remote_closed = self.local_closed = self.closed = False
        self.fast_data = True
        self.recv_used = self.recv_unreported = self.window_delta = self.queued = 0

    def count_length(self, size: int, end: bool) -> None:
        """Check the body against its declared content-length. Raises `Http2StreamError`."""
        if self.length_left is None:
            return
        self.length_left -= size
        if self.length_left < 0 or (end and self.length_left):
            raise Http2StreamError(ErrorCode.PROTOCOL_ERROR, "body does not have the declared content-length")

    # ---- Callbacks

    def on_headers(self, block: HeaderBlock, end: bool) -> None:
        """Handle response headers or trailers. On a server, request headers go to the constructor."""

    def on_data(self, data: bytes, end: bool) -> None:
        """Handle body bytes, which count against the receive window until `consume` is called."""

    def on_closed(self, code: int, reason: str, *, processed: bool) -> None:
        """Handle an abnormal close: either side reset the stream, or the connection was lost.

        ``processed`` is False if the peer is known not to have processed the request, so that a retry is
        safe.
        """

    def on_writable(self) -> None:
        """Called when the send queue drops below half of `Limits.stream_output`."""

    # ---- Actions

    def send_headers(self, block: bytes, *, end: bool = False) -> None:
        """Send an encoded header block after all queued data.

        If ``end`` is true, the block ends the stream. A block that follows queued data must end the stream.
        """
        if not self.closed and not self.local_closed:
            self.connection.output.headers(self, block, end)

    def send_data(self, data: bytes, *, end: bool = False) -> None:
        """Send body bytes as far as flow control permits, and queue the rest. `Limits` bounds the queue."""
        if not self.closed and not self.local_closed:
            self.connection.output.data(self, data, end)

    def reset(self, code: ErrorCode = ErrorCode.CANCEL) -> None:
        """Cancel the stream. `on_closed` is not called."""
        if not self.closed:
            self.connection.reset_stream(self, code)

    def consume(self, size: int) -> None:
        """Mark ``size`` received bytes as consumed. WINDOW_UPDATE is sent once half a window is consumed."""
        if self.closed or self.remote_closed:
            return
        self.recv_unreported += size
        if self.recv_unreported >= self.connection.window_batch:
            self.connection.replenish(self)

    @property
    def writable(self) -> bool:
        """Whether more can be sent without waiting for `on_writable`."""
        return not self.full
