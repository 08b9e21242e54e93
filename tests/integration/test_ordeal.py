"""A short ordeal. `ordeal` explains it, and can run for longer."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = pytest.mark.processes

FAULTS = ("copy", "directory", "log", "disk", "kill")


def test_a_cluster_heals_without_help() -> None:
    command = [sys.executable, "-m", "tests.integration.soak", "--members", "3", "--interval", "1"]
    done = subprocess.run(
        [*command, "--seconds", f"{len(FAULTS)}", "--faults", *FAULTS], capture_output=True, text=True
    )
    print(done.stdout + done.stderr)
    assert done.returncode == 0
