"""A program that uses npm's `etcd3` package gets the same from Oarlock as from etcd."""

import asyncio
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from oarlock.server.processes import ProcessCluster
from tests.compat.conftest import OURS
from tests.settings import download_failed

PACKAGE = "etcd3@1.1.2"
PROGRAM = Path(__file__).with_name("node_client.js")

PASSING = re.compile("UNAVAILABLE|no leader|leader changed|timed out")
"""Errors after which the program is run again: it does not retry when leadership changes."""
ATTEMPTS = 3

pytestmark = [
    pytest.mark.peers,
    pytest.mark.processes,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(shutil.which("npm") is None, reason="needs Node and npm; CI has them"),
]


@pytest.fixture(scope="module")
def node_modules(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with the package installed."""
    directory = tmp_path_factory.mktemp("node")
    options = ["--no-audit", "--no-fund", "--prefer-offline", "--fetch-retries=1", "--prefix", str(directory)]
    command = ["npm", "install", *options, PACKAGE]
    for _ in range(ATTEMPTS):  # the network may fail for a moment
        try:
            subprocess.run(command, capture_output=True, text=True, timeout=120, check=True)
        except subprocess.CalledProcessError as error:
            reason = " ".join(error.stderr.split())[:300]
        except subprocess.TimeoutExpired:
            reason = "timed out"
            break
        else:
            return directory / "node_modules"
    download_failed(f"npm cannot install {PACKAGE}: {reason}")


async def said(directory: Path, modules: Path, program: tuple[str, ...], size: int) -> list[str]:
    """Return the program's output with the endpoints of all members."""
    for attempt in range(ATTEMPTS):
        async with ProcessCluster(directory / str(attempt), size=size, program=program) as cluster:
            result = await asyncio.to_thread(
                subprocess.run,
                ["node", str(PROGRAM), ",".join(cluster.endpoints)],
                env={**os.environ, "NODE_PATH": str(modules)},
                capture_output=True,
                text=True,
                timeout=120,
            )
        if result.returncode == 0 or not PASSING.search(result.stderr):
            break
    assert result.returncode == 0, result.stderr
    return result.stdout.splitlines()


@pytest.mark.lengthy
async def test_a_node_program_prints_the_same_with_oarlock_and_etcd(
    tmp_path: Path, node_modules: Path, etcd_binary: str
) -> None:
    etcd = (etcd_binary, "--log-level", "error", "--unsafe-no-fsync")
    expected = await said(tmp_path / "etcd", node_modules, etcd, 1)
    assert len(expected) == 16
    assert await said(tmp_path / "oarlock", node_modules, OURS, 3) == expected
