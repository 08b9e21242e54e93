"""Assembles incoming HTTP/2 header blocks, which may arrive in several frames.

A block that does not fit into one HEADERS frame continues in CONTINUATION frames (RFC 9113, 6.2 and 6.10). No
other frame may be interleaved, on any stream, so at most one block is incomplete at a time. Most header
blocks fit into one frame, and `Connection` handles those without this module.
"""

from oarlock.rpc.http2 import frames
from oarlock.rpc.http2.errors import ErrorCode, Http2ConnectionError
from oarlock.rpc.http2.limits import MAX_HEADER_FRAMES, Limits


class HeaderBlockAssembler:
    """Collects the frames of an HTTP/2 header block until the block is complete.

    Attributes:
        stream_id: the stream of the incomplete block; 0 if no block is incomplete.
        ends_stream: whether the block's HEADERS frame had END_STREAM.
    """

    __slots__ = ("_limits", "_pieces", "_size", "ends_stream", "stream_id")

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._pieces: list[bytes] = []
        self._size = 0
        self.ends_stream = False
        self.stream_id = 0

    def begin(self, flags: int, stream_id: int, payload: bytes) -> bytes | None:
        """Handle a HEADERS frame.

        Return the header block if it is already complete. Raises `Http2ConnectionError`.
        """
        if flags & frames.PADDED:
            payload = unpad(payload)
        if flags & frames.HAS_PRIORITY:
            if len(payload) < 5:
                raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "HEADERS too short for its priority")
            check_dependency(stream_id, payload)
            payload = payload[5:]
        self.ends_stream = bool(flags & frames.END_STREAM)
        if flags & frames.END_HEADERS:
            return payload
        self.stream_id = stream_id
        self._pieces = [payload]
        self._size = len(payload)
        return None

    def add_continuation(self, kind: int, flags: int, stream_id: int, payload: bytes) -> bytes | None:
        """Handle the next frame after an incomplete block. Return the block if it is complete now.

        Raises:
            Http2ConnectionError: the frame is not the block's CONTINUATION, or the block exceeds
                `Limits.max_header_block` or `MAX_HEADER_FRAMES`.
        """
        if kind != frames.CONTINUATION or stream_id != self.stream_id:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "header block interrupted")
        self._pieces.append(payload)
        self._size += len(payload)
        limits = self._limits
        if self._size > limits.max_header_block or len(self._pieces) > MAX_HEADER_FRAMES:
            raise Http2ConnectionError(
                ErrorCode.ENHANCE_YOUR_CALM, "header block is too large or too fragmented"
            )
        if not flags & frames.END_HEADERS:
            return None
        whole = b"".join(self._pieces)
        self.forget()
        return whole

    def forget(self) -> None:
        """Discard an incomplete block."""
        self.stream_id = 0
        self._pieces = []


def unpad(payload: bytes) -> bytes:
    """Return the payload of a HEADERS or DATA frame without its padding. Raises `Http2ConnectionError`."""
    if not payload:
        raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "padded frame without a pad length")
    pad = payload[0]
    if pad >= len(payload):
        raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "more padding than payload")
    return payload[1 : len(payload) - pad]


def check_dependency(stream_id: int, priority: bytes) -> None:
    """Reject a stream that depends on itself. Priorities are otherwise ignored (RFC 9113, 5.3)."""
    if int.from_bytes(priority[:4], "big") & frames.MAX_STREAM_ID == stream_id:
        # A stream error according to the RFC, but the following block would still have to be decoded.
        raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, f"stream {stream_id} depends on itself")
