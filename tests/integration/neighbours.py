"""Runs three members with a large state under writes, while NumPy and gRPC work in each of their processes.

The members have uvloop, a secret and the default timeouts. Only their snapshots are more frequent than usual.
Each process keeps a ledger of its acknowledged writes. One of its writers has a long timeout, and so measures
the longest wait. The run passes if

- no process freezes or forks, and no call fails unless it has waited for its own member's snapshot,
- every member writes snapshots and takes checksums, and reports no difference,
- and every member's state agrees with the ledgers, also after all have been killed and restarted::

    python -m tests.integration.neighbours --seconds 600
"""

import argparse
import asyncio
import itertools
import json
import logging
import os
import secrets
import sys
import tempfile
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import uvloop

import oarlock
from oarlock.server.processes import PortReservation
from tests.library.native_libraries import Echo, Repeater, multiplication

NAMES = "abc"
RECORDS, BATCH, STOCK = 100_000, 1_000, 1_000
WRITERS, WRITE_REST, LIBRARY_REST = 4, 0.05, 0.02
FROZEN_SECONDS = 180
"""A process counts as frozen if its answer is this late."""


@dataclass
class Article:
    name: str
    price: float
    count: int


class Shop(oarlock.StateMachine):
    articles: dict[int, Article]
    sales: list[int]

    def __init__(self) -> None:
        self.articles, self.sales = {}, []

    @oarlock.command
    def stock(self, first: int) -> None:
        for number in range(first, first + BATCH):
            self.articles[number] = Article(f"article {number}", number / 100, STOCK)

    @oarlock.command
    def sell(self, receipt: int) -> int:
        self.articles[receipt % RECORDS].count -= 1
        self.sales.append(receipt)
        return len(self.sales) - 1

    @oarlock.query
    def books(self) -> tuple[list[int], list[int]]:
        return self.sales, [article.count for article in self.articles.values()]


class Member:
    """The process of one member. Its public methods are the orders that it takes."""

    def __init__(self, name: str, directory: str, peers: str) -> None:
        logging.basicConfig(format=f"%(asctime)s {name}: %(message)s")
        self._libraries = {"multiplications": multiplication(), "gRPC calls": Echo()}
        self._receipts = itertools.count(NAMES.index(name), len(NAMES))
        self._counts = Counter({"timeouts, snapshot": 0, "failed calls": 0, "forks": 0})
        os.register_at_fork(before=lambda: self._counts.update(["forks"]))
        self._ledger: list[tuple[int, int | None]] = []
        """Each receipt with its place among the sales, or None if its call has failed."""
        self._waits: list[float] = []
        self._snapshot_seen_at = 0.0
        self._replica = oarlock.Replica(
            Shop(),
            name=name,
            data_dir=Path(directory, name),
            initial_cluster=peers,
            secret=os.environ["SHOP_SECRET"],
            snapshots=oarlock.SnapshotPolicy(entries=int(os.environ["SHOP_ENTRIES"]), ratio=0),
        )

    async def _obey(self) -> None:
        async with self._replica:
            while line := await asyncio.to_thread(sys.stdin.readline):
                order, *arguments = json.loads(line)
                print(json.dumps(await getattr(self, order)(*arguments)), flush=True)

    async def fill(self) -> None:
        for first in range(0, RECORDS, BATCH):
            await self._replica.within(FROZEN_SECONDS).submit(Shop.stock, first)

    async def books(self) -> Any:
        return await self._replica.within(FROZEN_SECONDS).query(Shop.books)

    async def work(self, seconds: float) -> Any:
        check = self._replica._access._components.safeguards._check
        runtime, end = check._runtime, time.monotonic() + seconds
        first, term, snapshots, checksums = runtime.applied_index, runtime.raft.term, set(), set()
        threads = {name: Repeater(work, seconds, LIBRARY_REST) for name, work in self._libraries.items()}
        handles = [self._replica.within(FROZEN_SECONDS), *[self._replica] * (WRITERS - 1)]
        writing = asyncio.gather(*(self._write(handle, end) for handle in handles))
        while not (await asyncio.wait([writing], timeout=0.2))[0]:
            if runtime._snapshots.writing:
                self._snapshot_seen_at = time.monotonic()
            if (newest := runtime.raft.snapshots.newest) and newest.snapshot.index > first:
                snapshots.add(newest.snapshot.index)
            if check._sums and check._sums[0] > first:
                checksums.add(check._sums[0])
        await writing
        for thread in threads.values():
            await asyncio.to_thread(thread.join)
        waits = sorted(self._waits)
        return self._ledger, {
            "snapshots": len(snapshots),
            "checksums": len(checksums),
            "differences": int(runtime.difference is not None),
            "new terms": runtime.raft.term - term,
            "calls": len(waits),
            **self._counts,
            "median wait, ms": round(1000 * waits[len(waits) // 2]),
            "longest wait, ms": round(1000 * waits[-1]),
            **{name: thread.rounds for name, thread in threads.items()},
        }

    async def _write(self, handle: Any, end: float) -> None:
        while (began := time.monotonic()) < end:
            receipt, place = next(self._receipts), None
            try:
                place = await handle.submit(Shop.sell, receipt)
            except oarlock.OarlockError as error:
                if isinstance(error, oarlock.RequestTimeout) and self._snapshot_seen_at > began:
                    self._counts["timeouts, snapshot"] += 1
                else:
                    logging.warning("a call has failed: %r", error)
                    self._counts["failed calls"] += 1
            self._waits.append(time.monotonic() - began)
            self._ledger.append((receipt, place))
            await asyncio.sleep(WRITE_REST)


@asynccontextmanager
async def running(directory: str, peers: str) -> AsyncIterator[list[Any]]:
    """Start the members' processes, and kill them in the end."""
    processes, pipe = [], asyncio.subprocess.PIPE
    try:
        for name in NAMES:
            command = sys.executable, "-m", __spec__.name, "--member", name, directory, peers
            processes.append(
                await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, limit=1 << 28)
            )
        yield processes
    finally:
        for process in processes:
            with suppress(ProcessLookupError):
                process.kill()
        for process in processes:
            await process.wait()


async def ask(processes: list[Any], *order: object, seconds: float = 0) -> list[Any]:
    for process in processes:
        process.stdin.write(json.dumps(order).encode() + b"\n")
    try:
        async with asyncio.timeout(seconds + FROZEN_SECONDS):
            lines = await asyncio.gather(*(process.stdout.readline() for process in processes))
    except TimeoutError:
        raise AssertionError(f"a process has frozen during {order}") from None
    assert all(lines), f"a process has ended during {order}"
    return [*map(json.loads, lines)]


def verify(ledger: dict[int, int | None], books: list[Any], when: str) -> None:
    acknowledged = {(place, receipt) for receipt, place in ledger.items() if place is not None}
    for name, (sales, counts) in zip(NAMES, books, strict=True):
        assert acknowledged <= set(enumerate(sales)), f"{name} has lost or moved a sale"
        assert len(ledger.keys() & sales) == len(sales), f"{name} has repeated or invented a sale"
        sold = Counter(receipt % RECORDS for receipt in sales)
        assert counts == [STOCK - sold[number] for number in range(RECORDS)], f"{name} has wrong records"
    print(f"{when}, every member has all {len(acknowledged):,} acknowledged writes, once and in their places")


async def run(seconds: float, directory: str, peers: str) -> None:
    async with running(directory, peers) as processes:
        await ask(processes[:1], "fill")
        await ask(processes, "books")
        ledgers, reports = zip(*await ask(processes, "work", seconds, seconds=seconds), strict=True)
        print(" " * 18, *(f"{name:>8}" for name in NAMES))
        for row in reports[0]:
            print(f"{row:18}", *(f"{report[row]:8,}" for report in reports))
        ledger = dict(itertools.chain(*ledgers))
        verify(ledger, await ask(processes, "books"), "At the end")
    async with running(directory, peers) as processes:
        verify(ledger, await ask(processes, "books"), "After kill -9")
    for name, report in zip(NAMES, reports, strict=True):
        for row in ("snapshots", "checksums", "multiplications", "gRPC calls"):
            assert report[row], f"{name} has no {row}"
        for row in ("failed calls", "forks", "differences"):
            assert not report[row], f"{name} has {row}"
    print("passed")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seconds", type=float, default=600, help="how long to write")
    parser.add_argument("--entries", type=int, default=5_000, help="entries between two snapshots")
    parser.add_argument("--member", nargs=3, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.member:
        uvloop.run(Member(*options.member)._obey())
        return
    os.environ.update(SHOP_SECRET=secrets.token_hex(32), SHOP_ENTRIES=str(options.entries))
    with tempfile.TemporaryDirectory() as directory, closing(PortReservation()) as ports:
        peers = ",".join(f"{name}=http://127.0.0.1:{ports.take()}" for name in NAMES)
        asyncio.run(run(options.seconds, directory, peers))


if __name__ == "__main__":
    main()
