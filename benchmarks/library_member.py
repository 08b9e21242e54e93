"""A replicated counter or shop on Oarlock or PySyncObj: one of the three processes of library_calls.py.

    library_member.py asyncio|uvloop LOAD SETTINGS DIRECTORY OWN_ADDRESS ADDRESS,ADDRESS,...
    library_member.py pysyncobj[-VARIANT] DIRECTORY OWN_ADDRESS ADDRESS,ADDRESS,...

It has the protocol of `harness.members`. A shop counts its orders, so that each load can check its calls.

This script uses only Oarlock's public API, so that it also runs with other checkouts.
"""

import asyncio
import enum
import queue
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from itertools import cycle, repeat
from typing import Any
from uuid import UUID

import pydantic
import uvloop
from harness.callers import blocking_requests, replica_arguments, requests, run_tasks, run_threads

import oarlock
import oarlock.sync

START_SECONDS, HOUR = 60.0, 3600.0
ORDERS = 10_000
"""The callers place this many different orders in turn, so that the state has the same size at any rate.

`GrowingShop` keeps each of them every time.
"""
PYSYNCOBJ_SETTINGS = {
    "pysyncobj": {},
    "pysyncobj-unbatched": {"appendEntriesUseBatch": False, "autoTickPeriod": 0.0001},
    "pysyncobj-1ms": {"appendEntriesPeriod": 0.001, "autoTickPeriod": 0.001},
    "pysyncobj-0.1ms": {"appendEntriesPeriod": 0.0001, "autoTickPeriod": 0.0001},
}
"""By default, PySyncObj sends a batch ten times a second. The best period depends on the callers' number."""


class Counter(oarlock.StateMachine):
    def __init__(self) -> None:
        self.value = 0

    @oarlock.command
    def add(self, number: int) -> int:
        self.value += number
        return self.value

    def snapshot(self) -> int:
        return self.value

    def restore(self, value: int) -> None:
        self.value = value


class Status(enum.Enum):
    OPEN = "open"
    PAID = "paid"


@dataclass
class Line:
    sku: str
    count: int
    price: Decimal


@dataclass
class Order:
    id: UUID
    customer: str
    placed: datetime
    status: Status
    lines: list[Line]
    note: str | None = None


class LineModel(pydantic.BaseModel):
    sku: str
    count: int = pydantic.Field(gt=0)
    price: Decimal


class OrderModel(pydantic.BaseModel):
    id: UUID
    customer: str
    placed: datetime
    status: Status
    lines: list[LineModel]
    note: str | None = None


def new_order(order_class: Any, line_class: Any, number: int) -> Any:
    return order_class(
        id=UUID(int=number),
        customer=f"customer {number}",
        placed=datetime(2026, 1, 1, tzinfo=UTC) + timedelta(seconds=number),
        status=Status.OPEN,
        lines=[
            line_class(sku=f"sku-{number + n}", count=n + 1, price=Decimal(number + n) / 100)
            for n in range(3)
        ],
    )


class Shop(oarlock.StateMachine):
    orders: dict[UUID, Order]
    value: int

    def __init__(self) -> None:
        self.orders, self.value = {}, 0

    @oarlock.command
    def add(self, order: Order) -> int:
        self.orders[order.id] = order
        self.value += 1
        return self.value


class ModelShop(oarlock.StateMachine):
    orders: dict[UUID, OrderModel]
    value: int

    def __init__(self) -> None:
        self.orders, self.value = {}, 0

    @oarlock.command
    def add(self, order: OrderModel) -> int:
        self.orders[order.id] = order
        self.value += 1
        return self.value


class GrowingShop(oarlock.StateMachine):
    orders: dict[int, OrderModel]
    value: int

    def __init__(self) -> None:
        self.orders, self.value = {}, 0

    @oarlock.command
    def add(self, order: OrderModel) -> int:
        self.orders[self.value] = order
        self.value += 1
        return self.value


SHOPS = {
    "dataclass": (Shop, Order, Line),
    "pydantic": (ModelShop, OrderModel, LineModel),
    "growing": (GrowingShop, OrderModel, LineModel),
}


def workload(load: str) -> tuple[Any, Iterator[Any]]:
    """Return the class of the state machine, and the arguments of its command `add`."""
    if load == "counter":
        return Counter, repeat(1)
    shop, *classes = SHOPS[load]
    return shop, cycle([new_order(*classes, number) for number in range(ORDERS)])


def report(calls: int, elapsed: float, growth: int) -> None:
    if calls != growth:
        sys.exit(f"{calls:,} calls succeeded, and the counter grew by {growth:,}")
    print(calls, elapsed, flush=True)


async def run_oarlock(machine: Any, arguments: Iterator[Any], options: dict[str, Any]) -> None:
    async with oarlock.Replica(machine(), **options) as replica:

        def add() -> Any:
            return replica.submit(machine.add, next(arguments))

        await replica.wait_for_leader(START_SECONDS)
        async for callers, seconds, _ in requests(lambda: replica.is_leader):
            before = await add()
            report(*await run_tasks(add, callers, seconds), await add() - 1 - before)


def run_blocking_oarlock(machine: Any, arguments: Iterator[Any], options: dict[str, Any]) -> None:
    with oarlock.sync.Replica(machine(), **options) as replica:

        def add() -> int:
            return replica.submit(machine.add, next(arguments))

        replica.wait_for_leader(START_SECONDS)
        for callers, seconds, _ in blocking_requests(lambda: replica.is_leader):
            before = add()
            report(*run_threads(add, callers, seconds), add() - 1 - before)


def run_pysyncobj(settings: dict[str, Any], own: str, addresses: list[str]) -> None:
    from pysyncobj import SyncObj, SyncObjConf, replicated

    # A suspended cluster must keep its connections and its leader.
    conf = SyncObjConf(bindAddress=own, connectionTimeout=HOUR, leaderFallbackTimeout=HOUR, **settings)

    class Replicated(SyncObj):
        def __init__(self) -> None:
            others = [address for address in addresses if address != own]
            super().__init__(own, others, conf)
            self.value = 0

        @replicated
        def add(self, number: int) -> int:
            self.value += number
            return self.value

    counter = Replicated()
    while not counter.isReady():
        time.sleep(0.05)
    conf.raftMinTimeout, conf.raftMaxTimeout = HOUR / 2, HOUR
    time.sleep(3 * conf.appendEntriesPeriod)  # The next heartbeat starts the longer timeout.
    for callers, seconds, _ in blocking_requests(counter._isLeader):
        before, started = counter.value, time.monotonic()
        calls = call_pysyncobj(counter, callers, started + seconds)
        report(calls, time.monotonic() - started, counter.value - before)


def call_pysyncobj(counter: Any, callers: int, end: float) -> int:
    """Return the number of successful calls. Each completion triggers the next call."""
    calls = 0
    finished: queue.SimpleQueue[None] = queue.SimpleQueue()

    def completed(_: object, error: object) -> None:
        nonlocal calls
        calls += not error
        if time.monotonic() < end:
            counter.add(1, callback=completed)
        else:
            finished.put(None)

    for _ in range(callers):
        counter.add(1, callback=completed)
    for _ in range(callers):
        finished.get()
    return calls


def main(variant: str, *rest: str) -> None:
    if variant in PYSYNCOBJ_SETTINGS:
        _, own, addresses = rest
        run_pysyncobj(PYSYNCOBJ_SETTINGS[variant], own, addresses.split(","))
        return
    options = replica_arguments(*rest[1:])
    if options.pop("blocking", False):
        run_blocking_oarlock(*workload(rest[0]), options)
    else:
        run = uvloop.run if variant == "uvloop" else asyncio.run
        run(run_oarlock(*workload(rest[0]), options))


if __name__ == "__main__":
    main(*sys.argv[1:])
