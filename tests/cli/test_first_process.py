"""The command as PID 1, to which the kernel only delivers signals that have a handler."""

import os
import shutil
import signal
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from tests.polling import PATIENCE

pytestmark = [pytest.mark.processes, pytest.mark.peers]

AS_PID_1 = ("unshare", "--user", "--map-root-user", "--pid", "--kill-child")
SCRIPT, MODULE = [f"{sysconfig.get_path('scripts')}/oarlock"], [sys.executable, "-m", "oarlock"]
# A member that ignores the signal ends at its wrong setting, with the exit code 2.
SERVER, READY = ["serve", "--no-such-flag"], ["replica", "serve", "--config", "missing.toml"]
SIGNAL_AT_IMPORT = """
import os, signal, sys

def send(event, arguments):
    if event == "import" and arguments[0] == {module!r} and os.getpid() == 1:
        os.kill(os.getpid(), signal.SIGTERM)

sys.addaudithook(send)
"""


@pytest.mark.parametrize(
    ("command", "module"),
    [
        (SCRIPT + SERVER, "click"),
        (MODULE + READY, "click"),
        (MODULE + SERVER, "oarlock.node.process"),
        (SCRIPT + READY, "oarlock.node.process"),
    ],
)
def test_sigterm_ends_a_member_that_is_still_importing(
    command: list[str], module: str, tmp_path: Path
) -> None:
    if not shutil.which("unshare") or subprocess.run([*AS_PID_1, "true"], capture_output=True).returncode:
        pytest.skip("takes the right to make PID namespaces")
    (tmp_path / "sitecustomize.py").write_text(SIGNAL_AT_IMPORT.format(module=module))
    environment = os.environ | {"PYTHONPATH": str(tmp_path)}
    done = subprocess.run(
        [*AS_PID_1, *command], cwd=tmp_path, env=environment, capture_output=True, timeout=PATIENCE
    )
    assert (done.returncode, done.stderr) == (128 + signal.SIGTERM, b"")
