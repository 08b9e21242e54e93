"""A member of `feature_costs.py`, with the protocol of `harness.members`.

    feature_member.py objects|SQLite in-process|remote SETTINGS DIRECTORY OWN_ADDRESS ADDRESS,ADDRESS,...

A call is the name of a feature, followed by the number of rows in its value.
"""

import asyncio
import itertools
import json
import sys
from contextlib import AsyncExitStack, ExitStack
from dataclasses import astuple, dataclass
from typing import Any

import oarlock
import oarlock.sync
from harness.callers import blocking_requests, replica_arguments, requests, run_tasks, run_threads
from oarlock.batteries import Queue


@dataclass
class Row:
    number: int
    name: str
    weight: float


class ObjectSheet(oarlock.StateMachine):
    rows: list[Row]
    jobs: Queue[list[Row]]

    def __init__(self) -> None:
        self.rows, self.jobs = [], Queue[list[Row]]()

    @oarlock.command
    def write(self, rows: list[Row]) -> None:
        self.rows = rows

    @oarlock.query
    def read(self) -> list[Row]:
        return self.rows


class SqliteSheet(oarlock.SqliteMachine):
    schema = "create table sheet (id integer primary key, rows text)"

    @oarlock.command
    def write(self, rows: list[Row]) -> None:
        self.db.execute("replace into sheet values (1, ?)", (json.dumps([*map(astuple, rows)]),))

    @oarlock.query
    def read(self) -> list[Row]:
        return [
            Row(*row) for (rows,) in self.db.execute("select rows from sheet") for row in json.loads(rows)
        ]


SHEETS = {"objects": ObjectSheet, "SQLite": SqliteSheet}
_versions = itertools.count()


def new_rows(count: int) -> list[Row]:
    version = next(_versions)
    return [Row(version, f"row {number}", number / 8) for number in range(count)]


class Features:
    """One use of each feature, with asyncio."""

    def __init__(self, handle: Any, session: Any, size: int) -> None:
        self.handle, self.session, self.size = handle, session, size
        self.sheet = handle.machine
        self.results = handle.watch(self.sheet.read)

    async def command(self) -> None:
        await self.handle.submit(self.sheet.write, new_rows(self.size))

    async def query(self) -> None:
        await self.handle.query(self.sheet.read)

    async def session_command(self) -> None:
        await self.session.submit(self.sheet.write, new_rows(self.size))

    async def lock(self) -> None:
        async with self.handle.lock("sheet"):
            pass

    async def queue(self) -> None:
        await self.handle.submit(self.sheet.jobs.put, new_rows(self.size))
        async with self.handle.part(self.sheet.jobs).take():
            pass

    async def watch(self) -> None:
        await self.command()
        await anext(self.results)


class BlockingFeatures(Features):
    """The same with `oarlock.sync`."""

    def command(self) -> None:
        self.handle.submit(self.sheet.write, new_rows(self.size))

    def query(self) -> None:
        self.handle.query(self.sheet.read)

    def session_command(self) -> None:
        self.session.submit(self.sheet.write, new_rows(self.size))

    def lock(self) -> None:
        with self.handle.lock("sheet"):
            pass

    def queue(self) -> None:
        self.handle.submit(self.sheet.jobs.put, new_rows(self.size))
        with self.handle.part(self.sheet.jobs).take():
            pass

    def watch(self) -> None:
        self.command()
        next(self.results)


async def run_member(sheet: Any, options: dict[str, Any]) -> None:
    async with AsyncExitStack() as stack:
        handle = replica = await stack.enter_async_context(oarlock.Replica(sheet(), **options))
        await replica.wait_for_leader(60)
        if "serve" in options:
            handle = await stack.enter_async_context(oarlock.connect(sheet, options["serve"]))
        session = await stack.enter_async_context(await handle.session(timeout=3600))
        async for callers, seconds, call in requests(lambda: replica.is_leader):
            name, size = call.split()
            await (features := Features(handle, session, int(size))).command()
            print(*await run_tasks(getattr(features, name), callers, seconds), flush=True)


def run_blocking_member(sheet: Any, options: dict[str, Any]) -> None:
    with ExitStack() as stack:
        handle = replica = stack.enter_context(oarlock.sync.Replica(sheet(), **options))
        replica.wait_for_leader(60)
        if "serve" in options:
            handle = stack.enter_context(oarlock.sync.connect(sheet, options["serve"]))
        session = stack.enter_context(handle.session(timeout=3600))
        for callers, seconds, call in blocking_requests(lambda: replica.is_leader):
            name, size = call.split()
            (features := BlockingFeatures(handle, session, int(size))).command()
            print(*run_threads(getattr(features, name), callers, seconds), flush=True)


def main(state: str, route: str, settings: str, directory: str, own: str, addresses: str) -> None:
    options = replica_arguments(settings, directory, own, addresses)
    if route == "remote":  # The peers have this port on another address of loopback.
        options["serve"] = f"http://127.0.0.2:{own.rpartition(':')[2]}"
    if options.pop("blocking", False):
        run_blocking_member(SHEETS[state], options)
    else:
        asyncio.run(run_member(SHEETS[state], options))


if __name__ == "__main__":
    main(*sys.argv[1:])
