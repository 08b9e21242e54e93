"""A worker starts the process of a shared member, and a worker with older code connects to it first."""

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from oarlock.server.processes import HOST, PortReservation
from tests.polling import PATIENCE, eventually, until
from tests.shared_member import has_ended, member_in

pytestmark = [pytest.mark.processes, pytest.mark.parametrize("has_build", [False, True])]

APP = """
import oarlock
from oarlock.library.shared import service

service.LINGER_SECONDS, service.STARTER_SECONDS = {linger}, {patience}

class App(oarlock.StateMachine):
    count: int = 0

    @oarlock.query
    def release(self) -> int:
        return {release}
"""
WORKER = """
import sys
from app import App
from oarlock.library.shared import rendezvous
from oarlock.sync import Replica

directory, url, build, role = sys.argv[1:]
start = rendezvous._start_if_none_runs

def pause():
    print("paused", flush=True)
    input()

def start_and_pause(*arguments):
    rendezvous._start_if_none_runs = start
    is_started = start(*arguments)
    pause()
    return is_started

if __name__ == "__main__":
    options = {"build": build} if build else {}
    replica = Replica(App(), name="a", data_dir=directory, initial_cluster={"a": url}, shared=True, **options)
    if role == "starter":
        rendezvous._start_if_none_runs = start_and_pause
    else:
        pause()
    with replica:
        print("connected", flush=True)
        for line in sys.stdin:
            print(replica.within(30).query(App.release), flush=True)
"""


class Host:
    """One host, whose files each new worker replaces."""

    def __init__(self, stack: ExitStack, directory: Path, *, has_build: bool) -> None:
        self._stack, self._code, self._has_build = stack, directory, has_build
        self._url = f"http://{HOST}:{stack.enter_context(closing(PortReservation())).take()}"
        self.data = directory / "a"
        (directory / "worker.py").write_text(WORKER)

    def paused_worker(self, release: int, role: str, patience: float) -> subprocess.Popen[str]:
        """Start a worker. A member with its files waits for its starter for `patience` seconds."""
        source = APP.format(release=release, linger=PATIENCE, patience=patience)
        # The size differs as well, because a file's time may be too coarse to show the change.
        (self._code / "app.py").write_text(source + "\n" * release)
        build = f"build-{release}" if self._has_build else ""
        command = [sys.executable, "-B", self._code / "worker.py", self.data, self._url, build, role]
        worker = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self._stack.enter_context(worker)
        assert worker.stdout.readline() == "paused\n"
        return worker

    def member(self) -> int:
        asyncio.run(until(lambda: member_in(self.data)))
        return member_in(self.data)


def ask(worker: subprocess.Popen[str]) -> str:
    print(file=worker.stdin, flush=True)
    return worker.stdout.readline().strip()


@pytest.fixture
def host(tmp_path: Path, has_build: bool) -> Iterator[Host]:
    with ExitStack() as stack:
        yield Host(stack, tmp_path, has_build=has_build)
    asyncio.run(eventually(lambda: has_ended(tmp_path / "a")))


@pytest.mark.sampled(1)
def test_a_member_waits_for_the_worker_that_has_started_it(host: Host) -> None:
    old = host.paused_worker(0, "other", PATIENCE)
    new = host.paused_worker(1, "starter", PATIENCE)
    member = host.member()

    assert ask(old) == "connected"
    assert ask(new) == "connected"
    assert ask(new) == "1"
    assert host.member() == member


@pytest.mark.sampled(1)
def test_a_member_whose_starter_has_died_restarts_for_the_other_worker(host: Host) -> None:
    old = host.paused_worker(0, "other", 1.0)
    new = host.paused_worker(1, "starter", 1.0)
    new.kill()
    member = host.member()

    assert ask(old) == "connected"
    asyncio.run(until(lambda: member_in(host.data) not in (None, member)))
