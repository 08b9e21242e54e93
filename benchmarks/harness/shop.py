"""The shop of `against_postgres.py`, with its loads. As a program, it is one of the three members.

    shop.py objects|SQLite NAME DIRECTORY PEERS SETTINGS

SETTINGS are further arguments of `Replica`, as JSON. With `"blocking": true`, the callers are threads that
use `oarlock.sync`. A member prints whether it leads. For each line of input, it then runs a load, and prints
the result.
"""

import asyncio
import itertools
import json
import sys
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from typing import Any, NamedTuple
from uuid import UUID, uuid4

import pydantic

import oarlock
import oarlock.sync

ITEMS, STOCK = 1000, 10**9
STALE_SECONDS = 0.5
ORM = "ORM"
"""The kind of shop in `orm_shop.py`. The others also run on releases without `oarlock.sqlalchemy`."""


class Load(NamedTuple):
    callers: int
    items: int
    """How many different items are ordered, or 0 for reads."""
    is_stale: bool = False


LOADS = {
    "reads, 1 caller": Load(1, 0),
    "reads, 32 callers": Load(32, 0),
    "stale reads, 1 caller": Load(1, 0, is_stale=True),
    "stale reads, 32 callers": Load(32, 0, is_stale=True),
    "orders, 1 caller": Load(1, ITEMS),
    "orders, 32 callers": Load(32, ITEMS),
    "orders of one item, 32 callers": Load(32, 1),
}
"""The loads that are compared with PostgreSQL, which needs a connection for each caller."""
ALL_LOADS = LOADS | {"reads, 100 callers": Load(100, 0), "orders, 100 callers": Load(100, ITEMS)}


class Line(pydantic.BaseModel):
    sku: str
    count: int = pydantic.Field(gt=0)
    price: Decimal


class Order(pydantic.BaseModel):
    id: UUID
    customer: str
    placed: datetime
    lines: list[Line]


class ObjectShop(oarlock.StateMachine):
    stock: dict[int, int]
    orders: dict[UUID, Order]

    def __init__(self) -> None:
        self.stock, self.orders = {}, {}

    @oarlock.command
    def fill(self) -> None:
        self.stock = dict.fromkeys(range(ITEMS), STOCK)

    @oarlock.command
    def place(self, item: int, order: Order) -> int:
        if not self.stock[item]:
            raise ValueError("sold out")
        self.stock[item] -= 1
        self.orders[order.id] = order
        return self.stock[item]

    @oarlock.query
    def find(self, key: UUID) -> Order:
        return self.orders[key]


class SqliteShop(oarlock.SqliteMachine):
    schema = """
        create table stock (item integer primary key, count integer check (count >= 0));
        create table orders (id blob primary key, body text);
    """

    @oarlock.command
    def fill(self) -> None:
        self.db.executemany("insert into stock values (?, ?)", [(item, STOCK) for item in range(ITEMS)])

    @oarlock.command
    def place(self, item: int, order: Order) -> int:
        [(left,)] = self.db.execute(
            "update stock set count = count - 1 where item = ? returning count", (item,)
        )
        self.db.execute("insert into orders values (?, ?)", (order.id.bytes, order.model_dump_json()))
        return left

    @oarlock.query
    def find(self, key: UUID) -> Order:
        [(body,)] = self.db.execute("select body from orders where id = ?", (key.bytes,))
        return Order.model_validate_json(body)


SHOPS = {"objects": ObjectShop, "SQLite": SqliteShop}


def new_order() -> Order:
    lines = [Line(sku=f"sku-{number}", count=1, price=Decimal("9.50")) for number in range(3)]
    return Order(id=uuid4(), customer="ann", placed=datetime.now(UTC), lines=lines)


async def run_load(
    place: Callable[[int, Order], Awaitable[int]],
    find: Callable[[UUID], Awaitable[Order]],
    name: str,
    seconds: float,
) -> tuple[int, float]:
    """Return the number of completed calls, and the seconds that they took."""
    load, known, numbers = ALL_LOADS[name], new_order(), itertools.count()
    await place(0, known)
    if await find(known.id) != known:
        raise RuntimeError("an order has changed in the store")
    began = time.monotonic()

    async def call_repeatedly() -> None:
        while time.monotonic() < began + seconds:
            number = next(numbers)
            await (place(number % load.items, new_order()) if load.items else find(known.id))

    await asyncio.gather(*(call_repeatedly() for _ in range(load.callers)))
    return next(numbers), time.monotonic() - began


def run_blocking_load(
    replica: oarlock.sync.Replica, shop: Any, name: str, seconds: float
) -> tuple[int, float]:
    """Do the same as `run_load`, with a thread for each caller."""
    load, known, numbers = ALL_LOADS[name], new_order(), itertools.count()
    replica.submit(shop.place, 0, known)
    reader = replica.stale(STALE_SECONDS) if load.is_stale else replica
    began = time.monotonic()

    def call_repeatedly(_: int) -> None:
        while time.monotonic() < began + seconds:
            number = next(numbers)
            if load.items:
                replica.submit(shop.place, number % load.items, new_order())
            else:
                reader.query(shop.find, known.id)

    with ThreadPoolExecutor(load.callers) as threads:
        list(threads.map(call_repeatedly, range(load.callers)))
    return next(numbers), time.monotonic() - began


def report(result: tuple[int, float], *, has_same_role: bool) -> None:
    if not has_same_role:
        raise RuntimeError("the leader has changed during the load")
    print(json.dumps(result), flush=True)


def run_blocking_member(shop: Any, options: dict[str, Any]) -> None:
    with oarlock.sync.Replica(shop(), **options) as replica:
        replica.wait_for_leader(60)
        if leads := replica.is_leader:
            replica.submit(shop.fill)
        print(json.dumps(leads), flush=True)
        for line in sys.stdin:
            result = run_blocking_load(replica, shop, *json.loads(line))
            report(result, has_same_role=replica.is_leader == leads)


async def run_member(shop: Any, options: dict[str, Any]) -> None:
    async with oarlock.Replica(shop(), **options) as replica:
        await replica.wait_for_leader(60)
        if leads := replica.is_leader:
            await replica.submit(shop.fill)
        print(json.dumps(leads), flush=True)
        place, stale = partial(replica.submit, shop.place), replica.stale(STALE_SECONDS)
        while line := await asyncio.to_thread(sys.stdin.readline):
            name, seconds = json.loads(line)
            reader = stale if ALL_LOADS[name].is_stale else replica
            result = await run_load(place, partial(reader.query, shop.find), name, seconds)
            report(result, has_same_role=replica.is_leader == leads)


def main(shops: dict[str, Any], kind: str, name: str, directory: str, peers: str, settings: str) -> None:
    options = {"name": name, "data_dir": directory, "initial_cluster": peers, **json.loads(settings)}
    if options.pop("blocking", False):
        run_blocking_member(shops[kind], options)
    else:
        asyncio.run(run_member(shops[kind], options))


if __name__ == "__main__":
    main(SHOPS, *sys.argv[1:])
