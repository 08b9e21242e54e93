"""HTTP/2 frame constants and serialization (RFC 9113, sections 4 and 6).

A frame has a header of nine bytes (24 bits of length, type, flags, a reserved bit and a 31-bit stream ID) and
a payload. `oarlock.rpc.http2.connection` reads the header with one `struct` call. Infrequent frame types each
have a builder function here. Unary requests and responses, the most frequent messages, are rendered from a
`FrameTemplate`."""

import struct
from typing import Final

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
HEAD_SIZE: Final = 9
DEFAULT_FRAME_SIZE: Final = 16_384
MAX_FRAME_SIZE: Final = (1 << 24) - 1
DEFAULT_WINDOW: Final = 65_535
MAX_WINDOW: Final = (1 << 31) - 1
MAX_STREAM_ID: Final = (1 << 31) - 1

DATA: Final = 0x0
HEADERS: Final = 0x1
PRIORITY: Final = 0x2
RST_STREAM: Final = 0x3
SETTINGS: Final = 0x4
PUSH_PROMISE: Final = 0x5
PING: Final = 0x6
GOAWAY: Final = 0x7
WINDOW_UPDATE: Final = 0x8
CONTINUATION: Final = 0x9

END_STREAM: Final = 0x1
ACK: Final = 0x1
END_HEADERS: Final = 0x4
PADDED: Final = 0x8
HAS_PRIORITY: Final = 0x20

SETTINGS_HEADER_TABLE_SIZE: Final = 0x1
SETTINGS_ENABLE_PUSH: Final = 0x2
SETTINGS_MAX_CONCURRENT_STREAMS: Final = 0x3
SETTINGS_INITIAL_WINDOW_SIZE: Final = 0x4
SETTINGS_MAX_FRAME_SIZE: Final = 0x5
SETTINGS_MAX_HEADER_LIST_SIZE: Final = 0x6

# The 24-bit length is read as 16 + 8 bits: length = high << 8 | low.
HEAD: Final = struct.Struct(">HBBBI")
_SETTING: Final = struct.Struct(">HI")
_DEBUG_MAX: Final = 256
"""Maximum length in bytes of the GOAWAY debug data that is sent or read."""


def head(kind: int, flags: int, stream_id: int, size: int) -> bytes:
    """Build the header of a frame whose payload has ``size`` bytes."""
    return HEAD.pack(size >> 8, size & 0xFF, kind, flags, stream_id)


def frame(kind: int, flags: int, stream_id: int, payload: bytes = b"") -> bytes:
    """Build a frame of any type."""
    return head(kind, flags, stream_id, len(payload)) + payload


def settings(values: dict[int, int]) -> bytes:
    """Build a SETTINGS frame."""
    return frame(SETTINGS, 0, 0, b"".join(_SETTING.pack(key, value) for key, value in values.items()))


SETTINGS_ACK: Final = frame(SETTINGS, ACK, 0)


def parse_settings(payload: bytes) -> list[tuple[int, int]]:
    """Return the settings in a SETTINGS payload, whose length must be a multiple of six."""
    return list(_SETTING.iter_unpack(payload))


def ping(payload: bytes, *, ack: bool = False) -> bytes:
    """Build a PING frame with a payload of eight bytes."""
    return frame(PING, ACK if ack else 0, 0, payload)


def goaway(last_stream_id: int, code: int, debug: str = "") -> bytes:
    """Build a GOAWAY frame. ``debug`` is a human-readable reason."""
    tail = debug.encode("utf-8", "replace")[:_DEBUG_MAX]
    return frame(GOAWAY, 0, 0, struct.pack(">II", last_stream_id, code) + tail)


def parse_goaway(payload: bytes) -> tuple[int, int, str]:
    """Return the last stream ID, error code and debug text of a GOAWAY payload of at least eight bytes."""
    last, code = struct.unpack_from(">II", payload)
    return last & MAX_STREAM_ID, code, payload[8 : 8 + _DEBUG_MAX].decode("utf-8", "replace")


def reset(stream_id: int, code: int) -> bytes:
    """Build an RST_STREAM frame."""
    return frame(RST_STREAM, 0, stream_id, code.to_bytes(4, "big"))


def window_update(stream_id: int, increment: int) -> bytes:
    """Build a WINDOW_UPDATE frame. Stream ID 0 refers to the whole connection."""
    return frame(WINDOW_UPDATE, 0, stream_id, increment.to_bytes(4, "big"))


def headers(stream_id: int, block: bytes, *, end_stream: bool) -> bytes:
    """Build a HEADERS frame with an encoded block, and as many CONTINUATION frames as it needs."""
    flags, max_frame = END_STREAM if end_stream else 0, DEFAULT_FRAME_SIZE
    if (size := len(block)) <= max_frame:
        return HEAD.pack(size >> 8, size & 0xFF, HEADERS, flags | END_HEADERS, stream_id) + block
    parts = [frame(HEADERS, flags, stream_id, block[:max_frame])]
    for start in range(max_frame, len(block), max_frame):
        last = END_HEADERS if start + max_frame >= len(block) else 0
        parts.append(frame(CONTINUATION, last, stream_id, block[start : start + max_frame]))
    return b"".join(parts)


class FrameTemplate:
    """A pre-encoded HTTP/2 message, complete except for the stream ID and the body.

    The message consists of HEADERS, one DATA frame and optional trailers. Rendering needs two `struct` calls
    and does not copy the body, which is faster than building each frame.

    Invariant: the headers fit into one frame of the default size, and so do the trailers. Neither the headers
    nor the trailers change an HPACK dynamic table.
    """

    __slots__ = ("_data_flags", "_first", "_head", "_last", "_tail", "block", "overhead", "trailers")

    def __init__(self, block: bytes, trailers: bytes | None = None) -> None:
        self.block = block
        self.trailers = trailers
        self._head = struct.Struct(f">5sI{len(block)}sHBBBI").pack
        self._first = frame(HEADERS, END_HEADERS, 0, block)[:5]
        self._data_flags = END_STREAM if trailers is None else 0
        self._tail = struct.Struct(f">5sI{len(trailers or b'')}s").pack
        self._last = frame(HEADERS, END_HEADERS | END_STREAM, 0, trailers or b"")[:5]
        self.overhead = 3 * HEAD_SIZE + len(block) + len(trailers or b"")

    def render(self, parts: list[bytes | memoryview], stream_id: int, lead: bytes, body: bytes) -> None:
        """Append the frames of one message to ``parts``. The payload is ``lead`` followed by ``body``.

        The caller has checked that the payload fits into one DATA frame and the stream and connection
        windows.
        """
        size = len(lead) + len(body)
        head = self._head(
            self._first, stream_id, self.block, size >> 8, size & 0xFF, DATA, self._data_flags, stream_id
        )
        if self.trailers is None:
            parts += (head, lead, body)
        else:
            parts += (head, lead, body, self._tail(self._last, stream_id, self.trailers))
