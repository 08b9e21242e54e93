"""A connection's one timer works on every event loop."""

from __future__ import annotations

import asyncio
import socket

import pytest

from oarlock.library.remote.channel import Channel
from oarlock.library.remote.messages import REQUEST_BYTES_MAX, GetStatus
from oarlock.library.remote.protocol.conversation import Deadlines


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
