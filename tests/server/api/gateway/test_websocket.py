"""Web pages make calls through WebSockets, with the client of a well-known library in their place."""

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from websockets.asyncio.client import ClientConnection, connect
from websockets.exceptions import InvalidStatus

from oarlock.rpc.http2 import websocket as ws
from oarlock.server.api import Gateway
from oarlock.server.api.gateway.websocket import LATER_BYTES
from tests.polling import eventually
from tests.server.api.single import SingleMember, auth_with

A = "YQ=="
"""The key a in base64."""
WATCH = {"create_request": {"key": A}}
WATCH_METHOD = "/etcdserverpb.Watch/Watch"


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[SingleMember]:
    async with SingleMember(tmp_path, auth=auth_with()) as member:
        member.server.http = Gateway(member.server)
        yield member


def opened(member: SingleMember, path: str, *protocols: str) -> connect:
    options: Any = {"subprotocols": protocols} if protocols else {}
    return connect(f"ws://{member.endpoint}/v3/{path}", max_size=None, **options)


async def ask(socket: ClientConnection, request: object) -> Any:
    await socket.send(json.dumps(request))
    return json.loads(await socket.recv())


async def code_of(socket: ClientConnection) -> int | None:
    """Wait for the end of a connection, and return the code that the server gave."""
    await socket.wait_closed()
    return socket.close_code


async def test_watches_are_created_and_cancelled_while_events_arrive(member: SingleMember) -> None:
    async with opened(member, "watch") as socket:
        assert (await ask(socket, WATCH))["result"]["created"]
        assert (await ask(socket, WATCH))["result"]["watch_id"] == "1"
        async with opened(member, "kv/put") as other:
            assert "header" in await ask(other, {"key": A, "value": "x" * 40_000})
            assert await code_of(other) == ws.NORMAL
        events = [json.loads(await socket.recv())["result"]["events"] for _ in range(2)]
        assert [event["kv"]["value"] for (event,) in events] == ["x" * 40_000] * 2
        assert (await ask(socket, {"cancel_request": {"watch_id": "0"}}))["result"]["canceled"]
        await (await socket.ping())
        assert member.server.count()[WATCH_METHOD].in_flight == 1

    async def ended() -> bool:
        return member.server.count()[WATCH_METHOD].in_flight == 0

    await eventually(ended)


async def test_a_lease_is_renewed_again_and_again(member: SingleMember) -> None:
    async with opened(member, "lease/grant") as socket:
        lease = (await ask(socket, {"TTL": 60}))["ID"]
    async with opened(member, "lease/keepalive") as socket:
        for _ in range(3):
            assert (await ask(socket, {"ID": lease}))["result"]["TTL"] == "60"


async def test_the_token_comes_as_a_subprotocol(member: SingleMember) -> None:
    async with member.client() as client:
        await client.user_add("root", "pw")
        await client.role_add("root")
        await client.user_grant_role("root", "root")
        await client.auth_enable()
    async with opened(member, "auth/authenticate") as socket:
        token = (await ask(socket, {"name": "root", "password": "pw"}))["token"]
    async with opened(member, "watch", "Bearer", token) as socket:
        assert socket.subprotocol == "Bearer"
        assert "cancel_reason" not in (await ask(socket, WATCH))["result"]
    async with opened(member, "kv/range", "Bearer", "wrong") as socket:
        assert (await ask(socket, {"key": A}))["error"] == "etcdserver: invalid auth token"


async def test_broken_rules_close_the_connection_with_a_code(member: SingleMember) -> None:
    async with opened(member, "watch") as socket:
        assert (await ask(socket, "wrong"))["code"] == 2
        assert await code_of(socket) == ws.NORMAL
    async with opened(member, "watch") as socket:
        await ask(socket, WATCH)
        await socket.send(" " * LATER_BYTES + "{}")
        assert await code_of(socket) == ws.TOO_LARGE
    for headers in ({"Sec-WebSocket-Version": "8"}, {"Sec-WebSocket-Key": "short"}):
        request = {
            "Host": "localhost",
            "Upgrade": "websocket",
            "Connection": "Upgrade",
            "Sec-WebSocket-Version": "13",
            **headers,
        }
        reader, writer = await asyncio.open_connection(*member.endpoint.split(":"))
        lines = "".join(f"{name}: {value}\r\n" for name, value in request.items())
        writer.write(f"GET /v3/watch HTTP/1.1\r\n{lines}\r\n".encode())
        assert (await reader.readline()).split()[1] in (b"426", b"400")
        writer.close()
    with pytest.raises(InvalidStatus, match="404"):
        async with opened(member, "no/such/path"):
            pass


@pytest.mark.parametrize(
    ("payload", "answer"),
    [
        (b"", b""),
        ((1001).to_bytes(2) + b"bye", (1001).to_bytes(2)),
        ((4999).to_bytes(2), (4999).to_bytes(2)),
        (b"\x03", (1002).to_bytes(2)),
        *((code.to_bytes(2), (1002).to_bytes(2)) for code in (0, 999, 1004, 1005, 1006, 1015, 2999, 5000)),
        ((1000).to_bytes(2) + b"\xff", (1007).to_bytes(2)),
    ],
)
async def test_a_close_frame_is_checked_and_echoed(
    member: SingleMember, payload: bytes, answer: bytes
) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", member.port)
    writer.write(
        b"GET /v3/watch HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
        b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n"
    )
    await reader.readuntil(b"\r\n\r\n")
    writer.write(bytes((0x80 | ws.CLOSE, 0x80 | len(payload))) + bytes(4) + payload)
    frame = await reader.read()
    writer.close()
    assert (frame[0], frame[2:4]) == (0x80 | ws.CLOSE, answer)


@pytest.mark.parametrize("depth", [48, 49, 50])
async def test_the_deepest_transaction_is_answered(member: SingleMember, depth: int) -> None:
    request: Any = {"success": [{"request_put": {"key": A}}, {"request_range": {"key": A}}]}
    for _ in range(depth - 1):
        request = {"success": [{"request_txn": request}]}
    async with opened(member, "kv/txn") as socket:
        answer = await asyncio.wait_for(ask(socket, request), 60)
    assert answer["header"]["revision"] == "2"
    for _ in range(depth - 1):
        assert answer["succeeded"] is True
        [operation] = answer["responses"]
        answer = operation["response_txn"]
    assert answer["responses"][1]["response_range"]["kvs"][0]["key"] == A


@pytest.mark.parametrize("depth", [51, 100, 500])
async def test_a_deeper_transaction_gets_an_error_that_names_the_limit(
    member: SingleMember, depth: int
) -> None:
    put = '{"success":[{"request_put":{"key":"YQ=="}}]}'
    async with opened(member, "kv/txn") as socket:
        await socket.send('{"failure":[{"request_txn":' * (depth - 1) + put + "}]}" * (depth - 1))
        answer = json.loads(await asyncio.wait_for(socket.recv(), 60))
    assert answer["code"] == 3
    assert answer["message"].endswith("nested at most 50 levels deep")


@pytest.mark.parametrize("encoder", ["server.api.gateway.json_messages._plain", "server.api.kv.encode_txn"])
async def test_a_response_that_cannot_be_encoded_becomes_an_error(
    member: SingleMember, monkeypatch: pytest.MonkeyPatch, encoder: str
) -> None:
    def fail(*_: object) -> None:
        raise MemoryError

    monkeypatch.setattr(f"oarlock.{encoder}", fail)
    async with opened(member, "kv/txn") as socket:
        answer = await asyncio.wait_for(ask(socket, {"success": [{"request_put": {"key": A}}]}), 60)
    assert "was executed, but its response cannot be encoded" in answer["message"]
    assert "lacks the memory: ask for less" in answer["message"]


@pytest.mark.parametrize(("offer", "chosen"), [(("chat", "Bearer", "a.1"), "Bearer"), (("Bearer2",), None)])
async def test_only_an_offered_subprotocol_is_chosen(
    member: SingleMember, offer: tuple[str, ...], chosen: str | None
) -> None:
    async with opened(member, "watch", *offer) as socket:
        assert socket.subprotocol == chosen
