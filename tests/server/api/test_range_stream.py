"""`RangeStream` sends what `Range` returns, in parts that small clients accept."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel, RpcError, StatusCode
from tests.server.api.single import SingleMember

PAIRS = 30
VALUE = bytes(100_000)


@pytest.fixture
async def channel(tmp_path: Path) -> AsyncIterator[Channel]:
    async with SingleMember(tmp_path) as member:
        channel = Channel("127.0.0.1", member.port)
        await channel.connect()
        for number in range(PAIRS):
            put = rpc_pb2.PutRequest(key=b"k%02d" % number, value=VALUE)
            await channel.unary("/etcdserverpb.KV/Put", put.SerializeToString())
        yield channel
        await channel.close()


async def parts_of(channel: Channel, request: rpc_pb2.RangeRequest) -> list[rpc_pb2.RangeResponse]:
    stream = channel.stream("/etcdserverpb.KV/RangeStream")
    await stream.send(request.SerializeToString())
    await stream.end_sending()
    return [
        rpc_pb2.RangeStreamResponse.FromString(message).range_response async for message in stream.messages()
    ]


async def test_the_parts_together_are_the_response_to_a_range(channel: Channel) -> None:
    for options in ({}, {"limit": 20}, {"limit": 1}, {"revision": 5}, {"count_only": True}, {"key": b"none"}):
        request = rpc_pb2.RangeRequest(**{"key": b"k", "range_end": b"l", **options})  # type: ignore[arg-type]
        parts = await parts_of(channel, request)
        whole = rpc_pb2.RangeResponse()
        for part in parts:
            assert part.ByteSize() < 2 << 20
            assert part.HasField("header") == (part is parts[-1])
            whole.MergeFrom(part)
        answer = await channel.unary("/etcdserverpb.KV/Range", request.SerializeToString())
        assert whole == rpc_pb2.RangeResponse.FromString(answer)
        assert len(parts) == (len(whole.kvs) * len(VALUE) >> 20) + 1


async def test_a_refused_range_ends_the_stream_with_the_reason(channel: Channel) -> None:
    for request, code in (
        (rpc_pb2.RangeRequest(), StatusCode.INVALID_ARGUMENT),
        (rpc_pb2.RangeRequest(key=b"k", revision=99), StatusCode.OUT_OF_RANGE),
    ):
        with pytest.raises(RpcError) as refused:
            await parts_of(channel, request)
        assert refused.value.code is code


async def test_a_burst_of_small_lists_is_served(channel: Channel) -> None:
    request = rpc_pb2.RangeRequest(key=b"empty/", range_end=b"empty0")
    answers = await asyncio.gather(*(parts_of(channel, request) for _ in range(1000)))
    assert {(part.count, part.header.revision) for [part] in answers} == {(0, PAIRS + 1)}
