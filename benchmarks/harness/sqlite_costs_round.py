"""One round of `sqlite_costs.py`, which prints its results as JSON. It runs on each release since 0.7."""

import asyncio
import json
import logging
import sqlite3
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import closing, suppress

import oarlock

ROWS = 50_000
CONDITIONS = {
    "expires < current_timestamp": "expires < current_timestamp",
    "expires < datetime('now')": "expires < datetime('now')",
    "date(column), 365 values": "date(day) < '2000'",
    "date(column), all distinct": "date(expires) < '2000'",
}
FILL = f"""
    with recursive numbers(n) as (select 1 union all select n + 1 from numbers limit {ROWS})
    insert into tokens
    select datetime(4e9 + n, 'unixepoch'), datetime(4e9 + n % 365 * 86400, 'unixepoch') from numbers"""


class Tables(oarlock.SqliteMachine):
    schema = """
        create table tokens (expires text, day text);
        create table notes (id integer primary key, body text);
    """

    @oarlock.command
    def run(self, sql: str) -> None:
        self.db.execute(sql)

    @oarlock.command
    def add(self, body: str) -> None:
        self.db.execute("insert into notes (body) values (?)", (body,))


def scans(run: Callable[[str], object]) -> dict[str, float]:
    """Return the nanoseconds for each row under each condition, which no row meets."""
    run(FILL)
    results = {}
    for name, condition in CONDITIONS.items():
        with suppress(oarlock.UsageError):  # 0.7 refuses the clock.
            began = time.process_time()
            run(f"delete from tokens where {condition}")
            results[name] = (time.process_time() - began) / ROWS * 1e9
    return results


async def burst(count: int, urls: list[str]) -> dict[str, float]:
    peers = dict(zip("abc", urls, strict=True))
    with tempfile.TemporaryDirectory() as directory:
        members = [
            oarlock.Replica(Tables(), name=name, data_dir=f"{directory}/{name}", initial_cluster=peers)
            for name in peers
        ]
        try:
            await asyncio.gather(*(each.start() for each in members))
            await asyncio.gather(*(each.within(20).submit(Tables.add, "") for each in members))
            follower, began = next(each for each in members if not each.is_leader), time.process_time()
            calls = (follower.submit(Tables.add, "oar") for _ in range(count))
            done = (await asyncio.gather(*calls, return_exceptions=True)).count(None)
            return {"cpu": (time.process_time() - began) / max(done, 1) * 1e6, "failed": count - done}
        finally:
            await asyncio.gather(*(each.close() for each in members))


def main() -> None:
    logging.disable(logging.WARNING)
    count, *urls = sys.argv[1:]
    with closing(sqlite3.connect(":memory:")) as plain:
        plain.executescript(Tables.schema)
        results = {"plain": scans(plain.execute), "command": scans(Tables().run)}
    print(json.dumps({**results, "burst": asyncio.run(burst(int(count), urls))}))


if __name__ == "__main__":
    main()
