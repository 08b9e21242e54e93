"""A replicated counter or shop on Oarlock or PySyncObj: one of the three processes of library_calls.py.

    library_member.py asyncio|uvloop|pysyncobj[-SETTINGS] LOAD DIRECTORY OWN_ADDRESS ADDRESS,ADDRESS,...

Once a leader is elected, each member prints ``leader: true`` or ``leader: false``. For each input line
``CALLERS SECONDS``, the leader then runs a load, and prints the number of completed calls, the growth of the
counter, and the elapsed seconds. A shop counts its orders. The member exits at the end of its input.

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

import uvloop

import oarlock

ELECTION_TIMEOUT = 60.0
ORDERS = 10_000
"""The callers place this many different orders in turn, so that the state has the same size at any rate."""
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


def models() -> tuple[Any, Any]:
    """Return `Order` and `Line` as Pydantic models."""
    import pydantic  # The other loads run without it.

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

    return OrderModel, LineModel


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


def shop_of(order_class: Any) -> Any:
    class Shop(oarlock.StateMachine):
        orders: dict[UUID, order_class]
        value: int

        def __init__(self) -> None:
            self.orders, self.value = {}, 0

        @oarlock.command
        def add(self, order: order_class) -> int:
            self.orders[order.id] = order
            self.value += 1
            return self.value

    return Shop


def workload(load: str) -> tuple[Any, Iterator[Any]]:
    """Return the class of the state machine, and the arguments of its command `add`."""
    if load == "counter":
        return Counter, repeat(1)
    order_class, line_class = models() if load == "pydantic" else (Order, Line)
    return shop_of(order_class), cycle(
        [new_order(order_class, line_class, number) for number in range(ORDERS)]
    )


async def run_oarlock(load: str, directory: str, own: str, addresses: list[str]) -> None:
    machine, arguments = workload(load)
    peers = {f"m{number}": f"http://{address}" for number, address in enumerate(addresses)}
    name = f"m{addresses.index(own)}"
    async with oarlock.Replica(machine(), name=name, data_dir=directory, initial_cluster=peers) as replica:

        async def call_until(end: float) -> int:
            calls = 0
            while time.monotonic() < end:
                await replica.submit(machine.add, next(arguments))
                calls += 1
            return calls

        await replica.wait_for_leader(ELECTION_TIMEOUT)
        print("leader:", str(replica.is_leader).lower(), flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            callers, seconds = line.split()
            before = await replica.submit(machine.add, next(arguments))
            started = time.monotonic()
            calls = await asyncio.gather(*(call_until(started + float(seconds)) for _ in range(int(callers))))
            elapsed = time.monotonic() - started
            after = await replica.submit(machine.add, next(arguments)) - 1
            print(sum(calls), after - before, elapsed, flush=True)


def run_pysyncobj(settings: dict[str, Any], own: str, addresses: list[str]) -> None:
    from pysyncobj import SyncObj, SyncObjConf, replicated

    class Replicated(SyncObj):
        def __init__(self) -> None:
            others = [address for address in addresses if address != own]
            super().__init__(own, others, SyncObjConf(bindAddress=own, **settings))
            self.value = 0

        @replicated
        def add(self, number: int) -> int:
            self.value += number
            return self.value

    counter = Replicated()
    while not counter.isReady():
        time.sleep(0.05)
    print("leader:", str(counter._isLeader()).lower(), flush=True)
    for line in sys.stdin:
        callers, seconds = line.split()
        before, started = counter.value, time.monotonic()
        calls = call_pysyncobj(counter, int(callers), started + float(seconds))
        print(calls, counter.value - before, time.monotonic() - started, flush=True)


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


def main(variant: str, load: str, directory: str, own: str, addresses: str) -> None:
    if variant in PYSYNCOBJ_SETTINGS:
        run_pysyncobj(PYSYNCOBJ_SETTINGS[variant], own, addresses.split(","))
    else:
        run = uvloop.run if variant == "uvloop" else asyncio.run
        run(run_oarlock(load, directory, own, addresses.split(",")))


if __name__ == "__main__":
    main(*sys.argv[1:])
