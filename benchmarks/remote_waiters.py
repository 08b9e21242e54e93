"""What waiting remote clients cost a member, what they write to the log, and how fast one wakes.

    python benchmarks/remote_waiters.py --clients 1000 --seconds 30

Each client has its own connection, to one of three members. They all wait for the same lock, for an item of
the same queue, or each for its own key. All settings are the defaults.
"""

import argparse
import asyncio
import statistics
import tempfile
import time
from contextlib import closing
from pathlib import Path
from typing import Any

from remote_members import Bench, members, usage

import oarlock
from oarlock.batteries import Dict, Queue
from oarlock.host.descriptors import raise_limit
from oarlock.server.processes import PortReservation

SAMPLES = 20
PAUSE_SECONDS = 0.03
RENEWAL_SECONDS = {"lock": 10, "item": 20, "key": 2}
"""The clients start over this period: the interval of their log entries, if they write any."""


async def measure(kind: str, processes: dict[str, Any], count: int, seconds: float) -> None:
    def connect() -> oarlock.RemoteClient[Bench]:
        return oarlock.connect(Bench, list(processes))

    spread = RENEWAL_SECONDS[kind]
    driver, clients = connect(), [connect() for _ in range(count)]
    keys, items = driver.part(driver.machine.keys), driver.part(driver.machine.items)
    woken: asyncio.Queue[tuple[float, oarlock.ReplicaLock | None]] = asyncio.Queue()

    async def wait(number: int, client: oarlock.RemoteClient[Bench]) -> None:
        await asyncio.sleep(spread * number / count)  # as independent clients, which do not renew in step
        if kind == "lock":
            lock = await client.lock("door").__aenter__()
            woken.put_nowait((time.perf_counter(), lock))
        elif kind == "item":
            async with client.part(client.machine.items).take():
                woken.put_nowait((time.perf_counter(), None))
        else:
            async for value in client.part(client.machine.keys).watch(Dict.get, f"key {number}"):
                if value:
                    woken.put_nowait((time.perf_counter(), None))

    lock: Any = await driver.lock("door").__aenter__() if kind == "lock" else None
    tasks = [asyncio.create_task(wait(*each)) for each in enumerate(clients)]
    await asyncio.sleep(spread * (2 if kind == "item" else 1) + 2)  # a session skips its first keepalive
    for process in processes.values():
        usage(process)
    await asyncio.sleep(seconds)
    used = [usage(process) for process in processes.values()]

    commits, wakes = [], []
    for number in range(min(SAMPLES, count)):
        await asyncio.sleep(PAUSE_SECONDS)
        began = time.perf_counter()
        await keys.submit(Dict.set, "unwatched", number)
        commits.append(time.perf_counter() - began)
        await asyncio.sleep(PAUSE_SECONDS)
        began = time.perf_counter()
        if kind == "lock":
            await lock.__aexit__(None, None, None)
        else:
            await (
                items.submit(Queue.put, b"x") if kind == "item" else keys.submit(Dict.set, f"key {number}", 1)
            )
        at, lock = await woken.get()
        wakes.append(at - began)
    commit, wake = statistics.median(commits), statistics.median(wakes)
    print(f"{count} clients wait for {'an' if kind == 'item' else 'a'} {kind}")
    print(f"  CPU of the members    {', '.join(f'{100 * each / seconds:.1f} %' for each, _ in used)}")
    entries = ", ".join(f"{number} {name or 'session keepalives'}" for name, number in used[0][1].items())
    print(f"  log entries           {entries or 'none'}")
    print(f"  commit                {1000 * commit:.2f} ms")
    print(
        f"  wake-up               {1000 * wake:.2f} ms from the call: {wake / commit:.2f} commits", flush=True
    )
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    await asyncio.gather(*(each.close() for each in (driver, *clients)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--clients", type=int, default=1000)
    parser.add_argument("--seconds", type=float, default=30)
    parser.add_argument(
        "--kinds", nargs="+", default=["lock", "item", "key"], choices=["lock", "item", "key"]
    )
    parser.add_argument("--directory", help="for the members' data")
    options = parser.parse_args()
    raise_limit()
    with (
        tempfile.TemporaryDirectory(dir=options.directory) as directory,
        closing(PortReservation()) as ports,
        members(Path(directory), ports) as processes,
    ):
        for kind in options.kinds:
            asyncio.run(measure(kind, processes, options.clients, options.seconds))


if __name__ == "__main__":
    main()
