"""HTTP on real sockets: TLS, both protocols on one port, and graceful shutdown; on both event loops."""

import asyncio
import contextlib
import gc
import math
import socket
import ssl
import weakref
from collections.abc import Callable
from pathlib import Path

import pytest

from oarlock.rpc.grpc import Call, Channel, RpcError, Server, StatusCode
from oarlock.rpc.http2 import frames
from oarlock.rpc.http2.exchange import Exchange
from oarlock.rpc.http2.limits import Limits
from tests.polling import until
from tests.rpc.http2 import hostile

DATA = Path(__file__).parent / "data"


def tls(server: bool, *protocols: str) -> ssl.SSLContext:
    """Create a context for one end, with the tests' certificate."""
    if server:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(DATA / "localhost.crt", DATA / "localhost.key")
    else:
        context = ssl.create_default_context(cafile=str(DATA / "localhost.crt"))
    context.set_alpn_protocols(list(protocols))
    return context


async def echo_server(limits: Limits | None = None, *, secure: bool = False) -> tuple[Server, str, int]:
    server = Server(limits=limits)
    server.add_unary("/t.T/Echo", lambda call, message: call.reply(message))
    host, port = await server.listen("127.0.0.1", 0, ssl=tls(True, "h2", "http/1.1") if secure else None)
    return server, host, port


async def raw(host: str, port: int, data: bytes) -> bytes:
    """Send bytes, then read until the connection ends."""
    reader, writer = await asyncio.open_connection(host, port)
    writer.write(data)
    answer = await asyncio.wait_for(reader.read(), 60)
    writer.close()
    await writer.wait_closed()
    return answer


@pytest.mark.parametrize("iterations", range(6))
async def test_connection_that_is_accepted_just_before_the_close_is_closed_too(iterations: int) -> None:
    """The event loop reports an accepted connection only some iterations later, and may end before that."""
    server, host, port = await echo_server()
    with socket.create_connection((host, port), timeout=60) as caller:
        for _ in range(iterations):
            await asyncio.sleep(0)
        await server.close()
        with contextlib.suppress(ConnectionResetError):
            assert caller.recv(1) == b"", "it is closed without another loop iteration"


async def test_http1_is_served_with_any_keepalive_times() -> None:
    server, host, port = await echo_server(Limits(keepalive_interval=math.inf, keepalive_timeout=math.inf))
    assert b" 404 " in await raw(host, port, b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
    await server.close()
    server, host, port = await echo_server(Limits(keepalive_interval=1e6, keepalive_timeout=1e6))
    assert b" 404 " in await raw(host, port, b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
    await server.close()


async def test_a_call_on_a_closing_connection_fails_with_the_servers_reason() -> None:
    server, host, port = await echo_server()
    channel = Channel(host, port)
    await channel.connect()
    channel._shell._transport.abort()
    with pytest.raises(RpcError) as caught:
        await channel.unary("/t.T/Echo", b"x" * 1_000_000)
    assert caught.value.code is StatusCode.UNAVAILABLE
    await channel.close()
    await server.close(0)


async def test_the_first_bytes_select_the_protocol() -> None:
    server, host, port = await echo_server()
    server.http = lambda exchange: exchange.respond(200, [], exchange.target.encode())
    answer = await raw(host, port, b"GET /health HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
    assert answer.startswith(b"HTTP/1.1 200 OK\r\n")
    assert answer.endswith(b"/health")
    answer = await raw(host, port, b"PRIVATE / HTTP/1.1\r\nConnection: close\r\nHost: x\r\n\r\n")
    assert answer.startswith(b"HTTP/1.1 200 OK\r\n")  # the request starts like the preface, but differs later
    channel = Channel(host, port)
    await channel.connect()
    assert await channel.unary("/t.T/Echo", b"x") == b"x"
    await channel.close()
    await server.close(0)


async def test_client_that_has_closed_its_sending_side_still_gets_its_answer() -> None:
    server, host, port = await echo_server()
    reader, writer = await asyncio.open_connection(host, port)
    writer.write(b"GET /nothing HTTP/1.1\r\nHost: x\r\n\r\n")
    writer.write_eof()
    assert b"404" in await asyncio.wait_for(reader.read(), 60)
    writer.close()
    await writer.wait_closed()
    await server.close(0)


async def test_a_failing_handler_answers_500_or_cuts_the_answer(caplog: pytest.LogCaptureFixture) -> None:
    server, host, port = await echo_server()

    def broken(exchange: Exchange) -> None:
        if exchange.target == "/late":
            exchange.begin(200)
            exchange.send(b"half")
        raise ZeroDivisionError("a bug on purpose")

    server.http = broken
    assert b"500" in await raw(host, port, b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
    assert b"0\r\n\r\n" not in await raw(host, port, b"GET /late HTTP/1.1\r\nHost: x\r\n\r\n")
    assert "a bug on purpose" in caplog.text
    await server.close(0)


@pytest.mark.peers
@pytest.mark.parametrize("version", ["--http1.1", "--http2-prior-knowledge"])
async def test_an_endless_stream_waits_for_its_reader_and_ends_when_the_reader_leaves(version: str) -> None:
    server, host, port = await echo_server()
    sent = 0
    gone = asyncio.Event()

    def endless(exchange: Exchange) -> None:
        def more() -> None:
            nonlocal sent
            while exchange.writable and not exchange.over:
                exchange.send(bytes(10_000))
                sent += 10_000

        exchange.on_writable = more
        exchange.on_gone = gone.set
        exchange.begin(200)
        more()

    server.http = endless
    curl = await asyncio.create_subprocess_exec(
        *("curl", "-sN", version, "-d", "x" * 100_000, f"http://{host}:{port}/"),
        stdout=asyncio.subprocess.PIPE,
    )
    assert curl.stdout is not None
    await curl.stdout.readexactly(3_000_000)
    while not await _stands_still(lambda: sent):
        pass
    assert sent < 60_000_000  # it filled the buffers of sockets and pipes, but not our memory
    curl.kill()
    await asyncio.wait_for(gone.wait(), 60)
    await curl.communicate()
    await server.close(0)


async def _stands_still(count: Callable[[], int]) -> bool:
    before = count()
    await asyncio.sleep(0.05)
    return count() == before


async def test_open_requests_are_answered_before_a_server_stops() -> None:
    server, host, port = await echo_server()
    arrived: asyncio.Future[Exchange] = asyncio.get_running_loop().create_future()
    server.http = arrived.set_result
    reader, writer = await asyncio.open_connection(host, port)
    writer.write(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\nhi")
    exchange = await arrived
    closing = asyncio.create_task(server.close(60))
    await asyncio.sleep(0)
    exchange.respond(200, (), exchange.body)
    assert (await asyncio.wait_for(reader.read(), 60)).endswith(b"hi")
    writer.close()
    await asyncio.wait_for(closing, 60)


async def test_tls_with_alpn_serves_both_protocols() -> None:
    server, host, port = await echo_server(secure=True)
    channel = Channel(host, port, ssl=tls(False, "h2"))
    await channel.connect()
    assert await channel.unary("/t.T/Echo", b"x" * 1_000_000) == b"x" * 1_000_000
    await channel.close()
    reader, writer = await asyncio.open_connection(host, port, ssl=tls(False, "http/1.1"))
    assert writer.get_extra_info("ssl_object").selected_alpn_protocol() == "http/1.1"
    writer.write(b"GET /nothing HTTP/1.1\r\nHost: x\r\n\r\n")
    assert (await reader.readline()).startswith(b"HTTP/1.1 404")
    writer.close()
    await writer.wait_closed()
    await server.close(0)


async def test_a_certificate_identifies_a_client_if_that_is_enabled() -> None:
    server = Server()
    server.add_unary("/t.T/Who", lambda call, message: call.reply(call.certificate_name.encode()))
    context = tls(True, "h2")
    context.load_verify_locations(DATA / "localhost.crt")
    context.verify_mode = ssl.CERT_REQUIRED
    mine = tls(False, "h2")
    mine.load_cert_chain(DATA / "localhost.crt", DATA / "localhost.key")
    for secure, identify, name in ((context, True, b"localhost"), (context, False, b""), (None, True, b"")):
        host, port = await server.listen("127.0.0.1", 0, ssl=secure, identify=identify)
        channel = Channel(host, port, ssl=mine if secure else None)
        await channel.connect()
        assert await channel.unary("/t.T/Who", b"") == name
        await channel.close()
    await server.close(0)


async def test_untrusted_certificate_is_one_clear_error() -> None:
    server, host, port = await echo_server(secure=True)
    channel = Channel(host, port, ssl=ssl.create_default_context())
    with pytest.raises(RpcError, match=r"cannot connect to 127\.0\.0\.1:\d+: .*certificate") as caught:
        await channel.connect()
    assert caught.value.code is StatusCode.UNAVAILABLE
    await server.close(0)


async def test_port_in_use_raises_an_os_error() -> None:
    server, host, port = await echo_server()
    with pytest.raises(OSError, match="address already in use"):
        await Server().listen(host, port)
    await server.close(0)


async def test_several_addresses_are_served() -> None:
    server, host, first = await echo_server()
    _, second = await server.listen(host, 0)
    for port in (first, second):
        channel = Channel(host, port)
        await channel.connect()
        assert await channel.unary("/t.T/Echo", b"x") == b"x"
        await channel.close()
    await server.close(0)


async def test_graceful_close_waits_for_calls_and_accepts_no_new_ones() -> None:
    server = Server()
    calls: list[Call] = []
    arrived = asyncio.Event()

    def hold(call: Call, message: bytes) -> None:
        calls.append(call)
        arrived.set()

    server.add_unary("/t.T/Hold", hold)
    host, port = await server.listen("127.0.0.1", 0)
    channel = Channel(host, port)
    await channel.connect()
    call = asyncio.create_task(channel.unary("/t.T/Hold", b""))
    await arrived.wait()
    closing = asyncio.create_task(server.close(60))
    await until(lambda: not channel.connected)  # wait until GOAWAY has arrived
    with pytest.raises(RpcError) as refused:
        await channel.unary("/t.T/Hold", b"")
    assert refused.value.not_processed
    calls[0].reply(b"done")
    assert await call == b"done"
    await asyncio.wait_for(closing, 60)
    assert server.connections == 0
    await channel.close()


async def test_close_cuts_calls_that_exceed_the_grace_period() -> None:
    server = Server()
    server.add_unary("/t.T/Never", lambda call, message: None)
    host, port = await server.listen("127.0.0.1", 0)
    channel = Channel(host, port)
    await channel.connect()
    call = asyncio.create_task(channel.unary("/t.T/Never", b""))
    await asyncio.sleep(0)
    async with hostile.enemy(host, port, frames.PREFACE):
        await server.close(0.1)
    with pytest.raises(RpcError) as cut:
        await call
    assert cut.value.code is StatusCode.UNAVAILABLE
    await channel.close()


async def test_connection_above_the_limit_is_closed_at_once() -> None:
    server, host, port = await echo_server(Limits(max_connections=2))
    channels = [Channel(host, port) for _ in range(3)]
    for channel in channels[:2]:
        await channel.connect()
    with pytest.raises(RpcError, match="cannot connect"):
        await channels[2].connect()
    await channels[0].close()
    await until(lambda: server.connections <= 1)
    await channels[2].connect()
    assert await channels[2].unary("/t.T/Echo", b"x") == b"x"
    for channel in channels:
        await channel.close()
    await server.close(0)


@pytest.mark.slow
async def test_connections_are_freed_without_the_garbage_collector() -> None:
    """A server rarely runs the garbage collector, but health checks may connect every second for years."""
    server, host, port = await echo_server()
    seen: list[weakref.ref[object]] = []

    def answer(exchange: Exchange) -> None:
        exchange.on_gone = exchange.on_writable = lambda: exchange.end()
        seen.extend([weakref.ref(exchange), weakref.ref(exchange._connection)])  # type: ignore[attr-defined]
        exchange.respond(200, (), b"x")

    server.http = answer
    gc.collect()
    gc.disable()
    try:
        for head in (b"GET / HTTP/1.0\r\n\r\n", b"POST / HTTP/1.0\r\nContent-Length: 2\r\n\r\nhi"):
            assert (await raw(host, port, head)).endswith(b"x")
        await server.close()
        assert [ref() for ref in seen] == [None] * 4
    finally:
        gc.enable()
