"""Server-side WebSocket framing, without I/O (RFC 6455).

Extensions are not supported. Fragmented messages are reassembled. ``docs/internals/http2.md`` explains why
this module does not use wsproto.
"""

from base64 import b64encode
from collections.abc import Iterator
from hashlib import sha1
from typing import Final

TEXT: Final = 0x1
BINARY: Final = 0x2
CLOSE: Final = 0x8
PING: Final = 0x9
PONG: Final = 0xA
_CONTINUATION: Final = 0x0

NORMAL: Final = 1000
PROTOCOL_ERROR: Final = 1002
NO_CODE: Final = 1005
NOT_TEXT: Final = 1007
TOO_OFTEN: Final = 1008
TOO_LARGE: Final = 1009
"""Close codes."""
_SENDABLE: Final = (range(1000, 1004), range(1007, 1015), range(3000, 5000))
"""Codes allowed in a close frame (section 7.4 and the IANA registry)."""

_CONTROL_MAX: Final = 125
_FRAME_COST: Final = 64
"""Each fragment counts as at least this many bytes, because tiny fragments are disproportionately costly."""
_FRAMES_MAX: Final = 10_000
"""Maximum number of frames per read from the transport. Parsing 10,000 frames takes 20 to 30 ms."""
_KEY_SUFFIX: Final = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"


class WebSocketError(Exception):
    """The client violated the protocol or a limit. The connection is closed with `code`."""

    def __init__(self, code: int, reason: str) -> None:
        self.code = code
        self.reason = reason
        super().__init__(reason)


def accept_key(key: str) -> str:
    """Return the ``Sec-WebSocket-Accept`` value for a ``Sec-WebSocket-Key``."""
    return b64encode(sha1(key.encode("latin-1") + _KEY_SUFFIX, usedforsecurity=False).digest()).decode()


def frame_head(kind: int, length: int) -> bytes:
    """Return the header of an unfragmented, unmasked frame."""
    first = 0x80 | kind
    if length <= _CONTROL_MAX:
        return bytes((first, length))
    if length < 1 << 16:
        return bytes((first, 126)) + length.to_bytes(2)
    return bytes((first, 127)) + length.to_bytes(8)


def close_frame(code: int, reason: str = "") -> bytes:
    """Return a close frame. The payload is empty for `NO_CODE`."""
    payload = b"" if code == NO_CODE else code.to_bytes(2) + reason.encode()[: _CONTROL_MAX - 2]
    return frame_head(CLOSE, len(payload)) + payload


def close_code(payload: bytes) -> int:
    """Return the code in a client's close frame. Raises `WebSocketError` if the frame is invalid."""
    if not payload:
        return NO_CODE
    code = int.from_bytes(payload[:2])
    if len(payload) < 2 or not any(code in codes for codes in _SENDABLE):
        raise WebSocketError(PROTOCOL_ERROR, "a close frame has an invalid code")
    _checked(TEXT, payload[2:])
    return code


class FrameReader:
    """Parses a client's frames and reassembles its messages.

    Attributes:
        max_message: size of the largest message accepted, in bytes.
    """

    def __init__(self, max_message: int) -> None:
        self.max_message = max_message
        self._buffer = bytearray()
        self._message = bytearray()
        self._kind = 0
        """Opcode of the partially received message, or 0."""
        self._cost = 0

    @property
    def held(self) -> int:
        """Memory held for an incomplete message, in bytes."""
        return len(self._buffer) + len(self._message)

    def read(self, data: bytes) -> Iterator[tuple[int, bytes]]:
        """Buffer `data`, and yield the opcode and payload of each message that is now complete.

        Raises:
            WebSocketError: the connection must be closed.
        """
        self._buffer += data
        frames = 0
        while (found := self._frame()) is not None:
            final, kind, payload = found
            frames += 1
            if frames > _FRAMES_MAX:
                raise WebSocketError(TOO_OFTEN, "too many frames at once")
            if kind >= CLOSE:
                yield kind, payload
                continue
            if (kind == _CONTINUATION) != bool(self._kind):
                raise WebSocketError(PROTOCOL_ERROR, "invalid sequence of message fragments")
            self._kind = self._kind or kind
            self._message += payload
            self._cost += max(len(payload), _FRAME_COST)
            if final:
                kind, message = self._kind, bytes(self._message)
                self._message.clear()
                self._kind = self._cost = 0
                yield kind, _checked(kind, message)

    def _frame(self) -> tuple[bool, int, bytes] | None:
        """Consume the next frame, if it is complete, and return its FIN bit, opcode and payload."""
        buffer = self._buffer
        if len(buffer) < 2:
            return None
        final, kind, length = bool(buffer[0] & 0x80), buffer[0] & 0x0F, buffer[1] & 0x7F
        if buffer[0] & 0x70 or kind not in (_CONTINUATION, TEXT, BINARY, CLOSE, PING, PONG):
            raise WebSocketError(PROTOCOL_ERROR, "unknown opcode or reserved bit")
        if not buffer[1] & 0x80:
            raise WebSocketError(PROTOCOL_ERROR, "client frames must be masked")
        if kind >= CLOSE and (length > _CONTROL_MAX or not final):
            raise WebSocketError(PROTOCOL_ERROR, "a control frame is too long or fragmented")
        start = {126: 4, 127: 10}.get(length, 2)
        if len(buffer) < start + 4:
            return None
        if start > 2:
            length = int.from_bytes(buffer[2:start])
        if kind < CLOSE and self._cost + length > self.max_message:
            raise WebSocketError(TOO_LARGE, f"the message exceeds {self.max_message} bytes")
        end = start + 4 + length
        if len(buffer) < end:
            return None
        payload = _unmasked(buffer[start + 4 : end], buffer[start : start + 4])
        del buffer[:end]
        return final, kind, payload


def _unmasked(payload: bytearray, mask: bytearray) -> bytes:
    size = len(payload)
    key = (mask * (size // 4 + 1))[:size]
    return (int.from_bytes(payload) ^ int.from_bytes(key)).to_bytes(size)


def _checked(kind: int, message: bytes) -> bytes:
    if kind == TEXT:
        try:
            message.decode()
        except UnicodeDecodeError:
            raise WebSocketError(NOT_TEXT, "text is not valid UTF-8") from None
    return message
