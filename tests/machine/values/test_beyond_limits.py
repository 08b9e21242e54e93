"""A value far beyond a limit gets an error that names the limit or the way out, and crashes no process."""

import json
import os
import subprocess
import sys
from contextlib import closing

import pytest

from oarlock.server.processes import HOST, PortReservation
from tests.machine.values import beyond_limits

pytestmark = [pytest.mark.processes, pytest.mark.skipif(sys.platform != "linux", reason="needs RLIMIT_AS")]


def test_each_limit_on_a_size_holds_with_little_memory(tmp_path, subtests):
    with closing(PortReservation()) as ports:
        urls = [f"http://{HOST}:{ports.take()}" for _ in range(5)]
        done = subprocess.run(
            [sys.executable, beyond_limits.__file__, *urls],
            cwd=tmp_path,
            env=os.environ | {"MALLOC_ARENA_MAX": "1"},  # Each further arena reserves address space.
            capture_output=True,
            text=True,
        )
    outcomes = dict(map(json.loads, done.stdout.splitlines()))
    assert done.returncode == 0, f"after {[*outcomes][-1:]}: {done.stderr}"
    for name, (_, expected) in beyond_limits.CASES.items():
        with subtests.test(name):
            assert expected in outcomes[name]
