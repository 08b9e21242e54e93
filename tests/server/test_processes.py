"""The process harness starts and kills only its own processes, and explains failures.

These tests run etcd instead of Oarlock, so that they test only the harness.
"""

import os
import shutil
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from oarlock.server.processes import PortReservation, ProcessCluster, ProcessError, http_get
from tests.polling import insist

pytestmark = pytest.mark.processes


def test_reserved_ports_differ_and_can_be_listened_on() -> None:
    first, second = PortReservation(), PortReservation()
    try:
        ports = [reservation.take() for reservation in (first, second) for _ in range(20)]
    finally:
        first.close()
        second.close()
    assert len(set(ports)) == 40


async def test_a_member_can_be_killed_and_started_again(tmp_path: Path, etcd_binary: str) -> None:
    program = (etcd_binary, "--log-level", "error", "--unsafe-no-fsync")
    async with ProcessCluster(tmp_path, size=1, program=program) as cluster:
        member = cluster.members[0]
        status, body = await http_get(member.client_port, "/version")
        assert (status, b"etcdserver" in body) == (200, True)
        pid = member.pid
        member.kill()
        assert not member.running
        with pytest.raises(ProcessLookupError):
            os.kill(pid, 0)
        member.start()
        await member.wait_ready()
        assert member.terminate() in (0, -15)


@pytest.mark.peers
@pytest.mark.skipif(shutil.which("setpriv") is None, reason="needs setpriv, of util-linux")
@pytest.mark.parametrize("late", [False, True])
def test_members_end_with_the_process_that_started_them(tmp_path: Path, late: bool) -> None:
    if late:  # it ends before setpriv has told the kernel
        slow = tmp_path / "setpriv"
        slow.write_text(f'#!/bin/sh\nread line < {tmp_path}/ended\nexec {shutil.which("setpriv")} "$@"\n')
        slow.chmod(0o755)
        os.mkfifo(tmp_path / "ended")
    program = f"""
import time
from pathlib import Path
from oarlock.server.processes import MemberProcess
member = MemberProcess("m1", ["sleep", "600"], Path({str(tmp_path)!r}), 0, "")
member.start()
print(member.pid, flush=True)
time.sleep(600)
"""
    path = f"{tmp_path}:{os.environ['PATH']}"
    with subprocess.Popen(
        [sys.executable, "-c", program], stdout=subprocess.PIPE, text=True, env={**os.environ, "PATH": path}
    ) as starter:
        assert starter.stdout is not None
        member = psutil.Process(int(starter.stdout.readline()))
        starter.kill()
    if late:
        (tmp_path / "ended").write_text("yes\n")

    def has_ended() -> None:
        with suppress(psutil.NoSuchProcess):
            assert member.status() == psutil.STATUS_ZOMBIE

    insist(has_ended)


async def test_a_frozen_member_does_not_answer_until_it_is_thawed(tmp_path: Path, etcd_binary: str) -> None:
    program = (etcd_binary, "--log-level", "error", "--unsafe-no-fsync")
    async with ProcessCluster(tmp_path, size=1, program=program) as cluster:
        member = cluster.members[0]
        member.freeze()
        assert (await http_get(member.client_port, "/health", timeout=0.2))[0] == 0
        member.thaw()
        await member.wait_ready()


async def test_a_member_that_exits_during_its_start_is_reported_with_its_output(tmp_path: Path) -> None:
    program = (sys.executable, "-c", "import sys; sys.exit('no such luck')")
    with pytest.raises(ProcessError, match="m1 exited while starting\n    m1: no such luck"):
        async with ProcessCluster(tmp_path, size=1, program=program):
            pass


async def test_leaving_the_context_kills_everything_that_was_started(tmp_path: Path) -> None:
    program = (sys.executable, "-c", "import time; time.sleep(60)")
    cluster = ProcessCluster(tmp_path, size=2, program=program)
    cluster.start()
    pids = [member.pid for member in cluster.members]
    cluster.close()
    for pid in pids:
        with pytest.raises(ProcessLookupError):
            os.kill(pid, 0)
