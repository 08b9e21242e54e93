"""Other clients of etcd: grpcio and aetcd, with every member."""

import asyncio
import itertools
import queue
from collections.abc import Callable, Iterator
from typing import Any

import grpc
import pytest

from oarlock.rpc.etcd_pb import kv_pb2, rpc_pb2
from oarlock.server.processes import HOST, ProcessCluster
from tests.polling import PATIENCE

pytestmark = pytest.mark.processes


class Stub:
    """The KV service through a grpcio channel."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.put = self._method(channel, "Put", rpc_pb2.PutResponse)
        self.range = self._method(channel, "Range", rpc_pb2.RangeResponse)
        self.delete = self._method(channel, "DeleteRange", rpc_pb2.DeleteRangeResponse)

    @staticmethod
    def _method(channel: grpc.Channel, name: str, response: Any) -> Callable[..., Any]:
        return channel.unary_unary(
            f"/etcdserverpb.KV/{name}",
            request_serializer=lambda message: message.SerializeToString(),
            response_deserializer=response.FromString,
        )


@pytest.fixture(params=[0, 1, 2], ids=["m1", "m2", "m3"])
def endpoint(request: pytest.FixtureRequest, cluster: ProcessCluster) -> str:
    return cluster.endpoints[request.param]


@pytest.fixture
def stub(endpoint: str) -> Iterator[Stub]:
    with grpc.insecure_channel(endpoint) as channel:
        yield Stub(channel)


@pytest.fixture
def prefix(request: pytest.FixtureRequest) -> bytes:
    return f"/{request.node.name}/".encode()


def aetcd_client(endpoint: str) -> Any:
    import aetcd  # It needs a later protobuf than the lowest with which this file is collected.

    return aetcd.Client(host=HOST, port=int(endpoint.rpartition(":")[2]), connect_wait_timeout=PATIENCE)


def end_of(prefix: bytes) -> bytes:
    return prefix[:-1] + bytes([prefix[-1] + 1])


def test_grpcio_puts_gets_and_deletes(stub: Stub, prefix: bytes) -> None:
    first = stub.put(rpc_pb2.PutRequest(key=prefix + b"a", value=b"1"))
    second = stub.put(rpc_pb2.PutRequest(key=prefix + b"a", value=b"2", prev_kv=True))
    assert second.header.revision == first.header.revision + 1
    assert (second.prev_kv.value, second.prev_kv.version) == (b"1", 1)
    stub.put(rpc_pb2.PutRequest(key=prefix + b"b", value=b"3"))

    everything = stub.range(rpc_pb2.RangeRequest(key=prefix, range_end=end_of(prefix)))
    assert [(kv.key, kv.value, kv.version) for kv in everything.kvs] == [
        (prefix + b"a", b"2", 2),
        (prefix + b"b", b"3", 1),
    ]
    limited = stub.range(rpc_pb2.RangeRequest(key=prefix, range_end=end_of(prefix), limit=1))
    assert (len(limited.kvs), limited.more, limited.count) == (1, True, 2)
    counted = stub.range(rpc_pb2.RangeRequest(key=prefix, range_end=end_of(prefix), count_only=True))
    assert (len(counted.kvs), counted.count) == (0, 2)
    names = stub.range(rpc_pb2.RangeRequest(key=prefix, range_end=end_of(prefix), keys_only=True))
    assert [kv.value for kv in names.kvs] == [b"", b""]
    past = stub.range(rpc_pb2.RangeRequest(key=prefix + b"a", revision=first.header.revision))
    assert past.kvs[0].value == b"1"

    gone = stub.delete(rpc_pb2.DeleteRangeRequest(key=prefix, range_end=end_of(prefix), prev_kv=True))
    assert (gone.deleted, [kv.value for kv in gone.prev_kvs]) == (2, [b"2", b"3"])
    assert stub.range(rpc_pb2.RangeRequest(key=prefix, range_end=end_of(prefix))).count == 0


def test_grpcio_receives_etcds_status_codes_and_messages(stub: Stub) -> None:
    with pytest.raises(grpc.RpcError) as caught:
        stub.put(rpc_pb2.PutRequest(value=b"x"))
    assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT
    assert caught.value.details() == "etcdserver: key is not provided"
    with pytest.raises(grpc.RpcError) as caught:
        stub.put(rpc_pb2.PutRequest(key=b"x", value=b"v" * 1_600_000))
    assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT
    assert caught.value.details() == "etcdserver: request is too large"


def test_grpcio_is_told_that_its_message_is_too_large(stub: Stub) -> None:
    with pytest.raises(grpc.RpcError) as caught:
        stub.put(rpc_pb2.PutRequest(key=b"x", value=b"v" * 3_000_000))
    assert caught.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED


def test_a_large_value_is_returned_completely(stub: Stub, prefix: bytes) -> None:
    value = bytes(range(256)) * 5000
    stub.put(rpc_pb2.PutRequest(key=prefix, value=value))
    assert stub.range(rpc_pb2.RangeRequest(key=prefix)).kvs[0].value == value


async def test_aetcd_puts_gets_and_deletes(endpoint: str, prefix: bytes) -> None:
    async with aetcd_client(endpoint) as client:
        await client.put(prefix + b"a", b"1")
        assert (await client.put(prefix + b"a", b"2", prev_kv=True)).prev_kv.value == b"1"
        await client.put(prefix + b"b", b"3")
        assert (await client.get(prefix + b"a")).value == b"2"
        assert await client.get(prefix + b"nothing") is None
        assert [kv.value for kv in await client.get_prefix(prefix)] == [b"2", b"3"]
        assert [kv.key for kv in await client.get_range(prefix, prefix + b"b")] == [prefix + b"a"]
        assert await client.delete(prefix + b"a") is not None
        assert (await client.delete_prefix(prefix)).deleted == 1
        assert [kv.value for kv in await client.get_prefix(prefix)] == []


async def test_aetcd_watches(endpoint: str, prefix: bytes) -> None:
    async with aetcd_client(endpoint) as client, asyncio.timeout(PATIENCE):
        watch = await client.watch_prefix(prefix, prev_kv=True)
        await client.put(prefix + b"a", b"1")
        await client.put(prefix + b"a", b"2")
        await client.delete(prefix + b"a")
        events = []
        async for event in watch:
            events.append((event.kind, event.kv.value, event.prev_kv.value))
            if len(events) == 3:
                await watch.cancel()
        assert events == [("PUT", b"1", b""), ("PUT", b"2", b"1"), ("DELETE", b"", b"2")]


async def test_aetcd_runs_transactions_and_uses_leases_and_locks(endpoint: str, prefix: bytes) -> None:
    async with aetcd_client(endpoint) as client, asyncio.timeout(PATIENCE):
        await client.put(prefix, b"1")
        assert await client.replace(prefix, b"1", b"2")
        assert not await client.replace(prefix, b"1", b"3")
        at = client.transactions
        succeeded, answers = await client.transaction(
            compare=[at.value(prefix) == b"2", at.version(prefix) > 0],
            success=[at.put(prefix + b"/more", b"4"), at.get(prefix)],
            failure=[at.delete(prefix)],
        )
        assert (succeeded, answers[1][0][0]) == (True, b"2")

        lease = await client.lease(60)
        await client.put(prefix + b"/leased", b"x", lease=lease)
        assert (await client.refresh_lease(lease.id)).TTL == 60
        assert list((await client.get_lease_info(lease.id)).keys) == [prefix + b"/leased"]
        await lease.revoke()
        assert await client.get(prefix + b"/leased") is None

        async with client.lock(prefix + b"/lock", ttl=20) as lock:
            assert await lock.is_acquired()
            assert not await client.lock(prefix + b"/lock", ttl=20).acquire(timeout=0.2)
        assert not await lock.is_acquired()


def test_grpcio_keeps_a_lease_alive_and_watches_its_expiry(endpoint: str, prefix: bytes) -> None:
    """This uses two bidirectional streams."""

    def encoded(message: Any) -> bytes:
        return bytes(message.SerializeToString())

    with grpc.insecure_channel(endpoint) as channel:
        put = Stub(channel).put
        grant = channel.unary_unary(
            "/etcdserverpb.Lease/LeaseGrant", encoded, rpc_pb2.LeaseGrantResponse.FromString
        )
        keep_alive = channel.stream_stream(
            "/etcdserverpb.Lease/LeaseKeepAlive", encoded, rpc_pb2.LeaseKeepAliveResponse.FromString
        )
        watch = channel.stream_stream("/etcdserverpb.Watch/Watch", encoded, rpc_pb2.WatchResponse.FromString)
        lease = grant(rpc_pb2.LeaseGrantRequest(TTL=60)).ID
        renewals = [rpc_pb2.LeaseKeepAliveRequest(ID=lease)] * 3
        assert [answer.TTL for answer in keep_alive(iter(renewals), timeout=PATIENCE)] == [60, 60, 60]

        open_ended: queue.SimpleQueue[rpc_pb2.WatchRequest] = queue.SimpleQueue()
        open_ended.put(rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=prefix)))
        answers = watch(iter(open_ended.get, None), timeout=PATIENCE)
        assert next(answers).created
        while True:
            lease = grant(rpc_pb2.LeaseGrantRequest(TTL=2)).ID
            try:
                put(rpc_pb2.PutRequest(key=prefix, value=b"x", lease=lease))
                break
            except grpc.RpcError as error:  # this process was suspended for two seconds
                if error.details() != "etcdserver: requested lease not found":
                    raise
        told = itertools.islice((event for answer in answers for event in answer.events), 2)
        assert [(event.type, event.kv.lease) for event in told] == [
            (kv_pb2.Event.PUT, lease),
            (kv_pb2.Event.DELETE, 0),
        ]
        open_ended.put(None)  # type: ignore[arg-type]
        answers.cancel()


async def test_aetcd_sees_members_and_status(endpoint: str) -> None:
    async with aetcd_client(endpoint) as client:
        status = await client.status()
        assert status.version.startswith("3.5.")
        names = {member.name async for member in client.members()}
        assert names == {"m1", "m2", "m3"}
