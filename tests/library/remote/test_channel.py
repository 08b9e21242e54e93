"""A connection's requests share one timer, and share their writes."""

import asyncio
import socket

import pytest

from oarlock.library.remote.channel import Channel
from oarlock.library.remote.messages import REQUEST_BYTES_MAX, GetStatus, Result, Submit, frame
from oarlock.library.remote.protocol.conversation import Deadlines
from oarlock.wire.framing import FrameReader


def test_overdue_requests_time_out_on_uvloop_whose_immediate_timers_have_no_time():
    async def main():
        loop, (ours, silent) = asyncio.get_running_loop(), socket.socketpair()
        with silent:
            _, channel = await loop.create_connection(lambda: Channel(b"", print), sock=ours)
            overdue = Deadlines(*[loop.time()] * 3)
            requests = (channel.exchange(GetStatus(0), overdue, REQUEST_BYTES_MAX) for _ in range(2))
            assert await asyncio.gather(*requests) == [None, None]
            channel.abort()

    pytest.importorskip("uvloop").run(main())


async def test_callers_that_are_answered_together_send_their_next_requests_together():
    loop, channel, writes = asyncio.get_running_loop(), Channel(b"", print), []

    class Member(asyncio.Transport):
        """Answers whenever it has a request of each caller. A socket would hide the separate writes."""

        def is_closing(self):
            return False

        def write(self, data):
            writes.append(len(FrameReader().feed(data)))
            if data and (last := sum(writes)) % 4 == 0:
                responses = b"".join(frame(last - each, Result()) for each in range(4))
                loop.call_soon(channel.data_received, responses)

    async def call_repeatedly():
        for _ in range(3):
            await channel.exchange(GetStatus(0), Deadlines(*[loop.time() + 3600] * 3), REQUEST_BYTES_MAX)

    channel.connection_made(Member())
    await asyncio.gather(*(call_repeatedly() for _ in range(4)))
    channel.connection_lost(None)
    assert writes[-2:] == [4, 4]


async def test_a_burst_of_large_requests_is_not_copied_into_one_write():
    channel, writes = Channel(b"", print), []

    class Member(asyncio.Transport):
        def is_closing(self):
            return False

        def write(self, data):
            writes.append(len(FrameReader().feed(data)))

    channel.connection_made(Member())
    overdue = Deadlines(*[asyncio.get_running_loop().time()] * 3)
    request = Submit(bytes(1 << 20), 1.0)
    await asyncio.gather(*(channel.exchange(request, overdue, REQUEST_BYTES_MAX) for _ in range(4)))
    channel.connection_lost(None)
    assert writes == [0, 1, 1, 1, 1]
