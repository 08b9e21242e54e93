"""Links that silently drop all packets for a while."""

import shutil
import subprocess
import sys

import pytest

from tests.settings import TIMED

NAMESPACES = ("unshare", "--map-root-user", "--net")


@pytest.mark.peers
def test_a_repaired_link_carries_messages_long_before_tcp_would_retry() -> None:
    if not shutil.which("ip") or subprocess.run((*NAMESPACES, "true"), capture_output=True).returncode:
        pytest.skip("takes iproute2, and the right to make network namespaces")
    command = (*NAMESPACES, sys.executable, "-m", "tests.transport.healed_link")
    seconds = []
    for _ in range(3):
        done = subprocess.run(command, capture_output=True, text=True, timeout=60)
        assert done.returncode == 0, done.stderr
        seconds.append(float(done.stdout))
        if not TIMED or seconds[-1] < 2.0:
            return
    pytest.fail(f"TCP alone takes 2.8 s, and it took {seconds}")
