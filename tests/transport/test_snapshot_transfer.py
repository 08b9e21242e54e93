"""Snapshots over TCP: limits, progress, interrupted transfers and badly behaved peers."""

import asyncio
import ssl
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from oarlock.errors import SnapshotUnavailable, StorageError, WireError
from oarlock.raft.types import Member
from oarlock.testing.transport_suite import (
    GROUP,
    FakeSnapshotReader,
    FakeSnapshotStore,
    Inbox,
    pattern,
    probe,
)
from oarlock.transport import TcpTransport, inbound, snapshot_transfer
from oarlock.wire.framing import FrameKind, FrameReader, encode_frame
from oarlock.wire.handshake import (
    Fetch,
    Hello,
    HelloAccepted,
    HelloRejected,
    RejectionCode,
    decode_handshake,
    encode_handshake,
)
from tests.polling import until
from tests.transport.test_tcp import closing, make_certificate, member_of, started

HELLO = Hello(1, 1, 1, 2, 1, overtaking=True)
WELCOME = encode_handshake(HelloAccepted(1))


@asynccontextmanager
async def source(
    snapshots: dict[int, bytes], **changes: Any
) -> AsyncIterator[tuple[TcpTransport, FakeSnapshotStore]]:
    """Start member 1, which serves these snapshots."""
    transport, shelf = await started(1, 1, **changes), FakeSnapshotStore(snapshots)
    async with closing(transport):
        transport.serve_snapshots(GROUP, shelf)
        yield transport, shelf


async def fetcher(of: Member, node_id: int = 2, **changes: Any) -> TcpTransport:
    transport = await started(1, node_id, **changes)
    transport.set_members(GROUP, [of])
    return transport


async def whole(chunks: AsyncGenerator[bytes]) -> bytes:
    async with asyncio.timeout(60), aclosing(chunks):
        return b"".join([chunk async for chunk in chunks])


@pytest.mark.slow
async def test_interrupted_transfer_continues_where_it_stopped() -> None:
    data = pattern(30_000_003)
    async with source({7: data}) as (one, shelf):
        two = await fetcher(member_of(one))
        async with closing(two):
            received = bytearray()
            cuts = 0
            while len(received) < len(data):
                try:
                    async for chunk in two.fetch_snapshot(GROUP, 1, 7, len(received)):
                        received += chunk
                        if cuts < 3 and (transfer := one._inbound._transfers.get((2, GROUP))):
                            cuts += 1
                            transfer.abort()
                except ConnectionError:
                    continue
            assert received == data
            assert cuts == 3
        await shelf.all_closed()


async def test_status_shows_the_progress_of_a_transfer() -> None:
    size = 64 << 20
    async with source({7: bytes(size)}) as (one, _):
        two = await fetcher(member_of(one))
        async with closing(two):
            one.set_members(GROUP, [member_of(two)])
            async with aclosing(two.fetch_snapshot(GROUP, 1, 7, 1 << 20)) as chunks:
                await anext(chunks)
                status = one.peer_status()[2]
                assert status.snapshot_size == size
                assert (1 << 20) < status.snapshot_sent < size
            await until(lambda: not one.peer_status()[2].snapshot_size)


@pytest.mark.slow
async def test_transfers_above_the_limit_are_told_to_retry() -> None:
    size = 32 << 20
    async with source({7: bytes(size)}) as (one, shelf):
        others = [
            await fetcher(member_of(one), 2 + number) for number in range(snapshot_transfer.TRANSFERS_MAX + 1)
        ]
        async with closing(*others):
            running = [other.fetch_snapshot(GROUP, 1, 7, 0) for other in others]
            for chunks in running[:-1]:
                await anext(chunks)
            with pytest.raises(ConnectionError, match="being sent already"):
                await anext(running[-1])
            await running[0].aclose()
            inbound = one._inbound  # transfers that are ending count too
            await until(
                lambda: len(inbound._transfers) + len(inbound._ending) < snapshot_transfer.TRANSFERS_MAX
            )
            assert len(await whole(others[-1].fetch_snapshot(GROUP, 1, 7, 0))) == size
            for chunks in running:
                await chunks.aclose()
        await shelf.all_closed()


async def test_second_transfer_to_a_peer_replaces_the_first() -> None:
    size = 32 << 20
    async with source({7: bytes(size)}) as (one, shelf):
        two = await fetcher(member_of(one))
        async with closing(two):
            first = two.fetch_snapshot(GROUP, 1, 7, 0)
            await anext(first)
            assert len(await whole(two.fetch_snapshot(GROUP, 1, 7, 0))) == size
            with pytest.raises(ConnectionError):
                await whole(first)
        await shelf.all_closed()


async def test_transfer_does_not_disturb_the_connection_for_messages() -> None:
    async with source({7: bytes(16 << 20)}) as (one, _):
        two = await fetcher(member_of(one))
        async with closing(two):
            inbox = Inbox()
            one.register(GROUP, inbox)
            await until(lambda: two.peer_status()[1].connected)
            assert len(await whole(two.fetch_snapshot(GROUP, 1, 7, 0))) == 16 << 20
            two.send(GROUP, [probe(2, 1, 5)])
            assert await inbox.wait_for(1) == [probe(2, 1, 5)]
            assert two.peer_status()[1].connected


async def test_failing_disk_only_ends_the_transfer() -> None:
    class Failing(FakeSnapshotReader):
        def read(self, offset: int, size: int) -> bytes:
            if offset:
                raise StorageError("the disk is gone")
            return super().read(offset, size)

    async with source({}) as (one, shelf):
        two = await fetcher(member_of(one))
        async with closing(two):
            shelf.readers.append(Failing(shelf, bytes(1 << 20)))
            one.serve_snapshots(GROUP, lambda index: shelf.readers[0])
            with pytest.raises(ConnectionError, match="in the middle"):
                await whole(two.fetch_snapshot(GROUP, 1, 7, 0))

            def broken(index: int) -> FakeSnapshotReader | None:
                raise StorageError("cannot even be opened")

            one.serve_snapshots(GROUP, broken)
            with pytest.raises(SnapshotUnavailable, match="cannot even be opened"):
                await whole(two.fetch_snapshot(GROUP, 1, 7, 0))
        await shelf.all_closed()


async def test_file_that_is_shorter_than_its_size_is_an_error() -> None:
    async with source({7: bytes(1000)}) as (one, shelf):
        two = await fetcher(member_of(one))
        async with closing(two):

            def short(index: int) -> FakeSnapshotReader | None:
                reader = shelf(index)
                assert reader is not None
                reader.size += 1
                return reader

            one.serve_snapshots(GROUP, short)
            with pytest.raises(ConnectionError, match="in the middle"):
                await whole(two.fetch_snapshot(GROUP, 1, 7, 0))
        await shelf.all_closed()


@pytest.mark.peers
async def test_mutual_tls_protects_snapshots_too(tmp_path: Path) -> None:
    certificate, key = make_certificate(tmp_path)
    server = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=certificate)
    server.load_cert_chain(certificate, key)
    server.verify_mode = ssl.CERT_REQUIRED
    client = ssl.create_default_context(cafile=certificate)
    client.load_cert_chain(certificate, key)
    data = pattern(3_000_000)
    async with source({7: data}, ssl_server=server) as (one, shelf):
        two = await fetcher(member_of(one, "https"), ssl_client=client)
        async with closing(two):
            assert await whole(two.fetch_snapshot(GROUP, 1, 7, 5)) == data[5:]
        await shelf.all_closed()


async def test_removed_member_gets_no_snapshot() -> None:
    async with source({7: b"abc"}) as (one, _):
        two = await fetcher(member_of(one))
        async with closing(two):
            one.set_removed(GROUP, [2])
            with pytest.raises(ConnectionError, match="was removed"):
                await whole(two.fetch_snapshot(GROUP, 1, 7, 0))


async def answered(one: TcpTransport, first: bytes) -> bytes:
    """Send these bytes to member 1, and return its answer when it closes the connection."""
    reader, writer = await asyncio.open_connection(*one.listening[0])
    writer.write(first)
    async with asyncio.timeout(60):
        try:
            return await reader.read()
        except ConnectionError:
            return b""
        finally:
            writer.transport.abort()


@pytest.mark.parametrize(
    ("fetch", "code", "reason"),
    [
        (Fetch(Hello(1, 1, 9, 2, 1), GROUP, 7, 0), RejectionCode.OTHER, "cluster 9"),
        (Fetch(Hello(1, 1, 1, 2, 5), GROUP, 7, 0), RejectionCode.OTHER, "member 5"),
        (Fetch(Hello(7, 9, 1, 2, 1), GROUP, 7, 0), RejectionCode.OTHER, "versions 7 to 9"),
        (Fetch(HELLO, GROUP, 2**64 - 1, 0), RejectionCode.UNAVAILABLE, "no snapshot"),
        (Fetch(HELLO, 2**64 - 1, 7, 0), RejectionCode.UNAVAILABLE, "no snapshot"),
        (Fetch(HELLO, GROUP, 7, 2**64 - 1), RejectionCode.UNAVAILABLE, "has 3 bytes"),
    ],
)
async def test_invalid_fetch_is_refused_with_a_reason(fetch: Fetch, code: int, reason: str) -> None:
    async with source({7: b"abc"}) as (one, shelf):
        (frame,) = FrameReader().feed(await answered(one, encode_handshake(fetch)))
        refusal = decode_handshake(frame.payload)
        assert isinstance(refusal, HelloRejected)
        assert refusal.code == code
        assert reason in refusal.reason
        await shelf.all_closed()


async def test_peer_that_sends_more_than_a_fetch_is_disconnected() -> None:
    async with source({7: bytes(32 << 20)}) as (one, shelf):
        reader, writer = await asyncio.open_connection(*one.listening[0])
        writer.write(encode_handshake(Fetch(HELLO, GROUP, 7, 0)))
        await reader.read(1)
        writer.write(encode_handshake(HELLO))
        received = 0
        async with asyncio.timeout(60):
            try:
                while data := await reader.read(1 << 20):
                    received += len(data)
            except ConnectionError:
                pass
        assert received < 32 << 20
        writer.transport.abort()
        await shelf.all_closed()


async def test_peer_that_does_not_read_is_disconnected_and_costs_only_a_few_chunks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(snapshot_transfer, "IDLE_SECONDS_MAX", 0.2)
    async with source({7: bytes(64 << 20)}) as (one, shelf):
        _, writer = await asyncio.open_connection(*one.listening[0], limit=1 << 12)
        writer.write(encode_handshake(Fetch(HELLO, GROUP, 7, 0)))
        await until(lambda: bool(shelf.readers))
        await until(lambda: not one._inbound._transfers)
        await shelf.all_closed()
        assert shelf.read_bytes < 32 << 20, "only buffers were filled, not the whole snapshot read"
        writer.transport.abort()


async def test_hanging_disk_does_not_delay_the_shutdown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inbound, "CLOSE_SECONDS_MAX", 0.05)
    hanging, released = threading.Event(), threading.Event()

    class Hanging(FakeSnapshotReader):
        def read(self, offset: int, size: int) -> bytes:
            hanging.set()
            released.wait(60)
            return super().read(offset, size)

    async with source({}) as (one, shelf):
        two = await fetcher(member_of(one))
        async with closing(two):
            shelf.readers.append(Hanging(shelf, b"abc"))
            one.serve_snapshots(GROUP, lambda index: shelf.readers[0])
            fetching = asyncio.create_task(whole(two.fetch_snapshot(GROUP, 1, 7, 0)))
            await until(hanging.is_set)
            await one.close()
            assert not shelf.readers[0].closed, "a read is still running"
            with pytest.raises(ConnectionError):
                await fetching
            released.set()
        await shelf.all_closed()


async def test_peer_that_retries_while_the_disk_hangs_does_not_use_up_all_threads() -> None:
    released = threading.Event()
    reading: list[int] = []

    class Hanging(FakeSnapshotReader):
        def read(self, offset: int, size: int) -> bytes:
            reading.append(offset)
            released.wait(60)
            return super().read(offset, size)

    async with source({}) as (one, shelf):
        two = await fetcher(member_of(one))
        async with closing(two):

            def open_hanging(index: int) -> FakeSnapshotReader:
                shelf.readers.append(Hanging(shelf, b"abc"))
                return shelf.readers[-1]

            one.serve_snapshots(GROUP, open_hanging)
            try:
                for count in range(1, snapshot_transfer.TRANSFERS_MAX + 1):
                    fetching = asyncio.create_task(whole(two.fetch_snapshot(GROUP, 1, 7, 0)))
                    await until(lambda count=count: len(reading) == count)  # type: ignore[misc]
                    fetching.cancel()
                    await asyncio.wait([fetching])
                    await until(lambda: not one._inbound._transfers)
                with pytest.raises(ConnectionError, match="being sent already"):
                    await whole(two.fetch_snapshot(GROUP, 1, 7, 0))
                assert len(reading) == snapshot_transfer.TRANSFERS_MAX
            finally:
                released.set()
        await shelf.all_closed()


@asynccontextmanager
async def impostor(answer: bytes, *, hang_up: bool = True) -> AsyncIterator[Member]:
    """Run a fake member that answers every connection with these bytes."""
    writers: list[asyncio.StreamWriter] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writers.append(writer)
        await reader.read(1000)
        writer.write(answer)
        if hang_up:
            writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    yield Member(1, "a", (f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}",))
    server.close()
    for writer in writers:
        writer.transport.abort()
    await asyncio.gather(*(writer.wait_closed() for writer in writers), return_exceptions=True)


def chunk_frame(data: bytes, group: int = GROUP) -> bytes:
    return encode_frame(FrameKind.SNAPSHOT_CHUNK, group, data)


def end_frame(size: int) -> bytes:
    return encode_frame(FrameKind.SNAPSHOT_END, GROUP, size.to_bytes(8, "little"))


@pytest.mark.parametrize(
    ("answer", "error"),
    [
        ([b""], ConnectionError),
        ([WELCOME], ConnectionError),
        ([WELCOME, chunk_frame(b"abc")], ConnectionError),
        ([WELCOME, chunk_frame(b"abc")[:-1]], ConnectionError),
        ([WELCOME, chunk_frame(b"abc")[:-1] + b"x"], WireError),
        ([WELCOME, chunk_frame(b"abc", group=9)], WireError),
        ([WELCOME, chunk_frame(b"")], WireError),
        ([WELCOME, chunk_frame(b"abc"), end_frame(4)], WireError),
        ([WELCOME, end_frame(0)[:-1] + b"\1"], WireError),
        ([WELCOME, encode_frame(FrameKind.SNAPSHOT_END, GROUP, b"")], WireError),
        ([WELCOME, chunk_frame(b"abc"), end_frame(3), chunk_frame(b"x")], WireError),
        ([WELCOME, WELCOME], WireError),
        ([WELCOME, encode_frame(FrameKind.MESSAGES, GROUP, b"\x90")], WireError),
        ([WELCOME, (2 << 20).to_bytes(4, "little"), bytes(16)], WireError),
        ([chunk_frame(b"abc")], WireError),
        ([encode_handshake(HELLO)], WireError),
        ([encode_handshake(HelloAccepted(99))], WireError),
        ([b"HTTP/1.1 400 Bad Request\r\n\r\n"], WireError),
        ([encode_handshake(HelloRejected("no", 77))], ConnectionError),
        ([encode_handshake(HelloRejected("gone", RejectionCode.UNAVAILABLE))], SnapshotUnavailable),
    ],
)
async def test_badly_behaved_source_raises_an_error_and_never_gives_a_snapshot(
    answer: Sequence[bytes], error: type[Exception]
) -> None:
    async with impostor(b"".join(answer)) as member:
        two = await fetcher(member)
        async with closing(two):
            with pytest.raises(error):
                await whole(two.fetch_snapshot(GROUP, 1, 7, 0))


async def test_transfer_from_a_silent_source_is_aborted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_transfer, "IDLE_SECONDS_MAX", 0.1)
    async with impostor(WELCOME + chunk_frame(b"abc"), hang_up=False) as member:
        two = await fetcher(member)
        async with closing(two):
            with pytest.raises(TimeoutError, match=r"127\.0\.0\.1.* sent nothing for 0\.1 s"):
                await whole(two.fetch_snapshot(GROUP, 1, 7, 0))


async def test_second_url_is_used_when_the_first_refuses_connections(refusing_port: int) -> None:
    async with source({7: b"abc"}) as (one, _):
        two = await fetcher(Member(1, "a", (f"http://127.0.0.1:{refusing_port}", *member_of(one).peer_urls)))
        async with closing(two):
            assert await whole(two.fetch_snapshot(GROUP, 1, 7, 0)) == b"abc"
