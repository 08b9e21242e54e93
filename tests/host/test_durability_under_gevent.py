"""gevent closes a directory's descriptor later, and then rejects that number in any other thread."""

import subprocess
import sys

import pytest

PROGRAM = """
from gevent import get_hub, monkey
monkey.patch_all()
import os
from pathlib import Path
from oarlock.host.durability import sync_directory

get_hub()
before = os.listdir("/dev/fd")
sync_directory(Path())
assert os.listdir("/dev/fd") == before
"""


@pytest.mark.processes
def test_a_synced_directory_is_closed_at_once(tmp_path):
    subprocess.run([sys.executable, "-c", PROGRAM], cwd=tmp_path, check=True)
