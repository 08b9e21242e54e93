"""Round-trip times are measured on the connection for messages, and peers cannot abuse that."""

import asyncio
import socket
from unittest.mock import Mock

import pytest

from oarlock.host.clock import clock_step
from oarlock.raft.types import Member, NodeId
from oarlock.transport import rtt_probe
from oarlock.transport.dialing import REVERSE_BYTES_MAX
from oarlock.transport.rtt_probe import ECHO, UNANSWERED_MAX, RttProbe
from oarlock.wire.handshake import Hello, HelloAccepted, encode_handshake
from tests.polling import until
from tests.transport.test_tcp import closing, member_of, started


async def test_every_round_trip_is_reported_and_the_next_one_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rtt_probe, "ECHO_SECONDS", 0.01)
    measured: list[tuple[NodeId, float]] = []
    two = await started(1, 2)
    one = await started(1, 1, on_round_trip=lambda peer, seconds: measured.append((peer, seconds)))
    async with closing(one, two):
        one.set_members(1, [member_of(two)])
        await until(lambda: len(measured) >= 3)
        assert {peer for peer, _ in measured} == {2}
        assert all(-clock_step() < seconds < 20 for _, seconds in measured)


async def test_an_unexpected_echo_ends_the_connection() -> None:
    async def answer_twice(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(encode_handshake(HelloAccepted(1)) + 2 * ECHO)
        await reader.read()
        writer.close()

    measured: list[float] = []
    server = await asyncio.start_server(answer_twice, "127.0.0.1", 0)
    one = await started(1, 1, on_round_trip=lambda peer, seconds: measured.append(seconds))
    async with closing(one):
        host, port = server.sockets[0].getsockname()
        one.set_members(1, [Member(2, "two", (f"http://{host}:{port}",))])
        await until(lambda: "echo that was not sent" in one.peer_status()[2].last_error)
        assert measured
    server.close()
    await server.wait_closed()


async def test_pings_that_have_piled_up_are_answered_in_one_write(monkeypatch: pytest.MonkeyPatch) -> None:
    one = await started(1, 1)
    async with closing(one):
        _, writer = await asyncio.open_connection(*one.listening[0])
        writer.write(encode_handshake(Hello(1, 1, 1, 2, 1, overtaking=True)))
        await until(lambda: 2 in one._inbound._peers)
        connection = one._inbound._peers[2]
        transport = Mock(wraps=connection._transport)
        monkeypatch.setattr(connection, "_transport", transport)
        connection.data_received(50 * ECHO)
        transport.write.assert_called_once_with(50 * ECHO)
        writer.transport.abort()


async def test_pings_last_for_two_pauses_in_which_the_peer_reads_nothing() -> None:
    written: list[bytes] = []
    probe = RttProbe(written.append, lambda seconds: None)
    written.clear()
    for _ in range(1000):
        probe.ping()
    pings_per_second = 10
    assert 2 * 6 * pings_per_second <= len(written) < 1000


async def test_a_peer_that_does_not_read_its_echoes_costs_no_memory() -> None:
    one = await started(1, 1)
    async with closing(one):
        _, writer = await asyncio.open_connection(*one.listening[0], limit=1000)
        writer.write(encode_handshake(Hello(1, 1, 1, 2, 1, overtaking=True)))
        await until(lambda: 2 in one._inbound._peers)
        transport = one._inbound._peers[2]._transport
        for end, buffer in ((writer, socket.SO_RCVBUF), (transport, socket.SO_SNDBUF)):
            end.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, buffer, 4096)
        writer.write(20_000 * ECHO)
        await until(lambda: one._inbound.received[2] >= 20_000 * len(ECHO))
        assert transport.get_write_buffer_size() <= REVERSE_BYTES_MAX + (UNANSWERED_MAX + 1) * len(ECHO)
        writer.transport.abort()
