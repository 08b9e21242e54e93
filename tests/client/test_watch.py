"""How a watch handles fragments, progress notifications, and streams that end."""

import asyncio
from collections.abc import AsyncIterator, Sequence

import pytest

from oarlock.client import Client
from oarlock.rpc.etcd_pb import kv_pb2, rpc_pb2
from oarlock.rpc.grpc import Call, RpcError, Server, ServerStream, StatusCode


class Script:
    """A server that answers consecutive watches with these messages, and then ends each stream."""

    def __init__(self, *watches: Sequence[rpc_pb2.WatchResponse]) -> None:
        self._watches = iter(watches)
        self.asked: list[rpc_pb2.WatchCreateRequest] = []

    async def serve(self, stream: ServerStream) -> None:
        request = rpc_pb2.WatchRequest.FromString(await stream.receive() or b"")
        self.asked.append(request.create_request)
        for response in next(self._watches, ()):
            await stream.send(response.SerializeToString())
        raise RpcError(StatusCode.UNAVAILABLE, "etcdserver: no leader")


def created(revision: int) -> rpc_pb2.WatchResponse:
    return rpc_pb2.WatchResponse(created=True, header=rpc_pb2.ResponseHeader(revision=revision))


def changes(*revisions: int, fragment: bool = False) -> rpc_pb2.WatchResponse:
    events = [kv_pb2.Event(kv=kv_pb2.KeyValue(key=b"k", mod_revision=revision)) for revision in revisions]
    header = rpc_pb2.ResponseHeader(revision=99)  # of the store, which may be far ahead of the events
    return rpc_pb2.WatchResponse(header=header, events=events, fragment=fragment)


def progress(revision: int, watch_id: int = 0) -> rpc_pb2.WatchResponse:
    header = rpc_pb2.ResponseHeader(revision=revision)
    return rpc_pb2.WatchResponse(header=header, watch_id=watch_id)


async def watched(script: Script, batches: int, revision: int = 0) -> AsyncIterator[list[int]]:
    server = Server()
    server.add_stream("/etcdserverpb.Watch/Watch", script.serve)
    now = rpc_pb2.RangeResponse(header=rpc_pb2.ResponseHeader(revision=99)).SerializeToString()

    def read(call: Call, message: bytes) -> None:
        if rpc_pb2.RangeRequest.FromString(message).revision:
            call.fail(StatusCode.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted")
        else:
            call.reply(now)

    server.add_unary("/etcdserverpb.KV/Range", read)
    _, port = await server.listen("127.0.0.1", 0)
    try:
        async with (
            asyncio.timeout(60),
            Client(f"127.0.0.1:{port}") as client,
            client.watch("k", revision=revision) as watch,
        ):
            for _ in range(batches):
                batch = await anext(watch.batches())
                yield [event.kv.mod_revision for event in batch.events]
    finally:
        await server.close(0)


async def test_a_watch_resumes_after_the_last_reported_revision() -> None:
    script = Script([created(4), changes(5, 6)], [created(9), changes(7, 7), changes(8)])
    assert [batch async for batch in watched(script, 3)] == [[5, 6], [7, 7], [8]]
    assert [request.start_revision for request in script.asked] == [0, 7]


async def test_a_watch_without_events_resumes_where_it_began() -> None:
    script = Script([created(4)], [created(9), changes(5)])
    assert [batch async for batch in watched(script, 1)] == [[5]]
    assert [request.start_revision for request in script.asked] == [0, 5]


async def test_a_revision_in_fragments_is_reported_whole() -> None:
    pieces = [
        changes(5, 6, 6, fragment=True),
        changes(6, fragment=True),
        changes(6, 7, fragment=True),
        changes(7),
    ]
    assert [batch async for batch in watched(Script([created(4), *pieces]), 3)] == [[5], [6, 6, 6, 6], [7, 7]]


async def test_an_incomplete_revision_is_discarded_with_its_stream() -> None:
    script = Script([created(4), changes(5, 6, 6, fragment=True)], [created(9), changes(6, 6, 6)])
    assert [batch async for batch in watched(script, 2)] == [[5], [6, 6, 6]]
    assert [request.start_revision for request in script.asked] == [0, 6]


async def test_only_progress_for_the_watch_itself_moves_its_revision() -> None:
    script = Script([created(4), progress(20)], [created(30), progress(30, watch_id=-1)], [])
    assert [batch async for batch in watched(script, 2)] == [[], []]
    assert [request.start_revision for request in script.asked] == [0, 21]


async def test_progress_from_a_lagging_member_does_not_move_a_watch_back() -> None:
    script = Script([created(20), progress(20)], [created(50), changes(40)])
    assert [batch async for batch in watched(script, 2, revision=40)] == [[], [40]]
    assert [request.start_revision for request in script.asked] == [40, 40]


async def test_a_refused_watch_raises_the_servers_reason() -> None:
    refusal = rpc_pb2.WatchResponse(created=True, canceled=True, cancel_reason="no such thing")
    with pytest.raises(RpcError, match="no such thing"):
        await anext(watched(Script([refusal]), 1))
