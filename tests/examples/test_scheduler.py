"""The scheduler runs as three real processes: only one runs jobs at a time, through kills and outages.

`KILLS=10 OUTAGE=30 pytest -s tests/examples/test_scheduler.py` runs a longer version, and prints the downtime
after each kill.
"""

import asyncio
import contextlib
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from oarlock.server.processes import PortReservation
from tests.polling import eventually

pytestmark = [pytest.mark.processes, pytest.mark.usefixtures("fork_programs")]

EXAMPLE = Path(__file__).resolve().parent.parent.parent / "examples" / "scheduler.py"
KILLS = int(os.environ.get("KILLS", "1"))
OUTAGE = float(os.environ.get("OUTAGE", "2"))
"""Seconds without a majority. All timeouts are shorter."""


class Machines:
    """Three machines that run the scheduler, and write to the same file."""

    def __init__(self, directory: Path, ports: PortReservation) -> None:
        self.directory = directory
        program = EXAMPLE.read_text()
        for given, quick in (
            ("60,", "0.1,"),
            ("=secret)", f"=secret, request_timeout={min(OUTAGE / 2, 5.0)})"),
        ):
            assert given in program
            program = program.replace(given, quick)
        (directory / "scheduler.py").write_text(program)
        self.ports = {name: ports.take() for name in "abc"}
        self.peers = ",".join(f"{name}=http://127.0.0.1:{port}" for name, port in self.ports.items())
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str) -> None:
        with (self.directory / name).open("ab") as output:
            self.processes[name] = subprocess.Popen(
                [sys.executable, "scheduler.py", name, self.peers],
                cwd=self.directory,
                env=os.environ | {"SECRET": "the secret of the scheduler"},
                stdout=output,
                stderr=subprocess.STDOUT,
            )

    def kill(self, name: str) -> None:
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    def tokens(self) -> list[int]:
        """The token of each job that was done, in order."""
        log = self.directory / "work.log"
        return [int(line.split()[0]) for line in log.read_text().splitlines()] if log.exists() else []

    def output(self, name: str) -> str:
        return (self.directory / name).read_text()

    def leader(self) -> str:
        """The machine that did the latest job."""
        [name] = [name for name in "abc" if f"with token {self.tokens()[-1]}\n" in self.output(name)]
        return name

    async def rejoined(self, name: str) -> None:
        """Wait until a restarted machine listens on its peer port."""

        async def listens() -> bool:
            try:
                _, writer = await asyncio.open_connection("127.0.0.1", self.ports[name])
            except ConnectionError:
                return False
            writer.close()
            return True

        await eventually(listens)

    async def work_after(self, token: int) -> None:
        """Wait until a machine with a higher token works."""

        async def works() -> bool:
            return max(self.tokens(), default=0) > token

        await eventually(works)


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[Machines]:
    with contextlib.closing(PortReservation()) as ports:
        machines = Machines(tmp_path, ports)
        try:
            yield machines
        finally:
            for name in list(machines.processes):
                machines.kill(name)


async def test_one_machine_works_at_a_time_through_kills_and_an_outage(machines: Machines) -> None:
    for name in "abc":
        machines.start(name)
    await machines.work_after(0)
    for _ in range(KILLS):
        leader, token = machines.leader(), machines.tokens()[-1]
        machines.kill(leader)
        killed = time.monotonic()
        await machines.work_after(token)
        print(f"another machine worked {time.monotonic() - killed:.2f} s after the kill of {leader}")
        machines.start(leader)
        await machines.rejoined(leader)

    survivor = machines.leader()
    others = [name for name in "abc" if name != survivor]
    for name in others:
        machines.kill(name)

    async def rests() -> bool:
        output = machines.output(survivor)
        return output.rindex("works") < output.rfind("interrupted")

    await eventually(rests)
    done = machines.tokens()
    await asyncio.sleep(OUTAGE)
    assert machines.tokens() == done, "a machine worked without a majority"

    assert machines.processes[survivor].poll() is None, machines.output(survivor)
    for name in others:
        machines.start(name)
    await machines.work_after(done[-1])

    assert machines.processes[survivor].poll() is None, machines.output(survivor)
    tokens = machines.tokens()  # The leader keeps working, so a second reading may have more.
    assert tokens == sorted(tokens)
    assert "Traceback" not in "".join(map(machines.output, "abc"))
