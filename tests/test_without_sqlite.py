"""A program with a class of objects runs on a Python that was built without `sqlite3`."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.polling import PATIENCE
from tests.unused import unused_url

COUNTER = """
import oarlock

class Counter(oarlock.StateMachine):
    value: int = 0

    @oarlock.command
    def add(self, amount: int) -> int:
        self.value += amount
        return self.value
"""

PROGRAM = """
import asyncio, json, sys

import oarlock
from counter import Counter
from oarlock import Backups, Replica, sync

first, second = ({"name": "a", "initial_cluster": {"a": url}} for url in sys.argv[1:])

async def write() -> int:
    backups = Backups("store", log_every=1)
    async with Replica(Counter(), data_dir="first", backups=backups, **first) as replica:
        await replica.submit(Counter.add, 1)
        await replica.backup("saved")
        return await replica.submit(Counter.add, 10)

totals = [asyncio.run(write())]
oarlock.restore("store", "from_store", machine=Counter(), **second)
oarlock.restore("saved", "second", **second)
for shared in (False, True):
    with sync.Replica(Counter(), data_dir="second", shared=shared, **second) as replica:
        totals.append(replica.submit(Counter.add, 100))

try:
    import sqlite3
except ImportError:
    print(json.dumps([totals, [name for name in sys.modules if name.startswith("oarlock.sqlite")]]))
"""


@pytest.mark.processes
def test_members_backups_and_restores_work_without_sqlite(tmp_path: Path) -> None:
    (tmp_path / "counter.py").write_text(COUNTER)
    # This also hides the module in the process of the shared member.
    (tmp_path / "sitecustomize.py").write_text("import sys\nsys.modules['_sqlite3'] = None\n")
    output = subprocess.check_output(
        [sys.executable, "-c", PROGRAM, unused_url(), unused_url()],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(tmp_path)},
        timeout=3 * PATIENCE,
    )
    assert json.loads(output) == [[11, 101, 201], []]
