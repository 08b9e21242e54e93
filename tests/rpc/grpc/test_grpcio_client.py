"""Our server with Google's client (C-core)."""

import asyncio
import logging
from collections.abc import Callable
from typing import Any

import grpc
import pytest

from oarlock.rpc.grpc import Call, Server
from tests.polling import until
from tests.rpc.grpc.services import Service, serving


async def with_client(work: Callable[[grpc.Channel], Any], **options: int) -> tuple[Any, Service]:
    """Run our server, and blocking ``work`` with a channel in a thread."""
    async with serving(**options) as (service, _, port):

        def run() -> Any:
            with grpc.insecure_channel(
                f"127.0.0.1:{port}", [("grpc.max_receive_message_length", -1)]
            ) as channel:
                return work(channel)

        return await asyncio.to_thread(run), service


def error_of(call: Callable[[], Any]) -> tuple[grpc.StatusCode, str | None]:
    with pytest.raises(grpc.RpcError) as caught:
        call()
    return caught.value.code(), caught.value.details()


async def test_unary_calls_are_answered_now_or_later() -> None:
    def work(channel: grpc.Channel) -> list[bytes]:
        methods = [channel.unary_unary(f"/t.T/{name}") for name in ("Echo", "Later", "Echo")]
        return [method(b"hello", timeout=60) for method in methods]

    assert (await with_client(work))[0] == [b"hello"] * 3


@pytest.mark.parametrize("size", [0, 1, 16_379, 16_380, 100_000, 1_500_000])
async def test_messages_of_any_size_are_returned_intact(size: int) -> None:
    result, _ = await with_client(lambda channel: channel.unary_unary("/t.T/Echo")(b"x" * size, timeout=60))
    assert result == b"x" * size


async def test_answer_of_many_megabytes_arrives() -> None:
    result, _ = await with_client(lambda channel: channel.unary_unary("/t.T/Big")(b"20000000", timeout=60))
    assert len(result) == 20_000_000


async def test_too_large_request_is_refused_with_the_same_text_as_by_grpc_go() -> None:
    result, _ = await with_client(
        lambda channel: error_of(lambda: channel.unary_unary("/t.T/Echo")(b"x" * 3_000_000, timeout=60))
    )
    assert result == (
        grpc.StatusCode.RESOURCE_EXHAUSTED,
        "grpc: received message larger than max (3000000 vs. 2097152)",
    )


async def test_errors_carry_code_and_text(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.CRITICAL, logger="oarlock.grpc")

    def work(channel: grpc.Channel) -> list[Any]:
        names = ("Fail", "RaiseStatus", "Raise", "Unknown")
        return [
            error_of(lambda n=name: channel.unary_unary(f"/t.T/{n}")("grün 100%".encode(), timeout=60))
            for name in names
        ]

    failed, status, bug, unknown = (await with_client(work))[0]
    assert failed == (grpc.StatusCode.FAILED_PRECONDITION, "grün 100%")
    assert status == (grpc.StatusCode.NOT_FOUND, "no such thing")
    assert bug[0] is grpc.StatusCode.UNKNOWN
    assert unknown == (grpc.StatusCode.UNIMPLEMENTED, "unknown method /t.T/Unknown")


@pytest.mark.slow
async def test_all_kinds_of_streaming_calls() -> None:
    def work(channel: grpc.Channel) -> Any:
        words = [b"abc", b"", b"x" * 100_000]
        both = list(channel.stream_stream("/t.T/Both")(iter(words), timeout=60))
        total = channel.stream_unary("/t.T/Sum")(iter([b"x" * 1000] * 3000), timeout=60)
        counted = list(channel.unary_stream("/t.T/Count")(b"5000", timeout=60))
        return both, total, len(counted), counted[-1]

    both, total, count, last = (await with_client(work))[0]
    assert both == [b"cba", b"", b"x" * 100_000]
    assert total == b"3000000"
    assert (count, last) == (5000, b"4999")


async def test_bug_in_a_stream_only_ends_that_call(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.CRITICAL, logger="oarlock.grpc")

    def work(channel: grpc.Channel) -> Any:
        responses = channel.unary_stream("/t.T/StreamBug")(b"", timeout=60)
        first = next(responses)
        return (
            first,
            error_of(lambda: next(responses)),
            channel.unary_unary("/t.T/Echo")(b"still here", timeout=60),
        )

    first, error, after = (await with_client(work))[0]
    assert first == b"first"
    assert error[0] is grpc.StatusCode.UNKNOWN
    assert after == b"still here"


async def test_cancelled_stream_cancels_its_handler() -> None:
    async with serving() as (service, _, port):

        def work() -> None:
            with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
                responses = channel.unary_stream("/t.T/Hang")(b"")
                assert next(responses) == b"started"
                responses.cancel()

        await asyncio.to_thread(work)
        await asyncio.wait_for(service.cancelled.wait(), 60)


async def test_cancelled_unary_call_is_marked() -> None:
    async with serving() as (service, _, port):
        with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
            future = channel.unary_unary("/t.T/Never").future(b"")
            await asyncio.wait_for(service.started.wait(), 60)
            assert not service.calls[0].cancelled
            future.cancel()
            assert await asyncio.to_thread(channel.unary_unary("/t.T/Echo"), b"after") == b"after"
            await until(lambda: service.calls[0].cancelled)
        service.calls[0].reply(b"too late")


async def test_deadline_reaches_both_sides() -> None:
    async with serving() as (service, _, port):

        def work() -> set[grpc.StatusCode]:
            with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:

                def late(name: str) -> grpc.StatusCode:
                    return error_of(lambda: channel.unary_unary(f"/t.T/{name}")(b"", timeout=0.2))[0]

                codes = {late("Hang")}
                while not service.calls:  # on a busy machine, the deadline may pass before a call is sent
                    codes.add(late("Never"))
                return codes

        assert await asyncio.to_thread(work) == {grpc.StatusCode.DEADLINE_EXCEEDED}
        call = service.calls[0]
        assert call.deadline is not None
        await until(lambda: call.cancelled)


async def test_metadata_arrives_with_binary_values() -> None:
    sent = [("x-plain", "some text"), ("x-raw-bin", bytes(range(256)))]
    result, service = await with_client(
        lambda channel: channel.unary_unary("/t.T/Metadata")(b"", metadata=sent, timeout=60)
    )
    assert set(sent) <= set(service.metadata)
    assert result.startswith(b"ipv4:127.0.0.1:")


async def test_requests_may_be_compressed_with_gzip() -> None:
    def work(channel: grpc.Channel) -> Any:
        gzip, deflate = grpc.Compression.Gzip, grpc.Compression.Deflate
        unary, stream = channel.unary_unary("/t.T/Echo"), channel.stream_stream("/t.T/Both")
        refused = error_of(lambda: unary(b"x" * 10_000, compression=deflate, timeout=60))[0]
        answer = unary(b"x" * 100_000, compression=gzip, timeout=60)
        return refused, answer, list(stream(iter([b"ab" * 1000] * 3), compression=gzip, timeout=60))

    answers, _ = await with_client(work)
    assert answers == (grpc.StatusCode.UNIMPLEMENTED, b"x" * 100_000, [b"ba" * 1000] * 3)


@pytest.mark.slow
async def test_large_requests_wait_for_each_other_without_failing() -> None:
    """The client starts them all at once. Together, they exceed the memory that one client may use."""
    server = Server()
    held = 0

    def measure(call: Call, message: bytes) -> None:
        nonlocal held
        (connection,) = server._listener.http2_connections()
        held = max(held, connection.held)
        asyncio.get_running_loop().call_soon(call.reply, b"%d" % len(message))

    server.add_unary("/t.T/Measure", measure)
    _, port = await server.listen("127.0.0.1", 0)

    def work() -> list[bytes]:
        with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
            method = channel.unary_unary("/t.T/Measure")
            return [call.result() for call in [method.future(bytes(1 << 20), timeout=60) for _ in range(200)]]

    assert await asyncio.to_thread(work) == [b"%d" % (1 << 20)] * 200
    assert held < 40 << 20
    await server.close(0)


@pytest.mark.slow
@pytest.mark.parametrize("connections", [1, 100])
async def test_a_thousand_concurrent_calls(connections: int) -> None:
    """All 1,000 calls are on the server before the first is answered."""
    everybody = asyncio.Event()
    waiting: list[tuple[Call, bytes]] = []

    def collect(call: Call, message: bytes) -> None:
        waiting.append((call, message))
        if len(waiting) == 1000:
            everybody.set()

    server = Server()
    server.add_unary("/t.T/Collect", collect)
    _, port = await server.listen("127.0.0.1", 0)

    def work() -> set[bytes]:
        options = [("grpc.use_local_subchannel_pool", 1)]
        channels = [grpc.insecure_channel(f"127.0.0.1:{port}", options) for _ in range(connections)]
        futures = [
            channels[number % connections].unary_unary("/t.T/Collect").future(b"%d" % number, timeout=60)
            for number in range(1000)
        ]
        results = {future.result() for future in futures}
        for channel in channels:
            channel.close()
        return results

    client = asyncio.create_task(asyncio.to_thread(work))
    await asyncio.wait_for(everybody.wait(), 60)
    assert server.connections == connections
    for call, message in waiting:
        call.reply(message)
    assert await client == {b"%d" % number for number in range(1000)}
    await server.close(1)
