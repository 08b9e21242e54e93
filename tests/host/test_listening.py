"""A port stays open whatever its clients do, and its errors are those of other systems."""

import asyncio
import errno
import socket
import struct
import sys
from contextlib import closing

import pytest

from oarlock.host.connecting import connect_to_first
from oarlock.host.listening import AcceptingPort, listening_sockets, open_port
from oarlock.host.lookups import look_up
from oarlock.server.processes import HOST, PortReservation
from oarlock.transport.tcp import listen_problem

RESET_ON_CLOSE = struct.pack("HH" if sys.platform == "win32" else "ii", 1, 0)


class Greeter(asyncio.Protocol):
    """Says whether its socket sends small writes at once."""

    def connection_made(self, transport: asyncio.Transport) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        raw = self.transport.get_extra_info("socket")
        self.transport.write(b"at once" if sends_at_once(raw) else b"delayed")
        self.transport.close()


def sends_at_once(raw: socket.socket) -> bool:
    return bool(raw.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY))


async def greeting(port: int) -> bytes:
    raw = await connect_to_first(await look_up(HOST, port))
    reader, writer = await asyncio.open_connection(sock=raw)
    with closing(writer):
        assert sends_at_once(raw)
        writer.write(b"hello")
        return await reader.read()


async def test_a_failed_accept_does_not_close_the_port(monkeypatch: pytest.MonkeyPatch) -> None:
    loop = asyncio.get_running_loop()
    failures, accept = [OSError(errno.EINVAL, "the network name is no longer available")], loop.sock_accept

    async def fail_once(listener: socket.socket) -> tuple[socket.socket, object]:
        if failures:
            raise failures.pop()
        return await accept(listener)

    monkeypatch.setattr(loop, "sock_accept", fail_once)
    with closing(AcceptingPort(Greeter, await listening_sockets(HOST, 0, 8))) as port:
        number = port.sockets[0].getsockname()[1]
        assert await greeting(number) == b"at once"
    await port.wait_closed()
    assert not failures
    with pytest.raises(ConnectionRefusedError):
        await greeting(number)


async def test_clients_that_are_killed_while_they_connect_do_not_close_the_port() -> None:
    with closing(await open_port(Greeter, HOST, 0, 128)) as port:
        place = port.sockets[0].getsockname()
        for _ in range(20):
            with socket.create_connection(place) as client:
                client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_ON_CLOSE)
        assert await greeting(place[1]) == b"at once"
    await port.wait_closed()


async def test_a_port_that_is_in_use_is_reported_as_such() -> None:
    with socket.create_server((HOST, 0)) as taken, pytest.raises(OSError, match="bind") as raised:
        await open_port(Greeter, HOST, taken.getsockname()[1], 8)
    assert listen_problem(raised.value) == "the port is in use by another process"


async def test_a_host_whose_addresses_all_refuse_has_refused() -> None:
    with closing(PortReservation()) as ports:
        addresses = [*await look_up(HOST, ports.take()), *await look_up(HOST, ports.take())]
        with pytest.raises(ConnectionRefusedError):
            await connect_to_first(addresses)


async def test_localhost_stays_on_loopback_whatever_the_hosts_file_says(monkeypatch):
    real = socket.getaddrinfo

    def resolve(host, *arguments, **options):
        return real("192.0.2.1" if host == "localhost" else host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    with closing(await open_port(Greeter, "localhost", 0, backlog=1)) as port:
        assert [each.getsockname()[0] for each in port.sockets] == ["127.0.0.1"]
