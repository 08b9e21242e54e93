"""A member beside NumPy, gRPC and uvloop. Their threads never end, so each case has a process of its own."""

import asyncio
import io
import os
import socket
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
import uvloop

from oarlock.host import forked_work
from oarlock.server.processes import PortReservation
from tests.library import native_libraries
from tests.library.native_libraries import SNAPSHOTS
from tests.polling import PATIENCE

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux forks")


def forks_of_program(words: str, directory: Path) -> int:
    """Let the program write its snapshots, and return how often it has forked."""
    (directory / "forks").touch()
    with closing(PortReservation()) as ports:
        run = subprocess.run(
            [sys.executable, native_libraries.__file__, f"http://127.0.0.1:{ports.take()}", *words.split()],
            env=os.environ | {"OPENBLAS_NUM_THREADS": "2"},
            cwd=directory,
            capture_output=True,
            text=True,
            timeout=PATIENCE,
        )
    assert (run.returncode, len(set(run.stdout.split()))) == (0, SNAPSHOTS), run.stderr
    assert "has failed" not in run.stderr
    assert "Traceback" not in run.stderr
    return len((directory / "forks").read_text().split())


@pytest.mark.sampled(1)
@pytest.mark.processes
@pytest.mark.parametrize("words", ["numpy", "grpc", "commands", "shared on-import"])
def test_a_member_writes_snapshots_without_a_fork_beside_native_threads(words: str, tmp_path: Path) -> None:
    if words != "grpc" and len(os.sched_getaffinity(0)) < 2:
        pytest.skip("OpenBLAS starts no thread on one core")
    assert forks_of_program(words, tmp_path) == 0


@pytest.mark.sampled(1)
@pytest.mark.processes
@pytest.mark.parametrize("words", ["only-uvloop", "insist commands", "shared commands grpc"])
def test_a_member_forks_where_that_is_safe_or_demanded(words: str, tmp_path: Path) -> None:
    assert forks_of_program(words, tmp_path) >= SNAPSHOTS


@pytest.mark.processes
def test_the_pipe_of_a_child_is_closed_once_on_uvloop(monkeypatch: pytest.MonkeyPatch) -> None:
    was_open = []

    class Pipe(io.FileIO):
        def close(self) -> None:
            if not self.closed:
                was_open.append(os.path.exists(f"/proc/self/fd/{self.fileno()}"))
            super().close()

    monkeypatch.setattr(forked_work, "open", lambda number, mode, buffering: Pipe(number), raising=False)
    messages = [os.urandom(300_000), b"end"]
    with closing(uvloop.new_event_loop()) as loop:
        received = loop.run_until_complete(
            forked_work.run_in_child(lambda: messages, "snapshot", confined=False)
        )
    assert (received == messages, was_open) == (True, [True])


def test_uvloop_leaves_no_second_owner_of_the_socket_of_a_cancelled_connection() -> None:
    """Members and clients connect in this way, so it has to hold for the lowest supported uvloop."""

    async def cancel(raw: socket.socket) -> None:
        connecting = asyncio.ensure_future(loop.create_connection(asyncio.Protocol, sock=raw))
        loop.call_soon(connecting.cancel)
        await asyncio.wait([connecting])
        assert connecting.cancelled()

    with socket.create_server(("127.0.0.1", 0)) as server, closing(uvloop.new_event_loop()) as loop:
        raw = socket.create_connection(server.getsockname())
        loop.run_until_complete(cancel(raw))
        assert raw.detach() == -1
