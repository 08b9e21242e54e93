"""A process is only split if its children would share nothing that it reads."""

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.processes, pytest.mark.skipif(sys.platform != "linux", reason="it needs /proc")]


@pytest.mark.parametrize(
    ("statement", "obstacle"),
    [
        ("kept = open('log', 'a'), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)", ""),
        ("kept = socket.socketpair()", "socket:"),
        ("kept = sqlite3.connect('other.db')", "other.db was opened"),
        ("threading.Thread(target=threading.Event().wait, name='flags', daemon=True).start()", "'flags'"),
    ],
)
def test_threads_and_readable_descriptors_prevent_a_split(tmp_path, statement: str, obstacle: str) -> None:
    program = (
        "import socket, sqlite3, threading; from oarlock.host.forker import obstacle_to_split; "
        f"{statement}; print(obstacle_to_split({{0, 1, 2}}), end='')"
    )
    found = subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path, text=True)
    assert obstacle in found
    assert bool(found) == bool(obstacle)
