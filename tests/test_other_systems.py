"""The library works with what macOS has, and the client with what Windows has."""

from __future__ import annotations

import asyncio
import contextlib
import subprocess
import sys
from pathlib import Path

from oarlock.server.processes import HOST, PortReservation
from tests.server.api.single import SingleMember

ROOT = Path(__file__).resolve().parent.parent

MACOS = """
import sys
from tests.other_systems import like_macos

synced = like_macos()

from oarlock.batteries import Counter
from oarlock.sync import Client, Replica

endpoint, peer, data_dir = sys.argv[1:]
for _ in range(2):  # the second start reads what the first one has stored
    before = len(synced)
    with Replica(Counter[str](), name="a", data_dir=data_dir, initial_cluster={"a": peer}) as replica:
        print(replica.submit(Counter.add, "starts"))
    assert len(synced) > before
with Client(endpoint, timeout=60) as client:
    client.put("system", "macOS")
"""

WINDOWS = """
import sys
from tests.other_systems import like_windows

like_windows()

import oarlock.client
from oarlock.cli import run
from oarlock.sync import Client

endpoint = sys.argv[1]
with Client(endpoint, timeout=60) as client:
    print(client.get("system").kvs[0].value.decode())
    with client.lock("door", ttl=60) as lock, client.watch("system") as watch:
        client.put("system", "Windows")
        print(next(iter(watch)).kv.value.decode())
        lock.check()
for command in (
    "put key value",
    "get key",
    "del key",
    "lease grant 60",
    "member list",
    "endpoint status",
    "endpoint health",
    "user list",
    "snapshot save -",
):
    code = run([*command.split(), "--endpoints", endpoint, "--command-timeout", "60s"])
    assert code == 0, (command, code)
assert run(["serve"]) == 2
"""


async def run(program: str, *arguments: str) -> subprocess.CompletedProcess[bytes]:
    command = [sys.executable, "-c", program, *arguments]
    return await asyncio.to_thread(subprocess.run, command, cwd=ROOT, capture_output=True, timeout=200)


async def test_the_library_works_like_on_macos_and_the_client_like_on_windows(disk_path: Path) -> None:
    with contextlib.closing(PortReservation()) as ports:
        peer = f"http://{HOST}:{ports.take()}"
        async with SingleMember(disk_path / "member") as member:
            macos = await run(MACOS, member.endpoint, peer, str(disk_path / "data"))
            assert (macos.returncode, macos.stdout) == (0, b"1\n2\n"), macos.stderr
            windows = await run(WINDOWS, member.endpoint)
    assert windows.returncode == 0, windows.stderr
    assert windows.stdout.startswith(b"macOS\nWindows\nOK\nkey\nvalue\n1\n")
    assert windows.stderr.endswith(b"oarlock: a member needs Linux or macOS: on Windows, use WSL\n")
