"""Well-formed but hostile requests: each gets an error, and other clients are served."""

import asyncio
import struct

import pytest

from oarlock.client import Client
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel, RpcError, StatusCode
from oarlock.rpc.http2 import frames
from oarlock.rpc.http2.frames import frame
from oarlock.server.processes import HOST, ProcessCluster
from tests.integration.test_hostile import send, serving
from tests.polling import PATIENCE
from tests.rpc.http2 import hostile

pytestmark = pytest.mark.processes

MALFORMED = StatusCode.INTERNAL
WRONG = StatusCode.INVALID_ARGUMENT
UNKNOWN_METHOD = StatusCode.UNIMPLEMENTED


def nested(levels: int) -> bytes:
    """Encode deeply nested transactions. Encoders refuse more than a hundred levels."""
    message = b""
    for _ in range(levels):
        operation = b"\x22" + varint(len(message)) + message
        message = b"\x12" + varint(len(operation)) + operation
    return message


def varint(number: int) -> bytes:
    out = bytearray()
    while number > 0x7F:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*out, number])


def operations(count: int) -> bytes:
    put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"k")).SerializeToString()
    return (b"\x12" + varint(len(put)) + put) * count


REQUESTS = [
    ("a hundred thousand operations", "KV/Txn", operations(100_000), WRONG),
    ("a hundred levels", "KV/Txn", nested(100), WRONG),
    ("ten thousand levels", "KV/Txn", nested(10_000), WRONG),
    ("a transaction cut short", "KV/Txn", nested(10)[:-1], MALFORMED),
    ("a key of 1.6 MB", "KV/Put", rpc_pb2.PutRequest(key=bytes(1_600_000)).SerializeToString(), WRONG),
    ("a name that is not UTF-8", "Auth/UserAdd", b"\x0a\x02\xff\xfe", MALFORMED),
    ("a token that is not UTF-8", "Auth/Authenticate", b"\x0a\x01\xc0", MALFORMED),
    ("a field cut short", "KV/Range", b"\x0a\x7fab", MALFORMED),
    ("a field longer than any message", "KV/Range", b"\x0a\xff\xff\xff\xff\x0f", MALFORMED),
    ("a number without an end", "KV/Range", b"\x18" + b"\xff" * 1000, MALFORMED),
    ("a text where a number belongs", "KV/Put", b"\x0a\x01k\x19", MALFORMED),
    ("a group that never ends", "KV/DeleteRange", b"\x0b" * 100_000, MALFORMED),
    (
        "a revision from the future",
        "KV/Range",
        b"\x0a\x01k\x20" + varint((1 << 63) - 1),
        StatusCode.OUT_OF_RANGE,
    ),
    ("a path upwards", "KV/../Auth/UserList", b"", UNKNOWN_METHOD),
    ("a path with a detour", "KV//Range", b"", UNKNOWN_METHOD),
    ("an encoded path", "KV/%52ange", b"", UNKNOWN_METHOD),
    ("other letters", "kv/range", b"", UNKNOWN_METHOD),
    ("a path of 20 kB", "KV/" + "Range/" * 3333, b"", UNKNOWN_METHOD),
]


async def test_hostile_requests_get_errors_and_others_are_served(cluster: ProcessCluster) -> None:
    victim = cluster.members[0]
    channel = Channel(HOST, victim.client_port)
    await channel.connect()
    async with serving(victim):
        for name, method, message, expected in REQUESTS:
            for _ in range(5):
                with pytest.raises(RpcError) as caught:
                    await channel.unary(f"/etcdserverpb.{method}", message, timeout=PATIENCE)
                assert (name, caught.value.code) == (name, expected)
    await channel.close()
    assert "Traceback" not in victim.log_tail(100)


PATHS = [
    b"/../../../../etc/passwd",
    b"//etc/passwd",
    b"/health/../../etc/passwd",
    b"/%2e%2e/%2e%2e/etc/passwd",
    b"/..\\..\\etc\\passwd",
    b"/health%00.html",
    b"/v3/kv/../../metrics",
    b"file:///etc/passwd",
    b"/" + b"a/" * 7000,
]
BODIES = [
    b"{" * 100_000,
    b'{"key":' * 50_000,
    b"[" * 1_000_000,
    b'{"key":"\xff\xfe"}',
    b'{"key":"not base64!"}',
    b'{"key":"YQ==","limit":1' + b"0" * 100_000 + b"}",
    b'{"key":"YQ==","limit":"one"}',
]


async def test_hostile_requests_over_http_get_errors(cluster: ProcessCluster) -> None:
    victim = cluster.members[0]
    async with serving(victim):
        for path in PATHS:
            head = b"GET %b HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n" % path
            answer = await send(victim.client_port, head, PATIENCE)
            assert answer.startswith(b"HTTP/1.1 4"), (path[:60], answer[:200])
            assert b"root:" not in answer
        for body in BODIES:
            head = b"POST /v3/kv/range HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n"
            head += b"Content-Length: %d\r\n\r\n"
            answer = await send(victim.client_port, head % len(body) + body, PATIENCE)
            assert answer.startswith(b"HTTP/1.1 4"), (body[:60], answer[:200])
    assert "Traceback" not in victim.log_tail(100)


async def test_memory_is_bounded_if_responses_are_not_read(cluster: ProcessCluster) -> None:
    """The connections request large ranges, but never read a response."""
    victim = cluster.members[0]
    async with Client([victim.endpoint], timeout=PATIENCE) as client:
        for number in range(40):
            await client.put(f"large/{number}", bytes(1_000_000))
    everything = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", serializable=True).SerializeToString()
    body = struct.pack(">BI", 0, len(everything)) + everything
    block = hostile.request_block(b"/etcdserverpb.KV/Range")
    asks = [
        frames.headers(stream_id, block, end_stream=False) + frame(frames.DATA, 1, stream_id, body)
        for stream_id in range(1, 200, 2)
    ]
    hello = frames.PREFACE + frames.settings({frames.SETTINGS_INITIAL_WINDOW_SIZE: 0})
    async with serving(victim, growth_mib_max=300):
        for _ in range(10):
            async with hostile.enemy(HOST, victim.client_port, hello) as one:
                await one.send(b"".join(asks))
                await asyncio.sleep(0.5)


@pytest.mark.parametrize("end", [b"", b"m/3"], ids=["get", "range"])
async def test_many_large_reads_in_one_packet_cost_bounded_memory_and_time(
    cluster: ProcessCluster, end: bytes
) -> None:
    """Each read is just small enough to run on the event loop."""
    victim = cluster.members[0]
    async with Client([victim.endpoint], timeout=PATIENCE) as client:
        for number in range(3):
            await client.put(f"m/{number}", bytes(1_300_000))
    message = rpc_pb2.RangeRequest(key=b"m/0", range_end=end).SerializeToString()
    body = struct.pack(">BI", 0, len(message)) + message
    block = hostile.request_block(b"/etcdserverpb.KV/Range")
    asks = [
        frames.headers(stream_id, block, end_stream=False) + frame(frames.DATA, 1, stream_id, body)
        for stream_id in range(1, 4000, 2)
    ]
    hello = frames.PREFACE + frames.settings({})
    async with serving(victim), hostile.enemy(HOST, victim.client_port, hello) as one:
        await one.send(b"".join(asks))
        await asyncio.sleep(1)


BEGINNINGS = {
    "a request line": b"GET /health",
    "headers": b"POST /v3/kv/range HTTP/1.1\r\nHost: localhost\r\n",
    "a preface": frames.PREFACE[:5],
    "a frame": frames.PREFACE + frames.settings({})[:3],
}


async def test_connections_with_very_slow_requests_are_closed(cluster: ProcessCluster) -> None:
    """The Slowloris attack: hundreds of clients send a byte from time to time, and never finish."""
    victim = cluster.members[0]

    async def drip(beginning: bytes) -> None:
        reader, writer = await asyncio.open_connection(HOST, victim.client_port)
        writer.write(beginning)
        shown_out = asyncio.create_task(reader.read())
        try:
            async with asyncio.timeout(PATIENCE):
                while not shown_out.done():
                    writer.write(b"a")
                    await asyncio.wait([shown_out], timeout=1)
        finally:
            shown_out.cancel()
            writer.transport.abort()

    async with serving(victim):
        done = await asyncio.gather(
            *(drip(beginning) for beginning in BEGINNINGS.values() for _ in range(75)), return_exceptions=True
        )
    assert [problem for problem in done if not isinstance(problem, ConnectionError | None)] == []
