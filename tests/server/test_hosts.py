"""A member survives its host: few descriptors, a log that nobody reads, IPv4 and IPv6, and a watchdog."""

import asyncio
import os
import resource
import select
import socket
import subprocess
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from oarlock.client import Client
from oarlock.node import process
from oarlock.server import serve
from oarlock.server.kv.errors import StoreDamaged
from oarlock.server.processes import HOST, OARLOCK, ProcessCluster
from oarlock.server.server import Server
from oarlock.server.settings import load_settings
from tests.polling import PATIENCE, eventually
from tests.server.place import Place

pytestmark = pytest.mark.processes
FAST = ("--unsafe-no-fsync", "--heartbeat-interval=20", "--election-timeout=100")


def limited(option: str, files: int) -> tuple[str, ...]:
    return ("sh", "-c", f'ulimit {option} {files} && exec "$@"', "sh", *OARLOCK)


async def test_the_soft_limit_of_open_files_is_raised(tmp_path: Path) -> None:
    async with ProcessCluster(tmp_path, 1, program=limited("-Sn", 200), flags=FAST) as cluster:
        soft, hard = resource.prlimit(cluster.members[0].pid, resource.RLIMIT_NOFILE)
    assert soft == min(hard, 1 << 20)


async def test_idle_connections_leave_descriptors_for_the_files(tmp_path: Path) -> None:
    async with (
        ProcessCluster(tmp_path, 1, program=limited("-n", 200), flags=FAST) as cluster,
        Client(cluster.endpoints, timeout=PATIENCE) as client,
    ):
        [member] = cluster.members
        await client.put("k", "first")
        with ExitStack() as leaked:
            for _ in range(250):
                idle = leaked.enter_context(socket.create_connection((HOST, member.client_port), PATIENCE))
                with suppress(ConnectionError):
                    idle.sendall(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
                    idle.recv(1000)
            for _ in range(20):  # the store has to grow
                await client.put("k", bytes(1_000_000), timeout=10)
        await member.wait_ready()
        assert member.log_file.read_text().count("near its open file limit") == 1


async def test_a_member_serves_and_stops_although_nobody_reads_its_log(tmp_path: Path) -> None:
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with suppress(BlockingIOError):
        while True:
            os.write(writer, bytes(4096))
    os.set_blocking(writer, True)
    cluster = ProcessCluster(tmp_path, 1, flags=FAST)
    process = await asyncio.to_thread(subprocess.Popen, cluster.members[0].command, stderr=writer)
    try:
        async with Client(cluster.endpoints, timeout=PATIENCE / 2) as client:
            await client.put("k", "v")
        process.terminate()
        assert await asyncio.to_thread(process.wait, PATIENCE) == 0
    finally:
        process.kill()
        process.wait()
        cluster.close()
        os.close(reader)
        os.close(writer)


async def test_a_name_cannot_forge_a_line_of_the_log(tmp_path: Path) -> None:
    forged = f"--data-dir={tmp_path}/x\x1b[31m\n2026 ERROR forged"
    async with ProcessCluster(tmp_path, 1, flags=(*FAST, forged)) as cluster:
        assert await asyncio.to_thread(cluster.members[0].terminate) == 0
    log = cluster.members[0].log_file.read_text()
    assert r"x\x1b[31m\n2026 ERROR forged" in log
    assert all(line.isprintable() and not line.startswith("2026 ERROR") for line in log.split("\n"))


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ("http://0.0.0.0:1", "http://0.0.0.0:1,http://[::]:1"),
        ("http://[::]:1,http://127.0.0.1:2", "http://0.0.0.0:1,http://[::]:1,http://127.0.0.1:2"),
        ("http://[::]:1,http://0.0.0.0:1", "http://[::]:1,http://0.0.0.0:1"),
        ("http://0.0.0.0:1,http://[::1]:1", "http://0.0.0.0:1,http://[::1]:1"),
    ],
)
@pytest.mark.parametrize("kind", ["client", "peer", "metrics"])
async def test_each_wildcard_stands_for_both(
    monkeypatch: pytest.MonkeyPatch, kind: str, given: str, expected: str
) -> None:
    """Nothing listens here: tests stay on loopback."""

    async def addresses(server: Server, *_: object) -> str:
        return ",".join(address.url for address in getattr(server.settings, f"listen_{kind}"))

    monkeypatch.setattr(serve, "supervise", addresses)
    flags = [f"--listen-{kind}-urls={given}", f"--initial-advertise-peer-urls=http://{HOST}:1"]
    assert await serve.serve(load_settings(flags, {})) == expected


async def test_the_watchdog_hears_of_a_member_that_recovers_and_has_no_leader(
    place: Place, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = place.settings("a")
    started: list[Server] = []
    systemd = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    systemd.bind(str(tmp_path / "notify"))
    systemd.settimeout(PATIENCE / 4)

    def hear(wanted: bytes, times: int) -> None:
        deadline = time.monotonic() + PATIENCE
        while times and time.monotonic() < deadline:
            times -= systemd.recv(100) == wanted
        assert not times

    def hear_new_pings() -> None:
        waiting = select.poll()
        waiting.register(systemd, select.POLLIN)
        while waiting.poll(0):
            systemd.recv(100)
        hear(b"WATCHDOG=1", 10)

    class Recovering(Server):
        async def start(self) -> None:
            started.append(self)
            await super().start()

        async def recover(self, error: BaseException) -> bool:
            hear_new_pings()  # while the event loop is blocked
            serves = await super().recover(error)
            self.replica.barrier = asyncio.Event().wait
            started.append(self)
            return serves

    monkeypatch.setattr(serve, "Server", Recovering)
    monkeypatch.setattr(process.signal, "signal", lambda *_: None)
    monkeypatch.setattr(
        process, "gc", SimpleNamespace(unfreeze=int, collect=int, freeze=int, set_threshold=max)
    )
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    monkeypatch.setenv("WATCHDOG_USEC", "40000")
    with systemd:
        serving = asyncio.create_task(serve.serve(settings))
        try:
            await asyncio.to_thread(hear, b"READY=1", 1)
            started[0].replica.leave(StoreDamaged("a page is damaged"))

            await eventually(lambda: asyncio.sleep(0, len(started) == 2 or serving.done()))
            assert not serving.done()
            await asyncio.to_thread(hear_new_pings)
        finally:
            serving.cancel()
            await asyncio.wait([serving])
            await started[-1].close()
