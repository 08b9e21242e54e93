"""Measure what a tiny write every two seconds to a state of 500 kB costs a disk in a day.

One member runs in each directory, which must be on a block device that nothing else writes to::

    .venv/bin/python benchmarks/disk_writes.py /mnt/a /mnt/b /mnt/c [--periods 1]

The bytes are those that the device has counted, including the file system's journal. /proc/PID/io is no
substitute: it counts a whole folio of the page cache for each write, of which one block reaches the disk.

A row covers the time from one snapshot of a member to its next, which is about half an hour.
"""

import argparse
import asyncio
import os
import tempfile
import time
from contextlib import AsyncExitStack, closing
from pathlib import Path

from harness.report import machine, print_table

import oarlock
from oarlock.server.processes import HOST, PortReservation

WRITE_SECONDS = 2.0
SAVED_SNAPSHOTS = 2
"""A new member has the budget for this many snapshots, so only the later periods are typical."""
PERIOD_SECONDS_MAX = 3600
SECTOR_BYTES = 512
TITLES = ("member", "role", "period", "written", "in a day")


class Notes(oarlock.StateMachine):
    lines: list[str]
    visits: int

    def __init__(self) -> None:
        self.lines, self.visits = [], 0

    @oarlock.command
    def fill(self) -> None:
        self.lines = [f"{number:500}" for number in range(1000)]

    @oarlock.command
    def visit(self) -> None:
        self.visits += 1


def written_bytes(directory: Path) -> int:
    """Return how much has been written to the device that holds a directory."""
    device = directory.stat().st_dev
    counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()
    return int(counters[6]) * SECTOR_BYTES


async def next_snapshot(replica: oarlock.Replica[Notes]) -> None:
    before = replica.status().snapshot.index
    async with asyncio.timeout(PERIOD_SECONDS_MAX):
        while replica.status().snapshot.index == before:  # noqa: ASYNC110
            await asyncio.sleep(WRITE_SECONDS / 2)


async def measure(
    name: str, replica: oarlock.Replica[Notes], directory: Path, periods: int
) -> list[list[str]]:
    for _ in range(SAVED_SNAPSHOTS):
        await next_snapshot(replica)
    rows = []
    for _ in range(periods):
        began, before = time.monotonic(), written_bytes(directory)
        await next_snapshot(replica)
        seconds, written = time.monotonic() - began, written_bytes(directory) - before
        role, daily = "leader" if replica.leader == name else "follower", written / seconds * 86_400
        rows.append([name, role, f"{seconds:.0f} s", f"{written / 1e6:.2f} MB", f"{daily / 1e6:.0f} MB"])
        print(", ".join(rows[-1]), flush=True)
    return rows


async def write(replica: oarlock.Replica[Notes]) -> None:
    await replica.submit(Notes.fill)
    while True:
        await asyncio.gather(replica.submit(Notes.visit), asyncio.sleep(WRITE_SECONDS))


async def run(directories: dict[str, Path], periods: int) -> list[list[str]]:
    async with AsyncExitStack() as stack:
        ports = stack.enter_context(closing(PortReservation()))
        peers = {name: f"http://{HOST}:{ports.take()}" for name in directories}
        replicas = {}
        for name, directory in directories.items():
            data_dir = stack.enter_context(tempfile.TemporaryDirectory(dir=directory))
            replicas[name] = oarlock.Replica(Notes(), name=name, data_dir=data_dir, initial_cluster=peers)
        await asyncio.gather(*map(stack.enter_async_context, replicas.values()))
        async with asyncio.TaskGroup() as tasks:
            writing = tasks.create_task(write(replicas["m1"]))
            measuring = (measure(name, each, directories[name], periods) for name, each in replicas.items())
            tables = await asyncio.gather(*measuring)
            writing.cancel()
    return [row for table in tables for row in table]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("directories", type=Path, nargs="+")
    parser.add_argument("--periods", type=int, default=1)
    options = parser.parse_args()
    directories = {f"m{number}": each for number, each in enumerate(options.directories, 1)}
    print(machine())
    print_table(TITLES, asyncio.run(run(directories, options.periods)))


if __name__ == "__main__":
    main()
