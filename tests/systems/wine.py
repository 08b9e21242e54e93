"""`make wine`: runs tests on the Windows build of Python.

The tests in `windows_trial.txt` take less than three minutes. `RELEASE=1` runs those in `windows_release.txt`
instead, as the workflow's job for real Windows does, and clients against members on Linux that require TLS.
"""

import asyncio
import os
import re
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack, closing
from functools import cache
from pathlib import Path

import pytest

from oarlock.cli import run
from oarlock.server.demo_certificates import DemoCertificates
from oarlock.server.processes import OARLOCK, MemberProcess, PortReservation, ProcessCluster, http_get
from tests.settings import RELEASE
from tests.systems.test_systems import HERE, PYTEST

pytestmark = pytest.mark.processes

ROOT = HERE.parents[1]
WINE_PYTHON = ROOT / "scripts/wine-python"


async def run_on_windows(arguments: Sequence[str], directory: Path, **clusters: list[MemberProcess]) -> None:
    """Run Python, and kill a cluster's leader when the program asks for it."""
    environment = {"OARLOCK_COMMAND_TIMEOUT": "60s"}
    if "servers" in clusters:
        environment["OARLOCK_ENDPOINTS"] = ",".join(member.endpoint for member in clusters["servers"])
    process = await asyncio.create_subprocess_exec(
        WINE_PYTHON,
        *arguments,
        cwd=directory,
        env=os.environ | environment,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    try:
        async for line in process.stdout:
            print(line.decode(errors="replace").rstrip())
            if line.startswith(b"kill the leader"):
                [leader] = [each for each in clusters.pop(line.split()[-1].decode()) if await leads(each)]
                leader.kill()
                process.stdin.write(b"done\n")
        assert await process.wait() == 0
        assert not clusters
    finally:
        if process.returncode is None:
            process.kill()


async def leads(member: MemberProcess) -> bool:
    return b"\netcd_server_is_leader 1" in (await http_get(member.client_port, "/metrics", ssl=member.ssl))[1]


def ready_members(directory: Path, ports: PortReservation) -> list[MemberProcess]:
    """Create a cluster with `oarlock replica init`, and move it to reserved ports."""
    assert run(["replica", "init", str(directory), *(f"{name}=127.0.0.1" for name in "abc")]) == 0
    reserved = cache(lambda _: ports.take())
    for file in directory.glob("*.toml"):
        file.write_text(
            re.sub(r"(?<=[: ])7[012]0[123]\b", lambda port: str(reserved(port[0])), file.read_text())
        )
    serve = (*OARLOCK[:-1], "replica", "serve", "--config")
    return [
        MemberProcess(name, [*serve, f"{name}.toml"], directory, reserved(str(monitor)), "")
        for monitor, name in enumerate("abc", 7201)
    ]


@pytest.mark.timeout(3600)  # Each of those tests has a timeout of its own.
async def test_the_portable_tests_pass(tmp_path: Path) -> None:
    tests = f"@tests/systems/windows_{'release' if RELEASE else 'trial'}.txt"
    await run_on_windows(["-m", "pytest", "-q", "-rsfE", f"--basetemp=Z:{tmp_path}/basetemp", tests], ROOT)


@pytest.mark.skipif(not RELEASE, reason="only with RELEASE=1")
async def test_clients_and_commands_work_with_tls_and_survive_the_leader(tmp_path: Path) -> None:
    with closing(PortReservation()) as ports, ExitStack() as stack:
        library = ready_members(tmp_path / "cluster", ports)
        for member in library:
            member.start()
            stack.callback(member.kill)
        async with ProcessCluster(tmp_path, tls=DemoCertificates(tmp_path)) as servers:
            await asyncio.gather(*(member.wait_ready() for member in library))
            arguments = [*PYTEST, "--basetemp=temporary", f"Z:{HERE}/programs/clients.py"]
            await run_on_windows(arguments, tmp_path, servers=servers.members, library=library)
    for file in ("saved.db", "piped.db", "backup"):
        assert run(["inspect", str(tmp_path / file)]) == 0
