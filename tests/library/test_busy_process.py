"""A job whose steps hold the GIL finishes, on real processes with default settings."""

import subprocess
import sys
from contextlib import ExitStack, closing

import pytest

from oarlock.server.processes import PortReservation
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


@pytest.mark.lengthy
@pytest.mark.processes
@pytest.mark.parametrize("way", ["blocking", "to_thread", "lock"])
def test_a_job_that_holds_the_gil_finishes(tmp_path, way):
    output = tmp_path / "output"
    with closing(PortReservation()) as ports, output.open("a") as file, ExitStack() as stack:
        peers = ",".join(f"{name}=http://127.0.0.1:{ports.take()}" for name in "abc")
        for name in "cab":
            command = (sys.executable, "-c", MEMBER, name, peers, way)
            process = stack.enter_context(subprocess.Popen(command, cwd=tmp_path, stdout=file))
            stack.callback(process.kill)

        def has_finished():
            assert "finished" in output.read_text()

        insist(has_finished)
    assert output.read_text().split().index("finished") <= 3
