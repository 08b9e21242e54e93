"""Measure what snapshots of a large `Dict` cost three members under load: pauses, elections and memory.

It needs about four times the size of the state in memory, and twice as much on the disk::

    .venv/bin/python benchmarks/large_battery.py [--keys 1000000] [--bytes 1000] [--seconds 300]
"""

import argparse
import asyncio
import multiprocessing
import tempfile
import time
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import oarlock
from oarlock.batteries import Dict, Parts
from oarlock.server.processes import HOST, PortReservation

STEP = 2000
TICK = 0.005


class Large(Parts):
    def __init__(self) -> None:
        self.data = Dict[str, str]()
        self.data.limit(1 << 40)

    @oarlock.command
    def fill(self, start: int, size: int) -> None:
        """Generate the values inside the command, so that the log stays small."""
        self.data.update({f"key{key:09}": f"{key:<{size}}" for key in range(start, start + STEP)})


def megabytes(field: str) -> int:
    lines = Path("/proc/self/status").read_text().splitlines()
    return next(int(line.split()[1]) >> 10 for line in lines if line.startswith(field))


async def member(name: str, peers: dict[str, str], directory: str, options: Any, together: Any) -> None:
    machine, keys = Large(), options.keys // STEP * STEP
    policy = oarlock.SnapshotPolicy(entries=keys // STEP + 2000, ratio=0)
    async with oarlock.Replica(
        machine, name=name, data_dir=f"{directory}/{name}", initial_cluster=peers, snapshots=policy
    ) as replica:
        await replica.wait_for_leader(60)
        for start in range(0, keys if name == "a" else 0, STEP):
            await replica.within(60).submit(Large.fill, start, options.bytes)
        await asyncio.to_thread(together.wait)
        await replica.wait_for_leader(60)
        resident, term = megabytes("VmRSS"), replica.status().term
        writes, pause, busy = 0, 0.0, 0.0

        async def write() -> None:
            nonlocal writes
            while True:
                with suppress(oarlock.RequestError):
                    key = f"key{writes * 7919 % keys:09}"
                    await replica.part(machine.data).submit(Dict.set, key, "x" * options.bytes)
                    writes += 1
                await asyncio.sleep(TICK)

        async def watch() -> None:
            nonlocal pause, busy
            while True:
                wall, cpu = time.monotonic(), time.process_time()
                await asyncio.sleep(TICK)
                pause, busy = max(pause, time.monotonic() - wall - TICK), max(busy, time.process_time() - cpu)

        tasks = [asyncio.create_task(write()), asyncio.create_task(watch())]
        deadline = time.monotonic() + options.seconds
        while not replica.status().snapshot.index and time.monotonic() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(0.2)
        await asyncio.to_thread(together.wait)
        for task in tasks:
            task.cancel()
        status = replica.status()
        print(
            f"{name}: snapshot of {status.snapshot.size >> 20} MiB, {writes} writes, "
            f"{status.term - term} elections, longest pause {pause * 1000:.0f} ms "
            f"({busy * 1000:.0f} ms of CPU), memory {resident} MiB, at most {megabytes('VmHWM')} MiB",
            flush=True,
        )
        await asyncio.to_thread(together.wait)


def run(*arguments: Any) -> None:
    asyncio.run(member(*arguments))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--bytes", type=int, default=1000, help="size of each value")
    parser.add_argument("--seconds", type=float, default=300, help="time limit for the snapshots")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, closing(PortReservation()) as ports:
        peers = {name: f"http://{HOST}:{ports.take()}" for name in "abc"}
        together = multiprocessing.Barrier(len(peers), timeout=2 * options.seconds)
        members = [
            multiprocessing.Process(target=run, args=(name, peers, directory, options, together))
            for name in peers
        ]
        for process in members:
            process.start()
        for process in members:
            process.join()


if __name__ == "__main__":
    main()
