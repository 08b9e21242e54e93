"""Minimal protobuf encoding and matching for the hot paths.

Creating a message and reading its fields with the protobuf library costs more than a put in the store.
Records and common responses are therefore assembled from bytes, and common requests are matched as bytes.
Everything else goes through the library.
"""

_BITS = 14
_LIMIT = 1 << _BITS
_LAST = [b"%c" % n for n in range(0x80)] + [b"%c%c" % (n & 0x7F | 0x80, n >> 7) for n in range(0x80, _LIMIT)]
"""All one- and two-byte varints. Each byte has seven value bits and a continuation bit."""
_MORE = [b"%c%c" % (n & 0x7F | 0x80, n >> 7 | 0x80) for n in range(_LIMIT)]
"""The first two bytes of longer varints."""
UINT64 = (1 << 64) - 1
"""A mask that converts an int64 to the unsigned number that its varint encodes."""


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
    """Return the offset of the content of the protobuf field at `start`, if the field qualifies.

    The field qualifies if it has this tag, is the last in the message, and is smaller than 16 KiB. Otherwise
    the result is 0.
    """
    size = len(message) - start - 2
    if size < 0 or message[start] != tag:
        return 0
    if size < 0x80:
        return start + 2 if message[start + 1] == size else 0
    return start + 3 if 0x80 < size <= _LIMIT and message[start + 1 : start + 3] == _LAST[size - 1] else 0
