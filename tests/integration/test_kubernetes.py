"""Kubernetes stores its objects in a cluster of ours. `kubernetes` explains it, and can store more."""

import shutil
from pathlib import Path

import pytest

from tests.integration.kubernetes import run
from tests.integration.kubernetes_api import API_SERVER

pytestmark = pytest.mark.processes


@pytest.mark.lengthy
@pytest.mark.peers
@pytest.mark.skipif(
    shutil.which(API_SERVER) is None, reason="kube-apiserver is not in the PATH: CI installs it"
)
async def test_a_kubernetes_api_server_runs_on_three_members(tmp_path: Path) -> None:
    await run(tmp_path, 50)
