"""Encodes and recognizes the simplest parts of protobuf messages.

The protobuf library takes longer to create a message and to read its fields than the store takes for a put.
So records and frequent answers are put together from bytes, and the usual requests are recognized by theirs.
Everything else goes through the library.
"""

from __future__ import annotations

_BITS = 14
_LIMIT = 1 << _BITS
_LAST = [b"%c" % n for n in range(0x80)] + [b"%c%c" % (n & 0x7F | 0x80, n >> 7) for n in range(0x80, _LIMIT)]
"""The varints of one or two bytes. Each byte has seven bits of the number, and one that says "more"."""
_MORE = [b"%c%c" % (n & 0x7F | 0x80, n >> 7 | 0x80) for n in range(_LIMIT)]
"""The first two bytes of longer ones."""
UINT64 = (1 << 64) - 1
"""A mask that turns an int64 into the number that its varint holds."""


def varint(value: int) -> bytes:
    """Protobuf's variable-length encoding of a number ≥ 0."""
    if value < _LIMIT:
        return _LAST[value]
    rest = value >> _BITS
    return _MORE[value % _LIMIT] + (_LAST[rest] if rest < _LIMIT else varint(rest))


def field(tag: bytes, data: bytes) -> bytes:
    """A length-delimited field."""
    size = len(data)
    return tag + (_LAST[size] if size < _LIMIT else varint(size)) + data


def last_field(message: bytes, start: int, tag: int) -> int:
    """Return where the content of the field at `start` begins, if it has this tag and ends the message.

    The result is 0 for anything else, and for fields of 16 KiB or more.
    """
    size = len(message) - start - 2
    if size < 0 or message[start] != tag:
        return 0
    if size < 0x80:
        return start + 2 if message[start + 1] == size else 0
    return start + 3 if 0x80 < size <= _LIMIT and message[start + 1 : start + 3] == _LAST[size - 1] else 0
