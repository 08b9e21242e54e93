"""Encodes a value unless it exceeds a limit, at the encoder's own speed.

msgspec has no limit on its output. But it can write into a `bytearray`, and Python refuses to resize a
`bytearray` while a `memoryview` of it exists. So the encoder fails as soon as such a buffer is full, and the
time and memory that it takes depend on the limit and not on the value.
"""

from __future__ import annotations

from typing import Any

from msgspec.msgpack import Encoder

from oarlock.machine.values.pydantic_models import fields_of

_SMALL = 1 << 14
"""The size of the buffer that is tried first, because a large one takes a system call to allocate."""
_END = object()
"""Follows the value, to release the buffer before the encoder truncates it."""
_encode_into = Encoder().encode_into


def _extended(size: int) -> bytearray:
    """Return a buffer that is not filled with zeros, so that only the part that is written takes memory."""
    buffer = bytearray()
    _encode_into(None, buffer, size - 1)  # The encoder extends a buffer up to the offset.
    return buffer


_CAN_EXTEND = len(_extended(2)) == 2
"""False before msgspec 0.19. Filling a buffer with zeros takes time, so its size then grows in steps."""


def encode_within(value: Any, limit: int) -> bytes | None:
    """Return the same bytes as `encode_value`, or None if they would be more than `limit`."""
    models: list[tuple[Any, Any]] = []
    size = min(_SMALL, limit)
    while (encoded := _encode(value, size, models)) is None and size < limit:
        size = limit if _CAN_EXTEND else min(4 * size, limit)
    return encoded


def _encode(value: Any, size: int, models: list[tuple[Any, Any]]) -> bytes | None:
    """Encode a value into a buffer of a fixed size, or return None if it does not fit.

    Args:
        models: The Pydantic models that the first attempt has read, with their fields. The last one may be
            large, and reading it takes longer than encoding it, so it is not read again.
    """
    allocate = _extended if _CAN_EXTEND and size > _SMALL else bytearray
    buffer = allocate(1 + size)  # The header of the pair takes one byte.
    view = memoryview(buffer)

    def convert(unknown: Any) -> Any:
        if unknown is _END:
            view.release()
            return None
        if models and unknown is models[-1][0]:
            return models[-1][1]
        fields = fields_of(unknown)
        if size <= _SMALL:
            models.append((unknown, fields))
        return fields

    try:
        Encoder(enc_hook=convert).encode_into((value, _END), buffer)
    except BufferError:
        return None
    return memoryview(buffer)[1:-1].tobytes()
