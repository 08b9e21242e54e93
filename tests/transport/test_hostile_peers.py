"""Hostile peers: whatever they send is answered or ends the connection, and members are still served."""

import asyncio
import tracemalloc
from collections.abc import AsyncIterator
from random import Random
from typing import Any

import msgspec
import pytest

from oarlock.raft.messages import Message
from oarlock.testing.transport_suite import GROUP, Inbox, probe
from oarlock.transport import TcpTransport, dialing, inbound, tcp
from oarlock.wire.framing import FrameKind, FrameReader, encode_frame
from oarlock.wire.handshake import Hello, HelloAccepted, HelloRejected, decode_handshake, encode_handshake
from oarlock.wire.messages import encode_messages
from tests.platforms import not_on_windows
from tests.polling import until
from tests.transport.test_tcp import closing, member_of, started, status_with

HELLO = Hello(1, 1, 1, 5, 2, overtaking=True)
"""The Hello of member 5 of cluster 1 to member 2."""


class Victim:
    """Member 2, which is attacked, with member 1 as an honest peer."""

    def __init__(self, transport: TcpTransport, honest: TcpTransport) -> None:
        self.transport = transport
        self.honest = honest
        self.inbox = Inbox()
        transport.register(GROUP, self.inbox)
        self.numbers = iter(range(1_000_000))
        self.writers: list[asyncio.StreamWriter] = []

    async def dial(self, first: bytes = b"") -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await asyncio.open_connection(*self.transport.listening[0])
        writer.write(first)
        self.writers.append(writer)
        return reader, writer

    async def hang_up(self) -> None:
        for writer in self.writers:
            writer.close()
        await asyncio.gather(*(writer.wait_closed() for writer in self.writers), return_exceptions=True)

    async def serves_the_honest_peer(self) -> None:
        number = next(self.numbers)
        self.honest.send(GROUP, [probe(1, 2, number)])
        async with asyncio.timeout(60):
            while probe(1, 2, number) not in self.inbox.messages:
                await self.inbox.wait_for(len(self.inbox.messages) + 1)


@pytest.fixture
async def victim() -> AsyncIterator[Victim]:
    transport, honest = await started(1, 2), await started(1, 1)
    async with closing(honest, transport):
        victim = Victim(transport, honest)
        honest.set_members(GROUP, [member_of(transport)])
        await status_with(honest, 2, connected=True)
        yield victim
        await victim.hang_up()


async def everything(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bytes:
    """Return all data that the victim sends until it closes the connection."""
    async with asyncio.timeout(60):
        try:
            data = await reader.read()
        except ConnectionError:
            data = b""
    writer.close()
    return data


async def answer(reader: asyncio.StreamReader) -> Any:
    """Return the first handshake message that the victim sends."""
    frames = FrameReader()
    async with asyncio.timeout(60):
        while data := await reader.read(1000):
            if found := frames.feed(data):
                return decode_handshake(found[0].payload)
    raise AssertionError("closed without an answer")


def messages_frame(*messages: Message, group: int = GROUP) -> bytes:
    return encode_frame(FrameKind.MESSAGES, group, encode_messages(messages))


async def test_random_bytes_close_the_connection(victim: Victim) -> None:
    random = Random(1)
    for size in [1, 19, 20, 21, 100, 5000, 100_000]:
        reader, writer = await victim.dial(random.randbytes(size))
        writer.write_eof()
        assert await everything(reader, writer) == b""
    await victim.serves_the_honest_peer()


async def test_random_bytes_after_the_handshake_close_the_connection(victim: Victim) -> None:
    random = Random(2)
    for size in [21, 100, 100_000]:
        reader, writer = await victim.dial(encode_handshake(HELLO))
        assert await answer(reader) == HelloAccepted(1)
        # The length is small, so that the frame is complete. The reader would rightly wait for a large one.
        writer.write(b"\x05\0\0\0" + random.randbytes(size))
        await everything(reader, writer)
    await victim.serves_the_honest_peer()


async def test_large_frame_before_the_handshake_is_refused_when_its_header_arrives(victim: Victim) -> None:
    reader, writer = await victim.dial((5000).to_bytes(4, "little") + bytes(16))
    assert await everything(reader, writer) == b""


async def test_oversized_frame_after_the_handshake_is_refused_when_its_header_arrives(victim: Victim) -> None:
    reader, writer = await victim.dial(encode_handshake(HELLO))
    assert await answer(reader) == HelloAccepted(1)
    writer.write((65 << 20).to_bytes(4, "little") + bytes(16))
    assert await everything(reader, writer) == b""
    await victim.serves_the_honest_peer()


@pytest.mark.parametrize(
    ("hello", "reason"),
    [
        (Hello(1, 1, 9, 5, 2), "cluster 9"),
        (Hello(1, 1, 1, 5, 3), "member 3"),
        (Hello(1, 1, 1, 2, 2), "member 2"),
        (Hello(1, 1, 1, 0, 2), "member 0"),
        (Hello(1, 1, 1, -7, 2), "member -7"),
        (Hello(7, 9, 1, 5, 2), "versions 7 to 9"),
        (Hello(1, 1, 1, 5, 2), "too old for the other"),
    ],
)
async def test_invalid_hello_is_refused_with_a_reason(victim: Victim, hello: Hello, reason: str) -> None:
    reader, writer = await victim.dial(encode_handshake(hello) + messages_frame(probe(5, 2, 1)))
    refusal = await answer(reader)
    assert isinstance(refusal, HelloRejected)
    assert reason in refusal.reason
    await everything(reader, writer)
    await victim.serves_the_honest_peer()
    assert all(message.sender == 1 for message in victim.inbox.messages)


async def test_newer_member_that_still_speaks_our_version_is_accepted(victim: Victim) -> None:
    reader, writer = await victim.dial(encode_handshake(Hello(1, 99, 1, 5, 2, overtaking=True)))
    assert await answer(reader) == HelloAccepted(1)
    writer.close()


@pytest.mark.parametrize(
    "frame",
    [
        encode_handshake(HELLO),
        encode_handshake(HelloAccepted(1)),
        messages_frame(probe(6, 2, 1)),
        messages_frame(probe(5, 3, 1)),
        messages_frame(probe(5, 2, 1), probe(1, 2, 2)),
        messages_frame(probe(5, 2, -1)),
        encode_frame(FrameKind.MESSAGES, GROUP, b"\xc1"),
        encode_frame(FrameKind.MESSAGES, GROUP, msgspec.msgpack.encode([[99, 1, 2, 3]])),
        encode_frame(FrameKind.MESSAGES, GROUP, b"\x91" * 200_000),
    ],
    ids=["hello", "welcome", "sender", "recipient", "one-of-two", "negative", "bytes", "kind", "nesting"],
)
async def test_invalid_frame_closes_the_connection_and_is_not_delivered(victim: Victim, frame: bytes) -> None:
    reader, writer = await victim.dial(encode_handshake(HELLO))
    assert await answer(reader) == HelloAccepted(1)
    writer.write(messages_frame(probe(5, 2, 77)) + frame + messages_frame(probe(5, 2, 78)))
    await everything(reader, writer)
    await victim.serves_the_honest_peer()
    assert [message for message in victim.inbox.messages if message.sender == 5] == [probe(5, 2, 77)]


async def test_messages_before_the_handshake_are_not_delivered(victim: Victim) -> None:
    reader, writer = await victim.dial(messages_frame(probe(5, 2, 1)))
    await everything(reader, writer)
    await victim.serves_the_honest_peer()
    assert all(message.sender == 1 for message in victim.inbox.messages)


async def test_disconnected_caller_is_not_dialed_any_more(victim: Victim) -> None:
    """Anybody can connect, with a new ID each time, so nothing of a caller may stay in memory."""
    urls = tuple(f"http://127.0.0.1:{port}" for port in range(1, 100))
    before = set(victim.transport.peer_status())
    for sender in range(10, 15):
        reader, writer = await victim.dial(encode_handshake(Hello(1, 1, 1, sender, 2, urls, overtaking=True)))
        assert await answer(reader) == HelloAccepted(1)
        assert len(victim.transport._inbound_peers[sender]) == tcp.PEER_URLS_MAX
        writer.write(b"x" * 100)
        await everything(reader, writer)
    await until(lambda: set(victim.transport.peer_status()) == before)
    assert not set(victim.transport._inbound_peers) - {1}
    inbound = victim.transport._inbound
    assert not {*inbound.received, *inbound.failures} - {0, 1}
    await victim.serves_the_honest_peer()


async def test_frame_without_a_message_is_ignored(victim: Victim) -> None:
    reader, writer = await victim.dial(encode_handshake(HELLO))
    assert await answer(reader) == HelloAccepted(1)
    writer.write(messages_frame())
    await writer.drain()
    await victim.serves_the_honest_peer()
    writer.write(messages_frame(probe(5, 2, 1)))
    assert probe(5, 2, 1) in await victim.inbox.wait_for(2)
    writer.close()


async def test_unknown_group_is_ignored(victim: Victim) -> None:
    reader, writer = await victim.dial(encode_handshake(HELLO))
    assert await answer(reader) == HelloAccepted(1)
    writer.write(messages_frame(probe(5, 2, 1), group=2**64 - 1) + messages_frame(probe(5, 2, 2)))
    assert probe(5, 2, 2) in await victim.inbox.wait_for(1)
    writer.close()


async def test_silent_connection_is_closed(victim: Victim, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inbound, "HANDSHAKE_SECONDS_MAX", 0.05)
    for first in (b"", encode_handshake(HELLO)[:10]):
        assert await everything(*await victim.dial(first)) == b""
    await victim.serves_the_honest_peer()


async def test_handshakes_above_the_limit_are_closed_at_once(
    victim: Victim, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inbound, "HANDSHAKE_SECONDS_MAX", 1000)
    silent = [await victim.dial() for _ in range(inbound.HANDSHAKES_MAX + 20)]
    closed = 0
    async with asyncio.timeout(60):
        for reader, _ in silent[inbound.HANDSHAKES_MAX :]:
            try:
                closed += await reader.read() == b""
            except ConnectionError:
                closed += 1
    assert closed == 20
    await victim.serves_the_honest_peer()
    for _, writer in silent:
        writer.close()
    # After they are closed, there is room for new ones.
    async with asyncio.timeout(60):
        while True:
            reader, writer = await victim.dial(encode_handshake(HELLO))
            try:
                assert await answer(reader) == HelloAccepted(1)
                break
            except AssertionError, ConnectionError:
                await asyncio.sleep(0.01)
    writer.close()


async def test_second_connection_of_a_peer_replaces_the_first(victim: Victim) -> None:
    first_reader, first = await victim.dial(encode_handshake(HELLO))
    assert await answer(first_reader) == HelloAccepted(1)
    reader, second = await victim.dial(encode_handshake(HELLO))
    assert await answer(reader) == HelloAccepted(1)
    await everything(first_reader, first)
    second.write(messages_frame(probe(5, 2, 3)))
    assert probe(5, 2, 3) in await victim.inbox.wait_for(1)
    second.close()


@not_on_windows("its event loop has a buffer of 64 KiB for each connection")
async def test_many_unfinished_frames_use_little_memory(victim: Victim) -> None:
    tracemalloc.start()
    try:
        for _ in range(60):
            # The header announces 4,096 bytes, and nearly all of them are sent.
            await victim.dial((4096).to_bytes(4, "little") + bytes(4000))
        await victim.serves_the_honest_peer()
        assert tracemalloc.get_traced_memory()[1] < 5_000_000
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    "reply",
    [
        b"",
        b"HTTP/1.1 400 Bad Request\r\n\r\n" + bytes(50),
        encode_handshake(HELLO),
        encode_handshake(HelloAccepted(99)),
        encode_handshake(HelloAccepted(1)) * 2,
        encode_handshake(HelloAccepted(1)) + messages_frame(probe(3, 1, 1)),
        messages_frame(probe(2, 1, 1)),
        (1 << 30).to_bytes(4, "little") + bytes(16),
        encode_handshake(HelloRejected("x" * 4000)),
    ],
    ids=["nothing", "http", "hello", "version", "twice", "stranger", "early", "oversized", "long-refusal"],
)
async def test_listener_that_is_not_a_member_is_disconnected_and_tried_again(
    reply: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dialing, "HANDSHAKE_SECONDS_MAX", 0.2)
    dialed = asyncio.Semaphore(0)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        dialed.release()
        writer.write(reply)
        try:
            await reader.read()
        except ConnectionError:
            pass
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    one = await started(1, 1)
    async with closing(one):
        host, port = server.sockets[0].getsockname()
        one.set_members(
            GROUP, [msgspec.structs.replace(member_of(one), id=2, peer_urls=(f"http://{host}:{port}",))]
        )
        async with asyncio.timeout(60):
            for _ in range(2):
                await dialed.acquire()
        await until(lambda: bool(one.peer_status()[2].last_error))
        assert len(one.peer_status()[2].last_error) < 600
    server.close()
    await server.wait_closed()
