"""Each refusal of the etcd server leaves nothing behind, on three members and in their client."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from typing import Any

import pytest
from websockets.asyncio.client import connect
from websockets.exceptions import ConnectionClosed

from oarlock.errors import OarlockError
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel, RpcError, StatusCode
from oarlock.rpc.http2 import aio, frames, websocket
from oarlock.rpc.http2.errors import ErrorCode
from oarlock.server.api import kv, large_reads, watch
from oarlock.server.api.background import backup
from oarlock.server.api.scheduling import worker
from oarlock.server.kv import reads, store
from oarlock.server.kv.apply import write_cost
from oarlock.server.kv.protobuf import field
from oarlock.server.processes import HOST, PortReservation
from oarlock.server.server import Server
from tests.polling import PATIENCE, until_started
from tests.refusals.level import LARGE, Provoke, Table, answer_to, large, refused, stays_level, together
from tests.rpc.http2 import hostile
from tests.server.conftest import place as place
from tests.server.place import Place, client_of

pytestmark = pytest.mark.real_time  # The server reads `time.monotonic`, which does not follow virtual time.

TABLE = Table()
STORED = rpc_pb2.RangeRequest(key=b"stored", range_end=b"storee")


@dataclass
class Cluster:
    """Members, each with a connection."""

    place: Place
    patch: pytest.MonkeyPatch
    cleanups: AsyncExitStack

    async def start(self, *flags: str) -> None:
        ports = PortReservation()
        self.cleanups.callback(ports.close)
        peers = {name: f"http://{HOST}:{ports.take()}" for name in "abc"}
        initial = ",".join(f"{name}={url}" for name, url in peers.items())
        self.servers: list[Server] = await asyncio.gather(
            *(
                self.place.start(
                    self.place.settings(
                        *(name, "--listen-peer-urls", url, "--initial-advertise-peer-urls", url),
                        *("--initial-cluster", initial, "--election-timeout", "1000", *flags),
                    )
                )
                for name, url in peers.items()
            )
        )
        await until_started(each.node for each in self.servers)
        self.ports = [each.settings.listen_client[0].port for each in self.servers]
        self.channels = [Channel(HOST, port) for port in self.ports]
        for channel in self.channels:
            await channel.connect()
            self.cleanups.push_async_callback(channel.close)

    async def store(self, count: int) -> None:
        """Store large values in the range `STORED`."""
        for number in range(count):
            put = rpc_pb2.PutRequest(key=b"stored%d" % number, value=large())
            await self.channels[0].unary("/etcdserverpb.KV/Put", put.SerializeToString(), timeout=PATIENCE)
        # A member estimates the cost of a write from its own data, so each has to have applied the values.
        read = rpc_pb2.RangeRequest(key=b"stored", count_only=True).SerializeToString()
        for channel in self.channels:
            await channel.unary("/etcdserverpb.KV/Range", read, timeout=PATIENCE)

    def everywhere(self, method: str, request: Any, text: str) -> Provoke:
        message = request if isinstance(request, bytes) else request.SerializeToString()

        async def provoke() -> None:
            for channel in self.channels:
                await refused(
                    channel.unary(f"/etcdserverpb.{method}", message, timeout=PATIENCE), RpcError, text
                )

        return provoke

    def streaming(self, method: str, request: Any, text: str) -> Provoke:
        async def ask(channel: Channel) -> None:
            stream = channel.stream(f"/etcdserverpb.{method}", timeout=PATIENCE)
            try:
                await stream.send(request.SerializeToString())
                response = await stream.receive()
            finally:
                stream.cancel()
            raise RpcError(StatusCode.UNKNOWN, repr(response))  # A watch is refused in a response.

        async def provoke() -> None:
            for channel in self.channels:
                await refused(ask(channel), RpcError, text)

        return provoke

    def in_json(self, path: str, request: object, text: bytes) -> Provoke:
        body = json.dumps(request).encode()
        head = f"POST /v3/{path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n"
        head += f"Content-Length: {len(body)}\r\n\r\n"

        async def provoke() -> None:
            for port in self.ports:
                answer = await answer_to(f"http://{HOST}:{port}", head.encode() + body)
                assert text in answer, answer[:300]

        return provoke


def put(size: int = LARGE, key: bytes = b"k") -> rpc_pb2.RequestOp:
    return rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=bytes(size)))


def transaction(*operations: rpc_pb2.RequestOp) -> rpc_pb2.RequestOp:
    return rpc_pb2.RequestOp(request_txn=rpc_pb2.TxnRequest(success=operations))


@TABLE.case("size of a request")
async def request_size(cluster: Cluster) -> Provoke:
    await cluster.start("--max-request-bytes", str(LARGE // 2))
    return together(
        cluster.everywhere("KV/Put", put().request_put, "request is too large"),
        cluster.everywhere("KV/Put", put(2 * LARGE).request_put, "larger than"),
        cluster.in_json("kv/put", {"key": "YQ==", "value": "x" * LARGE}, b"request is too large"),
        cluster.in_json("kv/put", {"key": "YQ==", "value": "x" * 4 * LARGE}, b"too large: the limit is"),
    )


@TABLE.case("size of the store")
async def store_size(cluster: Cluster) -> Provoke:
    await cluster.start("--quota-backend-bytes", str(LARGE // 2))
    return cluster.everywhere("KV/Put", put().request_put, "space exceeded")


@TABLE.case(
    "operations in one list of a transaction",
    "operations and comparisons in a transaction, including nested ones",
    "depth of nested transactions",
)
async def transactions(cluster: Cluster) -> Provoke:
    await cluster.start("--max-txn-ops", "2")
    wide, deep = transaction(), put().SerializeToString()
    for _ in range(8):
        wide = transaction(wide, wide)
    for _ in range(51):
        deep = nested(deep)
    return together(
        cluster.everywhere(
            "KV/Txn", transaction(put(), put(1, b"a"), put(1, b"b")).request_txn, "too many op"
        ),
        cluster.everywhere("KV/Txn", transaction(put(), wide).request_txn, "too many op"),
        cluster.everywhere("KV/Txn", field(b"\x12", deep), "50 levels deep"),
    )


def nested(operation: bytes) -> bytes:
    """Wrap an encoded operation in a transaction, more deeply than Protobuf's encoder allows."""
    return field(b"\x22", field(b"\x12", operation))


@TABLE.case("keys or bytes that one write may read")
async def write_cost_limit(cluster: Cluster) -> Provoke:
    await cluster.start()
    await cluster.store(4)
    cluster.patch.setattr(write_cost, "BYTES_MAX", 3 * LARGE)
    request = transaction(put(), rpc_pb2.RequestOp(request_range=STORED)).request_txn
    return cluster.everywhere("KV/Txn", request, "request is too large")


@TABLE.case(
    "size of a response to a read",
    "size of a response that is keys-only, sorted by value, part of a JSON transaction, or sent over a "
    "WebSocket",
)
async def response_size(cluster: Cluster) -> Provoke:
    await cluster.start()
    await cluster.store(4)
    cluster.patch.setattr(kv, "INLINE_BYTES", LARGE)
    cluster.patch.setattr(large_reads, "RESPONSE_BYTES", 3 * LARGE)
    for module in (reads, store):
        cluster.patch.setattr(module, "RESPONSE_BYTES_MAX", 3 * LARGE)
    by_value = rpc_pb2.RangeRequest(key=STORED.key, range_end=STORED.range_end, sort_target="VALUE")
    in_json = {"success": [{"request_range": {"key": "c3RvcmVk", "range_end": "c3RvcmVl"}}]}
    return together(
        cluster.everywhere("KV/Range", STORED, "answer is too large"),
        cluster.everywhere("KV/Range", by_value, "answer is too large"),
        cluster.streaming("KV/RangeStream", by_value, "answer is too large"),
        cluster.in_json("kv/txn", in_json, b"answer is too large"),
    )


@TABLE.case("HTTP connections to one member")
async def connections(cluster: Cluster) -> Provoke:
    async def provoke() -> None:
        for port in cluster.ports:
            assert not await answer_to(f"http://{HOST}:{port}", hostile.HELLO + large())

    await cluster.start()
    cluster.patch.setattr(aio, "is_in_reserve", lambda _: True)
    return provoke


@TABLE.case("in-flight requests and watches per connection")
async def streams(cluster: Cluster) -> Provoke:
    block = hostile.request_block(b"/etcdserverpb.Watch/Watch")
    opening = [frames.frame(frames.HEADERS, frames.END_HEADERS, number, block) for number in (1, 3)]
    data = frames.frame(frames.DATA, 0, 3, bytes(frames.DEFAULT_FRAME_SIZE)) * 3
    refusal = frames.frame(frames.RST_STREAM, 0, 3, ErrorCode.REFUSED_STREAM.to_bytes(4))

    async def provoke() -> None:
        for port in cluster.ports:
            reader, writer = await asyncio.open_connection(HOST, port)
            writer.write(hostile.HELLO + b"".join(opening) + data)
            await asyncio.wait_for(reader.readuntil(refusal), PATIENCE)
            writer.transport.abort()

    await cluster.start("--max-concurrent-streams", "1")
    return provoke


@TABLE.case("WebSocket messages after the first")
async def websocket_messages(cluster: Cluster) -> Provoke:
    async def provoke() -> None:
        for port in cluster.ports:
            async with connect(f"ws://{HOST}:{port}/v3/watch", proxy=None) as socket:
                await socket.send(json.dumps({"create_request": {"key": "YQ=="}}))
                await socket.recv()
                with suppress(ConnectionClosed):
                    await socket.send(large().decode())
                await socket.wait_closed()
                assert socket.close_code != websocket.NORMAL

    await cluster.start()
    return provoke


@TABLE.case("watches on one member")
async def watches(cluster: Cluster) -> Provoke:
    await cluster.start()
    cluster.patch.setattr(watch, "WATCHES_BYTES_MAX", -1)
    request = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=large()))
    return cluster.streaming("Watch/Watch", request, watch.TOO_MANY)


@TABLE.case(
    "large reads on one member",
    "hashes, password checks, lease lookups and large JSON messages on one member",
)
async def worker_queues(cluster: Cluster) -> Provoke:
    cluster.patch.setattr(worker, "WAITING_MAX", 0)
    await cluster.start()
    await cluster.store(2)
    cluster.patch.setattr(kv, "INLINE_BYTES", LARGE)
    read = rpc_pb2.RangeRequest(key=STORED.key, range_end=STORED.range_end + large())
    return together(
        cluster.everywhere("KV/Range", read, "too many requests"),
        cluster.streaming("KV/RangeStream", read, "too many requests"),
        cluster.everywhere("Maintenance/HashKV", b"", "too many requests"),
        cluster.everywhere("Auth/UserAdd", rpc_pb2.AuthUserAddRequest(name="x" * LARGE), "too many requests"),
        cluster.in_json("kv/put", {"key": "YQ==", "value": "x" * LARGE}, b"too many requests"),
    )


@TABLE.case("concurrent backups")
async def backups(cluster: Cluster) -> Provoke:
    await cluster.start()
    cluster.patch.setattr(backup, "CONCURRENT_MAX", 0)
    return cluster.streaming("Maintenance/Snapshot", rpc_pb2.SnapshotRequest(), "too many concurrent")


@TABLE.case("learners")
async def learners(cluster: Cluster) -> Provoke:
    ports = PortReservation()
    cluster.cleanups.callback(ports.close)
    first, second = (
        rpc_pb2.MemberAddRequest(peerURLs=[f"http://{HOST}:{ports.take()}"], isLearner=True) for _ in range(2)
    )
    await cluster.start("--max-learners", "1")
    await cluster.channels[0].unary("/etcdserverpb.Cluster/MemberAdd", first.SerializeToString())
    await asyncio.gather(*(each.replica.barrier(PATIENCE) for each in cluster.servers))
    return cluster.everywhere("Cluster/MemberAdd", second, "too many learner")


@TABLE.case("priority of a member")
async def priority(cluster: Cluster) -> Provoke:
    async def provoke() -> None:
        for channel in cluster.channels:
            await refused(channel.unary("/oarlock.Cluster/Change", request), RpcError, "priority -1 is not")

    await cluster.start()
    request = json.dumps({"priorities": {"1": -1}}).encode() + b" " * LARGE
    return provoke


@TABLE.case("log files", "reserve for a full disk")
async def full_disk(cluster: Cluster) -> Provoke:
    await cluster.start()
    cluster.patch.setattr(type(cluster.servers[0].replica._storage), "blocked", True)
    return cluster.everywhere("KV/Put", put().request_put, "space exceeded")


@TABLE.case()
async def rejected_in_the_log(cluster: Cluster) -> Provoke:
    await cluster.start()
    leased = rpc_pb2.PutRequest(key=b"k", value=large(), lease=7)
    return together(
        cluster.everywhere("KV/Put", leased, "lease not found"),
        cluster.everywhere(
            "KV/Txn", transaction(rpc_pb2.RequestOp(request_put=leased)).request_txn, "lease not"
        ),
        cluster.everywhere("Auth/RoleDelete", rpc_pb2.AuthRoleDeleteRequest(role="x" * LARGE), "not found"),
    )


@TABLE.case()
async def other_services(cluster: Cluster) -> Provoke:
    async def provoke() -> None:
        await refused(client.put(b"k", large(), lease=7), OarlockError, "lease not found")
        await refused(client.put(b"k", 4 * large()), OarlockError, "larger than")
        for channel in cluster.channels:
            await refused(channel.unary("/v3lockpb.Lock/Lock", lock), RpcError, "lease not found")

    await cluster.start()
    client = await cluster.cleanups.enter_async_context(client_of(cluster.servers[0]))
    lock = field(b"\x0a", bytes(LARGE // 2)) + b"\x10\x07"
    future = rpc_pb2.RangeRequest(key=large(), revision=1 << 40)
    return together(
        provoke,
        cluster.everywhere("KV/Range", future, "future revision"),
        cluster.streaming("KV/RangeStream", future, "future revision"),
    )


@pytest.mark.sampled(2)
@pytest.mark.slow
@pytest.mark.parametrize("prepare", TABLE.cases)
async def test_a_refusal_leaves_nothing_behind(
    prepare: Callable[[Cluster], Awaitable[Provoke]], place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with AsyncExitStack() as cleanups:
        cluster = Cluster(place, monkeypatch, cleanups)
        await stays_level(await prepare(cluster), [each.replica for each in cluster.servers])
