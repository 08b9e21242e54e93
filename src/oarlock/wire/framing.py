"""Split a byte stream into frames, and detect corruption.

::

    offset  0        4        8     9     10        12           20
            | length | crc32c | ver | kind | (zero) |  group id  | payload ...
              u32      u32      u8    u8     u16       u64         `length` bytes, little-endian throughout

The checksum covers the rest of the header and the payload. TCP's own checksum has only 16 bits, and misses
some corruption. A corrupt Raft message could violate safety, so a checksum mismatch closes the connection.

The group ID is in every frame so that many groups can share one connection. The handshake uses group ID 0.
"""

import enum
import struct
from functools import lru_cache

import msgspec

from oarlock import crc32c
from oarlock.errors import WireError, invariant

PROTOCOL_VERSION = 1
PROTOCOL_VERSION_OLDEST = 1
"""The oldest protocol version that this release still supports."""

FRAME_BYTES_MAX = 64 << 20
"""Largest payload that is sent or accepted, in bytes.

The limit is generous: etcd's default request limit is 1.5 MiB, and a leader sends batches of a few MiB.
Snapshots are sent in smaller chunks.
"""

_HEADER = struct.Struct("<IIBBHQ")
_CHECKED = struct.Struct("<BBHQ")
FRAME_HEADER_BYTES = _HEADER.size

_extend = crc32c.extend


class FrameKind(enum.IntEnum):
    """The kind of payload in a frame. The values are part of the protocol, so they never change."""

    HANDSHAKE = 1
    MESSAGES = 2
    SNAPSHOT_CHUNK = 3
    """A chunk of snapshot data, on a connection that was opened to download a snapshot."""
    SNAPSHOT_END = 4
    """The end of a snapshot. The payload is the snapshot's size, so that a missing chunk is detected."""
    ECHO = 5
    """An empty frame that the receiver echoes immediately: see `oarlock.transport.rtt_probe`."""


class Frame(msgspec.Struct, frozen=True, gc=False):
    """A frame that another member sent, and whose checksum was correct."""

    version: int
    kind: int
    """A `FrameKind`, or a value from a later version: the receiver decides whether to skip the frame."""
    group: int
    payload: bytes


def encode_frame(kind: FrameKind, group: int, payload: bytes, version: int = PROTOCOL_VERSION) -> bytes:
    """Encode one frame. The caller keeps payloads within `FRAME_BYTES_MAX`."""
    invariant(len(payload) <= FRAME_BYTES_MAX, "a frame's payload is above the limit")
    checksum = _extend(_header_checksum(version, kind, 0, group), payload)
    return _HEADER.pack(len(payload), checksum, version, kind, 0, group) + payload


@lru_cache(maxsize=32)
def _header_checksum(version: int, kind: int, reserved: int, group: int) -> int:
    """Return the checksum of a header's tail, which is the same for most frames of a connection."""
    return crc32c.value(_CHECKED.pack(version, kind, reserved, group))


class FrameReader:
    """Turns a stream that arrives in arbitrary pieces into frames.

    The reader keeps at most one unfinished frame. After a `WireError`, the caller must close the connection,
    because the start of the next frame is unknown.
    """

    __slots__ = ("_buffer", "_needed", "payload_bytes_max")

    def __init__(self, payload_bytes_max: int = FRAME_BYTES_MAX) -> None:
        self.payload_bytes_max = payload_bytes_max
        """The payload size limit, which the caller may raise once the handshake is complete."""
        self._buffer = bytearray()
        self._needed = FRAME_HEADER_BYTES
        """Size of the next frame. The buffer is not scanned until it has this many bytes."""

    @property
    def buffered_bytes(self) -> int:
        return len(self._buffer)

    def feed(self, data: bytes) -> list[Frame]:
        """Parse ``data``, and return the frames that are now complete, in order.

        Raises:
            WireError: a length above the limit, a bad checksum, or a nonzero reserved field.
        """
        frames: list[Frame] = []
        if self._buffer:
            self._buffer += data
            if len(self._buffer) < self._needed:
                return frames
            with memoryview(self._buffer) as view:
                position = self._split(view, frames)
            del self._buffer[:position]
        elif (position := self._split(data, frames)) < len(data):
            self._buffer += data[position:]
        return frames

    def _split(self, data: bytes | memoryview, frames: list[Frame]) -> int:
        """Append all complete frames of ``data`` to ``frames``. Return the offset of the remainder."""
        position, end = 0, len(data)
        self._needed = FRAME_HEADER_BYTES
        while end - position >= FRAME_HEADER_BYTES:
            length, checksum, version, kind, reserved, group = _HEADER.unpack_from(data, position)
            if length > self.payload_bytes_max:
                raise WireError(f"a frame of {length} bytes is above the limit of {self.payload_bytes_max}")
            start = position + FRAME_HEADER_BYTES
            if start + length > end:
                self._needed = start + length - position
                break
            payload = bytes(data[start : start + length])  # the only copy, because frames may be large
            if _extend(_header_checksum(version, kind, reserved, group), payload) != checksum:
                raise WireError("a frame's checksum does not match: damaged in transit, or another protocol")
            if reserved:
                raise WireError("a frame's reserved field is not zero")
            frames.append(Frame(version, kind, group, payload))
            position = start + length
        return position
