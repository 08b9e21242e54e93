"""A replica waits if its program has used up all file descriptors."""

import subprocess
import sys
from pathlib import Path

import pytest

from oarlock.server.processes import HOST, PortReservation
from tests.polling import PATIENCE

PROGRAM = """
import asyncio, contextlib, logging, os, resource, sys
import oarlock
from oarlock.storage import space

space.SEGMENT_BYTES = 1 << 20

class Sizes(oarlock.StateMachine):
    def __init__(self):
        self.total = 0

    @oarlock.command
    def add(self, data: bytes) -> int:
        self.total += len(data)
        return self.total

leaked = []

class Free(logging.Handler):
    def emit(self, record):
        while leaked and "waiting for a free file descriptor" in record.getMessage():
            os.close(leaked.pop())

async def main():
    peers = {"a": sys.argv[1]}
    async with oarlock.Replica(Sizes(), name="a", data_dir="a", initial_cluster=peers) as replica:
        await replica.wait_for_leader(60)
        resource.setrlimit(resource.RLIMIT_NOFILE, (100, 100))
        with contextlib.suppress(OSError):
            while True:
                leaked.append(os.open(os.devnull, os.O_RDONLY))
        for _ in range(10):
            total = await replica.submit(Sizes.add, bytes(400_000))
        print(total, len(leaked))

logging.getLogger("oarlock").addHandler(Free())
asyncio.run(main())
"""


@pytest.mark.processes
def test_a_replica_goes_on_once_there_are_descriptors_again(tmp_path: Path) -> None:
    ports = PortReservation()
    (tmp_path / "program.py").write_text(PROGRAM)
    command = [sys.executable, "program.py", f"http://{HOST}:{ports.take()}"]
    try:
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=2 * PATIENCE)
    finally:
        ports.close()
    assert done.stdout == "4000000 0\n", done.stderr
