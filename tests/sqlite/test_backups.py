"""Backups and snapshots of a member that is applying a long entry."""

import asyncio
import threading

import pytest

from oarlock.library.backup_file import back_up, read_backup
from oarlock.library.past.replay import newest_snapshot
from oarlock.machine.execution.on_leader import executor
from oarlock.sqlite.statement_log import SqliteLog
from tests.polling import PATIENCE, until, until_started
from tests.sqlite.members import Bank, Follower

pytestmark = pytest.mark.slow


async def test_they_wait_for_the_entry_and_include_it(cluster, tmp_path, monkeypatch):
    await until_started([replica := await cluster.launch_one(Bank)])
    runtime, adapter = replica._access.running(), replica._adapter
    may_apply, apply = threading.Event(), SqliteLog._run
    monkeypatch.setattr(executor, "LONG_SECONDS", 0)
    monkeypatch.setattr(SqliteLog, "_run", lambda *given: may_apply.wait(PATIENCE) and apply(*given))
    command = asyncio.ensure_future(replica.submit(Bank.transfer, "ann", "bob", 1))
    await until(lambda: adapter.backend.is_busy)
    # The public methods first wait for a check of the rows, after which a long entry can begin.
    captures = replica._access._components.machine.snapshots
    calls = [back_up(runtime, adapter, captures, tmp_path / "direct", None), runtime.write_snapshot()]
    tasks = [*map(asyncio.ensure_future, [*calls, replica.backup(tmp_path / "public"), replica.snapshot()])]
    done, _ = await asyncio.wait(tasks, timeout=0.1)
    may_apply.set()
    await asyncio.gather(command, *tasks)
    assert not done
    for path in (tmp_path / "direct", tmp_path / "public", newest_snapshot(tmp_path / "a")):
        snapshot, chunks = read_backup(path)
        assert snapshot.index >= adapter.last_run["transfer"]
        assert len(Follower(Bank()).load(b"".join(chunks)).rows()["audit"]) == 1
