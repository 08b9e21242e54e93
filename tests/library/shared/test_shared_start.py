"""A shared member that is still starting tells its workers why, and ends with the last of them."""

import asyncio
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import oarlock
from oarlock.library.shared import access, service, waiting_room
from oarlock.raft import transfer
from oarlock.storage import DataDir
from tests.library.fleet import Counter, fleet_in
from tests.polling import PATIENCE, eventually, until, until_started
from tests.shared_member import has_ended, member_in
from tests.test_docs import ROOT

pytestmark = pytest.mark.processes

APP = """
import os, oarlock
from oarlock.sync import Replica
from oarlock.storage import DataDir
from tests.library.fleet import Counter

print("worker", os.getpid(), flush=True)
backups = oarlock.Backups("share/backups")
Replica(Counter(), name="a", data_dir="a", initial_cluster="a={url}", shared=True, backups=backups).start()
app = print
"""
PROGRAM = """
import asyncio, os, sys, oarlock
from oarlock.library.backup import places
from oarlock.library.shared import access

class Notes(oarlock.SqliteMachine):
    schema = "create table notes (text)"

# Like a key for S3, this variable decides whether the backups can be listed, and is not among the settings.
places._Directory.names = lambda self: os.listdir(os.environ["KEY"])

async def main():
    access.QUIET_SECONDS = 0.1
    backups = oarlock.Backups("backups")
    replica = oarlock.Replica(
        Notes(), name="a", data_dir="a", initial_cluster="a={url}", shared=True, backups=backups
    )

    async def start():
        await replica.start()
        print("has started", flush=True)

    while line := (await asyncio.to_thread(sys.stdin.readline)).strip():
        if line == "wait":
            starting = asyncio.create_task(start())
        elif line == "leave":
            starting.cancel()
            await asyncio.wait([starting])
            print("has left", flush=True)
        else:
            os.environ["KEY"] = line.removeprefix("KEY=")

if __name__ == "__main__":
    asyncio.run(main())
"""
SOON = waiting_room.SUCCESSOR_SECONDS / 2


class Program:
    """A worker in a process of its own, which follows the lines that it is sent."""

    def __init__(self, directory, key, log):
        self._log = log
        with log.open("w") as output:
            self.process = subprocess.Popen(
                [sys.executable, "program.py"],
                cwd=directory,
                env=os.environ | {"KEY": key},
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                bufsize=0,
            )

    @property
    def output(self):
        return self._log.read_text()

    def send(self, line):
        self.process.stdin.write(f"{line}\n".encode())

    async def wait_and_leave(self):
        before = len(self.output)
        self.send("wait")
        await until(lambda: "waits for the shared member" in self.output[before:])
        self.send("leave")
        await until(lambda: "has left" in self.output[before:])

    def kill(self):
        self.process.kill()
        self.process.wait()
        self.process.stdin.close()


@pytest.fixture
async def fleet(tmp_path, monkeypatch):
    monkeypatch.setattr(access, "QUIET_SECONDS", 0.1)
    async with fleet_in(tmp_path) as fleet:
        yield fleet
    await eventually(lambda: has_ended(tmp_path / "a"))


@pytest.fixture
def programs(fleet, tmp_path):
    """Starts a `Program` with a key. The key "right" works."""
    (tmp_path / "program.py").write_text(PROGRAM.format(url=fleet.url("a")))
    (tmp_path / "right").mkdir()
    started = []

    def start(key):
        started.append(Program(tmp_path, key, tmp_path / f"{len(started)}.log"))
        return started[-1]

    yield start
    for each in started:
        each.kill()


def worker_of(fleet, location):
    return fleet.make("a", shared=True, backups=oarlock.Backups(fleet.directory / location))


async def leave(starting):
    starting.cancel()
    await asyncio.wait([starting])


async def test_a_waiting_member_says_why_and_ends_with_its_last_worker(fleet, programs):
    first, last = programs("wrong"), programs("wrong")
    for each in (first, last):
        each.send("wait")
    await until(lambda: all("cannot list the backups" in each.output for each in (first, last)))
    first.kill()
    assert not await has_ended(fleet.directory / "a")
    last.kill()
    await eventually(lambda: has_ended(fleet.directory / "a"), SOON)


async def test_a_start_outlasts_the_attempts_of_a_worker(fleet, programs):
    worker = programs("late")
    for _ in range(3):
        await worker.wait_and_leave()
        await asyncio.sleep(0.3)  # The member has to notice that nobody waits.
    (fleet.directory / "late").mkdir()
    worker.send("wait")
    await until(lambda: "has started" in worker.output)
    assert "gives up its start" not in worker.output


@pytest.mark.parametrize("comes_back", [True, False])
async def test_a_member_that_has_started_between_two_attempts_waits_while_the_worker_runs(
    fleet, programs, comes_back
):
    worker = programs("late")
    await worker.wait_and_leave()
    (fleet.directory / "late").mkdir()
    await until(lambda: DataDir.in_use_before(fleet.directory / "a"))
    if comes_back:
        await asyncio.sleep(service.LINGER_SECONDS + 2)
        assert not await has_ended(fleet.directory / "a")
        worker.send("wait")
        await until(lambda: "has started" in worker.output)
    else:
        worker.kill()
        await eventually(lambda: has_ended(fleet.directory / "a"), SOON)


async def test_a_member_hands_over_and_is_not_preferred_until_its_first_worker_connects(fleet, caplog):
    quick = {"election_timeout": 0.5, "heartbeat_interval": 0.05}
    fleet.initial = "abc"
    await asyncio.gather(fleet.start("a", priority=5, **quick), fleet.start("bc", **quick))
    await until_started(fleet.running.values())
    await fleet.stop("c")
    await fleet["a"].submit(Counter.add, 1)  # c lacks this entry, so only a can be elected below.
    await fleet.stop("b")
    starting = asyncio.create_task(fleet.make("a", shared=True, **quick).start())
    await until(lambda: "for the data directory" in caplog.text)
    await leave(starting)
    await fleet.stop("a")

    await fleet.start("c", **quick)
    raft, seconds = fleet["c"]._access.started().raft, (transfer._PREFERENCE_TIMEOUTS + 2) * 0.5
    await until(lambda: raft.leading and raft.now > raft.leading.preferred_at + seconds, SOON)
    await fleet.start("a", shared=True, **quick)
    await until(lambda: fleet["a"].is_leader)


async def test_the_leader_stays_if_no_voter_has_a_worker(fleet, caplog):
    quick = {"election_timeout": 0.5, "heartbeat_interval": 0.05}
    fleet.initial = "ab"
    await fleet.start("ab", **quick)
    await fleet["a"].add_member("c", fleet.url("c"), learner=True)
    await fleet.start("c", add_self=False, **quick)  # This learner only observes.
    await until_started(fleet.running.values())
    for name in "ab":
        caplog.clear()
        starting = asyncio.create_task(fleet.make(name, shared=True, **quick).start())
        await until(lambda: "for the data directory" in caplog.text)
        await leave(starting)
    raft = fleet["c"]._access.started().raft
    term = raft.term
    await fleet.stop("ab")

    terms: dict[int, float] = {}

    def has_lasting_leader() -> bool:
        """A member that hands over does so within one election timeout."""
        is_led = raft.term > term and raft.leader_id
        return bool(is_led) and raft.now > terms.setdefault(raft.term, raft.now) + 4 * 0.5

    await until(has_lasting_leader, SOON)
    assert await fleet["c"].submit(Counter.add, 1) == 1
    await fleet.start("ab", shared=True, **quick)  # Otherwise, they would wait a minute for their workers.


async def test_sigterm_stops_a_member_cleanly_between_two_attempts(fleet, programs):
    worker, directory = programs("late"), fleet.directory / "a"
    await worker.wait_and_leave()
    (fleet.directory / "late").mkdir()
    await until(lambda: DataDir.in_use_before(directory))
    member = member_in(directory)

    def handles_sigterm() -> bool:
        status = Path(f"/proc/{member}/status").read_text()
        return bool(int(status.partition("SigCgt:")[2].split()[0], 16) >> (signal.SIGTERM - 1) & 1)

    await until(handles_sigterm)
    os.kill(member, signal.SIGTERM)
    await eventually(lambda: has_ended(directory), SOON)
    assert json.loads((directory / "LAST_USE").read_text())["closed"]


@pytest.mark.sampled(1)
@pytest.mark.parametrize("former", ["is reaped", "is a zombie", "ends later", "is the same process"])
async def test_a_restart_that_corrects_only_an_environment_variable_gets_a_new_member(programs, former):
    wrong = corrected = programs("wrong")
    await wrong.wait_and_leave()
    if former == "is the same process":
        wrong.send("KEY=right")
    else:
        if former != "ends later":
            wrong.process.kill()
        if former == "is reaped":
            wrong.process.wait()
        corrected = programs("right")
    corrected.send("wait")
    if former == "ends later":
        await until(lambda: "cannot list the backups" in corrected.output)
        wrong.kill()
    await until(lambda: "has started" in corrected.output, SOON)


async def test_a_corrected_program_that_overlaps_the_former_gets_a_new_member_when_it_tries_again(
    fleet, programs
):
    wrong, corrected = programs("wrong"), programs("right")
    for each in (wrong, corrected):
        each.send("wait")
        await until(lambda each=each: "cannot list the backups" in each.output)
    wrong.kill()
    corrected.send("leave")
    await eventually(lambda: has_ended(fleet.directory / "a"), SOON)
    corrected.send("wait")
    await until(lambda: "has started" in corrected.output, SOON)


async def test_a_restart_that_corrects_only_the_code_gets_a_new_member(fleet, programs):
    former = programs("wrong")
    await former.wait_and_leave()
    program = fleet.directory / "program.py"
    program.write_text(program.read_text().replace('listdir(os.environ["KEY"])', 'listdir("right")'))
    corrected = programs("wrong")
    corrected.send("wait")
    await until(lambda: "cannot list the backups" in corrected.output)
    former.kill()
    await until(lambda: "has started" in corrected.output, SOON)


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
