"""Members keep serving, with bounded memory, although some peers or clients send invalid data.

`tests/rpc/http2/hostile.py` has the same attacks for the HTTP/2 layer alone.
"""

import asyncio
import os
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from oarlock.cli.loadgen.requests import PUT
from oarlock.client import Client
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.processes import HOST, MemberProcess, ProcessCluster
from tests.integration.memory import Memory
from tests.polling import PATIENCE, comes_true, eventually
from tests.rpc.http2 import hostile
from tests.settings import TIMED

pytestmark = pytest.mark.processes

GROWTH_MIB_MAX = 150
"""By how much an attacked member may grow, in MiB. The limits of its buffers add up to less."""
USELESS_MIB_MAX = 50
"""The same if no valid request arrives: then the member has no reason to keep what it receives."""
SLOWEST_PUT = 15.0
"""CPU seconds that a member may spend before it answers during an attack; with `TIMED`, real seconds too."""
PEER_CONNECTIONS = 4
"""Connections with the other members, which may have been closed when an attack began."""


def sockets_of(member: MemberProcess) -> int:
    """Return how many sockets the member's process has open."""
    count = 0
    for descriptor in os.scandir(f"/proc/{member.pid}/fd"):
        with suppress(FileNotFoundError):  # it was closed meanwhile
            count += os.readlink(descriptor.path).startswith("socket:")
    return count


@asynccontextmanager
async def serving(member: MemberProcess, growth_mib_max: float = GROWTH_MIB_MAX) -> AsyncIterator[None]:
    """Check that `member` answers correctly and in time, with bounded memory, while the body runs.

    Afterwards, it has to close the attackers' connections.
    """
    stop = False
    done = 0

    async def work() -> None:
        nonlocal done
        async with Client(member.endpoint, ssl=member.ssl, timeout=PATIENCE) as client:
            while not stop or not done:
                began, worked = time.monotonic(), hostile.worked_seconds(member.pid)
                await client.put("served", str(done))
                assert (await client.get("served")).kvs[0].value == b"%d" % done
                assert hostile.worked_seconds(member.pid) - worked < SLOWEST_PUT
                if TIMED:
                    assert time.monotonic() - began < SLOWEST_PUT
                done += 1
                await asyncio.sleep(0.03)

    connections = sockets_of(member)
    memory = Memory(member.pid)
    before = memory.peak["RssAnon"]  # without pages of the store's file
    worker = asyncio.create_task(work())
    try:
        async with memory.watched():
            yield
    finally:
        stop = True
        await worker
    assert member.running
    assert memory.peak["RssAnon"] - before < growth_mib_max

    async def attackers_are_gone() -> None:
        assert sockets_of(member) <= connections + PEER_CONNECTIONS

    await comes_true(attackers_are_gone)


async def send(port: int, data: bytes, reads: float = 2.0) -> bytes:
    """Send bytes to a port, and return what arrives until the connection is closed or a timeout."""
    received = b""
    try:
        reader, writer = await asyncio.open_connection(HOST, port)
        try:
            async with asyncio.timeout(reads):
                writer.write(data)
                while chunk := await reader.read(65536):
                    received += chunk
        finally:
            writer.transport.abort()
    except OSError, TimeoutError:
        pass
    return received


@pytest.fixture
def victim(cluster: ProcessCluster) -> MemberProcess:
    return cluster.members[0]


def peer_port(member: MemberProcess) -> int:
    flag = member.command.index("--listen-peer-urls")
    return int(member.command[flag + 1].rpartition(":")[2])


Attack = Callable[[int, random.Random], Awaitable[object]]


async def random_bytes(port: int, chance: random.Random) -> None:
    await asyncio.gather(*(send(port, chance.randbytes(chance.randrange(1, 4000)), 0.3) for _ in range(100)))


async def endless_first_line(port: int, chance: random.Random) -> None:
    line = b"GET /" + b"a" * 20_000_000
    await asyncio.gather(*(send(port, line) for _ in range(10)))


async def lengths_that_promise_gigabytes(port: int, chance: random.Random) -> None:
    frames = [b"\xff" * 9, b"\x7f\xff\xff\xff" * 8, (1 << 31).to_bytes(4, "little") + b"\0" * 60]
    await asyncio.gather(*(send(port, chance.choice(frames) * 100, 0.3) for _ in range(100)))


async def half_open_connections(port: int, chance: random.Random) -> None:
    connections = [await asyncio.open_connection(HOST, port) for _ in range(300)]
    for _, writer in connections[::2]:
        writer.write(b"PRI * HTTP/2.0\r\n")
    await asyncio.sleep(0.5)
    for _, writer in connections:
        writer.transport.abort()


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    "attack",
    [random_bytes, endless_first_line, lengths_that_promise_gigabytes, half_open_connections],
    ids=lambda attack: attack.__name__,
)
@pytest.mark.parametrize("where", ["client port", "peer port"])
async def test_invalid_bytes_on_client_and_peer_ports_do_not_affect_others(
    victim: MemberProcess, where: str, attack: Attack
) -> None:
    port = victim.client_port if where == "client port" else peer_port(victim)
    async with serving(victim, USELESS_MIB_MAX):
        await attack(port, random.Random(7))
    assert "Traceback" not in victim.log_tail(100)


HTTP2_ATTACKS = [
    "random_frames",
    "oversized_frame",
    "oversized_headers",
    "continuation_flood",
    "header_bomb",
    "abandoned_streams",
    "rapid_reset",
    "unfinished_messages",
    "closed_windows",
    "window_by_the_byte",
    "never_reads",
    "many_half_open",
]


@pytest.mark.sampled(2)
@pytest.mark.parametrize("name", HTTP2_ATTACKS)
async def test_a_member_keeps_serving_during_http2_attacks(
    victim: MemberProcess, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    put = rpc_pb2.PutRequest(key=b"siege", value=b"x").SerializeToString()
    # The default block names a method that a member does not have.
    monkeypatch.setattr(hostile, "BLOCK", hostile.request_block(PUT.encode()))
    before = hostile.resident_bytes(victim.pid)
    report = await hostile.siege(name, HOST, victim.client_port, pid=victim.pid, method=PUT, message=put)
    assert report.served > 0
    assert report.slowest < SLOWEST_PUT
    assert report.peak - before < GROWTH_MIB_MAX << 20
    assert "Traceback" not in victim.log_tail(100)


async def test_a_member_of_another_cluster_is_refused(
    cluster: ProcessCluster, victim: MemberProcess, tmp_path: Path
) -> None:
    """A member of another cluster has our addresses by mistake, and connects to all members repeatedly."""
    async with serving(victim):
        stranger = ProcessCluster(tmp_path, size=1)
        member = stranger.members[0]
        flag = member.command.index("--initial-cluster") + 1
        ours = cluster.members[1].command[cluster.members[1].command.index("--initial-cluster") + 1]
        member.command[flag] += f",{ours.split(',')[1]},{ours.split(',')[2]}".replace("m1=", "x=")
        member.command += ["--initial-cluster-token", "another"]
        try:
            member.start()

            async def refused() -> bool:
                return "rejected the connection: it belongs to cluster" in member.log_tail(50)

            await eventually(refused)
            assert member.running
        finally:
            stranger.close()
    assert "Traceback" not in victim.log_tail(100)
