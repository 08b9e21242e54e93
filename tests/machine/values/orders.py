"""States full of orders. As a program, this prints what the imported release makes of them."""

import enum
import json
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from uuid import UUID
from zlib import crc32
from zoneinfo import ZoneInfo

import pydantic

import oarlock
from oarlock.batteries import Dict
from oarlock.library.consistency.replay_check import state_sums
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.ports import Command
from oarlock.machine.values.calls import encode_call

ZONES = [UTC, UTC, ZoneInfo("Europe/Paris"), timezone(timedelta(hours=-5))]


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
    placed: datetime
    status: Status
    lines: list[LineModel]
    note: str | None = None


def new_order(cls, number):
    line = Line if cls is Order else LineModel
    return cls(
        id=UUID(int=number),
        placed=datetime(2030, 1, 1, tzinfo=ZONES[number % 4]) + timedelta(hours=2 * number),
        status=Status.OPEN,
        lines=[line(sku=f"{number:0120}", count=n + 1, price=Decimal(number + n) / 100) for n in range(3)],
        **({} if number % 3 else {"note": "a gift"}),
    )


def shop_of(cls):
    class Shop(oarlock.StateMachine):
        orders: dict[int, cls]

        def __init__(self) -> None:
            self.orders = {}

        @oarlock.command
        def set(self, number: int, order: cls) -> cls:
            self.orders[number] = order
            return order

    return Shop()


def facts_of(machine, cls, count):
    """Apply a log of orders, and return all that members compare or store."""
    adapter = MachineAdapter(machine)
    adapter.extensions.enable(3)
    log = [encode_call(type(machine).set, (n, new_order(cls, n)), {}, machine) for n in range(count)]
    adapter.apply([Command(n, 1, data) for n, data in enumerate(log, 1)], count)
    with closing(adapter.capture()) as capture:
        snapshot = b"".join(capture.chunks())
    return {
        "log": crc32(b"".join(log)),
        "results": crc32(adapter.fingerprints.between(1, count)),
        "checksums": state_sums(adapter),
        "snapshot": [len(snapshot), crc32(snapshot)],
    }


def all_facts():
    return {
        cls.__name__: {
            "in one piece": facts_of(shop_of(cls), cls, 30),
            "in slices": facts_of(shop_of(cls), cls, 2700),
            "in a battery": facts_of(Dict[int, cls](), cls, 300),
        }
        for cls in (Order, OrderModel)
    }


if __name__ == "__main__":
    print(json.dumps([oarlock.__file__, all_facts()]))
