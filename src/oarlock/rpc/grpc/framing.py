"""Splits a byte stream into gRPC messages: one byte of flags, four bytes of length, then the message.

The gRPC specification calls this format a "Length-Prefixed-Message". DATA frames and messages are independent
of each other: a message may span several frames, and a frame may hold several messages. `MessageReader`
handles all cases. A typical unary request has one message in one frame, and is parsed directly, without
buffering."""

import struct
import zlib
from typing import Final

from oarlock.rpc.grpc.status import RpcError, StatusCode

PREFIX_SIZE: Final = 5
PREFIX: Final = struct.Struct(">BI")

DEFAULT_MAX_MESSAGE: Final = 2 * 1024 * 1024
"""Maximum message size: etcd's default of 1.5 MiB for a request, plus 512 KiB of overhead."""


def frame_message(message: bytes) -> bytes:
    """Return ``message`` preceded by gRPC's five-byte prefix of flags and length."""
    return PREFIX.pack(0, len(message)) + message


ACCEPTED_ENCODINGS: Final = b"identity,gzip"
"""Request encodings advertised in ``grpc-accept-encoding``. Responses are never compressed."""
_GZIP: Final = 31
"""zlib's ``wbits`` for the largest window with a gzip header and checksum."""


def check_prefix(flags: int, size: int, max_message: int, encoding: bytes = b"") -> None:
    """Reject a message with an unsupported encoding or size.

    Raises:
        RpcError: UNIMPLEMENTED for a compression other than gzip, RESOURCE_EXHAUSTED for a message that is
            too large, INTERNAL for a compressed message without an encoding.
    """
    if flags and encoding in (b"", b"identity"):
        text = "grpc: compressed flag set with identity or empty encoding"
        raise RpcError(StatusCode.INTERNAL, text)
    if flags and encoding != b"gzip":
        name = encoding[:40].decode("latin-1")
        text = f'grpc: Decompressor is not installed for grpc-encoding "{name}"'
        raise RpcError(StatusCode.UNIMPLEMENTED, text)
    if size > max_message:
        raise RpcError(
            StatusCode.RESOURCE_EXHAUSTED,
            f"grpc: received message larger than max ({size} vs. {max_message})",
        )


def inflate(data: bytes, max_message: int) -> bytes:
    """Decompress a message with gzip, without ever producing more than ``max_message`` + 1 bytes.

    Raises:
        RpcError: INTERNAL for invalid data, RESOURCE_EXHAUSTED for a message that is too large.
    """
    decompressor = zlib.decompressobj(_GZIP)
    try:
        message = decompressor.decompress(data, max_message + 1)
    except zlib.error as error:
        raise RpcError(
            StatusCode.INTERNAL, f"grpc: failed to decompress the received message: {error}"
        ) from None
    if len(message) > max_message:
        text = f"grpc: received message after decompression larger than max {max_message}"
        raise RpcError(StatusCode.RESOURCE_EXHAUSTED, text)
    if not decompressor.eof or decompressor.unused_data:
        text = "grpc: failed to decompress the received message: not a single complete gzip stream"
        raise RpcError(StatusCode.INTERNAL, text)
    return message


class MessageReader:
    """Splits the data of one HTTP/2 stream into gRPC messages.

    Invariant: the reader holds at most one unfinished message of at most ``max_message`` bytes, plus the last
    chunk of data.

    Args:
        encoding: the ``grpc-encoding`` of the stream.

    Attributes:
        held: bytes buffered for the partial message.
        inflated: total size of the messages decompressed since the caller last set this to 0.
    """

    __slots__ = ("_buffer", "_encoding", "_max_message", "held", "inflated")

    def __init__(self, max_message: int, encoding: bytes = b"") -> None:
        self._buffer = bytearray()
        self._max_message = max_message
        self._encoding = encoding
        self.held = self.inflated = 0

    def feed(self, data: bytes) -> list[bytes]:
        """Buffer ``data``, and return all gRPC messages that are now complete.

        Raises:
            RpcError: a message is too large or has an unsupported compression.
        """
        buffer = self._buffer
        if not buffer and len(data) >= PREFIX_SIZE:
            flags, size = PREFIX.unpack_from(data)
            if not flags and size == len(data) - PREFIX_SIZE and size <= self._max_message:
                return [data[PREFIX_SIZE:]]  # common case: exactly one message
        buffer += data
        messages = []
        pos = 0
        while len(buffer) - pos >= PREFIX_SIZE:
            flags, size = PREFIX.unpack_from(buffer, pos)
            check_prefix(flags, size, self._max_message, self._encoding)
            end = pos + PREFIX_SIZE + size
            if end > len(buffer):
                break
            message = bytes(memoryview(buffer)[pos + PREFIX_SIZE : end])  # one copy: it may be large
            if flags:
                message = inflate(message, self._max_message)
                self.inflated += len(message)
            messages.append(message)
            pos = end
        if pos:
            del buffer[:pos]
        self.held = len(buffer)
        return messages

    @property
    def expected(self) -> int:
        """Total size of the partial message including its prefix, or 0 if no prefix is buffered."""
        return PREFIX_SIZE + PREFIX.unpack_from(self._buffer)[1] if len(self._buffer) >= PREFIX_SIZE else 0
