"""The shop of `against_postgres.py`, with its loads. As a program, it is one of the three members.

    shop.py objects|SQLite SETTINGS DIRECTORY OWN_ADDRESS ADDRESS,ADDRESS,...

It has the protocol of `harness.members`. SETTINGS are further arguments of `Replica`, as JSON.
"""

import asyncio
import itertools
import sys
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from typing import Any
from uuid import UUID, uuid4

import pydantic

import oarlock
import oarlock.sync
from harness.callers import blocking_requests, replica_arguments, requests, run_tasks, run_threads

ITEMS, STOCK = 1000, 10**9
STALE_SECONDS = 0.5
READ, STALE_READ, ORDER, ORDER_OF_ONE_ITEM = "read", "stale read", "order", "order of one item"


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


def call_of(place: Callable[[int, Order], Any], find: Callable[[], Any], call: str) -> Callable[[], Any]:
    if call in (READ, STALE_READ):
        return find
    items = itertools.cycle(range(ITEMS if call == ORDER else 1))
    return lambda: place(next(items), new_order())


async def run_load(
    place: Callable[[int, Order], Awaitable[int]],
    find: Callable[[UUID], Awaitable[Order]],
    callers: int,
    seconds: float,
    call: str,
) -> tuple[int, float]:
    """Return the number of completed calls, and the seconds that they took."""
    await place(0, known := new_order())
    if await find(known.id) != known:
        raise RuntimeError("an order has changed in the store")
    return await run_tasks(call_of(place, partial(find, known.id), call), callers, seconds)


def run_blocking_member(shop: Any, options: dict[str, Any]) -> None:
    with oarlock.sync.Replica(shop(), **options) as replica:
        replica.wait_for_leader(60)
        if replica.is_leader:
            replica.submit(shop.fill)
        place, stale = partial(replica.submit, shop.place), replica.stale(STALE_SECONDS)
        for callers, seconds, call in blocking_requests(lambda: replica.is_leader):
            place(0, known := new_order())
            find = partial((stale if call == STALE_READ else replica).query, shop.find, known.id)
            print(*run_threads(call_of(place, find, call), callers, seconds), flush=True)


async def run_member(shop: Any, options: dict[str, Any]) -> None:
    async with oarlock.Replica(shop(), **options) as replica:
        await replica.wait_for_leader(60)
        if replica.is_leader:
            await replica.submit(shop.fill)
        place, stale = partial(replica.submit, shop.place), replica.stale(STALE_SECONDS)
        async for callers, seconds, call in requests(lambda: replica.is_leader):
            find = partial((stale if call == STALE_READ else replica).query, shop.find)
            print(*await run_load(place, find, callers, seconds, call), flush=True)


def main(shop: Any, *arguments: str) -> None:
    options = replica_arguments(*arguments)
    if options.pop("blocking", False):
        run_blocking_member(shop, options)
    else:
        asyncio.run(run_member(shop, options))


if __name__ == "__main__":
    main(SHOPS[sys.argv[1]], *sys.argv[2:])
