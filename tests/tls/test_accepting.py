"""Accepting TLS connections from badly behaved clients: limited time and memory, and one log line each."""

import asyncio
import contextlib
import gc
import ssl
import weakref
from collections.abc import AsyncIterator
from typing import cast

import pytest

from oarlock.tls import Acceptor, Certificates, acceptor, client_context, server_context
from oarlock.tls.authority import Authority
from tests.polling import eventually


class Echo(asyncio.Protocol):
    """Sends back what it receives."""

    lost = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self.transport.write(data)
        if data.endswith(b"bye"):
            self.transport.close()

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost = True


class Port:
    """A listening port and the connections that it accepted."""

    def __init__(self, context: ssl.SSLContext, seconds: float) -> None:
        self.served: list[Echo] = []
        self.acceptor = Acceptor(context, self._make, seconds, lambda why: why.encode())
        self.port = 0

    def _make(self) -> Echo:
        self.served.append(Echo())
        return self.served[-1]

    async def connect(
        self, context: ssl.SSLContext | None = None
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        return await asyncio.open_connection("127.0.0.1", self.port, ssl=context)


@contextlib.asynccontextmanager
async def listening(context: ssl.SSLContext, seconds: float = 10.0) -> AsyncIterator[Port]:
    port = Port(context, seconds)
    server = await asyncio.get_running_loop().create_server(port.acceptor, "127.0.0.1", 0)
    port.port = server.sockets[0].getsockname()[1]
    try:
        yield port
    finally:
        server.close()
        await port.acceptor.close()
        for echo in port.served:
            echo.transport.abort()
        await eventually(lambda: _are(all(echo.lost for echo in port.served)))
        await server.wait_closed()


async def _are(condition: bool) -> bool:
    return condition


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    return Authority(tmp_path_factory.mktemp("ca")).issue("member")


async def test_data_is_echoed_and_both_ends_close_cleanly(certificates: Certificates) -> None:
    async with listening(server_context(certificates)) as port:
        reader, writer = await port.connect(client_context(certificates))
        data = bytes(range(256)) * 20_000
        writer.write(data)
        assert await reader.readexactly(len(data)) == data
        writer.write(b"bye")
        assert await reader.read() == b"bye", "the connection ends without an error"
        writer.close()
        await writer.wait_closed()


async def test_a_closed_connection_is_freed_without_the_garbage_collector(
    certificates: Certificates,
) -> None:
    """A server rarely runs the garbage collector, and each connection holds 30 KiB."""
    gc.disable()
    try:
        async with listening(server_context(certificates)) as port:
            _, writer = await port.connect(client_context(certificates))
            writer.write(b"bye")
            await eventually(lambda: _are(bool(port.served) and port.served[0].lost))
            connection = weakref.ref(port.served.pop().transport)
            writer.close()
            await eventually(lambda: _are(connection() is None))
    finally:
        gc.enable()


async def test_a_client_that_does_not_finish_its_handshake_is_cut_in_time(
    certificates: Certificates, caplog: pytest.LogCaptureFixture
) -> None:
    async with listening(server_context(certificates), seconds=0.2) as port:
        for start in (b"", b"\x16", b"\x16\x03\x01\x02\x00\x01"):
            reader, writer = await port.connect()
            writer.write(start)
            async with asyncio.timeout(60):
                assert await reader.read() == b""
            writer.close()
    assert [record.getMessage().partition("failed: ")[2] for record in caplog.records] == [
        "its handshake took longer than 0.2 s"
    ]


@pytest.mark.parametrize(
    "garbage", [b"GET / HTTP/1.1\r\n\r\n", b"\x16\x03\x01\x00\x05garbage" * 1000, b"\0" * 99]
)
async def test_garbage_is_answered_once_and_closed(certificates: Certificates, garbage: bytes) -> None:
    async with listening(server_context(certificates)) as port:
        reader, writer = await port.connect()
        writer.write(garbage)
        async with asyncio.timeout(60):
            answer = await reader.read()
        assert len(answer) < 200
        writer.close()
        assert port.served == []


async def test_many_idle_connections_do_not_lock_out_an_honest_client(
    certificates: Certificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(acceptor, "HANDSHAKES_MAX", 20)
    async with listening(server_context(certificates), seconds=60) as port:
        idle = [await port.connect() for _ in range(50)]
        reader, writer = await port.connect(client_context(certificates))
        writer.write(b"bye")
        assert await reader.read() == b"bye"
        writer.close()
        for reader, _ in idle[:30]:
            assert await reader.read() == b"", "the oldest connections are closed"
        for _, writer in idle:
            writer.close()


@pytest.mark.peers
async def test_a_client_cannot_renegotiate(certificates: Certificates) -> None:
    """TLS 1.2 allows it, and it costs the server ten times as much as the client (CVE-2011-1473)."""
    async with listening(server_context(certificates)) as port:
        command = ("s_client", "-connect", f"127.0.0.1:{port.port}", "-tls1_2", "-CAfile")
        mine = ("-cert", certificates.cert_file, "-key", certificates.key_file)
        client = await asyncio.create_subprocess_exec(
            *("openssl", *command, certificates.trusted_ca_file, *mine),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        assert client.stdin is not None
        assert client.stdout is not None
        client.stdin.write(b"R\n")
        output = b""
        async with asyncio.timeout(60):
            while b"no renegotiation" not in output:
                said = await client.stdout.read(1 << 16)
                assert said, output
                output += said
            await client.communicate()


async def test_an_error_is_not_logged_repeatedly_and_few_errors_are_remembered(
    certificates: Certificates, caplog: pytest.LogCaptureFixture
) -> None:
    async with listening(server_context(certificates)) as port:
        for number in range(3 * acceptor.LOGGED_ERRORS_MAX):
            port.acceptor.complain("rude", number, "it is rude")
            port.acceptor.complain(f"host-{number}", 1, "it is rude")
        assert len(port.acceptor._logged_errors) == acceptor.LOGGED_ERRORS_MAX
    assert caplog.text.count("from rude:") == 1


async def test_a_client_that_is_accepted_during_shutdown_does_not_delay_it(
    certificates: Certificates,
) -> None:
    async with listening(server_context(certificates)) as port:
        await port.acceptor.close()
        reader, writer = await port.connect()
        with contextlib.suppress(ConnectionError):
            assert await asyncio.wait_for(reader.read(), 60) == b""
        writer.transport.abort()
