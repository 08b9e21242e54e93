"""The arguments and attributes of an exception reach a client exactly if they are data, and else as text."""

import enum
from collections import Counter, OrderedDict
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pytest

import oarlock
from oarlock.library.remote.failures import Failure, any_imported, known_to
from tests.machine.evolution import test_placement
from tests.machine.evolution.test_placement import Box as ImportedBox


class Declined(Exception):
    def __init__(self, value: Any) -> None:
        super().__init__(value)
        self.value = value


class Reason(enum.Enum):
    LATE = 1


class Access(enum.Flag):
    READ = 1
    WRITE = 2


class Seat(NamedTuple):
    row: int
    price: Decimal


@dataclass(frozen=True)
class Fee:
    amount: int

    def __post_init__(self) -> None:
        object.__setattr__(self, "amount", 2 * self.amount)


class Till(oarlock.StateMachine):
    pass


def received(failure: Failure, find: Any = None) -> Any:
    sent = msgspec.msgpack.decode(msgspec.msgpack.encode(failure), type=Failure)
    return sent.exception(find or known_to([Till()]))


DATA = [
    Decimal("2.50"),
    -(1 << 70),
    Fraction(1, 3),
    1j,
    UUID(int=7),
    Path("/a"),
    date(2030, 1, 2),
    time(3, 4, tzinfo=UTC),
    timedelta(-1, 2, 3),
    datetime(2030, 1, 2),
    datetime(2030, 1, 2, tzinfo=timezone(timedelta(hours=2), "EET")),
    datetime(2030, 10, 27, 2, 30, tzinfo=ZoneInfo("Europe/Oslo"), fold=1),
    [4, (5.0, None), {b"a"}, frozenset([True])],
    ["class", "os", "system", []],
    {(1, 2): OrderedDict(a=Counter("aab"))},
    "a" * 20_000,
    Reason.LATE,
    [Access.READ | Access.WRITE, Access(0)],
    Seat(1, Decimal(2)),
    {Fee(1): ImportedBox(2)},
]


@pytest.mark.parametrize("find", [None, any_imported])
@pytest.mark.parametrize("value", DATA, ids=lambda value: type(value).__name__)
def test_data_arrives_exactly(value: Any, find: Any) -> None:
    error = received(Failure.of(Declined(value)), find)
    assert (type(error), repr(error.args), repr(error.value)) == (Declined, repr((value,)), repr(value))
    assert error.value == value


def circular() -> list[Any]:
    value: list[Any] = []
    value += [value, value]
    return value


@pytest.mark.parametrize(
    "value",
    [[range(3)], test_placement.Pair(1, 2), circular(), [0] * 20_000, ["a" * 1000] * 100],
    ids=["no data", "unknown class", "circular", "many", "large"],
)
def test_other_values_arrive_as_text_beside_the_data(value: Any) -> None:
    error = Declined(value)
    error.amount = Decimal(1)
    assert vars(received(Failure.of(error))) == {"value": str(value)[:10_000], "amount": Decimal(1)}


@pytest.mark.parametrize(
    "tree",
    [
        ["class", "subprocess", "Popen", ["dict"]],
        ["class", __name__, "Declined", ["dict"]],
        ["class", __name__, "Fee", ["dict"]],
        ["class", __name__, "Reason", ["list", "EARLY"]],
        ["ZoneInfo", "../../etc/passwd"],
        ["a kind of a later release"],
        {},
    ],
)
def test_data_that_the_client_cannot_rebuild_stays_text(tree: Any) -> None:
    failure = Failure(__name__, "Declined", ["text"], {}, data={0: msgspec.msgpack.encode(tree)})
    assert received(failure, any_imported).args == ("text",)


def test_a_client_that_ignores_the_exact_data_gets_text() -> None:
    failure = Failure.of(Declined([Decimal(1)]))
    assert (failure.arguments, failure.attributes) == (["[Decimal('1')]"], {"value": "[Decimal('1')]"})
