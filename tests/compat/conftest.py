"""Fixtures with Oarlock and etcd, for tests that compare them on a busy machine."""

import asyncio
import os
import shutil
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from oarlock.client import Client
from oarlock.server.processes import OARLOCK, ProcessCluster

SERVERS = ("etcd", "oarlock")
OURS = (*OARLOCK, "--unsafe-no-fsync")
MEMORY = "/dev/shm"
MEMORY_ROOM = 2 << 30
"""Free bytes that the directory in memory needs: a member reserves up to 192 MiB, and some tests use four."""


@contextmanager
def in_memory() -> Iterator[Path]:
    """A directory for the servers' data, in memory if possible: a busy disk must not change answers."""
    room = os.path.isdir(MEMORY) and shutil.disk_usage(MEMORY).free > MEMORY_ROOM
    with tempfile.TemporaryDirectory(dir=MEMORY if room else None) as directory:
        yield Path(directory)


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    with in_memory() as directory:
        yield directory


@pytest.fixture(autouse=True)
def patient_commands(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give `etcdctl` and `oarlock` long timeouts, because the machine may be busy."""
    for name in ("DIAL_TIMEOUT", "COMMAND_TIMEOUT"):
        monkeypatch.setenv(f"ETCDCTL_{name}", "60s")


@pytest.fixture(scope="module", params=SERVERS)
def server(request: pytest.FixtureRequest, etcd_binary: str) -> Iterator[ProcessCluster]:
    """One member for all tests of a module; each test uses its own keys."""
    etcd = (etcd_binary, "--log-level", "error", "--unsafe-no-fsync")
    program = etcd if request.param == "etcd" else OURS
    with in_memory() as directory:
        cluster = ProcessCluster(directory, size=1, program=program, flags=("--bcrypt-cost", "4"))
        try:
            cluster.start()
            asyncio.run(cluster.wait_ready())
            yield cluster
        finally:
            cluster.close()


@pytest.fixture
async def client(server: ProcessCluster) -> AsyncIterator[Client]:
    async with Client(server.endpoints, timeout=60) as opened:
        yield opened


@pytest.fixture
def prefix(request: pytest.FixtureRequest) -> str:
    """The prefix of this test's keys."""
    return f"{request.node.name}/"
