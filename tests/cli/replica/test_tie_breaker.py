"""`oarlock replica tie-breaker`, as a process beside two members of a program."""

import asyncio
import contextlib
import os
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

import oarlock
from oarlock.batteries import Counter
from tests.harness.members import Members
from tests.library import fleet, test_replica
from tests.library.test_leadership import Work
from tests.polling import PATIENCE, comes_true, until

pytestmark = pytest.mark.processes

_skip_disk_syncs = test_replica._skip_disk_syncs
team = test_replica.team

SECRET = "3f9c1e7ab2d84c60-tie"


@contextlib.asynccontextmanager
async def tie_breaker(team: Members, *arguments: str, **environment: str) -> AsyncIterator[Path]:
    """Run the member "c", and yield the path of its log. It has to exit cleanly on SIGTERM."""
    command = ["replica", "tie-breaker", "--name", "c", "--data-dir", str(team.directory / "c"), *arguments]
    log = team.directory / "c.log"
    with log.open("wb") as output:
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "oarlock", *command, stderr=output, env=os.environ | environment
        )
    try:
        yield log
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.terminate()
        code = await process.wait()
    assert code == 0, log.read_text()
    assert SECRET not in log.read_text()


@pytest.mark.sampled(1)
@pytest.mark.parametrize("has_class", [False, True])
async def test_the_job_runs_on_the_last_host_of_the_program(team: Members, has_class: bool) -> None:
    arguments = ["--initial-cluster", ",".join(f"{name}={url}" for name, url in team.peers.items())]
    environment = {}
    if has_class:
        (team.directory / "secret.txt").write_text(f"{SECRET}\r\n", encoding="utf-8-sig")
        arguments += ["oarlock.batteries:Counter", "--secret-file", str(team.directory / "secret.txt")]
    else:
        environment["OARLOCK_SECRET"] = SECRET
    team.machine = Counter if has_class else lambda: None
    async with tie_breaker(team, *arguments, **environment) as log:
        survivor = await team.start("ab", secret=SECRET)
        await team.running.pop("a").close()

        async def let_it_lead() -> None:
            await until(lambda: survivor.is_leader)
            await survivor.transfer_leadership("c")

        await comes_true(let_it_lead, oarlock.RequestError, oarlock.ChangeRefused)
        work = Work()
        task = work.offer(survivor)
        await until(lambda: work.by == "b")
        if has_class:
            assert await (await survivor.session()).submit(Counter.add, "oars", 5) == 5
        task.cancel()
        await asyncio.wait([task])
    assert "this tie-breaker transfers the leadership to b" in log.read_text()


async def test_a_tie_breaker_that_waits_to_join_stops_on_a_signal(team: Members) -> None:
    async with tie_breaker(
        team, "--join", team.peers["a"], "--peer-url", team.peers["c"], "--add-self"
    ) as log:
        await until(lambda: "to join their cluster" in log.read_text(), PATIENCE)
    assert "while this member was waiting to start" in log.read_text()


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("options", "build"), [([], "(automatic)"), (["--build", "v7"], "v7"), (["--no-build"], "")]
)
async def test_the_options_choose_the_build(team: Members, options: list[str], build: str) -> None:
    peers = ",".join(f"{name}={url}" for name, url in team.peers.items())
    team.machine = fleet.Counter
    async with tie_breaker(team, "tests.library.fleet:Counter", "--initial-cluster", peers, *options):
        member = await team.start("ab")
        await until(lambda: member.status().machine.build.members.get("c") == build)
