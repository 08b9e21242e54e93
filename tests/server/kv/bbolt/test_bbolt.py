"""Files of bbolt: written, read and damaged. `tests/integration/test_exchange.py` has those of etcd."""

import io

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oarlock.server.kv.bbolt import Database, write_database
from oarlock.server.kv.bbolt.layout import (
    BRANCH,
    PAGE_BYTES,
    InvalidFile,
    branch_element,
    leaf_element,
    page_header,
)

KEYS = st.binary(min_size=1, max_size=40)
VALUES = st.one_of(st.binary(max_size=60), st.integers(0, 12_000).map(bytes))


def written(buckets: dict[bytes, dict[bytes, bytes]]) -> bytes:
    file = io.BytesIO()
    write_database(file, ((name, sorted(items.items())) for name, items in sorted(buckets.items())))
    return file.getvalue()


@pytest.mark.slow
@given(st.dictionaries(KEYS, st.dictionaries(KEYS, VALUES, max_size=60), max_size=4))
def test_a_written_file_is_read_unchanged(buckets: dict[bytes, dict[bytes, bytes]]) -> None:
    database = Database(written(buckets))
    assert database.buckets() == sorted(buckets)
    for name, items in buckets.items():
        assert list(database.items(name)) == sorted(items.items())


def test_a_tree_has_as_many_levels_as_it_needs() -> None:
    items = {b"%05d" % number + bytes(300): bytes(number % 50) for number in range(3000)}
    assert list(Database(written({b"large": items})).items(b"large")) == sorted(items.items())


def test_a_missing_bucket_is_empty() -> None:
    assert list(Database(written({b"a": {b"k": b"v"}})).items(b"b")) == []


@pytest.mark.parametrize("data", [b"", b"text", bytes(20_000), written({})[:5000]])
def test_other_files_are_refused(data: bytes) -> None:
    with pytest.raises(InvalidFile):
        Database(data).buckets()


@pytest.mark.slow
@given(st.data())
def test_damage_is_reported_or_harmless(data: st.DataObject) -> None:
    """Only the first pages have a checksum, but no damage may lead to an endless loop or another error."""
    content = bytearray(written({b"a": {b"%03d" % number: bytes(100) for number in range(200)}}))
    for _ in range(data.draw(st.integers(1, 5))):
        content[data.draw(st.integers(0, len(content) - 1))] ^= data.draw(st.integers(1, 255))
    try:
        database = Database(bytes(content))
        for name in database.buckets():
            for _ in database.items(name):
                pass
    except InvalidFile:
        pass


def test_a_page_that_the_tree_has_twice_is_reported() -> None:
    """Otherwise, reading a few pages could take forever, or skip keys."""
    content = bytearray(written({b"a": {b"%04d" % number: bytes(100) for number in range(2000)}}))
    pages = range(3 * PAGE_BYTES, len(content), PAGE_BYTES)
    branches = [at for at in pages if page_header.unpack_from(content, at)[1] == BRANCH]
    at = branches[0] + page_header.size
    position, key_bytes, _ = branch_element.unpack_from(content, at + branch_element.size)
    first_child = branch_element.unpack_from(content, at)[2]
    branch_element.pack_into(content, at + branch_element.size, position, key_bytes, first_child)
    with pytest.raises(InvalidFile, match="not in order"):
        list(Database(bytes(content)).items(b"a"))


def test_a_tree_that_refers_to_itself_is_reported() -> None:
    content = bytearray(written({b"a": {b"%04d" % number: bytes(100) for number in range(2000)}}))
    for at in range(3 * PAGE_BYTES, len(content), PAGE_BYTES):
        number, kind, count, _ = page_header.unpack_from(content, at)
        if kind == BRANCH:
            for element in range(at + page_header.size, at + page_header.size + count * 16, 16):
                branch_element.pack_into(content, element, 0, 0, number)
    with pytest.raises(InvalidFile, match="is damaged"):
        list(Database(bytes(content)).items(b"a"))


def test_values_that_share_their_bytes_are_reported() -> None:
    """Otherwise, a small file could have any amount of data."""
    content = bytearray(written({b"a": {b"1": bytes(1000), b"2": bytes(1000)}}))
    second = 3 * PAGE_BYTES + page_header.size + leaf_element.size
    flags, offset, key_bytes, value_bytes = leaf_element.unpack_from(content, second)
    leaf_element.pack_into(content, second, flags, offset - 500, key_bytes, value_bytes)
    with pytest.raises(InvalidFile, match="overlaps"):
        list(Database(bytes(content)).items(b"a"))
