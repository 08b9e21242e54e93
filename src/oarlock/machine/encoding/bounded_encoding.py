"""Encodes a value unless it exceeds a limit, with time and memory in proportion to the smaller of the two.

msgspec has no limit on its output. But it can write into a `bytearray`, and Python refuses to resize a
`bytearray` while a `memoryview` of it exists. So the encoder fails as soon as such a buffer is full. The
next attempt gets one of twice the size, so all attempts together write less than three times the encoding.
"""

from collections.abc import Callable
from typing import Any

from msgspec.msgpack import Encoder

from oarlock.machine.encoding.encoders import guarded, take_bytes
from oarlock.machine.encoding.pydantic_models import encode_value, fields_of

_FIRST_MAX = 1 << 15
"""The largest size of the first buffer. Every call fills it with zeros, also for a small value."""
_SMALL_BUFFERS = bytearray(448), bytearray(1 << 13)
"""`bounded` tries a copy of each. Python's own allocator has room for the first, and is much faster."""
_END = object()
"""Follows the value, to release the buffer before the encoder truncates it."""
_FRAME_BYTES = 2
"""The header of the pair of a value and `_END`, and the encoding of `_END`."""


class _Attempts:
    """The attempts to encode one value."""

    def __init__(self, value: Any, read_fields: Callable[[Any], Any] = fields_of) -> None:
        self._value, self._read_fields = value, read_fields
        self._view = memoryview(b"")
        self._model: tuple[Any, Any] = (_END, None)
        """The Pydantic model that was read last, with its fields."""
        self._unfinished = self._model
        """The same for the previous attempt. That model may be far larger than the buffer was."""

    def encode(self, size: int) -> bytes | None:
        """Encode the value into a buffer of a fixed size, or return None if it does not fit."""
        self._unfinished = self._model
        buffer = bytearray(size)  # A failure leaves a buffer in an unspecified state, so none is used again.
        with memoryview(buffer) as self._view:
            try:
                Encoder(enc_hook=self._convert).encode_into((self._value, _END), buffer)
            except BufferError:
                return None
        del buffer[-1], buffer[0]
        return take_bytes(buffer)  # The new pages of a large copy would cost more than the encoding.

    def _convert(self, unknown: Any) -> Any:
        if unknown is _END:
            self._view.release()
            return None
        is_known = unknown is self._unfinished[0]
        self._model = self._unfinished if is_known else (unknown, self._read_fields(unknown))
        return self._model[1]


_CAN_BOUND = _Attempts("text").encode(64) == encode_value("text")
"""Whether the encoder leaves the size of a buffer alone while it has room. If not, nothing is bounded."""


def encode_within(value: Any, limit: int, read_fields: Callable[[Any], Any] = fields_of) -> bytes | None:
    """Encode a value like `encode_value`, or return None if that would take more than `limit` bytes.

    Args:
        read_fields: Returns what to write for a Pydantic model.
    """
    if _CAN_BOUND:
        encoded = _encode_in_steps(value, limit + _FRAME_BYTES, read_fields)
    else:
        encoded = guarded(Encoder(enc_hook=read_fields))(value)
    return encoded if encoded is not None and len(encoded) <= limit else None


def bounded(read_fields: Callable[[Any], Any]) -> Callable[[Any, int], bytes | None]:
    """Return a function like `encode_within`, which takes a fifth of the time for a small value."""
    encode_into = Encoder(enc_hook=read_fields).encode_into

    def encode(value: Any, limit: int) -> bytes | None:
        for empty in _SMALL_BUFFERS:
            view = memoryview(buffer := empty.copy())
            try:
                encode_into(value, buffer)
            except BufferError:
                continue
            view.release()
            return take_bytes(buffer) if len(buffer) <= limit else None
        return encode_within(value, limit, read_fields)

    return encode


def _encode_in_steps(value: Any, size_max: int, read_fields: Callable[[Any], Any]) -> bytes | None:
    # The first size is chosen so that doubling it ends just above the maximum, and not at twice that.
    doublings = (size_max // _FIRST_MAX).bit_length()
    attempts, first = _Attempts(value, read_fields), (size_max >> doublings) + 1
    least = len(value) if type(value) in (str, bytes) else 0
    for step in range(doublings + 1):
        size = first << step
        if size > least and (encoded := attempts.encode(size)) is not None:
            return encoded
    return None
