"""Resource limits for HTTP connections, with the rationale for each default.

These limits bound the memory and CPU time that a peer can consume, without breaking well-behaved clients. For
example, if 1,000 concurrent 2 MiB requests arrive on one connection, some are delayed but none is
rejected."""

from dataclasses import dataclass
from typing import Final

from oarlock.errors import UsageError
from oarlock.rpc.http2.frames import DEFAULT_FRAME_SIZE, MAX_WINDOW

RESPONSE_WINDOW: Final = 256 * 1024
"""The client's receive window for one response.

If `Limits.stream_window` is larger, that value is used. This is large enough for 1 Gbit/s with a
round-trip time of 2 ms.
"""

MAX_HEADER_FRAMES: Final = 32
"""Maximum number of frames per header block, which stops CONTINUATION floods. A legitimate block of 64
KiB needs only five frames."""

STRIKES_PER_SECOND: Final = 1_000
"""Number of useless frames (see `Limits.max_strikes`) that are forgiven per second."""

STRIKES_PER_STREAM: Final = 8
"""Number of useless frames allowed for each completed stream and each full DATA frame sent. gRPC
libraries send a PING and two window updates with nearly every batch, to measure the bandwidth-delay
product."""

RESETS_PER_SECOND: Final = 300
"""Sustained rate of stream resets allowed per second.

Each stream that completes normally allows one additional reset.
"""

TRACKED_RESETS: Final = 1_024
"""Number of recently reset streams whose late frames are ignored (RFC 9113 5.1).

Frames on streams that were reset longer ago are answered with RST_STREAM.
"""


@dataclass(frozen=True, slots=True)
class Limits:
    """Limits of one HTTP connection. Sizes are in bytes, times in seconds.

    Raises:
        UsageError: two values contradict each other.
    """

    max_concurrent_streams: int = 16_384
    """Streams that a client may have open (SETTINGS_MAX_CONCURRENT_STREAMS). Clients that watch thousands of
    keys have one stream for each, all on one connection; etcd has no limit. One stream costs 1 to 4 KiB."""

    stream_window: int = 64 * 1024
    """Receive window of one request (SETTINGS_INITIAL_WINDOW_SIZE).

    A client may fill this window on all its streams before it completes any request. A larger request gets a
    window that matches its size: see `large_requests`.
    """

    large_requests: int = 16 * 1024 * 1024
    """Limit on the total size of large in-flight requests, meaning those above half of `stream_window`.

    Flow control delays requests beyond this limit. The default fits eight requests of maximum size.
    """

    connection_window: int = 16 * 1024 * 1024
    """Receive window of the connection. The window is replenished as soon as bytes arrive, so that an unread
    stream cannot block others; `max_receive_buffer` limits the total."""

    max_receive_buffer: int = 96 * 1024 * 1024
    """Limit on unconsumed input across all streams: partial and unread messages.

    The default has room for the initial windows of a thousand large requests, plus `large_requests` bytes. A
    stream that exceeds the limit is reset.
    """

    max_header_list: int = 32 * 1024
    """Maximum size of a decoded header list, counted as in RFC 9113 6.5.2 (name + value + 32 each) and sent
    to the peer as SETTINGS_MAX_HEADER_LIST_SIZE. The default fits auth tokens of several KiB. A stream with a
    longer list is reset."""

    max_header_block: int = 64 * 1024
    """Maximum size of an encoded header block, including its CONTINUATION frames. The default is twice
    `max_header_list`, which is ample for any reasonable encoder. A larger block closes the connection,
    because skipping it would invalidate the HPACK state."""

    header_table: int = 4096
    """Size of the peer's HPACK dynamic table.

    The default from RFC 7541 is several times larger than gRPC needs.
    """

    cached_blocks: int = 512
    """Number of decoded header blocks to cache (see `oarlock.rpc.http2.hpack`).

    A client needs one header block per method, so Oarlock's client and etcd's Go client use about ten.
    """

    cached_block_size: int = 1024
    """Size of the largest header block that is cached.

    The default keeps the cache's keys within 0.5 MiB per connection.
    """

    output_batch: int = 256 * 1024
    """Maximum size of one write to the transport.

    Output beyond this size is queued per stream, so that control frames and other streams can be sent ahead
    of it.
    """

    soft_output: int = 16 * 1024 * 1024
    """Soft limit on a connection's queued response bytes, above which responses larger than 1 KiB are
    deferred. At twice the soft limit, new streams get REFUSED_STREAM, which is safe to retry. Queued data of
    long-lived streams is counted separately, because their readers may pause."""

    max_output: int = 512 * 1024 * 1024
    """Hard limit on queued response bytes, above which the connection is closed.

    Every accepted write request must get its response, so the default allows 32 KiB for each of 16,384
    streams.
    """

    soft_streamed: int = 16 * 1024 * 1024
    """Soft limit on the data queued by a connection's long-lived streams. Above the soft limit, only streams
    with an empty queue may send, and all others wait without a timeout."""

    max_streamed: int = 32 * 1024 * 1024
    """Hard limit on the data queued by a connection's long-lived streams, above which none may send."""

    stream_output: int = 64 * 1024
    """Per-stream queue size at which the sender waits. The default matches most clients' window size."""

    max_unsent: int = 4 * 1024 * 1024
    """Size of the transport's write buffer above which the connection is closed. The limit stops a peer that
    provokes replies (PING, SETTINGS, refused streams) without reading them. The default holds one batch and
    many thousands of control frames."""

    max_strikes: int = 10_000
    """Maximum burst of frames that do no useful work, such as PING, SETTINGS, PRIORITY, empty DATA and window
    updates. Each such frame uses up one unit of this allowance (see `flood_budget`). A burst of ten thousand
    such frames takes about 20 ms to process."""

    max_resets: int = 3_000
    """Maximum burst of streams that a client may cancel within a second or two of opening them (rapid reset,
    CVE-2023-44487). Cancelling an older stream does not count towards the limit, because a client may
    legitimately cancel thousands of watches at once."""

    handshake_timeout: float = 10.0
    """Time allowed for a new connection to send its first HTTP/2 SETTINGS or HTTP/1.1 request headers."""

    partial_timeout: float = 30.0
    """Time allowed to complete a partially received frame or header block."""

    request_timeout: float = 60.0
    """Time allowed to receive a complete unary request, regardless of its own deadline. Over HTTP/1.1, the
    timeout applies to the request body."""

    stall_timeout: float = 60.0
    """A stream is reset unless its reader consumes `stall_bytes`, or the whole queued response, within this
    period. Long-lived streams are exempt."""

    stall_bytes: int = 16 * 1024
    """Minimum progress per `stall_timeout`.

    The default is high enough to stop a client that opens its flow-control window one byte at a time.
    """

    keepalive_interval: float = 30.0
    """Idle time after which the server sends a PING to check whether the client is alive."""

    keepalive_timeout: float = 15.0
    """Time to wait for any data after a keepalive PING. By default, a dead client is detected in 45 s."""

    idle_timeout: float = 3600.0
    """Time after which a connection without streams is closed gracefully. Clients reconnect automatically."""

    http1_idle_timeout: float = 60.0
    """Time after which an idle HTTP/1.1 connection is closed."""

    max_http1_head: int = 16 * 1024
    """Maximum size of an HTTP/1.1 request line with all headers. nginx and Apache allow 8 KiB per line."""

    max_http_body: int = 4 * 1024 * 1024
    """Maximum body size of a plain HTTP request.

    A gRPC server sets this limit to twice its maximum message size, because base64 encoding makes JSON bodies
    a third larger.
    """

    close_timeout: float = 5.0
    """Time for the peer to read the last bytes of a closed connection before it is aborted."""

    tick: float = 1.0
    """Interval at which the timeouts are checked. Tests with short timeouts use a shorter interval."""

    max_held: int = 512 * 1024 * 1024
    """Memory that all connections of a server may hold in total, as queued output and unconsumed input.

    The total is checked periodically, together with the timeouts. Above the limit, the connections that use
    the most memory are closed. The default is enough for one client that reaches all its limits, or for many
    slow readers.
    """

    max_connections: int = 10_000
    """Connections per server. Excess connections are closed immediately. An idle connection costs about 10
    KiB, and 30 KiB more with TLS."""

    def __post_init__(self) -> None:
        if not DEFAULT_FRAME_SIZE <= self.stream_window <= MAX_WINDOW:
            raise UsageError(
                f"stream_window must be {DEFAULT_FRAME_SIZE} to {MAX_WINDOW}, not {self.stream_window}"
            )
        if not 65_535 <= self.connection_window <= MAX_WINDOW:
            raise UsageError(f"connection_window must be 65535 to {MAX_WINDOW}, not {self.connection_window}")
        if self.max_header_block < self.max_header_list:
            raise UsageError("max_header_block must not be smaller than max_header_list")
        if self.soft_output > self.max_output:
            raise UsageError("soft_output must not exceed max_output")
