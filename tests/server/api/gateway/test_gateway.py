"""The gateway's call objects behave like those of gRPC. tests/compat compares the gateway's answers."""

import asyncio
import json
import threading
from typing import Any

import pytest

from oarlock.rpc.etcd_pb import kv_pb2, rpc_pb2
from oarlock.rpc.grpc import Call, RpcError, Server, ServerStream, StatusCode
from oarlock.rpc.http2.exchange import Exchange, Headers
from oarlock.server.api import Gateway
from oarlock.server.api.gateway.calls import INLINE_BYTES
from oarlock.server.api.gateway.json_messages import encode
from oarlock.server.api.gateway.paths import PATHS
from tests.polling import eventually

RANGE, TXN, WATCH = "/etcdserverpb.KV/Range", "/etcdserverpb.KV/Txn", "/etcdserverpb.Watch/Watch"


class Recorded(Exchange):
    """An exchange without a client."""

    def __init__(self, path: str, body: bytes = b"{}", **headers: str) -> None:
        super().__init__("POST", path, [(n.replace("_", "-"), v) for n, v in headers.items()], body, "here")
        self.status = 0
        self.answer = b""
        self.room = True
        self.held = 0
        self.done = asyncio.Event()

    @property
    def writable(self) -> bool:
        return self.room

    def _send_head(self, status: int, headers: Headers, length: int | None) -> None:
        self.status = status

    def _send(self, data: bytes, *, end: bool) -> None:
        self.answer += data
        if end:
            self.done.set()

    def hold(self, change: int) -> None:
        self.held += change

    async def ended(self) -> Any:
        """Wait for the end of the answer; returns its last line."""
        await asyncio.wait_for(self.done.wait(), 60)
        return json.loads(self.answer.splitlines()[-1])


async def test_an_unknown_method_is_unimplemented() -> None:
    for service, prefix in (("v3lockpb.Lock", "/v3/"), ("etcdserverpb.Auth", "/v3beta/")):
        path = next(path for path, names in PATHS.items() if names[0] == service)
        exchange = Recorded(prefix + path)
        Gateway(Server())(exchange)
        assert (await exchange.ended())["code"] == StatusCode.UNIMPLEMENTED
        assert exchange.status == 501


async def test_headers_become_metadata_and_a_timeout() -> None:
    server, calls = Server(), list[Call]()
    server.add_unary(RANGE, lambda call, message: calls.append(call))
    headers = {
        "authorization": "a token",
        "grpc_metadata_hasleader": "true",
        "cookie": "x",
        "grpc_timeout": "9m",
    }
    exchange = Recorded("/v3/kv/range", **headers)
    Gateway(server)(exchange)
    (call,) = calls
    assert call.method == RANGE
    assert list(call.metadata) == [("authorization", "a token"), ("hasleader", "true")]
    assert call.header("hasleader") == "true"
    assert call.header("cookie") is None
    assert call.deadline is not None
    assert (await exchange.ended())["message"] == "context deadline exceeded"
    assert exchange.status == 504
    assert call.cancelled
    call.reply(b"")  # too late, so ignored


async def test_a_bug_in_a_handler_only_affects_its_client(caplog: pytest.LogCaptureFixture) -> None:
    server = Server()

    def unary(call: Call, message: bytes) -> None:
        raise ZeroDivisionError("a bug on purpose")

    async def stream(stream: ServerStream) -> None:
        raise ZeroDivisionError("a bug on purpose")

    server.add_unary(RANGE, unary)
    server.add_stream(WATCH, stream)
    for path in ("/v3/kv/range", "/v3/watch"):
        exchange = Recorded(path)
        Gateway(server)(exchange)
        assert "ZeroDivisionError" in json.dumps(await exchange.ended())
        assert exchange.status == 500
    assert len(caplog.records) == 2


async def test_large_messages_are_converted_in_a_worker_thread() -> None:
    server = Server()
    large = rpc_pb2.RangeRequest(key=bytes(INLINE_BYTES))

    def echo(call: Call, message: bytes) -> None:
        assert message == large.SerializeToString()
        call.reply(rpc_pb2.RangeResponse(kvs=[{"value": large.key}]).SerializeToString())
        call.reply(b"")  # ignored, because the call was already answered

    server.add_unary(RANGE, echo)
    text = "A" * (INLINE_BYTES // 3 * 4) + "AA=="
    exchange = Recorded("/v3/kv/range", json.dumps({"key": text}).encode())
    Gateway(server)(exchange)
    assert exchange.status == 0
    assert exchange.held > INLINE_BYTES
    assert await exchange.ended() == {"kvs": [{"value": text}]}
    assert exchange.held == 0


async def test_too_many_conversions_are_refused_with_what_was_done(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A client may repeat a request that was refused, but not one whose answer is missing."""
    monkeypatch.setattr("oarlock.server.api.scheduling.worker.WAITING_MAX", 0)
    server, large = Server(), rpc_pb2.RangeResponse(kvs=[{"value": bytes(INLINE_BYTES)}])
    server.add_unary(RANGE, lambda call, message: call.reply(large.SerializeToString()))
    for body, told in ((b"{}" + b" " * INLINE_BYTES, "too many requests"), (b"{}", "request timed out")):
        exchange = Recorded("/v3/kv/range", body)
        Gateway(server)(exchange)
        assert (await exchange.ended())["message"] == f"etcdserver: {told}"
        assert exchange.held == 0


@pytest.mark.parametrize("padding", [0, INLINE_BYTES])
async def test_a_transaction_nested_too_deeply_is_refused(padding: int) -> None:
    server = Server()
    server.add_unary(TXN, lambda call, message: call.reply(b""))
    body = b'{"success":[{"requestTxn":' * 300 + b"{}" + b"}]}" * 300 + b" " * padding
    exchange = Recorded("/v3/kv/txn", body)
    Gateway(server)(exchange)
    assert (await exchange.ended())["message"].endswith("nested at most 50 levels deep")


async def test_no_stream_begins_if_the_client_left_while_its_request_was_decoded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    server, begun, left, read = Server(), list[ServerStream](), threading.Event(), asyncio.Event()
    loop = asyncio.get_running_loop()

    async def watch(stream: ServerStream) -> None:
        begun.append(stream)

    def slowly(*_: object) -> list[bytes]:
        loop.call_soon_threadsafe(read.set)
        left.wait(60)
        return []

    server.add_stream(WATCH, watch)
    monkeypatch.setattr("oarlock.server.api.gateway.gateway._read", slowly)
    exchange = Recorded("/v3/watch", bytes(INLINE_BYTES + 1))
    Gateway(server)(exchange)
    await read.wait()
    exchange.leave()
    left.set()

    async def read_and_done() -> bool:
        return not exchange.held

    await eventually(read_and_done)
    assert not server.tasks
    assert not begun


async def test_data_for_many_streams_is_encoded_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a large change that thousands watch would block the member for a minute."""
    server, sent = Server(), list[bytes]()
    event = kv_pb2.Event(kv=kv_pb2.KeyValue(key=b"k", value=bytes(100_000)))
    head = rpc_pb2.WatchResponse(header=rpc_pb2.ResponseHeader(revision=7), watch_id=3)
    shared = rpc_pb2.WatchResponse(events=[event]).SerializeToString()

    async def watch(stream: ServerStream) -> None:
        stream.write(head.SerializeToString(), shared)

    server.add_stream(WATCH, watch)
    monkeypatch.setattr(Recorded, "send", lambda exchange, data: sent.append(data))
    exchanges = [Recorded("/v3/watch") for _ in range(2)]
    for exchange in exchanges:
        Gateway(server)(exchange)
        await exchange.done.wait()
    assert sent[1] is sent[3]
    head.events.append(event)
    assert sent[0] + sent[1] == b'{"result":%b}\n' % encode(head)


async def test_a_stream_waits_for_its_reader_and_ends_when_it_leaves() -> None:
    server, ended = Server(), asyncio.Event()
    sent = 0

    async def endless(stream: ServerStream) -> None:
        nonlocal sent
        assert [message async for message in stream.messages()] == [b"", b""]
        try:
            while True:
                await stream.send(b"")
                sent += 1
                await asyncio.sleep(0)
        finally:
            ended.set()

    server.add_stream(WATCH, endless)
    exchange = Recorded("/v3/watch", b"{}{}")
    Gateway(server)(exchange)
    while sent < 3:  # noqa: ASYNC110
        await asyncio.sleep(0)
    exchange.room = False
    for _ in range(10):
        await asyncio.sleep(0)
    before = sent
    for _ in range(10):
        await asyncio.sleep(0)
    assert sent == before
    exchange.room = True
    exchange.on_writable()
    while sent == before:  # noqa: ASYNC110
        await asyncio.sleep(0)
    assert exchange.answer.startswith(b'{"result":{}}\n' * 4)
    exchange.leave()
    await asyncio.wait_for(ended.wait(), 60)


async def test_a_stream_that_waits_for_its_client_ends_when_the_server_stops() -> None:
    server = Server()

    async def wait(stream: ServerStream) -> None:
        await stream.send(b"")
        await stream.wait_closed()

    async def refuse(stream: ServerStream) -> None:
        raise RpcError(StatusCode.PERMISSION_DENIED, "no")

    server.add_stream(WATCH, wait)
    server.add_stream("/etcdserverpb.Maintenance/Snapshot", refuse)
    exchange, refused = Recorded("/v3/watch"), Recorded("/v3/maintenance/snapshot")
    for each in (exchange, refused):
        Gateway(server)(each)
    assert await refused.ended() == {
        "error": {"grpc_code": 7, "http_code": 403, "message": "no", "http_status": "Forbidden"}
    }
    while not exchange.answer:  # noqa: ASYNC110
        await asyncio.sleep(0)
    await server.close()
    assert "error" in await exchange.ended()
    assert exchange.status == 200
