"""msgspec decodes a union with `Any` or a type variable as `Any`, which changes no value in silence."""

import enum
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, NamedTuple, TypeVar

import msgspec
import pytest

from oarlock import UsageError, command
from oarlock.batteries import List, Parts
from oarlock.machine.values.calls import decode_call, encode_decoded
from oarlock.machine.values.results import Results
from tests.machine.values.test_gate import adapter_of, apply, call, keeper, restored, submit

T = TypeVar("T")
ADVICE = "a union with Any or a type variable counts as Any"
NOON = datetime(2030, 1, 2, 12, tzinfo=UTC)


@dataclass(frozen=True)
class Item:
    name: str
    price: Decimal = Decimal(1)


class Gift(Item):
    pass


class Point(NamedTuple):
    x: int


@dataclass
class Line:
    price: Decimal | Any


class Color(enum.StrEnum):
    RED = "red"


def arrivals(annotation: Any, value: Any, *, is_command: bool = False) -> list[Callable[[], Any]]:
    """Return how a caller in this process gets a result, and one in another."""
    results = Results(annotation, "Shop.get", is_command=is_command)
    return [lambda: results.copy(value), lambda: results.decode(results.encode_for(1, value))]


CHANGED_BY_MSGSPEC = [
    (Item | Any, Item("a")),
    (T | Item | None, Item("a")),
    (Point | T, Point(1)),
    (Decimal | T, Decimal("1.5")),
    (tuple[int, int] | Any, (1, 2)),
    (set[int] | Any, {1}),
    (list[Item | T], [Item("a"), {"name": "a"}, "1.5"]),
    (dict[str, Decimal | Any], {"a": Decimal(1), "b": "1"}),
    (Line, Line(Decimal(1))),
]
ONLY_PLAIN = [(Color | T, Color.RED), (list[Item] | T, [Item("a")]), (list[int] | Any, [Item("a")])]


@pytest.mark.parametrize(("annotation", "value"), CHANGED_BY_MSGSPEC + ONLY_PLAIN, ids=str)
def test_an_argument_that_would_change_is_refused(annotation, value):
    with pytest.raises(UsageError, match=ADVICE):
        call(keeper(annotation), "keep", value)


@pytest.mark.parametrize("is_command", [False, True])
@pytest.mark.parametrize(("annotation", "value"), [*CHANGED_BY_MSGSPEC, (T | None, (Decimal(1),))], ids=str)
def test_a_result_keeps_its_class(annotation, value, is_command):
    assert [repr(each()) for each in arrivals(annotation, value, is_command=is_command)] == [repr(value)] * 2


@pytest.mark.parametrize(("annotation", "value"), ONLY_PLAIN, ids=str)
def test_the_result_of_a_query_that_would_change_is_refused(annotation, value):
    for arrive in arrivals(annotation, value):
        with pytest.raises(UsageError, match=ADVICE):
            arrive()


def test_the_result_of_a_command_becomes_plain_data_with_a_warning(caplog):
    assert [each() for each in arrivals(Color | T, Color.RED, is_command=True)] == ["red"] * 2
    assert ADVICE in caplog.text
    for arrive in arrivals(T | None, {Item("a")}, is_command=True):
        assert arrive() == [{"name": "a", "price": "1"}]


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (str | Any, "a"),
        (Decimal | T, "1.5"),
        (float | Any, 1),
        (Item | Any, {"name": "a"}),
        (Item | Any, Gift("a")),
        (Item | object, Item("a")),
        (list[int] | Any, [1, {"a": None}]),
        (datetime | Any, NOON),
        (dict[str, datetime] | Any, {"a": NOON}),
        (list[datetime] | Any, [NOON]),
    ],
    ids=str,
)
def test_a_value_that_survives_is_accepted_everywhere(annotation, value):
    adapter = keeper(annotation)
    submit(adapter, "keep", value)
    arrived = [*adapter.machine.kept, *restored(adapter).machine.kept]
    arrived += [each() for each in arrivals(annotation, value)]
    assert list(map(repr, arrived)) == [repr(value)] * 4


def test_a_logged_call_with_a_record_still_gets_a_dictionary():
    adapter = keeper(Item | Any)
    logged = decode_call(call(adapter, "keep", None))
    raw = msgspec.Raw(msgspec.msgpack.encode(Item("a")))
    apply(adapter, encode_decoded(msgspec.structs.replace(logged, arguments=[raw])))
    assert adapter.machine.kept == [{"name": "a", "price": "1"}]


class Shelf(Parts):
    def __init__(self):
        self.items = List[Item | Any]()

    @command
    def stock(self) -> None:
        self.items.append(Item("a"))


def test_a_battery_converts_what_a_command_stores_with_a_warning(caplog):
    adapter = adapter_of(Shelf())
    assert submit(adapter, "stock") is None
    assert list(adapter.machine.items) == [{"name": "a", "price": "1"}]
    assert ADVICE in caplog.text
