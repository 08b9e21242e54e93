"""The commands and files of the containers in `deploy` make a cluster that survives new addresses."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.integration.test_bad_network import NAMESPACES
from tests.test_docs import ROOT


@pytest.mark.lengthy
@pytest.mark.peers
@pytest.mark.processes
@pytest.mark.timeout(600)
@pytest.mark.parametrize("engine", ["compose", "kubernetes"])
def test_containers_form_a_cluster_and_return_at_new_addresses(engine: str, tmp_path: Path) -> None:
    bridge = (*NAMESPACES, "ip", "link", "add", "lan", "type", "bridge")
    if not shutil.which("unshare") or subprocess.run(bridge, capture_output=True).returncode:
        pytest.skip("takes iproute2, and the right to make network namespaces")
    environment = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "PYTHONPATH": str(ROOT)}
    command = (*NAMESPACES, sys.executable, "-m", "tests.ready.containers", engine)
    done = subprocess.run(command, cwd=tmp_path, env=environment, timeout=500)
    logs = (f"\n{log.name}:\n{log.read_text()[-2000:]}" for log in tmp_path.glob("*.log"))
    assert done.returncode == 0, "".join(logs)
