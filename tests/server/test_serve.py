"""How `oarlock serve` ends, and what it tells a supervisor."""

import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from oarlock.server.processes import HOST, PortReservation

pytestmark = pytest.mark.processes

PROGRAM = """
import asyncio, threading, types
from oarlock.server import serve as module

async def serve(settings, files):
    asyncio.get_running_loop().run_in_executor(None, threading.Event().wait)  # a write to a disk that hangs
    return 1

module.serve = serve
module.run(types.SimpleNamespace(log_level="INFO", warnings=[]))
"""


@pytest.mark.processes
def test_a_failed_member_exits_although_a_thread_is_stuck() -> None:
    ended = subprocess.run([sys.executable, "-c", PROGRAM], timeout=120, capture_output=True)
    assert (ended.returncode, ended.stderr) == (1, b"")


@pytest.mark.processes
def test_a_server_that_is_still_trying_to_join_can_be_stopped(tmp_path: Path) -> None:
    ports = PortReservation()
    unreachable, client, peer = (f"http://{HOST}:{ports.take()}" for _ in range(3))
    command = [
        sys.executable,
        "-m",
        "oarlock.cli",
        "serve",
        "--data-dir",
        str(tmp_path / "d"),
        "--join",
        unreachable,
    ]
    urls = ["--listen-client-urls", client, "--listen-peer-urls", peer]
    try:
        with subprocess.Popen([*command, *urls], stderr=subprocess.PIPE, text=True) as process:
            assert process.stderr is not None
            assert "asking" in process.stderr.readline()
            process.send_signal(signal.SIGTERM)
            assert process.wait(60) == 0
            assert "stopped on SIGTERM" in process.stderr.read()
    finally:
        ports.close()


@pytest.mark.processes
def test_systemd_is_notified_when_a_member_is_ready_and_when_it_stops(tmp_path: Path) -> None:
    """The member has no standard streams, because some supervisors start services like that."""
    ports = PortReservation()
    client, peer = (f"http://{HOST}:{ports.take()}" for _ in range(2))
    urls = f"--listen-client-urls {client} --listen-peer-urls {peer} --unsafe-no-fsync"
    command = f'exec "$0" -m oarlock.cli serve --data-dir d {urls} <&- >&- 2>&-'
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "notify"))
        systemd.settimeout(60)
        environment = {**os.environ, "NOTIFY_SOCKET": str(tmp_path / "notify"), "WATCHDOG_USEC": "100000"}
        process = subprocess.Popen(["sh", "-c", command, sys.executable], cwd=tmp_path, env=environment)
        try:
            assert systemd.recv(100).startswith(b"EXTEND_TIMEOUT_USEC=")
            assert [systemd.recv(100) for _ in range(3)] == [b"READY=1", b"WATCHDOG=1", b"WATCHDOG=1"]
            process.send_signal(signal.SIGTERM)
            while (message := systemd.recv(100)) == b"WATCHDOG=1":
                pass
            assert message == b"STOPPING=1"
            assert process.wait(60) == 0
        finally:
            process.kill()
            process.wait()
            ports.close()
