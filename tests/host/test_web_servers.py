"""A start that waits for other members ends when its server or its container is told to stop."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from unittest import mock

import pytest

from oarlock.host import web_servers
from oarlock.host.concurrency.termination import ending_on_sigterm
from oarlock.server.processes import PortReservation
from tests.polling import PATIENCE, until

pytestmark = pytest.mark.slow

CONTAINER = ["unshare", "--map-root-user", "--pid", "--fork", "--kill-child"]
GUNICORN = [sys.executable, "-m", "gunicorn", "--bind", "unix:web"]
PROGRAM = """
import asyncio
import oarlock, oarlock.sync

ARGUMENTS = dict(name="a", data_dir=None, join={url!r}, peer_url={url!r}, bootstrap_expect=3)

def make_wsgi():
    oarlock.sync.Replica(**ARGUMENTS).start()

async def asgi(scope, receive, send):
    await receive()
    try:
        await oarlock.Replica(**ARGUMENTS).start()
    except BaseException:
        await send(dict(type="lifespan.startup.failed"))
        raise

if __name__ == "__main__":
    asyncio.run(oarlock.Replica(**ARGUMENTS).start())
"""


@pytest.fixture
def worker():
    from gunicorn.config import Config  # The tests of the built package run without it.
    from gunicorn.workers.sync import SyncWorker

    worker = SyncWorker(1, 1, [], None, 30, Config(), None)
    previous = signal.signal(signal.SIGTERM, worker.handle_exit)
    yield worker
    signal.signal(signal.SIGTERM, previous)
    worker.tmp.close()


def test_a_worker_that_is_told_to_stop_exits_without_a_failure(worker):
    web_servers.exit_if_worker_stops()
    signal.raise_signal(signal.SIGTERM)
    with pytest.raises(SystemExit, match="0"):
        web_servers.exit_if_worker_stops()


def test_a_worker_is_recycled_after_its_last_request(worker):
    assert not web_servers.is_worker_recycled()
    worker.nr = worker.max_requests
    assert web_servers.is_worker_recycled()


@contextlib.asynccontextmanager
async def waiting_to_found(command, directory):
    """Run the program, and yield its process and its log once the member waits."""
    log = directory / "log"
    environment = os.environ | dict.fromkeys(("HOME", "XDG_RUNTIME_DIR"), str(directory))
    with contextlib.closing(PortReservation()) as ports, log.open("w") as output:
        (directory / "app.py").write_text(PROGRAM.format(url=f"http://127.0.0.1:{ports.take()}"))
        process = await asyncio.create_subprocess_exec(
            *command, cwd=directory, env=environment, stderr=output, start_new_session=True
        )
        try:
            await until(lambda: "2 more of 3 members; this member is at http" in log.read_text())
            yield process, log
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            await process.wait()


@pytest.mark.processes
@pytest.mark.parametrize("kind", ["uvicorn.workers.UvicornWorker", "asgi"])
async def test_an_asgi_worker_that_waits_exits_without_failing_its_boot(tmp_path, kind):
    command = [*GUNICORN, "--worker-class", kind, "--graceful-timeout", "600", "app:asgi"]
    async with waiting_to_found(command, tmp_path) as (server, log):
        server.terminate()
        assert await asyncio.wait_for(server.wait(), PATIENCE) == 0, log.read_text()


@pytest.fixture
def container():
    if not shutil.which("unshare") or subprocess.run([*CONTAINER, "true"], check=False).returncode:
        pytest.skip("needs PID namespaces")
    return CONTAINER


def only_child(process):
    return int(Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text())


@pytest.mark.processes
@pytest.mark.parametrize("command", [[*GUNICORN, "--preload", "app:make_wsgi()"], [sys.executable, "app.py"]])
async def test_the_first_process_of_a_container_ends_while_it_waits(tmp_path, container, command):
    async with waiting_to_found([*container, *command], tmp_path) as (process, log):
        os.kill(only_child(process), signal.SIGTERM)
        assert await asyncio.wait_for(process.wait(), PATIENCE) == 128 + signal.SIGTERM, log.read_text()


@pytest.mark.parametrize(
    ("pid", "handler", "is_kept"), [(1, signal.SIG_DFL, False), (1, print, True), (2, signal.SIG_DFL, True)]
)
def test_only_a_signal_that_would_be_discarded_gets_a_handler(pid, handler, is_kept):
    previous = signal.signal(signal.SIGTERM, handler)
    try:
        with mock.patch("os.getpid", return_value=pid), ending_on_sigterm():
            assert (signal.getsignal(signal.SIGTERM) is handler) == is_kept
        assert signal.getsignal(signal.SIGTERM) is handler
    finally:
        signal.signal(signal.SIGTERM, previous)
