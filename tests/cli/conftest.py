"""Fixtures that run a member as a real process, and commands against it."""

import asyncio
from collections.abc import Callable, Iterator

import pytest

from oarlock.cli import run
from oarlock.server.processes import ProcessCluster
from tests.polling import PATIENCE

Oarlock = Callable[..., tuple[int, str, str]]

TIME_ENOUGH = f"--command-timeout={PATIENCE:g}s"
UNSYNCED = ("--unsafe-no-fsync",)
"""These tests are not about the disk, which may be busy."""


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    yield from running(ProcessCluster(tmp_path_factory.mktemp("cli"), size=1, flags=UNSYNCED))


def running(cluster: ProcessCluster) -> Iterator[ProcessCluster]:
    """Start the cluster, and wait until every member has finished starting."""
    try:
        cluster.start()
        asyncio.run(cluster.wait_ready())
        yield cluster
    finally:
        cluster.close()


@pytest.fixture(autouse=True)
def _time_enough(monkeypatch: pytest.MonkeyPatch) -> None:
    """A generous time limit for commands on a busy machine; etcdctl gets it as an option."""
    monkeypatch.setenv("OARLOCK_COMMAND_TIMEOUT", TIME_ENOUGH.partition("=")[2])


@pytest.fixture
def oarlock(capfd: pytest.CaptureFixture[str]) -> Oarlock:
    """Run a command line in this process; returns exit code, standard output and standard error."""

    def call(*arguments: str) -> tuple[int, str, str]:
        capfd.readouterr()
        code = run(list(arguments))
        printed = capfd.readouterr()
        return code, printed.out, printed.err

    return call
