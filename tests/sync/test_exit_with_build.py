"""A program with a build that exits without closing its replica."""

import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from oarlock.server.processes import PortReservation
from tests.polling import PATIENCE

PROGRAM = """
import atexit, os, sys
atexit.register(os._exit, 0)  # This runs after Oarlock's handler, and leaves the member no extra time.

from oarlock.batteries import Counter
from oarlock.host.concurrency import background
from oarlock.sync import Replica

background.EXIT_SECONDS = 0.0001  # Every stop takes longer, as that of a large state does.
replica = Replica(Counter[str](), name="a", data_dir="data", initial_cluster=sys.argv[1], build=sys.argv[2])
replica.start()
print(replica.within(20).submit(Counter.add, "runs"), flush=True)
"""


@pytest.mark.processes
def test_the_next_build_starts_after_a_slow_stop_at_exit(tmp_path: Path) -> None:
    with closing(PortReservation()) as ports:
        command = [sys.executable, "-c", PROGRAM, f"a=http://127.0.0.1:{ports.take()}"]
        runs = [subprocess.check_output([*command, build], cwd=tmp_path, timeout=PATIENCE) for build in "12"]
    assert runs == [b"1\n", b"2\n"]
