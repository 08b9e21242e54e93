"""Streaming calls whose messages are answered without the handler while the client waits for each answer."""

import asyncio
import gc
import weakref
from collections.abc import AsyncIterator

import pytest

from oarlock.rpc.grpc import Channel, Limits, RpcError, Server, ServerStream, StatusCode
from oarlock.rpc.grpc.framing import PREFIX
from oarlock.rpc.http2 import frames
from oarlock.rpc.http2.hpack import encode_stateless
from tests.polling import eventually

METHOD = "/t.T/Repeat"


class Repeater:
    """Returns each message, and records which ones its handler got."""

    def __init__(self) -> None:
        self.handled: list[bytes] = []
        self.ended = 0
        self.streams: list[weakref.ref[ServerStream]] = []
        self.later: list[ServerStream] = []

    async def handle(self, stream: ServerStream) -> None:
        self.handled.append(b"begins after " + (stream.begun or b"nothing"))
        try:
            async for message in stream.messages():
                self.handled.append(message)
                await stream.send(message)
        finally:
            self.ended += 1

    def early(self, stream: ServerStream, message: bytes) -> bool:
        if message == b"refuse":
            return False
        self.streams.append(weakref.ref(stream))
        stream.begun = message
        if message == b"later":
            self.later.append(stream)
        else:
            stream.write(message)
        return True


@pytest.fixture
async def served() -> AsyncIterator[tuple[Repeater, Server, Channel]]:
    repeater, server = Repeater(), Server()
    server.add_stream(METHOD, repeater.handle, repeater.early)
    _, port = await server.listen("127.0.0.1", 0)
    channel = Channel("127.0.0.1", port)
    await channel.connect()
    yield repeater, server, channel
    await channel.close()
    await server.close(0)


Served = tuple[Repeater, Server, Channel]


@pytest.mark.parametrize("messages", [[b"one"], [b"one", b"two", b"three"]])
async def test_a_client_that_waits_for_each_answer_needs_no_handler(
    served: Served, messages: list[bytes]
) -> None:
    repeater, server, channel = served
    stream = channel.stream(METHOD)
    for message in messages:
        await stream.send(message)
        assert await stream.receive() == message
    await stream.end_sending()
    assert await stream.receive() is None
    assert repeater.handled == []
    assert not server.early
    assert server.count()[METHOD].in_flight == 0


async def test_a_callback_gets_the_answers_and_receive_only_the_end(served: Served) -> None:
    _, _, channel = served
    answers: list[bytes] = []
    stream = channel.stream(METHOD)
    stream.on_message = answers.append
    await stream.send(b"one")
    stream.write(bytes(100_000))
    await stream.end_sending()
    assert await stream.receive() is None
    assert answers == [b"one", bytes(100_000)]


async def test_the_handler_begins_with_the_first_message_that_is_left_to_it(served: Served) -> None:
    repeater, _, channel = served
    stream = channel.stream(METHOD)
    for message in (b"one", b"refuse", b"three"):
        await stream.send(message)
        assert await stream.receive() == message
    await stream.end_sending()
    assert await stream.receive() is None
    assert repeater.handled == [b"begins after one", b"refuse", b"three"]


async def test_the_handler_begins_if_the_client_does_not_wait_for_an_answer(served: Served) -> None:
    repeater, _, channel = served
    stream = channel.stream(METHOD)
    await stream.send(b"later")
    await eventually(lambda: _is_true(repeater.later))
    await stream.send(b"two")
    assert await stream.receive() == b"two"
    assert repeater.handled == [b"begins after later", b"two"]
    stream.cancel()


async def test_the_handler_begins_if_the_client_does_not_read_its_answers() -> None:
    repeater, server = Repeater(), Server(limits=Limits(stream_output=1000))
    server.add_stream(METHOD, repeater.handle, repeater.early)
    _, port = await server.listen("127.0.0.1", 0)
    _, writer = await asyncio.open_connection("127.0.0.1", port)
    fields = [(b":method", b"POST"), (b":scheme", b"http"), (b":path", METHOD.encode())]
    block = encode_stateless([*fields, (b":authority", b"a"), (b"content-type", b"application/grpc")])
    writer.write(frames.PREFACE + frames.settings({frames.SETTINGS_INITIAL_WINDOW_SIZE: 0}))
    writer.write(frames.headers(1, block, end_stream=False))
    message = PREFIX.pack(0, 600) + bytes(600)
    for answered in (1, 2):
        writer.write(frames.frame(frames.DATA, 0, 1, message))
        await eventually(lambda answered=answered: _is_true(len(repeater.streams) == answered))
    writer.write(frames.frame(frames.DATA, 0, 1, message))
    await eventually(lambda: _is_true(len(repeater.handled) == 2))
    assert repeater.handled == [b"begins after " + bytes(600), bytes(600)]
    writer.close()
    await server.close(0)


async def _is_true(value: object) -> bool:
    return bool(value)


@pytest.mark.parametrize("messages", [[], [b"refuse"], [b"refuse", b"two"]])
async def test_the_handler_gets_all_messages_if_the_first_was_not_answered(
    served: Served, messages: list[bytes]
) -> None:
    repeater, _, channel = served
    stream = channel.stream(METHOD)
    for message in messages:
        await stream.send(message)
    await stream.end_sending()
    assert [answer async for answer in stream.messages()] == messages
    assert repeater.handled == [b"begins after nothing", *messages]


async def test_a_client_that_ends_the_call_before_the_answer_needs_the_handler(served: Served) -> None:
    repeater, _, channel = served
    stream = channel.stream(METHOD)
    await stream.send(b"later")

    await eventually(lambda: _is_true(repeater.later))
    await stream.end_sending()

    async def handled() -> bool:
        return repeater.handled == [b"begins after later"]

    await eventually(handled)


async def test_a_call_that_is_cancelled_right_after_its_end_counts_as_successful(served: Served) -> None:
    repeater, server, channel = served
    stream = channel.stream(METHOD)
    await stream.send(b"one")
    assert await stream.receive() == b"one"
    stream.send_data(b"", end=True)
    stream.cancel()
    await eventually(lambda: _is_true(not server.early))
    counter = server.count()[METHOD]
    assert (counter.in_flight, sum(counter.failed.values()), repeater.handled) == (0, 0, [])


async def test_calls_that_end_together_all_get_their_status(served: Served) -> None:
    repeater, server, channel = served
    for _ in range(2):
        cancelled, *others = streams = [channel.stream(METHOD) for _ in range(3)]
        for stream in streams:
            await stream.send(b"one")
            assert await stream.receive() == b"one"
        for stream in streams:
            stream.send_data(b"", end=True)
        cancelled.cancel()
        assert [await stream.receive() for stream in others] == [None, None]
    assert (server.count()[METHOD].in_flight, repeater.handled) == (0, [])


async def test_calls_that_are_cancelled_after_their_end_are_no_flood_of_resets() -> None:
    repeater, server = Repeater(), Server(limits=Limits(max_resets=10))
    server.add_stream(METHOD, repeater.handle, repeater.early)
    _, port = await server.listen("127.0.0.1", 0)
    channel = Channel("127.0.0.1", port)
    await channel.connect()
    for _ in range(50):
        stream = channel.stream(METHOD)
        await stream.send(b"one")
        assert await stream.receive() == b"one"
        stream.send_data(b"", end=True)
        stream.cancel()
    await channel.close()
    await server.close(0)


async def test_a_cancelled_call_is_freed_at_once(served: Served) -> None:
    repeater, server, channel = served
    gc.disable()
    try:
        stream = channel.stream(METHOD)
        await stream.send(b"one")
        assert await stream.receive() == b"one"
        assert len(server.early) == 1
        stream.cancel()

        async def freed() -> bool:
            return repeater.streams[0]() is None

        await eventually(freed)
    finally:
        gc.enable()
    assert not server.early
    assert repeater.ended == 0


async def test_a_shutdown_ends_calls_without_a_handler(served: Served) -> None:
    _, server, channel = served
    stream = channel.stream(METHOD)
    await stream.send(b"one")
    assert await stream.receive() == b"one"
    closing = asyncio.create_task(server.close(60))
    with pytest.raises(RpcError) as caught:
        await stream.receive()
    assert caught.value.code is StatusCode.UNAVAILABLE
    await channel.close()
    await closing
