"""Deploy to three members with a large SQLite database, and measure how long calls wait.

    python benchmarks/sqlite_deployment.py --rows 1000000 --directory /var/tmp

Each member is a process that makes twenty calls a second while it is healthy. First, an edit is deployed
with `build=`, one member at a time. Then, so is an upgrade that updates every row in a Python loop. A row has
1 kB, and the directory needs fifteen times the size of the database.
"""

import argparse
import asyncio
import multiprocessing
import resource
import tempfile
import time
from contextlib import closing
from dataclasses import dataclass, field
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import oarlock
from oarlock.server.processes import HOST, PortReservation

PATIENCE, BULK = 600.0, 50_000


class Shop(oarlock.SqliteMachine):
    schema = """
        create table documents (id integer primary key, body blob);
        create table orders (id integer primary key, cents integer, at default current_timestamp);
    """
    CENTS = 1

    @oarlock.command
    def fill(self, count: int) -> None:
        numbers = "with n (i) as (select 1 union all select i + 1 from n limit ?)"
        self.db.execute(f"{numbers} insert into documents (body) select zeroblob(990) from n", (count,))
        self.db.execute(f"{numbers} insert into orders (cents, at) select i, '' from n", (count,))

    @oarlock.command
    def order(self) -> int:
        self.db.execute("insert into orders (cents) values (?)", (self.CENTS,))
        return self.CENTS


class EditedShop(Shop):
    CENTS = 2


class MigratedShop(Shop, version=2):
    CENTS = 3

    @oarlock.upgrade(to=2)
    def add_tax(self) -> None:
        for id_, cents in self.db.execute("select id, cents from orders order by id"):
            self.db.execute("update orders set cents = ? where id = ?", (round(cents * 1.19), id_))


@dataclass
class Seen:
    """What a member's caller has seen since its last report."""

    waits: list[float] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    peak_mib: float = 0.0


async def keep_calling(replica: oarlock.Replica[Any], pipe: Connection) -> Seen:
    """Make calls until the next order arrives."""
    seen = Seen()
    while not pipe.poll():
        began = time.monotonic()
        try:
            await replica.submit(Shop.order)
        except oarlock.OarlockError as error:
            seen.errors.append(repr(error))
        seen.waits.append(time.monotonic() - began)
        await asyncio.sleep(0.05)
    seen.peak_mib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
    return seen


async def serve(cls: type[Shop], options: dict[str, Any], pipe: Connection) -> None:
    async with oarlock.Replica(cls(), build=cls.__name__, request_timeout=PATIENCE, **options) as replica:
        while not replica.health():  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        pipe.send(Seen())
        order = ""
        while order != "stop":
            seen, order = await keep_calling(replica, pipe), pipe.recv()
            if order == "fill":
                await replica.submit(Shop.fill, BULK)
            elif order == "snapshot":
                await replica.snapshot()
            elif order == "check" and await replica.submit(Shop.order) != cls.CENTS:
                seen.errors.append("the new build is not in force")
            pipe.send(seen)


def run_member(cls: type[Shop], options: dict[str, Any], pipe: Connection) -> None:
    asyncio.run(serve(cls, options, pipe))


class Member:
    """Controls one process."""

    def __init__(self, **options: Any) -> None:
        self._options = options

    def start(self, cls: type[Shop]) -> None:
        context = multiprocessing.get_context("spawn")
        self._pipe, theirs = context.Pipe()
        self.process = context.Process(target=run_member, args=(cls, self._options, theirs), daemon=True)
        self.process.start()

    def ask(self, order: str = "") -> Seen:
        """Return the answer to an order, or wait until the member is healthy."""
        if order:
            self._pipe.send(order)
        if not self._pipe.poll(PATIENCE):
            raise TimeoutError(order)
        seen: Seen = self._pipe.recv()
        return seen


def deploy(members: list[Member], cls: type[Shop]) -> str:
    reports, began = [], time.monotonic()
    for each in members:
        each.ask("report")
    for each in members:
        reports.append(each.ask("stop"))
        each.process.join()
        each.start(cls)
        each.ask()
    reports += [each.ask("check") for each in members]
    waits = sorted(wait for each in reports for wait in each.waits)
    errors = [error for each in reports for error in each.errors]
    return (
        f"{time.monotonic() - began:.0f} s, {len(waits)} calls, {len(errors)} failed {errors[:3]}, longest "
        f"wait {waits[-1]:.2f} s, peak memory {max(each.peak_mib for each in reports):.0f} MiB"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--directory", type=Path)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=arguments.directory) as root, closing(PortReservation()) as ports:
        urls = {name: f"http://{HOST}:{ports.take()}" for name in "abc"}
        members = [Member(name=name, data_dir=Path(root, name), initial_cluster=urls) for name in urls]
        for each in members:
            each.start(Shop)
        try:
            for each in members:
                each.ask()
            for _ in range(0, arguments.rows, BULK):
                members[0].ask("fill")
            for each in members:
                each.ask("snapshot")
            size = max(each.stat().st_size for each in Path(root).glob("a/snapshots/*.snap"))
            print(f"a snapshot has {size / 1e6:.0f} MB", flush=True)
            print(f"an edit: {deploy(members, EditedShop)}", flush=True)
            print(f"an upgrade: {deploy(members, MigratedShop)}")
        finally:
            for each in members:
                each.process.kill()
                each.process.join()


if __name__ == "__main__":
    main()
