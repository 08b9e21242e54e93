"""A short run of the soak test, which `soak` describes."""

import subprocess
import sys

import pytest

from tests.settings import scaled, seed_or

pytestmark = pytest.mark.processes

FAULTS = ("copy", "directory", "log", "disk", "kill")


@pytest.mark.lengthy
def test_a_cluster_heals_without_help() -> None:
    command = [sys.executable, "-m", "tests.integration.soak", "--members", "3", "--interval", "1"]
    command += ["--seed", str(seed_or(1)), "--pause", scaled("0.08", nightly="0.02")]
    done = subprocess.run(
        [*command, "--seconds", f"{len(FAULTS)}", "--faults", *FAULTS], capture_output=True, text=True
    )
    print(done.stdout + done.stderr)
    assert done.returncode == 0
