"""Scheduled backups against a real S3 server, in a network namespace."""

import shutil
import subprocess
import sys

import pytest

from tests.test_docs import ROOT


@pytest.mark.peers
@pytest.mark.timeout(600)
@pytest.mark.skipif(shutil.which("rclone") is None, reason="rclone is not in the PATH: CI installs it")
def test_a_cluster_comes_back_from_s3_after_kills_an_outage_and_the_loss_of_all_disks(tmp_path):
    namespace = ["unshare", "-r", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
    program = [sys.executable, "-m", "tests.integration.s3_backups", tmp_path]
    done = subprocess.run([*namespace, *program], cwd=ROOT, capture_output=True, text=True, timeout=550)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "new members came back" in done.stdout
    assert "dummy-secret" not in done.stderr
