"""The checksums are those of CRC-32C, whatever the size of the data."""

import random

import pytest
from fastcrc import crc32

from oarlock import crc32c

SIZES = (0, 1, 9, crc32c._PIECE_BYTES, crc32c._PIECE_BYTES + 1, 2 * crc32c._PIECE_BYTES, 40_000)


def table_entry(byte):
    for _ in range(8):
        byte = byte >> 1 ^ (0x82F63B78 if byte & 1 else 0)
    return byte


TABLE = [table_entry(byte) for byte in range(256)]


def by_definition(data):
    checksum = 0xFFFFFFFF
    for byte in data:
        checksum = TABLE[(checksum ^ byte) & 0xFF] ^ checksum >> 8
    return checksum ^ 0xFFFFFFFF


@pytest.mark.parametrize("size", SIZES)
def test_checksums_match_the_definition(size):
    assert crc32c.value(b"123456789") == 0xE3069283
    data = random.Random(size).randbytes(size)
    assert crc32c.value(data) == by_definition(data)
    assert crc32c.extend(crc32c.value(b"before"), data) == by_definition(b"before" + data)


def test_fastcrc_gets_no_piece_for_which_it_would_release_the_gil(monkeypatch):
    sizes, iscsi = [], crc32.iscsi
    monkeypatch.setattr(crc32, "iscsi", lambda data, initial: sizes.append(len(data)) or iscsi(data, initial))
    crc32c.value(bytes(100_000))
    assert sum(sizes) == 100_000
    assert max(sizes) < 16 * 1024
