"""A tunnel delivers its bytes once and in order, whatever happens to its messages."""

import asyncio
import random
from functools import partial

import pytest

from oarlock.library.deployment import tunnel
from oarlock.library.deployment.tunnel import Segment, Tunnels
from tests.polling import until


class End(asyncio.Protocol):
    def __init__(self, *, echoes: bool = False) -> None:
        self.echoes, self.received, self.events = echoes, b"", []

    def connection_made(self, transport) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        self.received += data
        if self.echoes:
            self.transport.write(data)

    def pause_writing(self) -> None:
        self.events.append("full")

    def resume_writing(self) -> None:
        self.events.append("free")

    def connection_lost(self, exc) -> None:
        self.events.append("lost")


class Network:
    """Two members, whose messages are lost, duplicated and reordered."""

    def __init__(self, seed: int) -> None:
        self.random, self.members = random.Random(seed), {}
        self.start(1)
        self.start(2)

    def start(self, member: int) -> None:
        self.members[member] = Tunnels(partial(self._send, member), partial(End, echoes=True), 1)

    def _send(self, sender: int, to: int, segment: Segment) -> None:
        for _ in range(self.random.choice([0, 1, 1, 1, 1, 1, 1, 2])):
            delay = self.random.choice([0, 0, 0, 0.001])
            asyncio.get_running_loop().call_later(delay, self.members[to].receive, sender, segment)


@pytest.fixture(autouse=True)
def small_limits(monkeypatch) -> None:
    for name, value in {
        "_SEGMENT_BYTES": 30,
        "WINDOW_BYTES": 100,
        "_REPEAT_SECONDS": 0.002,
        "_REPEATS_MAX": 20,
    }.items():
        monkeypatch.setattr(tunnel, name, value)


@pytest.mark.parametrize("seed", range(3))
async def test_bytes_arrive_once_and_in_order_until_the_other_member_restarts(seed: int) -> None:
    network, end = Network(seed), End()
    network.members[1].open(2, end)
    end.transport.write(b"hello")
    await until(lambda: end.received)
    end.transport.write(data := network.random.randbytes(1000))
    await until(lambda: len(end.received) > len(data) + 4)
    assert end.received == b"hello" + data
    assert end.events == ["full", "free"]

    network.start(2)
    end.transport.write(b"more")
    await until(lambda: "lost" in end.events)
