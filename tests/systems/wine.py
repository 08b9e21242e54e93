"""`make wine`: runs `programs/` on a Windows Python, against members on Linux that require TLS."""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
from contextlib import ExitStack, closing
from functools import cache
from pathlib import Path

from oarlock.cli import run
from oarlock.server.demo_certificates import DemoCertificates
from oarlock.server.processes import OARLOCK, MemberProcess, PortReservation, ProcessCluster, http_get
from tests.systems.test_systems import HERE, PYTEST

WINDOWS = Path(os.environ["WINDOWS"])
ENVIRONMENT = {
    "WINEPREFIX": str(WINDOWS / "prefix"),
    "WINEDEBUG": "-all",
    "WINEDLLOVERRIDES": "mscoree,mshtml=",  # Wine would offer to download them
    "PYTHONPATH": f"{HERE.parents[1] / 'src'}",
    "OARLOCK_COMMAND_TIMEOUT": "60s",
}


async def run_on_windows(program: str, directory: Path, **clusters: list[MemberProcess]) -> None:
    """Run a file of tests, and kill a cluster's leader when the program asks for it."""
    endpoints = ",".join(member.endpoint for member in clusters.get("servers", ()))
    process = await asyncio.create_subprocess_exec(
        *(
            "wine",
            WINDOWS / "python/python.exe",
            *PYTEST,
            "--basetemp=temporary",
            f"Z:{HERE}/programs/{program}",
        ),
        cwd=directory,
        env={**os.environ, **ENVIRONMENT, "OARLOCK_ENDPOINTS": endpoints},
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


async def test_the_lab_and_the_fixture_work(tmp_path: Path) -> None:
    await run_on_windows("alone.py", tmp_path)


async def test_clients_and_commands_work_with_tls_and_survive_the_leader(tmp_path: Path) -> None:
    with closing(PortReservation()) as ports, ExitStack() as stack:
        library = ready_members(tmp_path / "cluster", ports)
        for member in library:
            member.start()
            stack.callback(member.kill)
        async with ProcessCluster(tmp_path, tls=DemoCertificates(tmp_path)) as servers:
            await asyncio.gather(*(member.wait_ready() for member in library))
            await run_on_windows("clients.py", tmp_path, servers=servers.members, library=library)
    for file in ("saved.db", "piped.db", "backup"):
        assert run(["inspect", str(tmp_path / file)]) == 0
