"""Ready members refuse growth before their disks are full."""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.transport.test_ack_timeout import NAMESPACES

pytestmark = pytest.mark.processes


@pytest.mark.lengthy
@pytest.mark.peers
@pytest.mark.parametrize(
    ("sizes", "said"),
    [
        ("500m 16m 16m", "refused: OutOfSpace: the structures have"),
        ("500m 500m 16m", "never refused"),
    ],
    ids=["two members of three", "one member of three"],
)
def test_a_backlog_on_a_small_disk_can_be_drained_and_deleted(tmp_path: Path, sizes: str, said: str) -> None:
    mount = (*NAMESPACES, "--mount", "mount", "-t", "tmpfs", "tmpfs", str(tmp_path))
    if not shutil.which("unshare") or subprocess.run(mount, capture_output=True).returncode:
        pytest.skip("takes the right to make mount namespaces")
    script = Path(__file__).with_name("small_disks.py")
    command = (*NAMESPACES, "--mount", sys.executable, "-u", str(script), *sizes.split())
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    with subprocess.Popen(command, cwd=tmp_path, start_new_session=True, **pipes) as program:
        try:
            output, _ = program.communicate(timeout=240)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(program.pid, signal.SIGKILL)
    logs = [log.read_text() for log in sorted(tmp_path.glob("m*.log"))]
    report = "\n".join(text[-3000:] for text in (*logs, output))
    assert program.returncode == 0, report
    assert output.count(said) == 2, report
