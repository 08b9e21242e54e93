"""Random values have the requested type, and are within its bounds."""

import dataclasses
import enum
import random
from collections import Counter, OrderedDict, defaultdict, deque
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple, TypedDict
from uuid import UUID, uuid4

import attrs
import msgspec
import pydantic
import pytest

import oarlock
from oarlock import UsageError
from oarlock.machine.values.calls import encode_call
from oarlock.sim import StormFailed, storm
from oarlock.sim.machine_tests.values import values_of


class Colour(enum.Enum):
    RED = "r"
    GREEN = "g"


class Item(msgspec.Struct, frozen=True, tag="item"):
    name: str
    colour: Colour = Colour.RED
    child: Item | None = None


@dataclasses.dataclass(frozen=True)
class Order:
    count: int
    items: tuple[Item, ...] = ()


class Point(NamedTuple):
    x: int
    y: float


class Options(TypedDict):
    loud: bool


class Endless(msgspec.Struct):
    child: Endless


class Line(pydantic.BaseModel):
    sku: str = pydantic.Field(pattern=r"^[A-Z]{3}-\d+(x|[^a-z])?$", alias="SKU")
    count: pydantic.PositiveInt
    price: Decimal = pydantic.Field(gt=0, max_digits=5, decimal_places=2)
    discount: Decimal | None = pydantic.Field(None, gt=0, lt=1)


class Invoice(pydantic.BaseModel):
    number: pydantic.UUID4 = pydantic.Field(default_factory=uuid4)
    lines: list[Line] = pydantic.Field(min_length=1, max_length=2)
    sent: pydantic.AwareDatetime
    due: pydantic.FutureDate
    link: pydantic.HttpUrl
    first: date
    last: date = pydantic.Field(gt=date(2030, 1, 3))
    notes: dict[str, Any] = {}

    @pydantic.model_validator(mode="after")
    def is_ordered(self) -> Invoice:
        assert self.first < self.last
        return self


class Impossible(pydantic.BaseModel):
    code: str

    @pydantic.field_validator("code")
    @classmethod
    def is_known(cls, code: str) -> str:
        raise ValueError("no such code")


@attrs.frozen
class Parcel:
    _weight: int = attrs.field(validator=attrs.validators.gt(3))


@dataclasses.dataclass
class Event:
    at: datetime


@dataclasses.dataclass
class Paid(Event):
    amount: Decimal
    label: str = dataclasses.field(init=False, default="paid")


TYPES: list[Any] = [
    *(Decimal, UUID, datetime, date, time, timedelta, bytearray, Any),
    *(deque[int], Counter[str], OrderedDict[str, int], defaultdict[str, int]),
    *(Line, Invoice, Parcel, Event, Order | Line, pydantic.RootModel[list[int]]),
    pydantic.NegativeInt,
    Annotated[Decimal, pydantic.Field(ge=100, multiple_of=Decimal("0.05"))],
    Annotated[datetime, msgspec.Meta(tz=False)],
    Annotated[str, msgspec.Meta(pattern=r"^\w+@[^@]+$", min_length=8)],
    Annotated[set[int], msgspec.Meta(min_length=4)],
    int,
    str,
    bool,
    float,
    bytes,
    None,
    Colour,
    Item,
    Order,
    Point,
    Options,
    list[Item],
    dict[str, int],
    dict[int, Order],
    set[str],
    frozenset[int],
    int | None,
    Literal["a", 2],
    tuple[int, ...],
    tuple[int, str],
    Annotated[int, msgspec.Meta(ge=1, le=9)],
    Annotated[int, msgspec.Meta(gt=100)],
    Annotated[int, msgspec.Meta(lt=-5)],
    Annotated[int, msgspec.Meta(multiple_of=4)],
    Annotated[str, msgspec.Meta(min_length=8, max_length=9)],
    Annotated[list[int], msgspec.Meta(min_length=2)],
    Annotated[float, msgspec.Meta(gt=1.0, le=2.0)],
]


@pytest.mark.slow
@pytest.mark.parametrize("annotation", TYPES, ids=str)
def test_a_random_value_passes_a_commands_type_check(annotation: Any) -> None:
    def take(self: Any, value: Any) -> None: ...

    take.__annotations__ = {"value": annotation, "return": None}
    machine = type("Taker", (oarlock.StateMachine,), {"take": oarlock.command(take)})
    chance, draw = random.Random(3), values_of(annotation)
    for _ in range(30):
        encode_call(machine.take, (draw(chance),), {}, machine())  # It refuses what would not arrive exactly.


@pytest.mark.parametrize("annotation", [int, str, Item, dict[str, int], Decimal, UUID, datetime], ids=str)
def test_values_vary_and_repeat(annotation: Any) -> None:
    chance, draw = random.Random(3), values_of(annotation)
    drawn = [repr(draw(chance)) for _ in range(300)]
    assert 5 < len(set(drawn)) < 280


def test_a_seed_decides_a_field_whose_default_is_random() -> None:
    draw = values_of(Invoice)
    assert all(draw(random.Random(seed)) == draw(random.Random(seed)) for seed in range(20))


def test_subclasses_are_drawn() -> None:
    chance, draw = random.Random(3), values_of(Event)
    assert {type(draw(chance)) for _ in range(20)} == {Event, Paid}


@pytest.mark.parametrize(
    ("annotation", "reason"),
    [
        (complex, "complex"),
        (Endless, "Endless: it contains itself"),
        (Impossible, "Impossible: .*no such code"),
    ],
    ids=str,
)
def test_a_type_without_valid_values_is_refused(annotation: Any, reason: str) -> None:
    with pytest.raises(UsageError, match=f"no random values for {reason}"):
        values_of(tuple[annotation])(random.Random(4))


class Transfer(pydantic.BaseModel):
    source: str
    target: str
    amount: Decimal = pydantic.Field(gt=0, decimal_places=2)


class Bank(oarlock.StateMachine):
    money: dict[str, Decimal]

    def __init__(self) -> None:
        self.money = {"ann": Decimal(100), "bob": Decimal(100)}

    @oarlock.command
    def transfer(self, key: UUID, transfer: Transfer, at: datetime) -> None:
        self.money[transfer.source] -= transfer.amount
        self.money[transfer.target] += transfer.amount


def test_storm_finds_a_transfer_that_debits_and_then_raises() -> None:
    with pytest.raises(StormFailed, match=r"transfer.* raised KeyError.*, after it had changed the state"):
        storm(Bank, seeds=[1], members=1, faults=[], fresh_processes=False)
