"""A program that records every answer of its member. It also runs on earlier releases.

Its arguments are the price of a charge, the number of records to store, and the options of `Replica` as JSON.
SIGTERM stops it, and SIGUSR1 makes it leave the cluster first.
"""

import asyncio
import json
import logging
import signal
import sys
import time
from dataclasses import dataclass
from pathlib import Path

import oarlock


@dataclass
class Job:
    owner: str
    hours: int


class Meter(oarlock.StateMachine):
    jobs: dict[int, Job]
    count: int = 0
    total: int = 0

    def __init__(self) -> None:
        self.jobs = {}

    @oarlock.command
    def fill(self, first: int) -> None:
        self.jobs |= {key: Job(f"owner-{key}", key) for key in range(first, first + 1000)}

    @oarlock.command
    def charge(self) -> tuple[int, int]:
        self.count += 1
        self.total += int(sys.argv[1])  # No checksum of the code shows this edit.
        return self.count, self.total

    @oarlock.query
    def read(self) -> tuple[int, int]:
        return self.count, self.total


async def keep_calling(call, method, ledger, stop) -> None:
    while not stop.done():
        began, answer, error = time.monotonic(), None, ""
        try:
            answer = await call(method)
        except oarlock.OarlockError as failure:
            error = repr(failure)
        print(json.dumps([method.__name__, began, time.monotonic(), answer, error]), file=ledger, flush=True)
        await asyncio.sleep(0.04)


def report(replica) -> None:
    build = getattr(replica.status().machine, "build", None)
    path = Path(f"{replica.name}.new")
    path.write_text(json.dumps({"problem": replica.health().reason, "in_force": build and build.in_force}))
    path.replace(f"{replica.name}.status")


async def main(records: int, options, ledger) -> None:
    loop = asyncio.get_running_loop()
    stop = loop.create_future()
    for number in (signal.SIGTERM, signal.SIGUSR1):
        loop.add_signal_handler(number, stop.set_result, number)
    async with oarlock.Replica(Meter(), **options) as replica:
        callers = []
        while not stop.done():
            if not callers and replica.health():
                for first in range(0, records, 1000):
                    await replica.submit(Meter.fill, first)
                calls = (replica.submit, Meter.charge), (replica.query, Meter.read)
                callers = [loop.create_task(keep_calling(*each, ledger, stop)) for each in calls]
            report(replica)
            await asyncio.sleep(0.1)
        await asyncio.gather(*callers)
        if stop.result() == signal.SIGUSR1:
            await replica.leave()


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    given = json.loads(sys.argv[3])
    with Path(f"{given['name']}.ledger").open("a") as file:
        asyncio.run(main(int(sys.argv[2]), given, file))
