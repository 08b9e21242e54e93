"""A member warns at its start of commands that read the clock or draw on chance, and of no others."""

from __future__ import annotations

import datetime as dt
import random
import time
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from random import choice
from uuid import UUID, uuid4

import pydantic

import oarlock
from oarlock.batteries import Dict, Parts
from oarlock.library.consistency.randomness_in_commands import randomness_warnings
from oarlock.machine.adapter import MachineAdapter
from oarlock.server.processes import HOST, PortReservation


def new_id() -> str:
    return uuid4().hex


@dataclass
class Order:
    today: date
    id: UUID = field(default_factory=lambda: uuid4())


class Receipt(pydantic.BaseModel):
    at: datetime = pydantic.Field(default_factory=datetime.now)
    text: str


class Careless(oarlock.StateMachine):
    last: str = ""

    def _stamp(self) -> None:
        self.last = str(dt.date.today())

    @oarlock.command
    def direct(self) -> None:
        self.last = str(datetime.now(UTC))

    @oarlock.command
    def by_function(self) -> None:
        self.last = new_id()

    @oarlock.command
    def by_method(self) -> None:
        self._stamp()

    @oarlock.command
    def by_comprehension(self) -> None:
        self.last = "".join([choice("ab") for _ in range(3)])

    @oarlock.command
    def by_import(self) -> None:
        from secrets import token_hex

        self.last = token_hex()

    @oarlock.command
    def by_module(self) -> float:
        return time.time()

    @oarlock.command
    def by_default(self, today: date) -> Order:
        return Order(today)

    @oarlock.command
    def by_model(self) -> str:
        return Receipt(text=str(self.last)).model_dump_json()


class Careful(oarlock.StateMachine):
    time: float = 0.0

    def __init__(self) -> None:
        self.started = time.time()

    @oarlock.command
    def place(self, order: Order, now: datetime, seed: int) -> str:
        self.time = oarlock.now() + random.Random(seed).random()
        return f"{order.today} {now.time()} {dt.time(seed % 24)} {time.strftime('%Y', time.gmtime(seed))}"

    @oarlock.command
    def copy(self, order: Order, at: datetime) -> tuple[Order, Receipt, bool]:
        return Order(order.today, order.id), Receipt(at=at, text=""), isinstance(order, Order)

    @oarlock.command
    def parse(self, text: str) -> Receipt:
        return Receipt.model_validate_json(text)

    @oarlock.query
    def age(self) -> float:
        return time.time() - self.started


class Shop(Parts):
    def __init__(self) -> None:
        self.orders = Dict[str, int]()

    @oarlock.command
    def place(self) -> None:
        self.orders[new_id()] = 1


def test_each_way_to_a_source_is_found() -> None:
    found = [each.split(" at ")[0].split()[2::2] for each in randomness_warnings(MachineAdapter(Careless()))]
    assert dict(found) == {
        "direct": "datetime.datetime.now()",
        "by_function": "uuid.uuid4()",
        "by_method": "datetime.date.today()",
        "by_comprehension": "random.choice()",
        "by_import": "secrets.token_hex()",
        "by_module": "time.time()",
        "by_default": "uuid.uuid4()",
        "by_model": "datetime.datetime.now()",
    }


def test_what_only_looks_like_a_source_or_runs_in_no_command_is_not_reported() -> None:
    assert randomness_warnings(MachineAdapter(Careful())) == []


async def test_a_single_member_warns_at_its_start(caplog) -> None:
    ports = PortReservation()
    peers = {"a": f"http://{HOST}:{ports.take()}"}
    async with oarlock.Replica(Shop(), name="a", data_dir=None, initial_cluster=peers):
        ports.close()
    line = new_id.__code__.co_firstlineno + 1
    assert caplog.text.count(f"the command place uses uuid.uuid4() at {__file__}:{line}, ") == 1
