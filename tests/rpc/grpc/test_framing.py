"""gRPC messages in a byte stream."""

import gzip
import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oarlock.rpc.grpc.framing import MessageReader, frame_message
from oarlock.rpc.grpc.status import RpcError, StatusCode


@given(st.lists(st.binary(max_size=300), max_size=10), st.integers(1, 50))
def test_messages_survive_any_segmentation(messages: list[bytes], cut: int) -> None:
    reader = MessageReader(1000)
    data = b"".join(frame_message(message) for message in messages)
    out = []
    for start in range(0, len(data), cut):
        out += reader.feed(data[start : start + cut])
        assert reader.held <= 305
    assert out == messages
    assert reader.held == 0


def test_too_large_message_is_refused_by_its_prefix_alone() -> None:
    with pytest.raises(RpcError, match=r"larger than max \(1001 vs\. 1000\)") as caught:
        MessageReader(1000).feed(b"\0" + (1001).to_bytes(4, "big"))
    assert caught.value.code is StatusCode.RESOURCE_EXHAUSTED


def compressed(data: bytes) -> bytes:
    return b"\x01" + len(data).to_bytes(4, "big") + data


def test_each_message_may_be_compressed_with_gzip() -> None:
    reader = MessageReader(1000, b"gzip")
    sent = (
        compressed(gzip.compress(b"a" * 1000))
        + frame_message(b"plain")
        + compressed(gzip.compress(b"", mtime=0))
    )
    assert reader.feed(sent) == [b"a" * 1000, b"plain", b""]
    assert reader.inflated == 1000


@pytest.mark.parametrize(
    ("encoding", "data", "code"),
    [
        (b"gzip", gzip.compress(bytes(1001), mtime=0), StatusCode.RESOURCE_EXHAUSTED),
        (b"gzip", b"no gzip", StatusCode.INTERNAL),
        (b"gzip", gzip.compress(b"cut short", mtime=0)[:-3], StatusCode.INTERNAL),
        (b"gzip", gzip.compress(b"", mtime=0) * 30, StatusCode.INTERNAL),
        (b"snappy", b"", StatusCode.UNIMPLEMENTED),
        (b"identity", b"", StatusCode.INTERNAL),
        (b"", b"", StatusCode.INTERNAL),
    ],
)
def test_data_that_cannot_be_decompressed_is_refused(encoding: bytes, data: bytes, code: StatusCode) -> None:
    with pytest.raises(RpcError) as caught:
        MessageReader(1000, encoding).feed(compressed(data))
    assert caught.value.code is code


@pytest.mark.slow
def test_a_small_message_cannot_decompress_to_a_huge_one() -> None:
    bomb = gzip.compress(bytes(100_000_000), 9)
    tracemalloc.start()
    with pytest.raises(RpcError, match="after decompression larger than max"):
        MessageReader(200_000, b"gzip").feed(compressed(bomb))
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < 2_000_000
