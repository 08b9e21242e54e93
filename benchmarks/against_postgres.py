"""Compare the library with PostgreSQL and two standbys, one of which has to fsync each commit.

Both take an item from the stock and store an order, or read an order. PostgreSQL gets one prepared statement
for each, through asyncpg. Oarlock keeps the shop in objects or in SQLite, and its callers are in the process
of the leader or of a follower. Each load of concurrent orders gets a new cluster.

    .venv/bin/python benchmarks/against_postgres.py --snapshots
    .venv/bin/python benchmarks/against_postgres.py --snapshots --build --shared
    .venv/bin/python benchmarks/against_postgres.py --rounds 1 --seconds 1
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import secrets
import shutil
import signal
import subprocess
import sys
from collections import defaultdict
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from statistics import median
from uuid import UUID

import asyncpg
from harness import shop
from harness.report import machine, print_table, ratio_of_rounds, rounded, run_benchmark, warn_if_unoptimized
from harness.shop_runs import (
    LONG_LOADS,
    SHORT_LOADS,
    RunLoad,
    adopt_shared_members,
    measure,
    start_oarlock,
    stop,
)
from harness.systems import in_turn

from oarlock.errors import OarlockError
from oarlock.server.processes import HOST, TIMEOUT

POSTGRES = "PostgreSQL"
SETTINGS = """
    synchronous_standby_names = 'ANY 1 (*)'
    unix_socket_directories = ''
    log_min_messages = panic
"""
SCHEMA = f"""
    create table stock (item integer primary key, count integer check (count >= 0));
    create table orders (id uuid primary key, body text);
    insert into stock select generate_series(0, {shop.ITEMS - 1}), {shop.STOCK};
"""
PLACE = """
    with stored as (insert into orders values ($2, $3))
    update stock set count = count - 1 where item = $1 returning count
"""
STANDBYS = "select count(*) from pg_stat_replication where sync_state = 'quorum'"


async def start_postgres(programs: Path, stack: AsyncExitStack, directory: Path, ports: list[int]) -> RunLoad:
    password = secrets.token_hex()
    (directory / "password").write_text(password)
    options = {"cwd": directory, "stdout": subprocess.DEVNULL, "env": {"PGPASSWORD": password}}
    if os.geteuid() == 0:  # PostgreSQL refuses to run as root.
        options["user"] = "nobody"
        shutil.chown(directory, "nobody")

    async def start(program: str, flags: str) -> asyncio.subprocess.Process:
        return await asyncio.create_subprocess_exec(programs / program, *flags.split(), **options)

    async def succeeds(program: str, flags: str) -> bool:
        return await (await start(program, flags)).wait() == 0

    for port in ports:
        if port == ports[0]:
            created = await succeeds("initdb", f"-D {port} -U shop -A scram-sha-256 --pwfile password")
        else:
            created = await succeeds("pg_basebackup", f"-D {port} -U shop -h {HOST} -p {ports[0]} -c fast -R")
        if not created:
            raise OarlockError("cannot create a PostgreSQL server; see its output above")
        with (directory / f"{port}/postgresql.conf").open("a") as file:
            file.write(SETTINGS)
        server = await start("postgres", f"-D {port} -h {HOST} -p {port}")
        stack.push_async_callback(stop, server, signal.SIGQUIT)
        async with asyncio.timeout(TIMEOUT):
            while not await succeeds("pg_isready", f"-h {HOST} -p {port}"):  # noqa: ASYNC110
                await asyncio.sleep(0.05)

    async def keep(connection: asyncpg.Connection) -> None:
        """Save the round trip with which the pool would reset a connection after each call."""

    size = max(load.callers for load in shop.LOADS.values())
    url = f"postgres://shop:{password}@{HOST}:{ports[0]}/postgres"
    pool = await stack.enter_async_context(asyncpg.create_pool(url, min_size=size, max_size=size, reset=keep))
    await pool.execute(SCHEMA)
    async with asyncio.timeout(TIMEOUT):
        while await pool.fetchval(STANDBYS) != 2:  # noqa: ASYNC110
            await asyncio.sleep(0.05)

    async def place(item: int, order: shop.Order) -> int:
        return await pool.fetchval(PLACE, item, order.id, order.model_dump_json())

    async def find(key: UUID) -> shop.Order:
        return shop.Order.model_validate_json(
            await pool.fetchval("select body from orders where id = $1", key)
        )

    return partial(shop.run_load, place, find)


def find_postgres() -> Path | None:
    """Return the directory of the server's programs, which Debian does not put on the PATH."""
    initdb = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    return Path(initdb).resolve().parent if initdb else None


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--rounds", type=int, default=3, help="number of rounds (default: 3)")
    add("--seconds", type=float, default=5.0, help="duration of the concurrent orders (default: 5)")
    add("--snapshots", action="store_true", help="prolong them until each member has written a snapshot")
    add("--build", action="store_true", help="give Oarlock's members a build")
    add("--shared", action="store_true", help="run each of them in a process of its own, with shared=True")
    add("--postgres", type=Path, default=find_postgres(), help="the directory with initdb and postgres")
    add("--directory", type=Path, default="/var/tmp", help="a directory on a disk (default: /var/tmp)")
    options = parser.parse_args()
    if options.postgres is None:
        parser.error("found no PostgreSQL server: install one, or pass --postgres")
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    warn_if_unoptimized()
    adopt_shared_members()
    settings = json.dumps({"build": "benchmark" if options.build else None, "shared": options.shared})
    ours = {
        f"{kind}, {role}": partial(start_oarlock, kind, role, settings)
        for kind in shop.SHOPS
        for role in ("leader", "follower")
    }
    systems = {POSTGRES: partial(start_postgres, options.postgres), **ours}
    results = defaultdict(list)
    for number in range(options.rounds):
        for name in in_turn(list(systems), number):
            print(f"round {number + 1} of {options.rounds}: {name}", file=sys.stderr)
            for loads in (SHORT_LOADS, *([each] for each in LONG_LOADS)):
                for load, result in asyncio.run(measure(systems[name], loads, options)).items():
                    results[name, load].append(result)

    print(f"\n{machine()}; rounds: {options.rounds}; Oarlock's columns are ratios to {POSTGRES}")
    for heading, field, unit in (("rate", "rate", "/s"), ("CPU time per call", "cpu", "µs")):
        rows = []
        for load in shop.LOADS:
            values = {name: [getattr(each, field) for each in results[name, load]] for name in systems}
            ratios = [ratio_of_rounds(values[name], values[POSTGRES]) for name in ours]
            rows.append([load, rounded(median(values[POSTGRES]), unit), *ratios])
        print_table([heading, *systems], rows)


if __name__ == "__main__":
    run_benchmark(main)
