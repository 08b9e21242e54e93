"""Header compression: the same results as the library, with a cache that is always correct."""

import pytest
from hpack import Decoder as LibraryDecoder
from hpack import Encoder as LibraryEncoder
from hypothesis import given
from hypothesis import strategies as st

from oarlock.rpc.http2.errors import ErrorCode, Http2ConnectionError
from oarlock.rpc.http2.hpack import TABLE_SIZE_ZERO, Decoder, Encoder, encode_stateless
from oarlock.rpc.http2.limits import Limits

NAMES = st.sampled_from([b":path", b":method", b"content-type", b"grpc-timeout", b"x-trace", b"cookie"])
VALUES = st.one_of(
    st.sampled_from([b"POST", b"GET", b"/", b"application/grpc", b""]), st.binary(max_size=200)
)
LISTS = st.lists(st.tuples(NAMES, VALUES), max_size=12)


@pytest.mark.slow
@given(st.lists(st.tuples(LISTS, st.booleans(), st.sampled_from([None, 0, 100, 4096])), max_size=8))
def test_decoder_agrees_with_the_library_over_a_whole_connection(
    blocks: list[tuple[list[tuple[bytes, bytes]], bool, int | None]],
) -> None:
    encoder = LibraryEncoder()
    ours, theirs = Decoder(Limits()), LibraryDecoder()
    for fields, huffman, resize in blocks:
        if resize is not None:
            encoder.header_table_size = resize
        data = encoder.encode(fields, huffman=huffman)
        block = ours.cache.get(data) or ours.decode(data)
        assert block.fields == [tuple(field) for field in theirs.decode(data, raw=True)] == fields


@pytest.mark.slow
@given(st.lists(LISTS, max_size=8))
def test_cached_block_always_equals_a_fresh_decoding(
    lists: list[list[tuple[bytes, bytes]]],
) -> None:
    encoder, ours = LibraryEncoder(), Decoder(Limits())
    for fields in [*lists, *lists, *lists]:
        data = encoder.encode(fields)
        block = ours.cache.get(data) or ours.decode(data)
        assert block.fields == fields


@given(st.binary(max_size=300))
def test_random_bytes_raise_only_compression_errors(data: bytes) -> None:
    code = ErrorCode.COMPRESSION_ERROR
    try:
        Decoder(Limits()).decode(data)
    except Http2ConnectionError as fault:
        code = fault.code
    assert code is ErrorCode.COMPRESSION_ERROR


def test_block_is_cached_once_the_table_is_stable() -> None:
    encoder, decoder = LibraryEncoder(), Decoder(Limits())
    fields = [(b":path", b"/a/B"), (b"x-trace", b"1")]
    decoder.decode(encoder.encode(fields))
    assert not decoder.cache  # the first block changed the table
    settled = encoder.encode(fields)
    decoder.decode(settled)
    assert list(decoder.cache) == [settled]


def test_change_of_the_table_clears_the_cache() -> None:
    encoder, decoder = LibraryEncoder(), Decoder(Limits())
    fields = [(b"x-trace", b"1")]
    for _ in range(2):
        decoder.decode(encoder.encode(fields))
    assert decoder.cache
    decoder.decode(encoder.encode([(b"x-trace", b"2")]))
    assert not decoder.cache


def test_cache_limits_the_number_and_size_of_its_blocks() -> None:
    limits = Limits(cached_blocks=10, cached_block_size=100)
    decoder = Decoder(limits)
    for number in range(1000):
        decoder.decode(encode_stateless([(b"x", b"%d" % number)]))
        assert len(decoder.cache) <= 10
    long = encode_stateless([(b"x", b"y" * 200)])
    decoder.decode(long)
    assert long not in decoder.cache


def test_integer_of_many_bytes_is_refused() -> None:
    with pytest.raises(Http2ConnectionError, match="35 bits"):
        Decoder(Limits()).decode(b"\xff" + b"\x80" * 10_000 + b"\x01")


def test_oversize_list_is_marked_and_still_updates_the_table() -> None:
    encoder, decoder = LibraryEncoder(), Decoder(Limits(max_header_list=1000))
    block = decoder.decode(encoder.encode([(b"a", b"x" * 600), (b"b", b"y" * 600), (b"c", b"z")]))
    assert block.oversize
    assert decoder.decode(encoder.encode([(b"c", b"z")])).fields == [(b"c", b"z")]


def test_header_bomb_stores_no_more_than_the_limit() -> None:
    decoder = Decoder(Limits(max_header_list=32 * 1024))
    decoder.decode(b"\x40\x01a" + b"\x7f\xa1\x1e" + b"v" * 4000)  # one entry of 4 KB in the dynamic table
    block = decoder.decode(b"\xbe" * 10_000)
    assert block.oversize
    assert len(block.fields) <= 8


def test_table_size_update_above_our_setting_is_refused() -> None:
    with pytest.raises(Http2ConnectionError, match="table size"):
        Decoder(Limits()).decode(b"\x3f\xe2\x1f")  # 4097
    with pytest.raises(Http2ConnectionError, match="after a field"):
        Decoder(Limits()).decode(b"\x82\x20")


@pytest.mark.slow
@given(LISTS)
def test_stateless_block_decodes_to_its_fields_on_any_connection(fields: list[tuple[bytes, bytes]]) -> None:
    data = encode_stateless(fields)
    theirs = LibraryDecoder()
    for _ in range(2):
        assert [tuple(field) for field in theirs.decode(data, raw=True)] == fields
    assert not theirs.header_table.dynamic_entries


def test_client_encoder_reports_whether_a_block_may_be_sent_again() -> None:
    encoder, theirs = Encoder(), LibraryDecoder()
    fields = [(b":path", b"/a/B"), (b"x-trace", b"1")]
    first, stable = encoder.encode(fields)
    assert not stable
    again, stable = encoder.encode(fields)
    assert stable
    assert len(again) < len(first)
    for data in (first, again, again):
        assert [tuple(field) for field in theirs.decode(data, raw=True)] == fields


def test_client_encoder_uses_a_smaller_table_on_request() -> None:
    encoder, theirs = Encoder(), LibraryDecoder()
    version = encoder.table.version
    encoder.resize(0)
    assert encoder.table.version != version
    theirs.max_allowed_table_size = 0
    data, stable = encoder.encode([(b"x-trace", b"1")])
    assert not stable  # it contains the size update
    assert data.startswith(TABLE_SIZE_ZERO)
    assert [tuple(field) for field in theirs.decode(data, raw=True)] == [(b"x-trace", b"1")]
