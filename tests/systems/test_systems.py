"""What can be checked about macOS and Windows on any Unix. `make wine` runs a real Windows Python."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.processes

HERE = Path(__file__).parent
PYTEST = ("-m", "pytest", "-qs", "--tb=short", "--disable-plugin-autoload", "-p", "oarlock.sim.pytest_plugin")
WINDOWS = """
import asyncio, os, signal, sys

sys.modules.update(dict.fromkeys(["fcntl", "grp", "pwd", "resource", "termios", "uvloop"]))
del os.fork, os.register_at_fork, os.geteuid, os.O_CLOEXEC, signal.SIGHUP, signal.SIGKILL

import oarlock.cli
from oarlock import Replica, connect
from oarlock.sync import Client

for name in oarlock.cli._COMMANDS:
    assert oarlock.cli.run([name, "--help"]) == 0
"""


def test_the_programs_work_on_macos_or_with_what_it_has(tmp_path: Path) -> None:
    emulation = {} if sys.platform == "darwin" else {"PYTHONPATH": str(HERE / "macos")}
    command = [sys.executable, *PYTEST, f"--basetemp={tmp_path}", HERE / "programs/alone.py"]
    subprocess.run(command, env=os.environ | emulation, check=True, timeout=280)


def test_the_library_and_the_commands_can_be_imported_with_what_windows_has() -> None:
    subprocess.run([sys.executable, "-c", WINDOWS], stdout=subprocess.DEVNULL, check=True, timeout=280)
