"""Pydantic models are kept exactly as arguments, as results and in snapshots, or they are refused."""

import datetime as dt
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
import pytest
from pydantic import BaseModel, ConfigDict, Field, PrivateAttr, SecretStr, computed_field

from oarlock import StateMachine, UsageError, command, query
from oarlock.machine import CaptureFailed, Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.values.calls import encode_call, run_query
from oarlock.machine.values.gate import Boundary, Gate, Rejected
from oarlock.machine.values.results import Results


class Price(BaseModel):
    model_config = ConfigDict(strict=True, frozen=True)
    amount: Decimal
    since: dt.datetime


class Order(BaseModel):
    id: UUID
    prices: list[Price]
    tags: set[str] = set()
    ratio: float = 0.1
    buyer: str = Field(alias="orderedBy")

    @computed_field  # type: ignore[prop-decorator]
    @property
    def total(self) -> Decimal:
        return sum((price.amount for price in self.prices), Decimal())


class Urgent(Order):
    hours: int = 1


class Counted(BaseModel):
    _count: int = PrivateAttr(0)


SINCE = dt.datetime(2026, 7, 1, 0, 30, tzinfo=ZoneInfo("Europe/Berlin"))
ORDER = Order(
    id=UUID(int=7), prices=[Price(amount=Decimal("1.50"), since=SINCE)], tags={"a", "b"}, orderedBy="ann"
)


class Picture(BaseModel):
    data: bytes


class Encoded(Picture):
    model_config = ConfigDict(ser_json_bytes="base64", val_json_bytes="base64")


class Shop(StateMachine):
    def __init__(self) -> None:
        self.orders: dict[str, Order] = {}

    @command
    def put(self, name: str, order: Order | None) -> Order | None:
        if order:
            self.orders[name] = order
        return order

    @command
    def put_any(self, order: Any) -> None: ...

    @command
    def count(self, counted: Counted) -> None: ...

    @command
    def show(self, picture: Picture) -> None: ...

    @command
    def show_encoded(self, picture: Encoded) -> None: ...

    @query
    def get(self, name: str) -> Order:
        return self.orders[name]

    @query
    def get_any(self, name: str):  # type: ignore[no-untyped-def]
        return self.orders[name]

    def snapshot(self) -> dict[str, Order]:
        return self.orders

    def restore(self, orders: dict[str, Order]) -> None:
        self.orders = orders


def test_a_model_is_kept_as_an_argument_as_a_result_and_in_snapshots() -> None:
    shop, copy = Shop(), Shop()
    adapter, restored = MachineAdapter(shop), MachineAdapter(copy)
    [result] = adapter.apply([Command(1, 1, encode_call(Shop.put, ("a", ORDER), {}), request=True)], 1)
    restored.install(restored.prepare(adapter.capture().chunks()), 1)
    for order in (result, shop.orders["a"], copy.orders["a"], run_query(copy, Shop.get, ("a",), {})):
        assert order == ORDER
        assert order is not ORDER
        assert order.prices[0].since.utcoffset() == SINCE.utcoffset()
    assert result is not shop.orders["a"]


def test_without_an_annotation_a_model_is_refused_as_an_argument_and_as_a_result() -> None:
    with pytest.raises(UsageError, match="Order would become dict: annotate it as Order"):
        encode_call(Shop.put_any, (ORDER,), {})
    shop = Shop()
    shop.put("a", ORDER)
    with pytest.raises(UsageError, match="Order would become dict: annotate it as Order"):
        run_query(shop, Shop.get_any, ("a",), {})


def test_a_model_that_would_change_is_refused() -> None:
    counted = Counted()
    counted._count = 5
    with pytest.raises(UsageError, match="argument counted: in _count, the value would change"):
        encode_call(Shop.count, (counted,), {})


def test_the_fields_are_validated_before_a_command_is_sent() -> None:
    wrong = ORDER.model_copy(update={"ratio": float("nan")})
    with pytest.raises(UsageError, match="argument order"):
        encode_call(Shop.put, ("a", wrong), {})
    with pytest.raises(UsageError, match="argument order"):
        encode_call(Shop.put, ("a", {"id": 5}), {})


def test_bytes_in_a_model_need_an_encoding() -> None:
    with pytest.raises(UsageError, match="Picture has bytes that are not UTF-8: set ser_json_bytes"):
        encode_call(Shop.show, (Picture(data=b"\xff"),), {})
    encode_call(Shop.show_encoded, (Encoded(data=b"\xff"),), {})


def test_a_snapshot_that_would_lose_a_secret_is_refused() -> None:
    class Account(BaseModel):
        password: SecretStr

    class Accounts(StateMachine):
        def __init__(self) -> None:
            self.accounts: list[Account] = []

        @command
        def open(self, password: str) -> None:
            self.accounts.append(Account(password=SecretStr(password)))

        def snapshot(self) -> Any:
            return self.accounts

        def restore(self, accounts: Any) -> None:
            self.accounts = accounts

    Accounts.restore.__annotations__["accounts"] = list[Account]
    machine = Accounts()
    adapter = MachineAdapter(machine)
    machine.open("oar")
    for _ in range(2):
        with pytest.raises(CaptureFailed, match="password of Account would change"):
            adapter.capture()


class Unreadable:
    """Like the state that SQLAlchemy keeps in an instance, it fails when its slots are read."""

    __slots__ = ("ref",)

    def __getattr__(self, name: str) -> Any:
        raise TypeError("cannot create weak reference")


class TableRow(pydantic.BaseModel):
    """Like a SQLModel table, it does not validate, and has an attribute that is no field."""

    price: Decimal | None

    def __init__(self, **fields: Any) -> None:
        super().__init__(price=None)
        vars(self).update(fields, _state=Unreadable())


def test_a_result_that_cannot_be_compared_as_a_whole_is_compared_by_its_fields() -> None:
    results = Results(list[TableRow], "rows")
    for send in results.copy, lambda rows: results.decode(results.encode_for(1, rows)):
        assert send([TableRow(price=None)])[0].price is None
        with pytest.raises(UsageError, match="Decimal would become str: copy its fields"):
            send([TableRow(price=Decimal(1))])
    with pytest.raises(Rejected, match="cannot be compared with its copy"):
        Gate(TableRow, Boundary.ARGUMENT, "row").pass_(TableRow(price=None))


@pytest.mark.parametrize(
    ("annotation", "value"),
    [(pydantic.EmailStr, "a@b.example"), (pydantic.AwareDatetime, datetime(2030, 1, 1, tzinfo=UTC))],
)
def test_a_type_that_needs_a_model_is_refused_with_the_annotation_to_use(annotation: Any, value: Any) -> None:
    with pytest.raises(Rejected, match=f"into a model, or annotate it as {type(value).__name__}$"):
        Gate(annotation, Boundary.ARGUMENT, "value").pass_(value)


@dataclass
class Stop:
    number: int


@dataclass
class Route:
    stops: list[Stop]

    def __post_init__(self) -> None:
        for stop, following in zip(self.stops, [*self.stops[1:], None], strict=True):
            stop.route, stop.following = self, following


class Timetable(BaseModel):
    routes: list[Route]


def test_a_record_inside_a_built_model_may_link_its_items() -> None:
    route = Route([Stop(number) for number in range(2000)])
    assert Results(Timetable, "timetable").copy({"routes": [route]}) == Timetable(routes=[route])


class Leaf(BaseModel):
    branch: Any = Field(default=None, exclude=True)


class Branch(BaseModel):
    leaves: list[Leaf]

    def model_post_init(self, context: Any) -> None:
        for leaf in self.leaves:
            leaf.branch = self


class ShownLeaf(Leaf):
    pass


class ShownBranch(Branch):
    leaves: list[ShownLeaf]


def test_a_model_inside_a_built_model_may_refer_back_to_its_parent() -> None:
    [branch] = Results(pydantic.RootModel[list[ShownBranch]], "all").copy([Branch(leaves=[Leaf()])]).root
    assert branch.leaves[0].branch is branch
