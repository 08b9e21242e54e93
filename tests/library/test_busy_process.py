"""A job whose steps hold the GIL finishes, on real processes with default settings."""

import subprocess
import sys
from contextlib import ExitStack, closing

import pytest

from oarlock.server.processes import PortReservation
from tests.older_release import RELEASE_0_5, environment_of
from tests.polling import insist

MEMBER = """
import asyncio, ctypes, sys
from functools import partial
import oarlock

def report(leading):
    print("started", flush=True)
    for _ in range(3):
        ctypes.PyDLL(None).usleep(1_500_000)  # This holds the GIL.
        leading.check()
    print("finished", flush=True)

async def main(name, peers, way):
    replica = oarlock.Replica(name=name, data_dir=name, initial_cluster=peers, tie_breaker=name == "c")
    async with replica:
        if name != "c":
            recipe = replica.lock("report", ttl=4) if way == "lock" else replica.leadership()
            await recipe.run(partial(asyncio.to_thread, report) if way == "to_thread" else report)
        await asyncio.sleep(300)

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.parametrize(
    ("way", "release"),
    [
        *(pytest.param(way, None, marks=pytest.mark.processes) for way in ("blocking", "to_thread", "lock")),
        pytest.param("blocking", RELEASE_0_5, marks=pytest.mark.peers),
    ],
)
def test_a_job_that_holds_the_gil_finishes(tmp_path, tmp_path_factory, way, release):
    """The third member may be of 0.5, which does not tell a busy leader from a dead one."""
    output = tmp_path / "output"
    with closing(PortReservation()) as ports, output.open("a") as file, ExitStack() as stack:
        peers = ",".join(f"{name}=http://127.0.0.1:{ports.take()}" for name in "abc")
        for name in "cab":
            environment = environment_of(release, tmp_path_factory) if release and name == "c" else None
            command = (sys.executable, "-c", MEMBER, name, peers, way)
            process = stack.enter_context(
                subprocess.Popen(command, cwd=tmp_path, stdout=file, env=environment)
            )
            stack.callback(process.kill)

        def has_finished():
            assert "finished" in output.read_text()

        insist(has_finished)
    assert output.read_text().split().index("finished") <= 3
