"""CRC-32C, the checksum of all our files and frames."""

from fastcrc import crc32

_PIECE_BYTES = 15 * 1024
"""From 16 KiB on, `fastcrc` releases the GIL. Beside a busy thread, getting it back takes milliseconds."""


def value(data: bytes | bytearray | memoryview) -> int:
    """Return the checksum of some data."""
    return crc32.iscsi(data) if len(data) <= _PIECE_BYTES else extend(0, data)


def extend(checksum: int, data: bytes | bytearray | memoryview) -> int:
    """Given the checksum of earlier data, return that of the earlier and the new data together."""
    if len(data) <= _PIECE_BYTES:
        return crc32.iscsi(data, checksum)
    with memoryview(data) as view:
        for start in range(0, len(view), _PIECE_BYTES):
            checksum = crc32.iscsi(view[start : start + _PIECE_BYTES], checksum)
    return checksum
