"""Compare the library with PostgreSQL and two standbys, one of which has to fsync each commit.

Both take an item from the stock and store an order, or read an order. PostgreSQL gets one prepared statement
for each, through asyncpg, and a standby answers its stale reads. Oarlock keeps the shop in objects or in
SQLite, and its callers are at a follower. It runs plain, and with both `build=` and `shared=True`. In the
rows with the ORM, PostgreSQL and SQLite run the same function on the same models of SQLAlchemy.

    .venv/bin/python benchmarks/against_postgres.py --seconds 3
    .venv/bin/python benchmarks/against_postgres.py --snapshots --settings plain --role leader
    .venv/bin/python benchmarks/against_postgres.py --rounds 1 --seconds 1
"""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any
from uuid import UUID

import asyncpg
from harness import orm_shop, shop
from harness.postgres import find_postgres, start_servers, wait_until
from harness.report import machine, print_table, ratio_of_rounds, rounded, run_benchmark, warn_if_unoptimized
from harness.shop_runs import (
    LONG_LOADS,
    SETTINGS,
    SHORT_LOADS,
    WARM_UP_SECONDS,
    Result,
    RunLoad,
    adopt_shared_members,
    measure,
    start_oarlock,
)
from harness.systems import in_turn
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

POSTGRES = "PostgreSQL"
OTHER = ", other release"
ORM_ROWS = {
    "orders, 1 caller": "orders with the ORM, 1 caller",
    "orders, 32 callers": "orders with the ORM, 32 callers",
}
CONNECTIONS = max(load.callers for load in shop.LOADS.values())
SCHEMA = f"""
    create table stock (item integer primary key, count integer check (count >= 0));
    create table orders (id uuid primary key, body text);
    insert into stock select generate_series(0, {shop.ITEMS - 1}), {shop.STOCK};
"""
PLACE = """
    with stored as (insert into orders values ($2, $3))
    update stock set count = count - 1 where item = $1 returning count
"""
FIND = "select body from orders where id = $1"

Start = Callable[..., Awaitable[RunLoad]]


async def start_postgres(programs: Path, stack: AsyncExitStack, directory: Path, ports: list[int]) -> RunLoad:
    async def keep(connection: asyncpg.Connection) -> None:
        """Save the round trip with which the pool would reset a connection after each call."""

    urls = await start_servers(programs, stack, directory, ports)
    connect = partial(asyncpg.create_pool, min_size=CONNECTIONS, max_size=CONNECTIONS, reset=keep)
    primary, standby = [await stack.enter_async_context(connect(url)) for url in urls[:2]]
    await primary.execute(SCHEMA)
    await wait_until(partial(standby.fetchval, "select to_regclass('orders') is not null"))

    async def place(item: int, order: shop.Order) -> int:
        return await primary.fetchval(PLACE, item, order.id, order.model_dump_json())

    async def place_for_standby(item: int, order: shop.Order) -> int:
        left = await place(item, order)
        await wait_until(partial(standby.fetchval, FIND, order.id))
        return left

    async def find(pool: asyncpg.Pool, key: UUID) -> shop.Order:
        return shop.Order.model_validate_json(await pool.fetchval(FIND, key))

    async def run_load(name: str, seconds: float) -> tuple[int, float]:
        if shop.LOADS[name].is_stale:
            return await shop.run_load(place_for_standby, partial(find, standby), name, seconds)
        return await shop.run_load(place, partial(find, primary), name, seconds)

    # The usual warm-up only reaches the primary's connections.
    await run_load("stale reads, 32 callers", WARM_UP_SECONDS)
    return run_load


async def start_postgres_with_orm(
    programs: Path, stack: AsyncExitStack, directory: Path, ports: list[int]
) -> RunLoad:
    url, *_ = await start_servers(programs, stack, directory, ports)
    engine = create_async_engine(url.replace("://", "+asyncpg://"), pool_size=CONNECTIONS)
    stack.push_async_callback(engine.dispose)

    async def call(function: Callable[..., Any], *arguments: Any) -> Any:
        async with AsyncSession(engine) as session:
            return await session.run_sync(function, *arguments)

    await call(orm_shop.fill)
    return partial(shop.run_load, partial(call, orm_shop.place), partial(call, orm_shop.find))


async def measure_rows(
    start: Start, with_orm: Start | None, options: argparse.Namespace
) -> dict[str, Result]:
    """Return one round's results of a system."""
    # A load that lasts until a snapshot leaves a large state, so the next one needs a new cluster.
    groups = [SHORT_LOADS, *([each] for each in LONG_LOADS)] if options.snapshots else [list(shop.LOADS)]
    rows = {}
    for loads in groups:
        rows |= await measure(start, loads, options)
    if with_orm is not None:
        print("  with the ORM:", file=sys.stderr)
        # At the ORM's rate, the first snapshot is minutes away.
        results = await measure(
            with_orm, list(ORM_ROWS), argparse.Namespace(**vars(options) | {"snapshots": False})
        )
        rows |= {ORM_ROWS[load]: result for load, result in results.items()}
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--rounds", type=int, default=3, help="number of rounds (default: 3)")
    add("--seconds", type=float, default=5.0, help="duration of the concurrent orders (default: 5)")
    add(
        "--snapshots",
        action="store_true",
        help="without the ORM, prolong them until each member has a snapshot",
    )
    add("--settings", nargs="+", choices=SETTINGS, default=["plain", "both"], help="default: plain both")
    add("--role", choices=["leader", "follower"], default="follower", help="of the callers' member")
    add("--against", type=Path, help="also compare with the src directory of another release")
    add("--postgres", type=Path, default=find_postgres(), help="the directory with initdb and postgres")
    add("--directory", type=Path, default="/var/tmp", help="a directory on a disk (default: /var/tmp)")
    options = parser.parse_args()
    if options.postgres is None:
        parser.error("found no PostgreSQL server: install one, or pass --postgres")
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    if options.against and not (options.against / "oarlock/__init__.py").exists():
        parser.error(f"{options.against} has no package oarlock: pass the src directory of a checkout")
    warn_if_unoptimized()
    adopt_shared_members()
    ours = {}
    for kind in shop.SHOPS:
        for name in options.settings:
            arguments = options.role, json.dumps(SETTINGS[name])
            with_orm = partial(start_oarlock, shop.ORM, *arguments) if kind == "SQLite" else None
            ours[f"{kind}, {name}"] = partial(start_oarlock, kind, *arguments), with_orm
    theirs = partial(start_postgres, options.postgres), partial(start_postgres_with_orm, options.postgres)
    systems = {POSTGRES: theirs}
    for name, starts in ours.items():
        systems[name] = starts
        if options.against:
            source = options.against.resolve()
            systems[name + OTHER] = [each and partial(each, source=source) for each in starts]
    results = defaultdict(list)
    for number in range(options.rounds):
        for name in in_turn(list(systems), number):
            print(f"round {number + 1} of {options.rounds}: {name}", file=sys.stderr)
            for load, result in asyncio.run(measure_rows(*systems[name], options)).items():
                results[name, load].append(result)

    print(f"\n{machine()}; rounds: {options.rounds}")
    print(f"Oarlock's callers are at a {options.role}, and its columns are ratios to {POSTGRES}")
    for heading, field, unit in (("rate", "rate", "/s"), ("CPU time per call", "cpu", "µs")):
        rows, changes = [], []
        for load in [*shop.LOADS, *ORM_ROWS.values()]:
            values = {name: [getattr(each, field) for each in results[name, load]] for name in systems}
            ratios = [ratio_of_rounds(values[name], values[POSTGRES]) for name in ours]
            rows.append([load, rounded(median(values[POSTGRES]), unit), *ratios])
            if options.against:
                changes.append(
                    [load, *(ratio_of_rounds(values[name], values[name + OTHER]) for name in ours)]
                )
        print_table([heading, POSTGRES, *ours], rows)
        print_table([f"{heading}, over the other release's", *ours], changes)


if __name__ == "__main__":
    run_benchmark(main)
