"""What three members answer when commands arrive faster than they can be applied.

    python benchmarks/overload.py --callers local shared remote --factors 2 10 --seconds 14

A command sleeps, so the capacity is known, and does not depend on the processor. Three processes make calls
at a fixed rate with the default timeout, and each holds a lock meanwhile. Answers are counted in the second
half of the run, when the backlog no longer grows. The exit status is 1 if less than 70 % of the capacity is
answered in time, there is an election, a lock is lost, or a member's memory grows by 20 MiB in that half.
"""

import argparse
import asyncio
import json
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import oarlock
from oarlock.server.processes import HOST, PortReservation

TIMEOUT, LOCK_TTL, TICK = 5.0, 3.0, 0.01


class Shop(oarlock.StateMachine):
    orders: int = 0

    @oarlock.command
    def order(self, seconds: float) -> None:
        time.sleep(seconds)
        self.orders += 1

    @oarlock.query
    def process(self) -> int:
        return os.getpid()


class SqliteShop(oarlock.SqliteMachine):
    schema = "create table orders (id integer primary key)"

    @oarlock.command
    def order(self, seconds: float) -> None:
        time.sleep(seconds)
        self.db.execute("insert into orders default values")

    @oarlock.query
    def process(self) -> int:
        return os.getpid()


SHOPS: dict[str, Any] = {"objects": Shop, "SQLite": SqliteShop}


def mebibytes(pid: int) -> float:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 2**20


async def load(handle: Any, pid: int, rate: float, cost: float, seconds: float) -> dict[str, float]:
    seen: Counter[str] = Counter()
    began, sent, pause, halfway = time.monotonic(), 0, 0.0, 0.0

    async def call(arrival: float) -> None:
        try:
            await handle.submit(type(handle.machine).order, cost)
            outcome = "answered" if time.monotonic() < arrival + TIMEOUT else "late"
        except oarlock.RequestError as error:
            outcome = "in doubt" if error.outcome_unknown else "refused"
        seen[outcome] += seconds / 2 <= time.monotonic() - began < seconds

    async with asyncio.TaskGroup() as calls:
        while (now := time.monotonic()) < began + seconds:
            while rate and (arrival := began + sent / rate) < now:
                calls.create_task(call(arrival))
                sent += 1
            if not halfway and now > began + seconds / 2:
                halfway = mebibytes(pid)
            await asyncio.sleep(TICK)
            pause = max(pause, time.monotonic() - now - TICK)
        growth = mebibytes(pid) - halfway
    return {**seen, "pause": pause, "growth": growth}


async def report(message: object) -> None:
    """Tell the parent something, and wait until the other processes have got as far."""
    print(json.dumps(message), flush=True)
    await asyncio.to_thread(sys.stdin.readline)


async def take_part(options: dict[str, Any], state: str, role: str, work: tuple[float, float, float]) -> None:
    shop = SHOPS[state]
    handle: Any = (
        oarlock.connect(shop, [options["serve"]]) if role == "client" else oarlock.Replica(shop(), **options)
    )
    async with handle:
        await handle.within(60).submit(shop.order, 0.0)
        pid = await handle.query(shop.process)
        await report("ready")
        term, lost = 0 if role == "client" else handle.status().term, 0
        if role == "member":  # Without calls, this only measures the pauses and the memory.
            return await report(
                await load(handle, pid, 0.0, *work[1:]) | {"elections": handle.status().term - term}
            )
        try:
            async with handle.lock(options["name"], ttl=LOCK_TTL):
                loading = asyncio.create_task(load(handle, pid, *work))
                await asyncio.wait([loading])
        except oarlock.LockLost:
            lost = 1
        await report(await loading | {"lost": lost, "elections": term and handle.status().term - term})


def measure(state: str, callers: str, factor: float, cost: float, seconds: float) -> list[dict[str, float]]:
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder,
        closing(PortReservation()) as ports,
        ExitStack() as stack,
    ):
        peers, processes = {name: f"http://{HOST}:{ports.take()}" for name in "abc"}, list[Any]()
        for name in peers:
            options = {
                "name": name,
                "data_dir": f"{folder}/{name}",
                "initial_cluster": peers,
                "shared": callers == "shared",
                "serve": f"http://{HOST}:{ports.take()}",
            }
            for role in ("member", "client") if callers == "remote" else ("both",):
                part = json.dumps([options, state, role, [factor / cost / 3, cost, seconds]])
                command = [sys.executable, __file__, "--part", part]
                processes.append(
                    stack.enter_context(
                        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
                    )
                )
        for _ in range(2):
            reports = [json.loads(each.stdout.readline()) for each in processes]
            for each in processes:
                print(file=each.stdin, flush=True)
        return reports


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    kinds = ["local", "shared", "remote"]
    parser.add_argument("--callers", nargs="+", choices=kinds, default=kinds)
    parser.add_argument("--state", choices=SHOPS, default="objects")
    parser.add_argument("--factors", nargs="+", type=float, default=[2, 10], help="multiples of the capacity")
    parser.add_argument("--cost", type=float, default=0.005, help="the seconds that a command takes")
    parser.add_argument("--seconds", type=float, default=14)
    parser.add_argument("--part", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.part:
        asyncio.run(take_part(*json.loads(arguments.part)))
        return 0
    print(
        "| callers | load | answered | refused | late | in doubt | elections | lost locks | growth | pause |"
    )
    print("|---" + "|---:" * 9 + "|")
    has_failed = False
    for callers in arguments.callers:
        for factor in arguments.factors:
            reports = measure(arguments.state, callers, factor, arguments.cost, arguments.seconds)
            answered, refused, late, unknown, lost = (
                sum(each.get(key, 0) for each in reports)
                for key in ("answered", "refused", "late", "in doubt", "lost")
            )
            elections, growth, pause = (
                max(each[key] for each in reports) for key in ("elections", "growth", "pause")
            )
            share = answered * arguments.cost / (arguments.seconds / 2)
            print(
                f"| {callers} | {factor:g} | {share:.0%} | {refused} | {late} | {unknown} | {elections} | "
                f"{lost} | {growth:.1f} MiB | {pause * 1000:.0f} ms |",
                flush=True,
            )
            has_failed |= share < 0.7 or elections > 0 or lost > 0 or growth >= 20
    return has_failed


if __name__ == "__main__":
    sys.exit(main())
