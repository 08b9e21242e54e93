"""The Watch service over a real connection. tests/compat compares its answers with a real etcd's."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel, ClientStream, RpcError, StatusCode
from oarlock.server.api import Gateway
from tests.server.api.gateway.test_gateway import Recorded
from tests.server.api.single import SingleMember, limits_with

WATCH = "/etcdserverpb.Watch/Watch"


@asynccontextmanager
async def serving(path: Path, **limits: float) -> AsyncIterator[tuple[SingleMember, Channel]]:
    async with SingleMember(path, limits_with(**limits)) as member:
        channel = Channel("127.0.0.1", member.port)
        await channel.connect()
        yield member, channel
        await channel.close()


async def next_response(stream: ClientStream) -> rpc_pb2.WatchResponse:
    async with asyncio.timeout(60):
        message = await stream.receive()
    assert message is not None
    return rpc_pb2.WatchResponse.FromString(message)


async def begin(channel: Channel, **fields: object) -> ClientStream:
    """Open a stream with one watch."""
    stream = channel.stream(WATCH)
    await add(stream, **fields)
    return stream


async def add(stream: ClientStream, **fields: object) -> None:
    request = rpc_pb2.WatchCreateRequest(**fields)  # type: ignore[arg-type]
    await stream.send(rpc_pb2.WatchRequest(create_request=request).SerializeToString())
    assert (await next_response(stream)).created


async def put(channel: Channel, key: bytes, value: bytes = b"") -> int:
    request = rpc_pb2.PutRequest(key=key, value=value).SerializeToString()
    answer = rpc_pb2.PutResponse.FromString(await channel.unary("/etcdserverpb.KV/Put", request))
    return answer.header.revision


async def test_an_idle_watch_gets_progress_notifications(tmp_path: Path) -> None:
    async with serving(tmp_path, progress_interval=0.1) as (_, channel):
        stream = await begin(channel, key=b"k", progress_notify=True)
        await add(stream, key=b"k")
        await add(stream, key=b"k", start_revision=100, progress_notify=True)
        revision = await put(channel, b"other")
        told = 0
        while told < 3:
            notice = await next_response(stream)
            assert (notice.watch_id, len(notice.events)) == (0, 0)
            told += notice.header.revision == revision  # an earlier notice may report the previous revision


async def test_progress_is_reported_after_the_events_before_it(tmp_path: Path) -> None:
    """This holds however far behind a watch of the stream is."""
    async with serving(tmp_path) as (_, channel):
        for _ in range(300):
            last = await put(channel, b"k", bytes(1000))
        stream = channel.stream(WATCH)
        create = rpc_pb2.WatchCreateRequest(key=b"k", start_revision=1)
        await stream.send(rpc_pb2.WatchRequest(create_request=create).SerializeToString())
        request = rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest())
        await stream.send(request.SerializeToString())
        seen = 1
        while (response := await next_response(stream)).watch_id != -1:
            for event in response.events:
                assert event.kv.mod_revision == seen + 1
                seen += 1
        assert seen == response.header.revision == last


async def test_no_progress_is_reported_before_a_watch_starts(tmp_path: Path) -> None:
    """A client that continues from another member's revision would otherwise go back in time."""
    async with serving(tmp_path) as (_, channel):
        revision = await put(channel, b"k")
        stream = await begin(channel, key=b"k", start_revision=revision + 2)
        request = rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest()).SerializeToString()
        await stream.send(request)
        await add(stream, key=b"k")  # its confirmation is the next response
        await put(channel, b"other")
        await stream.send(request)
        notice = await next_response(stream)
        assert (notice.watch_id, notice.header.revision) == (-1, revision + 1)


async def test_large_responses_are_fragmented_for_watches_that_allow_it(tmp_path: Path) -> None:
    async with serving(tmp_path, request_bytes=10_000) as (_, channel):
        for number in range(5):
            await put(channel, b"k%d" % number, bytes(4000))
        whole = await begin(channel, key=b"k", range_end=b"l", prev_kv=True)
        parts = await begin(channel, key=b"k", range_end=b"l", prev_kv=True, fragment=True)
        deletion = rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"l")
        await channel.unary("/etcdserverpb.KV/DeleteRange", deletion.SerializeToString())
        expected = await next_response(whole)
        assert len(expected.events) == 5
        fragments = [await next_response(parts) for _ in range(3)]
        assert [part.fragment for part in fragments] == [True, True, False]
        assert [event for part in fragments for event in part.events] == list(expected.events)


async def test_a_watch_that_requires_a_leader_is_refused_without_one(tmp_path: Path) -> None:
    async with serving(tmp_path, leaderless=0.15) as (member, channel):
        leader, member.replica.leader_id = member.replica.leader_id, 0
        wants_leader = [("hasleader", "true")]
        no_leader = StatusCode.UNAVAILABLE, "etcdserver: no leader"
        needy = channel.stream(WATCH, metadata=wants_leader)
        with pytest.raises(RpcError) as caught:
            await needy.receive()
        assert (caught.value.code, caught.value.message) == no_leader
        status = "/etcdserverpb.Maintenance/Status"
        assert await channel.unary(status, b"")
        with pytest.raises(RpcError) as caught:
            await channel.unary(status, b"", metadata=wants_leader)
        assert (caught.value.code, caught.value.message) == no_leader
        for headers, answer in (({}, "header"), ({"grpc_metadata_hasleader": "true"}, "error")):
            exchange = Recorded("/v3/maintenance/status", **headers)
            Gateway(member.server)(exchange)
            assert answer in await exchange.ended()
        patient = await begin(channel, key=b"k")
        member.replica.leader_id = leader
        needy = channel.stream(WATCH, metadata=[("hasleader", "true")])
        await add(needy, key=b"k")
        member.replica.leader_id = 0
        with pytest.raises(RpcError, match="no leader"):
            await asyncio.wait_for(needy.receive(), 60)
        await put(channel, b"k")
        assert (await next_response(patient)).events


async def test_a_watch_from_before_all_history_is_refused(tmp_path: Path) -> None:
    async with serving(tmp_path) as (_, channel):
        await put(channel, b"k")
        stream = await begin(channel, key=b"k")
        request = rpc_pb2.WatchCreateRequest(key=b"k", start_revision=-1, watch_id=7)
        await stream.send(rpc_pb2.WatchRequest(create_request=request).SerializeToString())
        refused = await next_response(stream)
        assert (refused.created, refused.canceled, refused.watch_id) == (True, True, -1)
        assert refused.cancel_reason == "etcdserver: mvcc: required revision has been compacted"


async def test_thousands_of_watches_in_one_packet_do_not_delay_other_clients(tmp_path: Path) -> None:
    async with serving(tmp_path) as (_, channel):
        stream = channel.stream(WATCH)
        await stream.send(b"")
        create = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"k")).SerializeToString()
        stream.send_data((b"\0" + len(create).to_bytes(4, "big") + create) * 2000)
        answered = 0

        async def others() -> None:
            nonlocal answered
            while True:
                await asyncio.sleep(0)
                answered += 1

        task = asyncio.create_task(others())
        assert [(await next_response(stream)).watch_id for _ in range(2000)] == list(range(2000))
        task.cancel()
        assert answered > 20


async def test_watches_end_immediately_when_the_server_stops(tmp_path: Path) -> None:
    async with serving(tmp_path) as (member, channel):
        streams = [await begin(channel, key=b"k") for _ in range(3)]
        await streams[0].end_sending()
        async with asyncio.timeout(20):
            await member.server.close(30)
        for stream in streams:
            with pytest.raises(RpcError) as caught:
                await stream.receive()
            assert caught.value.code is StatusCode.UNAVAILABLE


async def test_nothing_is_left_of_a_disconnected_client(tmp_path: Path) -> None:
    async with serving(tmp_path) as (member, channel):
        stream = await begin(channel, key=b"k", progress_notify=True)
        await add(stream, key=b"a", range_end=b"z")
        assert member.store.observer is not None
        await put(channel, b"k")
        stream.cancel()
        async with asyncio.timeout(60):
            while member.store.observer is not None:
                await put(channel, b"k")


async def test_the_memory_for_the_watches_of_all_clients_is_limited(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oarlock.server.api.watch.WATCHES_BYTES_MAX", 100_000)
    async with serving(tmp_path) as (_, channel):
        first, second = await begin(channel, key=b"k"), await begin(channel, key=b"k")
        await add(first, key=bytes(60_000))
        create = rpc_pb2.WatchCreateRequest(key=b"k")
        await second.send(rpc_pb2.WatchRequest(create_request=create).SerializeToString())
        refused = await next_response(second)
        assert refused.canceled
        assert refused.cancel_reason == "too many watches on this member: the limit is 256 MiB of memory"
        cancel = rpc_pb2.WatchCancelRequest(watch_id=1)
        await first.send(rpc_pb2.WatchRequest(cancel_request=cancel).SerializeToString())
        assert (await next_response(first)).canceled
        await add(second, key=b"k")


async def test_a_malformed_message_ends_the_stream(tmp_path: Path) -> None:
    async with serving(tmp_path) as (_, channel):
        stream = await begin(channel, key=b"k")
        await stream.send(b"\xff\xff\xff")
        with pytest.raises(RpcError) as caught:
            await next_response(stream)
        assert caught.value.code is StatusCode.INTERNAL
