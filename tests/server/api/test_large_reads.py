"""A response may be larger than the memory that a member spends on it."""

import asyncio
import json
import tracemalloc
from collections.abc import AsyncIterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel, RpcError, StatusCode
from oarlock.server.api import Gateway
from oarlock.server.api.gateway.json_messages import encode
from oarlock.server.kv import Store
from tests.polling import PATIENCE, eventually
from tests.server.api.single import SingleMember

PAIRS = 60
VALUE_BYTES = 100_000
ALL = {"key": b"k", "range_end": b"l"}


@pytest.fixture
async def member(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[SingleMember]:
    """A member whose limits of memory are far below the size of its data."""
    monkeypatch.setattr("oarlock.server.api.kv.INLINE_BYTES", 1000)
    monkeypatch.setattr("oarlock.server.kv.reads.RESPONSE_BYTES_MAX", 1 << 20)
    async with SingleMember(tmp_path) as member, member.client() as client:
        for number in reversed(range(PAIRS)):
            await client.put(f"k{number:02}", bytes([number]) * VALUE_BYTES)
        yield member


@pytest.fixture(params=[0, 350_000])
def loaded(monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> None:
    monkeypatch.setattr("oarlock.server.api.large_reads.LOADED_BYTES", request.param)


async def call(member: SingleMember, method: str, request: Any) -> bytes:
    channel = Channel("127.0.0.1", member.port)
    await channel.connect()
    try:
        return await channel.unary(f"/etcdserverpb.KV/{method}", request.SerializeToString())
    finally:
        await channel.close()


async def read(member: SingleMember, **options: Any) -> rpc_pb2.RangeResponse:
    return rpc_pb2.RangeResponse.FromString(
        await call(member, "Range", rpc_pb2.RangeRequest(**ALL | options))
    )


def content(response: rpc_pb2.RangeResponse) -> tuple[list[bytes], bool, int]:
    return [pair.SerializeToString() for pair in response.kvs], response.more, response.count


def expected(store: Store, **options: Any) -> tuple[list[bytes], bool, int]:
    found = store.range(rpc_pb2.RangeRequest(**ALL | options))
    return list(found.kvs), found.more, found.count


OPTIONS: list[dict[str, Any]] = [
    {},
    {"limit": 10_000},
    {"limit": PAIRS},
    {"limit": 30},
    {"revision": 40},
    {"sort_order": "DESCEND"},
    {"sort_target": "MOD", "limit": 30},
    {"sort_target": "CREATE", "sort_order": "ASCEND", "limit": 30, "revision": 50},
    {"min_mod_revision": 20, "limit": 25},
    {"keys_only": True},
    {"range_end": b"", "key": b"k07"},
]


async def test_a_page_beyond_the_limit_of_memory_is_served_whole(member: SingleMember) -> None:
    assert content(await read(member, limit=10_000)) == expected(member.store)


@pytest.mark.slow
@pytest.mark.usefixtures("loaded")
async def test_pairs_that_are_loaded_while_they_are_sent_are_the_right_ones(member: SingleMember) -> None:
    for options in OPTIONS:
        assert content(await read(member, **options)) == expected(member.store, **options), options
    ranges = [rpc_pb2.RequestOp(request_range=ALL | options) for options in OPTIONS]
    answer = rpc_pb2.TxnResponse.FromString(await call(member, "Txn", rpc_pb2.TxnRequest(success=ranges)))
    assert answer.succeeded
    found = [content(each.response_range) for each in answer.responses]
    assert found == [expected(member.store, **options) for options in OPTIONS]


@pytest.mark.usefixtures("loaded")
async def test_only_a_page_beyond_the_limit_of_grpc_is_shortened(
    member: SingleMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oarlock.server.api.large_reads.RESPONSE_BYTES", 10.5 * VALUE_BYTES)
    assert content(await read(member, limit=10_000)) == expected(member.store, limit=10)
    with pytest.raises(RpcError, match="the answer is too large") as refused:
        await read(member)
    assert refused.value.code is StatusCode.RESOURCE_EXHAUSTED


@pytest.mark.slow
@pytest.mark.parametrize("method", ["Range", "RangeStream"])
@pytest.mark.parametrize("keeps", [True, False])
async def test_a_slow_reader_costs_little_memory_and_gets_the_state_that_it_asked_for(
    member: SingleMember, monkeypatch: pytest.MonkeyPatch, method: str, keeps: bool
) -> None:
    monkeypatch.setattr("oarlock.server.api.large_reads.LOADED_BYTES", 0)
    if not keeps:
        monkeypatch.setattr("oarlock.server.api.large_reads.KEEP_SECONDS", 0)
    before = expected(member.store)
    channel = Channel("127.0.0.1", member.port)
    await channel.connect()
    stream = channel.stream(f"/etcdserverpb.KV/{method}")
    shell = channel._shell._transport
    tracemalloc.start()
    await stream.send(rpc_pb2.RangeRequest(**ALL).SerializeToString())
    await stream.end_sending()
    shell.pause_reading()

    async def waits() -> bool:
        return any(each.output.queued for each in member.server._listener.http2_connections())

    try:
        await eventually(waits)
        assert tracemalloc.get_traced_memory()[0] < PAIRS * VALUE_BYTES * 0.75
    finally:
        tracemalloc.stop()
    async with member.client() as client:
        deleted = await client.delete("k", prefix=True)
        await client.compact(deleted.header.revision, physical=not keeps)
    for _ in range(10):
        member.store.remove_compacted()
    shell.resume_reading()
    try:
        if keeps:
            whole = rpc_pb2.RangeResponse()
            async for message in stream.messages():
                part = rpc_pb2.RangeStreamResponse.FromString(message) if method == "RangeStream" else None
                whole.MergeFromString(part.range_response.SerializeToString() if part else message)
            assert content(whole) == before
            await eventually(lambda: asyncio.sleep(0, not member.store.removal_due))
        else:
            with pytest.raises(RpcError, match="compacted"):
                _ = [message async for message in stream.messages()]
    finally:
        await channel.close()


@pytest.mark.parametrize("limit", [0, 30])
async def test_a_large_range_is_served_as_json(member: SingleMember, limit: int) -> None:
    def post() -> bytes:
        with closing(HTTPConnection("127.0.0.1", member.port, timeout=PATIENCE)) as connection:
            connection.request(
                "POST", "/v3/kv/range", json.dumps({"key": "aw==", "range_end": "bA==", "limit": limit})
            )
            return connection.getresponse().read()

    member.server.http = Gateway(member.server)
    assert await asyncio.to_thread(post) == encode(await read(member, limit=limit))
