"""Each call is counted once, however it ends, and those that are timed are a representative sample."""

import asyncio

import pytest

from oarlock.rpc.grpc import Call, Channel, RpcError, Server, ServerStream, StatusCode, call_counts
from oarlock.rpc.grpc.call_counts import CallCounter
from oarlock.rpc.http2 import frames
from tests.polling import eventually
from tests.rpc.http2 import hostile


async def be_late(server: Server, port: int) -> None:
    """Make a call that is not answered before its deadline.

    This client does not cancel the call itself. Our own client would, at the same moment as the server."""
    head = hostile.request_block(b"/t.T/Unary", (b"grpc-timeout", b"10m"))
    call = frames.headers(1, head, end_stream=False) + frames.frame(frames.DATA, 1, 1, b"\0\0\0\0\4hold")

    async def expired() -> bool:
        return StatusCode.DEADLINE_EXCEEDED in server.count()["/t.T/Unary"].handled

    async with hostile.enemy("127.0.0.1", port) as patient:
        await patient.send(call)
        await eventually(expired)


async def test_calls_are_counted_by_status() -> None:
    server, held = Server(), list[Call]()

    def unary(call: Call, message: bytes) -> None:
        if message == b"hold":
            held.append(call)
        elif message == b"fail":
            call.fail(StatusCode.NOT_FOUND, "on purpose")
        else:
            call.reply(message)

    async def stream(stream: ServerStream) -> None:
        async for message in stream.messages():
            await stream.send(message)

    server.add_unary("/t.T/Unary", unary)
    server.add_stream("/t.T/Stream", stream)
    host, port = await server.listen("127.0.0.1", 0)
    channel = Channel(host, port)
    await channel.connect()
    for _ in range(3):
        await channel.unary("/t.T/Unary", b"x")
    with pytest.raises(RpcError):
        await channel.unary("/t.T/Unary", b"fail")
    await be_late(server, port)
    waiting = asyncio.create_task(channel.unary("/t.T/Unary", b"hold"))
    streams = [channel.stream("/t.T/Stream") for _ in range(2)]
    for each in streams:
        await each.send(b"x")
        assert await each.receive() == b"x"
    await streams[0].end_sending()
    assert await streams[0].receive() is None
    counted = server.count()["/t.T/Unary"]
    assert (counted.started, counted.in_flight) == (6, 1)
    assert counted.handled == {
        StatusCode.OK: 3,
        StatusCode.NOT_FOUND: 1,
        StatusCode.DEADLINE_EXCEEDED: 1,
    }
    counted = server.count()["/t.T/Stream"]
    assert (counted.started, counted.in_flight, counted.handled) == (2, 1, {StatusCode.OK: 1})
    received, sent = server.traffic
    assert received > 200
    assert sent > 100
    await channel.close()
    with pytest.raises(RpcError):
        await waiting
    await server.close(1)
    assert server.count()["/t.T/Unary"].handled[StatusCode.CANCELLED] == 1
    assert server.traffic >= (received, sent)


async def test_any_call_of_a_burst_may_be_timed(monkeypatch: pytest.MonkeyPatch) -> None:
    """If it were always the first, which is also answered first, the delay of the others would not show."""
    monkeypatch.setattr(call_counts, "SAMPLE_SECONDS", 0)
    monkeypatch.setattr("random.randrange", lambda count: count - 1)
    tally = CallCounter()
    tally.begin_period()

    def call() -> bool:
        """Count a call as the server does; returns whether it is timed."""
        tally.calls("").count += 1
        tally.to_skip -= 1
        return tally.to_skip < 0 and tally.is_timed()

    async def timed(count: int) -> list[bool]:
        calls = [call() for _ in range(count)]
        await asyncio.sleep(0.001)  # longer than the pause between two timed calls
        return calls

    assert await timed(3) == [True, False, False]
    assert await timed(3) == [False, False, True]
    assert await timed(4) == [False, False, True, False]
    assert await timed(1) == [False]
    assert [await timed(1) for _ in range(3)] == [[True]] * 3, "every call of a rarely used method is timed"
