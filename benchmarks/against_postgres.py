"""Compare the library with PostgreSQL and two standbys, one of which has to fsync each commit.

Both take an item from the stock and store an order, or read an order. PostgreSQL gets one prepared statement
for each, through asyncpg, and a standby answers its stale reads. Oarlock keeps the shop in objects or in
SQLite, and its callers are at a follower. In the rows with the ORM, PostgreSQL and SQLite run the same
function on the same models of SQLAlchemy. The floor does the I/O of a lone call, and nothing else.

    .venv/bin/python benchmarks/against_postgres.py
    .venv/bin/python benchmarks/against_postgres.py --snapshots --settings plain --role leader
    .venv/bin/python benchmarks/against_postgres.py --no-peers --no-orm --checkout ../before
"""

import argparse
import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any
from uuid import UUID

import asyncpg
from harness import interleaving, members, orm_shop, shop
from harness.interleaving import Load, RunLoad, System
from harness.postgres import find_postgres, start_servers, wait_until
from harness.report import run_benchmark, warn_if_unoptimized
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

POSTGRES, FLOOR = "PostgreSQL", "floor"
CONNECTIONS = 32
LOADS = {
    "reads, 1 caller": Load(1, shop.READ),
    "reads, 32 callers": Load(CONNECTIONS, shop.READ),
    "stale reads, 1 caller": Load(1, shop.STALE_READ),
    "stale reads, 32 callers": Load(CONNECTIONS, shop.STALE_READ),
    "orders, 1 caller": Load(1, shop.ORDER),
    "orders, 32 callers": Load(CONNECTIONS, shop.ORDER),
    "orders of one item, 32 callers": Load(CONNECTIONS, shop.ORDER_OF_ONE_ITEM),
}
ORM_LOADS = {
    "orders with the ORM, 1 caller": Load(1, shop.ORDER),
    "orders with the ORM, 32 callers": Load(CONNECTIONS, shop.ORDER),
}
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

    async def run_load(load: Load, seconds: float) -> tuple[int, float]:
        store, pool = (place_for_standby, standby) if load.call == shop.STALE_READ else (place, primary)
        return await shop.run_load(store, partial(find, pool), load.callers, seconds, load.call)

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
    place, find = partial(call, orm_shop.place), partial(call, orm_shop.find)
    return lambda load, seconds: shop.run_load(place, find, load.callers, seconds, load.call)


def compare(
    programs: dict[str, list[str]],
    peers: dict[str, System],
    loads: dict[str, Load],
    options: argparse.Namespace,
) -> None:
    """Measure each of Oarlock's programs with each of the settings, and print the tables."""
    systems, pairs = {} if options.no_peers else dict(peers), []
    for kind, program in programs.items():
        for settings in options.settings:
            name = f"{kind}, {settings}"
            ours = members.oarlock_systems(
                name, program, settings, options.checkout, snapshots=options.snapshots
            )
            pairs += [(name, other) for other in [*peers, *ours] if other != name]
            systems |= ours
    loads = {title: load._replace(at_leader=options.role == "leader") for title, load in loads.items()}
    results = asyncio.run(interleaving.compare(systems, loads, options))
    interleaving.show(results, sorted(pairs, key=lambda pair: list(peers | systems).index(pair[1])), options)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--states", nargs="+", choices=shop.SHOPS, default=list(shop.SHOPS), help="default: both")
    add("--role", choices=["leader", "follower"], default="follower", help="of the callers' member")
    add("--snapshots", action="store_true", help="prolong concurrent orders until each member has a snapshot")
    add("--no-orm", action="store_true", help="leave out the rows with the ORM")
    add("--no-peers", action="store_true", help="measure neither PostgreSQL nor the floor")
    add("--postgres", type=Path, default=find_postgres(), help="the directory with initdb and postgres")
    members.add_arguments(parser, ["secret", "secret+shared"])
    interleaving.add_arguments(parser)
    options = parser.parse_args()
    if options.postgres is None and not options.no_peers:
        parser.error("found no PostgreSQL server: install one, or pass --postgres")
    warn_if_unoptimized()
    print(f"Oarlock's callers are at a {options.role}")
    programs = {kind: ["harness/shop.py", kind] for kind in options.states}
    peers = {POSTGRES: System(partial(start_postgres, options.postgres)), FLOOR: members.floor()}
    prolonged = ["orders, 32 callers", "orders of one item, 32 callers"] if options.snapshots else []
    compare(programs, peers, {title: LOADS[title] for title in LOADS if title not in prolonged}, options)
    for title in prolonged:  # Such a load leaves a large state, so the next one needs new clusters.
        compare(programs, peers, {title: LOADS[title]._replace(through_snapshot=True)}, options)
    if not options.no_orm:
        peers = {POSTGRES: System(partial(start_postgres_with_orm, options.postgres))}
        compare({"SQLite": ["harness/orm_shop.py"]}, peers, ORM_LOADS, options)


if __name__ == "__main__":
    run_benchmark(main)
