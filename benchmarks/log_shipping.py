"""Measure what `Backups(log_every=…)` costs a command, how large the pieces are, and how fast they restore.

One member has the cheapest commands, so shipping has its largest share there. Rounds with and without it take
turns, and the fastest of each kind counts. The CPU time includes the stop, which ships the rest.

    .venv/bin/python benchmarks/log_shipping.py
"""

import argparse
import asyncio
import logging
import tempfile
import time
from contextlib import closing
from pathlib import Path

from harness.report import run_benchmark

import oarlock
from oarlock.server.processes import PortReservation


class Objects(oarlock.StateMachine):
    stock: dict[str, int]

    def __init__(self) -> None:
        self.stock = {}

    @oarlock.command
    def add(self, item: str, count: int) -> int:
        self.stock[item] = self.stock.get(item, 0) + count
        return self.stock[item]


class SQLite(oarlock.SqliteMachine):
    schema = "create table orders (item text, count integer)"

    @oarlock.command
    def add(self, item: str, count: int) -> int:
        return self.db.execute("insert into orders values (?, ?)", (item, count)).rowcount


type Shop = type[Objects | SQLite]
LOADS: list[tuple[Shop, int, int]] = [(Objects, 1, 2000), (Objects, 200, 40_000), (SQLite, 32, 4000)]
"""The class, the callers, and the commands of a round."""


async def run_round(
    shop: Shop, callers: int, commands: int, directory: Path, log_every: float | None
) -> float:
    """Return the CPU time of a command."""
    backups = oarlock.Backups(directory / "backups", log_every=log_every)
    with closing(PortReservation()) as ports:
        cluster = {"a": f"http://127.0.0.1:{ports.take()}"}
        async with oarlock.Replica(
            shop(),
            name="a",
            data_dir=directory / "a",
            initial_cluster=cluster,
            backups=backups,
            request_timeout=60,
        ) as replica:

            async def call() -> None:
                for number in range(commands // callers):
                    await replica.submit(shop.add, f"item {number % 100}", 1)

            await replica.submit(shop.add, "first", 1)
            while not replica.status().machine.backups.newest:  # noqa: ASYNC110
                await asyncio.sleep(0.05)
            began = time.process_time()
            await asyncio.gather(*(call() for _ in range(callers)))
    return (time.process_time() - began) / commands


def measure(shop: Shop, callers: int, commands: int, rounds: int) -> str:
    plain, shipping, restoring, size = [], [], [], 0
    for _ in range(rounds):
        with tempfile.TemporaryDirectory() as name:
            plain.append(asyncio.run(run_round(shop, callers, commands, Path(name), None)))
        with tempfile.TemporaryDirectory() as name:
            shipping.append(asyncio.run(run_round(shop, callers, commands, directory := Path(name), 10)))
            size = sum(each.stat().st_size for each in directory.glob("backups/*/*.piece"))
            began = time.process_time()
            cluster = "b=http://127.0.0.1:1"
            oarlock.restore(
                directory / "backups", directory / "b", name="b", initial_cluster=cluster, machine=shop()
            )
            restoring.append((time.process_time() - began) / commands)
    cells = [f"{min(each) * 1e6:.1f} µs" for each in (plain, shipping, restoring)]
    return f"| {shop.__name__}, {callers} | {' | '.join(cells)} | {size / commands:.0f} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5, help="default: 5")
    rounds = parser.parse_args().rounds
    logging.disable(logging.WARNING)
    print(
        "| state, callers | CPU time of a command | with `log_every=10` | in a restore | bytes in a piece |"
    )
    print("|---|---:|---:|---:|---:|")
    for load in LOADS:
        print(measure(*load, rounds), flush=True)


if __name__ == "__main__":
    run_benchmark(main)
