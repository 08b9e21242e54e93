"""A shared member that is still starting tells its workers why, and ends with the last of them."""

import asyncio
import os
import signal
import sys

import pytest

import oarlock
from oarlock.library.shared import access
from tests.library.fleet import Counter, fleet_in
from tests.polling import PATIENCE, eventually, until
from tests.shared_member import has_ended
from tests.test_docs import ROOT

pytestmark = pytest.mark.processes

APP = """
import os, oarlock
from oarlock.sync import Replica
from tests.library.fleet import Counter

print("worker", os.getpid(), flush=True)
backups = oarlock.Backups("share/backups")
Replica(Counter(), name="a", data_dir="a", initial_cluster="a={url}", shared=True, backups=backups).start()
app = print
"""


@pytest.fixture
async def fleet(tmp_path, monkeypatch):
    monkeypatch.setattr(access, "QUIET_SECONDS", 0.1)
    async with fleet_in(tmp_path) as fleet:
        yield fleet
    await eventually(lambda: has_ended(tmp_path / "a"))


def worker_of(fleet, location):
    return fleet.make("a", shared=True, backups=oarlock.Backups(fleet.directory / location))


async def leave(starting):
    starting.cancel()
    await asyncio.wait([starting])


async def test_a_waiting_member_says_why_and_ends_with_its_last_worker(fleet, caplog):
    first, last = (asyncio.create_task(worker_of(fleet, "mistyped/backups").start()) for _ in range(2))
    await until(lambda: caplog.text.count("mistyped/backups: cannot list the backups") == 2)
    await leave(first)
    assert not await has_ended(fleet.directory / "a")
    await leave(last)
    await eventually(lambda: has_ended(fleet.directory / "a"))


async def test_a_corrected_worker_gets_its_own_member_once_the_others_have_left(fleet, caplog):
    wrong = asyncio.create_task(worker_of(fleet, "mistyped/backups").start())
    await until(lambda: "cannot list the backups" in caplog.text)
    corrected = worker_of(fleet, "backups")
    starting = asyncio.create_task(corrected.start())
    await until(lambda: "with another value of backups" in caplog.text)
    await leave(wrong)
    try:
        await asyncio.wait_for(starting, PATIENCE)
        assert await corrected.submit(Counter.add, 1) == 1
    finally:
        await corrected.close()


async def test_a_start_outlasts_the_workers_that_gunicorn_replaces_but_not_gunicorn(fleet, tmp_path):
    (tmp_path / "app.py").write_text(APP.format(url=fleet.url("a")))
    log = tmp_path / "log"
    command = [sys.executable, "-m", "gunicorn", "--bind=unix:web", "--timeout=0", "app:app"]
    environment = os.environ | {"PYTHONPATH": str(ROOT), "HOME": str(tmp_path)}
    with log.open("w") as output:
        server = await asyncio.create_subprocess_exec(
            *command, cwd=tmp_path, env=environment, stdout=output, stderr=output
        )
    try:
        await until(lambda: "waits for the shared member" in log.read_text())
        [worker] = [line.split()[1] for line in log.read_text().splitlines() if line.startswith("worker ")]
        os.kill(int(worker), signal.SIGKILL)
        await until(lambda: log.read_text().count("waits for the shared member") > 1)
        assert "gives up its start" not in log.read_text()
    finally:
        server.send_signal(signal.SIGINT)
        await server.wait()
    await until(lambda: "gives up its start" in log.read_text(), PATIENCE / 2)
