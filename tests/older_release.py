"""Earlier releases, taken from the repository's history, as peers and as writers of old data."""

from __future__ import annotations

import io
import os
import subprocess
import tarfile
from pathlib import Path

import pytest

from oarlock.host.unix import fcntl
from tests import tiers

RELEASE_0_11 = "76a1b4c3"
RELEASE_0_10 = "4292c74d"
RELEASE_0_9 = "7b6d7568"
RELEASE_0_8 = "58725c99"
RELEASE_0_7 = "402712c4"
RELEASE_0_6 = "78ec0932"
RELEASE_0_5 = "f21fb9fb"
RELEASE_0_4 = "5949400d"
RELEASE_0_3 = "10075acc"
RELEASE_0_2 = "550fb64b"
BUILDS_OF_0_1 = ("bd32c9a", "b0107f85")
FORMER_RELEASES = (
    *(pytest.param(build, id=f"0.1-{build}") for build in BUILDS_OF_0_1),
    pytest.param(RELEASE_0_2, id="0.2"),
    pytest.param(RELEASE_0_3, id="0.3"),
    pytest.param(RELEASE_0_4, id="0.4"),
    pytest.param(RELEASE_0_5, id="0.5"),
    pytest.param(RELEASE_0_6, id="0.6"),
    pytest.param(RELEASE_0_7, id="0.7"),
    pytest.param(RELEASE_0_8, id="0.8"),
    pytest.param(RELEASE_0_9, id="0.9"),
    pytest.param(RELEASE_0_10, id="0.10"),
)
"""The releases that are no peers of today's, but whose data opens."""
PEER_RELEASES = (pytest.param(RELEASE_0_11, id="0.11"),)
"""The releases whose members, clients and workers work with today's, as parameters of a test or a fixture."""
_ROOT = Path(__file__).parents[1]


def extract(directory: Path, release: str) -> Path:
    """Write a release's source to `directory`, and return the path to import it from.

    Skips the test if this clone of the repository lacks the history.
    """
    tiers.needs("peers")
    archive = subprocess.run(("git", "-C", str(_ROOT), "archive", release, "src"), capture_output=True)
    if archive.returncode:
        pytest.skip(
            f"the release {release} is not in this clone, which these tests need: fetch the whole history "
            f"(`git fetch --unshallow`, in CI `fetch-depth: 0`). git says: {archive.stderr.decode()}"
        )
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        files.extractall(directory)
    return directory / "src"


def environment_of(release: str, directories: pytest.TempPathFactory) -> dict[str, str]:
    """Return the environment variables with which `oarlock` is a release.

    All workers of a test run share the release's source, so that it is compiled only once.
    """
    tiers.needs("peers")
    root = directories.getbasetemp()
    directory = (root.parent if "PYTEST_XDIST_WORKER" in os.environ else root) / f"release-{release}"
    with directory.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not directory.exists():
            extract(directory, release)
    return {"PYTHONPATH": str(directory / "src"), "PYTHONDONTWRITEBYTECODE": ""}
