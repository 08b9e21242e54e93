"""Scheduled backups against real S3 and SFTP servers, in a network namespace."""

import shutil
import subprocess
import sys

import pytest

from tests.test_docs import ROOT

NAMESPACE = ["unshare", "-r", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]


@pytest.mark.lengthy
@pytest.mark.peers
@pytest.mark.timeout(600)
@pytest.mark.skipif(shutil.which("rclone") is None, reason="rclone is not in the PATH: CI installs it")
def test_a_cluster_comes_back_from_s3_after_kills_an_outage_and_the_loss_of_all_disks(tmp_path):
    program = [sys.executable, "-m", "tests.integration.s3_backups", tmp_path]
    done = subprocess.run([*NAMESPACE, *program], cwd=ROOT, capture_output=True, text=True, timeout=550)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "new members came back with the shipped log" in done.stdout
    assert "dummy-secret" not in done.stderr


@pytest.mark.peers
@pytest.mark.timeout(600)
@pytest.mark.skipif(shutil.which("rclone") is None, reason="rclone is not in the PATH: CI installs it")
@pytest.mark.parametrize("kind", ["s3", "sftp", "directory"])
@pytest.mark.lengthy
def test_hosts_lose_all_disks_and_come_back_although_connections_stall(tmp_path, kind):
    program = [sys.executable, "-m", "tests.integration.lost_disks", tmp_path, kind]
    done = subprocess.run([*NAMESPACE, *program], cwd=ROOT, capture_output=True, text=True, timeout=550)
    assert done.returncode == 0, done.stdout + done.stderr + (tmp_path / "log").read_text()
    assert "all members came back" in done.stdout
    assert "Traceback" not in done.stderr
