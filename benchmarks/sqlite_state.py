"""Compare a shop in SQLite with the same shop in objects: memory, CPU time, and the waits of calls.

    python benchmarks/sqlite_state.py --rows 1000000 --directory /var/tmp

One member is filled in bulk, takes single orders, writes a snapshot without a fork, and restarts. With
SQLite, it also computes checksums, and restarts again with a new version. Two more members then catch up
under writes, and all three build an index. Each member is a process. The directory has to be on a disk,
with 1 kB for each row.
"""

import argparse
import asyncio
import itertools
import logging
import multiprocessing
import resource
import sqlite3
import tempfile
import time
from collections.abc import Awaitable, Iterator
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path
from statistics import mean, median
from typing import Any

import oarlock
from oarlock.library.consistency.replay_check import state_sums
from oarlock.server.processes import HOST, PortReservation

ITEMS, CUSTOMERS, BULK, CALLERS = 1000, 50_000, 100_000, 500
PATIENCE = 600.0
ROUNDS = 10
OBJECTS_MAX = 1_000_000
"""Ten times as many would need 7 GB."""


@dataclass
class Order:
    id: int
    customer: str
    item: int
    cents: int


def order(number: int, cents: int = 5) -> Order:
    return Order(number, f"customer {number * 7919 % CUSTOMERS}", number % ITEMS, cents)


class Tables(oarlock.SqliteMachine):
    schema = f"""
        create table stock (item integer primary key, sold integer);
        create table orders (id integer primary key, customer text, item integer, cents integer);
        create index by_customer on orders (customer);
        with n (i) as (select 0 union all select i + 1 from n limit {ITEMS})
            insert into stock select i, 0 from n;
    """

    @oarlock.command
    def fill(self, first: int, rows: int) -> None:
        self.db.execute(
            f"""with n (i) as (select ? union all select i + 1 from n limit {BULK})
            insert into orders select i, 'customer ' || (i * {CUSTOMERS} / ?), i % {ITEMS}, 200000 from n""",
            (first, rows),
        )

    @oarlock.command
    def place(self, order: Order) -> None:
        self.db.execute("update stock set sold = sold + 1 where item = ?", (order.item,))
        row = order.id, order.customer, order.item, 10**6 // order.cents
        self.db.execute("insert into orders values (?, ?, ?, ?)", row)

    @oarlock.query
    def books(self) -> tuple[int, int | None]:
        return self.db.execute("select sum(sold), (select max(id) from orders) from stock").fetchone()


class IndexedTables(Tables, version=2):
    @oarlock.upgrade(to=2)
    def index_items(self) -> None:
        self.db.execute("create index by_item on orders (item)")


class Objects(oarlock.StateMachine):
    sold: dict[int, int]
    orders: dict[int, Order]
    by_customer: dict[str, list[int]]

    def __init__(self) -> None:
        self.sold, self.orders, self.by_customer = dict.fromkeys(range(ITEMS), 0), {}, {}

    @oarlock.command
    def fill(self, first: int, rows: int) -> None:
        for number in range(first, first + BULK):
            self.place(order(number))

    @oarlock.command
    def place(self, order: Order) -> None:
        self.sold[order.item] += 1
        order.cents = 10**6 // order.cents
        self.orders[order.id] = order
        self.by_customer.setdefault(order.customer, []).append(order.id)

    @oarlock.query
    def books(self) -> tuple[int, int]:
        return sum(self.sold.values()), next(reversed(self.orders), 0)


class Steps:
    """What a member's process does on request. Each step returns a remark."""

    def __init__(self, cls: Any, options: dict[str, Any]) -> None:
        self.cls = cls
        policy = oarlock.SnapshotPolicy(fork=False)
        self.replica = oarlock.Replica(
            cls(), snapshots=policy, request_timeout=PATIENCE, auto_upgrade=False, **options
        )
        self.numbers: Iterator[int] = itertools.count()
        self.costs: list[float] = []

    async def start(self) -> str:
        await self.replica.start()
        await self.replica.wait_for_leader()
        _, last = await self.replica.query(self.cls.books)
        self.numbers = itertools.count((last or 0) + 1)
        return f"last order {last}"

    async def fill(self, rows: int) -> str:
        for first in range(0, rows, BULK):
            await self.replica.submit(self.cls.fill, first, rows)
        self.numbers = itertools.count(rows + BULK)
        return f"{rows:,} rows"

    async def place(self) -> None:
        await self.replica.submit(self.cls.place, order(next(self.numbers)))

    async def orders(self, count: int) -> str:
        """Place orders from many callers. The remark covers all rounds so far."""

        async def call() -> None:
            for _ in range(count // CALLERS):
                await self.place()

        began = time.process_time()
        await asyncio.gather(*(call() for _ in range(CALLERS)))
        self.costs.append((time.process_time() - began) / count * 1e6)
        return (
            f"CPU time of an order: mean {mean(self.costs):.0f} µs, median round {median(self.costs):.0f} µs"
        )

    async def settle(self) -> str:
        """Wait for the checksums of the filled rows, which are no cost of the next orders."""
        used = -1.0
        while time.process_time() - used > 0.05:
            used = time.process_time()
            await asyncio.sleep(2)
        return ""

    async def failure(self) -> str:
        before = await self.replica.query(self.cls.books)
        with suppress(oarlock.CommandFailed):
            await self.replica.submit(self.cls.place, order(next(self.numbers), cents=0))
        return "undone" if await self.replica.query(self.cls.books) == before else "half stays"

    async def under_calls(self, work: Awaitable[Any]) -> str:
        task, waits = asyncio.ensure_future(work), []
        while not task.done():
            began = time.monotonic()
            await self.place()
            waits.append(time.monotonic() - began)
            await asyncio.sleep(0.02)
        await task
        return f"median call {median(waits):.3f} s, slowest {max(waits):.3f} s"

    async def nothing(self) -> str:
        return await self.under_calls(asyncio.sleep(3))

    async def snapshot(self) -> str:
        return await self.under_calls(self.replica.snapshot())

    async def checksums(self) -> str:
        return await self.under_calls(asyncio.to_thread(state_sums, self.replica._adapter))

    async def grow(self, voters: int) -> str:
        async def until_grown() -> None:
            while len(self.replica._access.running().configuration.voters) < voters:  # noqa: ASYNC110
                await asyncio.sleep(0.1)

        return await self.under_calls(until_grown())

    async def index(self) -> str:
        term = self.replica.status().term
        await self.replica.upgrade()
        await self.replica.query(self.cls.books)
        return f"term {term} before, {self.replica.status().term} after"


def serve(pipe: Connection, cls: Any, options: dict[str, Any]) -> None:
    logging.disable()

    async def run() -> None:
        steps = Steps(cls, options)
        while True:
            step, arguments = await asyncio.to_thread(pipe.recv)
            cpu, began = time.process_time(), time.monotonic()
            remark = await getattr(steps, step)(*arguments)
            peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> 10
            pipe.send(
                f"{options['name']:8}{step:10}{time.process_time() - cpu:6.1f} CPU s"
                f"{time.monotonic() - began:7.1f} s{peak:6} MiB at most  {remark}"
            )

    asyncio.run(run())


class Member:
    """A member's process, which begins with the step `start`."""

    def __init__(self, stack: ExitStack, cls: Any, directory: Path, name: str, **options: Any) -> None:
        self._stack, self._directory, self._name = stack, directory, name
        self._options = options.copy()
        context = multiprocessing.get_context("spawn")
        self.pipe, theirs = context.Pipe()
        options |= {"name": name, "data_dir": directory / name}
        self.process = context.Process(target=serve, args=(theirs, cls, options))
        self.process.start()
        theirs.close()
        stack.callback(self.kill)
        self.pipe.send(("start", ()))

    def report(self) -> None:
        if not self.pipe.poll(PATIENCE):
            raise TimeoutError("a member does not answer")
        print(self.pipe.recv(), flush=True)

    def do(self, step: str, *arguments: Any) -> None:
        self.pipe.send((step, arguments))
        self.report()

    def restarted(self, cls: Any) -> Member:
        self.kill()
        member = Member(self._stack, cls, self._directory, self._name, **self._options)
        member.report()
        return member

    def kill(self) -> None:
        self.process.kill()
        self.process.join()


def measure(stack: ExitStack, options: argparse.Namespace) -> None:
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.directory)))
    ports = stack.enter_context(closing(PortReservation()))
    urls = {name: f"http://{HOST}:{ports.take()}" for name in ("objects", "sqlite", "second", "third")}

    def filled(cls: Any, name: str, rows: int) -> Member:
        member = Member(stack, cls, directory, name, initial_cluster={name: urls[name]}, add_self=True)
        member.report()
        member.do("fill", rows)
        member.do("settle")
        return member

    objects = filled(Objects, "objects", min(options.rows, OBJECTS_MAX))
    tables = filled(Tables, "sqlite", options.rows)
    for member in [objects, tables] * ROUNDS:  # They take turns, so that both meet the same conditions.
        member.do("orders", options.orders // ROUNDS)
    if options.rows <= OBJECTS_MAX:
        objects.do("failure")
        objects.do("snapshot")
        objects = objects.restarted(Objects)
    objects.kill()
    for step in ("failure", "nothing", "snapshot", "checksums"):
        tables.do(step)
    tables = tables.restarted(Tables)
    # The new version comes only now: while an upgrade is pending, any class checks its calls more slowly.
    members = [tables.restarted(IndexedTables)]
    for name in ("second", "third"):
        joining = {"join": urls["sqlite"], "peer_url": urls[name], "add_self": True}
        members.append(Member(stack, IndexedTables, directory, name, **joining))
        members[0].do("grow", len(members))
        members[-1].report()
    for member in members:
        member.do("index")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rows", type=int, default=1_000_000, help=f"a multiple of {BULK}")
    parser.add_argument("--orders", type=int, default=50_000, help="how many single orders follow")
    parser.add_argument("--directory", type=Path)
    options = parser.parse_args()
    print(f"SQLite {sqlite3.sqlite_version}")
    with ExitStack() as stack:
        measure(stack, options)


if __name__ == "__main__":
    main()
