"""A `frozendict` is a mapping: in calls, in snapshots, and when a class changes."""

import enum
from builtins import frozendict  # Ruff checks for Python 3.14.
from collections import deque
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass, make_dataclass
from datetime import datetime
from decimal import Decimal
from typing import Any
from zoneinfo import ZoneInfo

import pydantic
import pytest

from oarlock import SqliteMachine, StateMachine, command
from oarlock.errors import IncompatibleCode, UsageError
from oarlock.library.consistency.replay_check import state_sums
from oarlock.machine.levels import LEVEL
from oarlock.machine.snapshots.census import Slicing
from oarlock.machine.values.gate import Boundary, Gate, Rejected
from tests.machine.evolution.test_placement import machine_with, reread
from tests.machine.snapshots.test_caches import call, member
from tests.machine.snapshots.test_snapshot import copied

OSLO = datetime(2030, 3, 1, tzinfo=ZoneInfo("Europe/Oslo"))


@dataclass(frozen=True)
class Order:
    total: int
    tags: Mapping[str, str] = frozendict()


@dataclass(frozen=True)
class Rush(Order):
    pass


@dataclass
class Paid:
    amount: int


@dataclass
class Sent:
    amount: int


class Ticket(pydantic.BaseModel):
    seat: int = 0
    tags: Mapping[str, str] = frozendict(kind="plain")


CROSSINGS = [
    (frozendict[str, int], frozendict(b=1, a=2), frozendict(b=1, a=2)),
    (frozendict[str, int], {"b": 1, "a": 2}, frozendict(b=1, a=2)),
    (frozendict[str, Decimal] | None, frozendict(a=1), frozendict(a=Decimal(1))),
    (frozendict[str, tuple[int, ...]], frozendict(a=[1]), frozendict(a=(1,))),
    (frozendict[str, deque[int]], frozendict(a=deque([1])), frozendict(a=deque([1]))),
    (frozendict[str, Paid | Sent], frozendict(a=Sent(1)), frozendict(a=Sent(1))),
    (frozendict, frozendict(a=[1]), frozendict(a=[1])),
    (dict[str, float], frozendict(a=float("nan")), {"a": float("nan")}),
    (Mapping[str, int] | None, frozendict(a=1), {"a": 1}),
    (Mapping[str, datetime], frozendict(a=OSLO), {"a": OSLO}),
    (Mapping[str, Order], frozendict(a=Rush(1)), {"a": Rush(1, {})}),
    (list[Order], [Order(1), Order(2)], [Order(1, {}), Order(2, {})]),
    (Paid, frozendict(amount=1), Paid(1)),
    (Ticket, Ticket(), Ticket(tags={"kind": "plain"})),
    (Any, [frozendict(a=frozendict(b=1))], [{"a": {"b": 1}}]),
]


@pytest.mark.parametrize("boundary", [Boundary.ARGUMENT, Boundary.GENERIC_ARGUMENT, Boundary.RESULT])
@pytest.mark.parametrize(("annotation", "given", "expected"), CROSSINGS, ids=repr)
def test_a_value_arrives_as_it_is_annotated(annotation, given, expected, boundary):
    assert repr(Gate(annotation, boundary, "value").copy(given)) == repr(expected)


def test_a_result_under_any_keeps_the_classes_of_its_items():
    given = frozendict(a=(Decimal(1), frozendict({(1, 2): OSLO})))
    assert repr(Gate(Any, Boundary.RESULT, "value").copy(given)) == repr({"a": (Decimal(1), {(1, 2): OSLO})})


@pytest.mark.parametrize(
    ("annotation", "given", "reason"),
    [
        (Mapping[str, Any], frozendict(a=(1,)), r"in \['a'\], tuple would become list"),
        (frozendict[str, float], {"a": 2**53 + 1}, r"in \['a'\], int would become float"),
        (frozendict[str, Order], frozendict(a=Rush(1)), "Rush would become Order"),
        (frozendict[str, pydantic.PositiveInt], frozendict(a=0), "greater than 0"),
        (Paid, frozendict(amount=1, more=2), "Paid has no such field"),
        (list[Ticket], [frozendict(more=2)], "Ticket has no such field"),
    ],
)
def test_an_argument_that_would_change_is_refused(annotation, given, reason):
    with pytest.raises(Rejected, match=reason):
        Gate(annotation, Boundary.ARGUMENT, "value").copy(given)


@pytest.mark.parametrize(("annotation", "given"), [(Order, Order(1)), (frozendict[str, int], {"a": 1})])
def test_a_battery_refuses_the_items_that_it_has_refused_in_logged_commands(annotation, given):
    with pytest.raises(Rejected, match=r"would become .*dict: annotate it as"):
        Gate(annotation, Boundary.ITEM, "value").copy(given)


class Shop(StateMachine):
    orders: list[Order]

    def __init__(self) -> None:
        self.orders = [Order(0)]

    @command
    def place(self, total: int, tags: Mapping[str, str] = frozendict(by="mail")) -> Order:
        self.orders += [Order(total), Order(total, frozendict(tags))]
        return self.orders[-1]

    @command
    def count(self) -> int:
        return len(set(self.orders))


def test_commands_can_hash_the_restored_defaults():
    first, second = member(Shop()), member(Shop())
    assert call(first, "place", 5) == Order(5, {"by": "mail"})
    copied(first, second)
    assert call(second, "count") == 3


def test_a_class_on_sqlite_can_hold_one_whose_items_cannot_change():
    def shop(fees):
        return type("Shop", (SqliteMachine,), {"schema": "create table sales (item)", "fees": fees})()

    assert shop(frozendict(oar=5)).fees["oar"] == 5
    with pytest.raises(UsageError, match="name it FEES"):
        shop(frozendict(oar=[5]))


STATES = [
    (list[Order], [Order(1), Order(2, {}), Rush(3, frozendict(a="b"))]),
    (list[Ticket], [Ticket(), Ticket(seat=1, tags={})]),
    (Mapping[str, Mapping[str, datetime]], frozendict(a=frozendict(b=OSLO), c={"d": OSLO})),
    (Mapping[str, Order], frozendict(a=Rush(1))),
    (Mapping[str, float], frozendict(a=float("nan"))),
    (dict[str, Any], {"a": frozendict(b=[frozendict()])}),
    (frozendict[str, datetime], frozendict(a=OSLO)),
    (frozendict[str, Order], frozendict(a=Order(1))),
    (frozendict[str, Decimal], frozendict(a=Decimal("1.50"))),
    (frozendict[str, Paid | Sent], frozendict(a=Paid(1), b=Sent(1))),
    (set[frozendict[str, int]], {frozendict(a=1)}),
]


def in_state(annotation, value):
    adapter = machine_with({"value": annotation}, {"value": value})
    adapter.extensions.enable(LEVEL)
    return adapter


@pytest.mark.slow
@pytest.mark.parametrize("is_sliced", [False, True])
@pytest.mark.parametrize(("annotation", "value"), STATES, ids=repr)
def test_a_snapshot_keeps_the_class(annotation, value, is_sliced):
    first, second = in_state(annotation, value), in_state(annotation, None)
    if is_sliced:
        first.backend.writer.slicing = Slicing(large=1, slice=2)
    copied(first, second)
    assert repr(second.machine.value) == repr(value)


@pytest.mark.parametrize("annotation", [Mapping[int, Order], frozendict[int, Order]])
def test_a_snapshot_that_is_read_as_a_stream_keeps_the_class(annotation):
    value = frozendict({each: Order(each, frozendict(a="x" * 1000)) for each in range(400)})
    assert repr(reread(annotation, value, annotation)) == repr(value)


@pytest.mark.parametrize("annotation", [Mapping[str, list[int]], frozendict[str, list[int]]])
def test_a_list_inside_stays_shared(annotation):
    first, second = reread(list[annotation], [frozendict(a=[1])] * 2, list[annotation])
    assert first["a"] is second["a"]


def sums_of(annotation, value):
    adapter = in_state(annotation, value)
    with closing(adapter.capture_state()) as capture:
        assert not capture.omissions
    return state_sums(adapter)


def test_members_compare_the_items_as_those_of_a_dict():
    sums = sums_of(Order, Order(1, frozendict(a="b")))
    assert sums == sums_of(Order, Order(1, {"a": "b"})) != sums_of(Order, Order(1, frozendict(a="c")))


ANNOTATIONS = [(dict, frozendict), (frozendict, dict), (frozendict, frozendict)]


@pytest.mark.parametrize(("old", "new"), ANNOTATIONS)
def test_the_records_inside_can_gain_a_field(old, new):
    before = make_dataclass("Visit", [("at", datetime)])
    after = make_dataclass("Visit", [("at", datetime), ("guests", int, 1)])
    loaded = reread(old[str, before], old(a=before(OSLO)), new[str, after])
    assert repr(loaded) == repr(new(a=after(OSLO)))


@pytest.mark.parametrize(("old", "new"), ANNOTATIONS)
def test_the_records_inside_lose_no_field_in_silence(old, new):
    before, after = make_dataclass("Visit", [("guests", int)]), make_dataclass("Visit", [("people", int, 1)])
    with pytest.raises(IncompatibleCode, match="guests"):
        reread(old[str, before], old(a=before(4)), new[str, after])
    after = make_dataclass("Visit", [("people", int, 1)], namespace={"__oarlock_was__": {"people": "guests"}})
    assert reread(old[str, before], old(a=before(4)), new[str, after]) == {"a": after(4)}


@pytest.mark.parametrize(("old", "new"), ANNOTATIONS)
def test_the_enum_members_inside_go_by_their_names(old, new):
    before, after = enum.Enum("Stage", "OPEN PAID"), enum.Enum("Stage", "DRAFT OPEN PAID")
    assert reread(old[str, before], old(a=before.PAID), new[str, after]) == {"a": after.PAID}
