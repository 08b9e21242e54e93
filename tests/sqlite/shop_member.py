"""A member whose commands compute other values on SQLite 3.46 than on 3.40, as a process of its own.

It prints each acknowledged order, and answers the requests that it reads. SIGTERM stops it cleanly while its
callers go on. It also runs on Oarlock 0.8.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import logging
import os
import signal
import sqlite3
import sys
from contextlib import suppress

import oarlock

CALLERS = 6


class Shop(oarlock.SqliteMachine):
    schema = """
        create table orders (key text primary key, total real);
        create table parts (amount real);
        insert into parts values (0.1), (0.2), (0.3);
    """

    @oarlock.command
    def rounded(self, key: str, number: int) -> float:
        self.db.execute("insert into orders values (?, round((? + 0.99) * 0.5, 2))", (key, number % 12))
        return self._total(key)

    @oarlock.command
    def summed(self, key: str, number: int) -> float:
        self.db.execute("insert into orders select ?, sum(amount) from parts", (key,))
        return self._total(key)

    @oarlock.command
    def counted(self, key: str, number: int) -> float:
        self.db.execute("insert into orders select ?, sum(1) from parts", (key,))
        return self._total(key)

    @oarlock.command
    def returned(self, key: str, number: int) -> float:
        sql = "insert into orders values (?, round((? + 0.99) * 0.5, 2)) returning total"
        return float(self.db.execute(sql, (key, number % 12)).fetchone()[0])

    @oarlock.command
    def whole(self, key: str, number: int) -> float:
        sql = "insert into orders values (?, ?) returning *"
        return float(self.db.execute(sql, (key, number)).fetchone()[1])

    @oarlock.command
    def large(self, key: str, number: int) -> float:
        self.db.execute("update parts set amount = amount where ? = x''", (bytes(600_000),))
        return self.whole(key, number)

    def _total(self, key: str) -> float:
        return self.db.execute("select total from orders where key = ?", (key,)).fetchone()[0]

    @oarlock.query
    def totals(self) -> dict[str, float]:
        return dict(self.db.execute("select key, total from orders"))


def say(*message: object) -> None:
    print(json.dumps(message), flush=True)


async def order(replica, commands: list[str], numbers) -> None:
    for number in numbers:
        key = f"{os.getpid()}-{number}"
        try:
            total = await replica.submit(getattr(Shop, commands[number % len(commands)]), key, number)
        except oarlock.OarlockError:
            await asyncio.sleep(0.05)
        else:
            say("order", key, total)


async def answer(replica, callers: list[asyncio.Task]) -> None:
    reader = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(reader), sys.stdin
    )
    while line := await reader.readline():
        request, *commands = line.decode().split()
        result = None
        if request == "load":
            numbers = itertools.count()
            callers += [asyncio.create_task(order(replica, commands, numbers)) for _ in range(CALLERS)]
        elif request == "rest":
            for each in callers:
                each.cancel()
        elif request == "totals":
            with suppress(oarlock.OarlockError):
                result = await replica.query(Shop.totals)
        elif request == "healthy":
            result = bool(replica.health())
        say("answer", result)


async def main(options: dict) -> None:
    logging.basicConfig(level=logging.INFO)
    stopping, callers = asyncio.Event(), []
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    async with oarlock.Replica(Shop(), **options) as replica:
        say("answer", sqlite3.sqlite_version)
        answering = asyncio.create_task(answer(replica, callers))
        answering.add_done_callback(lambda _: stopping.set())
        await stopping.wait()


if __name__ == "__main__":
    asyncio.run(main(json.loads(sys.argv[1])))
