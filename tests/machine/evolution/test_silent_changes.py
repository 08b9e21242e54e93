"""A restart or a deployment keeps a value as it is, or is refused."""

from dataclasses import dataclass, field, make_dataclass
from typing import Any
from uuid import uuid4

import msgspec
import pydantic
import pytest

from oarlock import StateMachine, command
from oarlock.batteries import Dict
from oarlock.errors import IncompatibleCode, UsageError
from oarlock.library.named.client.values import Values
from oarlock.machine import CaptureFailed
from oarlock.machine.evolution.compatibility import may_be_silent
from oarlock.machine.evolution.schema import Schema
from oarlock.machine.values.calls import decode_call, encode_call, encode_decoded
from tests.machine.evolution.test_placement import machine_with, reread, reread_alone
from tests.machine.evolution.test_translation import misread_in_the_log
from tests.machine.snapshots.test_derived import enabled
from tests.machine.snapshots.test_snapshot import apply, copied


def replay_is_refused(old: Any, value: Any, new: Any) -> bool:
    return may_be_silent(Schema(new).types, Schema(old).types) and misread_in_the_log(old, value, new)


def read_by_name(old: Any, value: Any, new: Any) -> Any:
    return Values(new).decode(Values(old).encode(value, "orders"), "orders")


# ---- Deleted attributes


class Shop(StateMachine):
    offer: str
    note: str | None = None
    limit: int = 0

    def __init__(self) -> None:
        self.offer, self.note, self.limit = "welcome", None, 5


@dataclass
class Tagged:
    tags: list[str] = field(default_factory=list)


class TaggedModel(pydantic.BaseModel):
    tags: list[str] = []


@pytest.mark.parametrize("name", ["offer", "limit"])
def test_no_snapshot_brings_a_deleted_attribute_back(name: str) -> None:
    adapter = enabled(shop := Shop())
    delattr(shop, name)
    with pytest.raises(CaptureFailed, match=f"attribute {name}, a deleted value would return"):
        adapter.capture()
    setattr(shop, name, getattr(Shop(), name))
    adapter.capture().close()


def test_an_attribute_may_be_deleted_if_the_class_has_its_initial_value() -> None:
    source, target = enabled(shop := Shop()), enabled(restored := Shop())
    del shop.note
    copied(source, target)
    assert restored.note is None


@pytest.mark.parametrize("cls", [Tagged, TaggedModel])
def test_no_snapshot_brings_a_deleted_field_back(cls: Any) -> None:
    records = [cls(), cls()]
    del records[1].tags
    with pytest.raises(CaptureFailed, match=r"value\.tags, a deleted value would return"):
        machine_with({"value": list[cls]}, {"value": records}).capture()


def test_no_snapshot_brings_back_a_field_that_was_deleted_in_a_battery() -> None:
    adapter = enabled(items := Dict[str, Tagged]())
    items["a"] = Tagged()
    del items["a"].tags
    with pytest.raises(CaptureFailed, match="a deleted value would return"):
        list(adapter.capture().chunks())


def test_a_deleted_attribute_of_a_battery_is_an_omission() -> None:
    class Prices(Dict[str, int]):
        def __init__(self) -> None:
            super().__init__()
            self.offer = "welcome"

    adapter = enabled(prices := Prices())
    del prices.offer
    [omission] = adapter.capture().omissions
    assert omission.startswith("in the attribute offer, a deleted value would return. To keep")


# ---- Identity


@dataclass(frozen=True, eq=False)
class Seat:
    row: int


@dataclass(frozen=True)
class HashedSeat:
    row: int

    def __hash__(self) -> int:
        return id(self)


class SeatStruct(msgspec.Struct, frozen=True, eq=False):
    row: int


@dataclass(eq=False)
class MutableSeat:
    row: int


@dataclass(frozen=True)
class EqualSeat:
    row: int


IDENTICAL = [Seat, HashedSeat, SeatStruct, MutableSeat]


@pytest.mark.parametrize("cls", [*IDENTICAL, EqualSeat])
def test_a_record_that_is_a_key_and_an_item_is_still_found(cls: Any) -> None:
    hints, seats = {"seats": list[cls], "prices": dict[cls, int]}, [cls(1), cls(2)]
    source = machine_with(hints, {"seats": seats, "prices": {seats[1]: 20, seats[0]: 10}})
    copied(source, target := machine_with(hints))
    assert [target.machine.prices.get(each) for each in target.machine.seats] == [10, 20]


@pytest.mark.parametrize("cls", IDENTICAL)
def test_no_snapshot_separates_such_a_record_from_a_set(cls: Any) -> None:
    seat = cls(1)
    with pytest.raises(CaptureFailed, match="a shared object would become two"):
        machine_with({"seats": list[cls], "free": set[cls]}, {"seats": [seat], "free": {seat}}).capture()


def test_a_record_that_is_compared_by_value_may_be_in_a_set_and_elsewhere() -> None:
    hints, seat = {"seats": list[EqualSeat], "free": set[EqualSeat]}, EqualSeat(1)
    copied(machine_with(hints, {"seats": [seat], "free": {seat}}), target := machine_with(hints))
    assert target.machine.seats[0] in target.machine.free


# ---- Integers that become floats


def in_record(hint: Any, value: Any) -> tuple[Any, Any]:
    record = make_dataclass("Account", [("balance", hint)])
    return record, record(value)


def in_constrained_model(hint: Any, value: Any) -> tuple[Any, Any]:
    model = pydantic.create_model("Account", balance=(hint, pydantic.Field(le=2**64)))
    return model, model(balance=value)


PLACES = {
    "alone": lambda hint, value: (hint, value),
    "optional": lambda hint, value: (list[hint | None], [None, value]),
    "key": lambda hint, value: (dict[hint, str], {value: "a"}),
    "record": in_record,
    "constrained model": in_constrained_model,
}


@pytest.mark.slow
@pytest.mark.parametrize("number", [2**53 + 1, -(2**53) - 1, 2**64 - 1])
@pytest.mark.parametrize("place", PLACES)
def test_an_integer_is_not_rounded_when_its_type_becomes_float(place: str, number: int) -> None:
    before, (hint, _) = PLACES[place](int, number), PLACES[place](float, 0.0)
    with pytest.raises(IncompatibleCode, match=f"{number} would be rounded"):
        reread(*before, hint)
    with pytest.raises(UsageError, match=f"{number} would be rounded"):
        read_by_name(*before, hint)
    assert replay_is_refused(*before, hint) or place == "constrained model"


@pytest.mark.slow
@pytest.mark.parametrize(("new", "number"), [(float, 7), (float, 2**60), (float | int, 2**53 + 1)])
@pytest.mark.parametrize("place", PLACES)
def test_an_integer_that_the_new_type_holds_exactly_is_read(place: str, new: Any, number: int) -> None:
    before, (hint, expected) = (
        PLACES[place](int, number),
        PLACES[place](new, float(number) if new is float else number),
    )
    assert repr(reread(*before, hint)) == repr(read_by_name(*before, hint)) == repr(expected)
    assert not replay_is_refused(*before, hint)


def test_an_integer_may_be_stored_beside_its_own_rounding() -> None:
    value = (2**53 + 1, float(2**53), 1)
    assert reread(tuple[int, float, int], value, tuple[int, float, float]) == value


@dataclass
class Reading:
    at: float


@dataclass
class CheckedReading(Reading):
    def __post_init__(self) -> None:
        assert self.at > 0


@pytest.mark.parametrize("read", [reread, reread_alone])
@pytest.mark.parametrize("cls", [Reading, CheckedReading])
def test_a_snapshot_keeps_an_integer_in_a_field_that_has_always_been_a_float(cls: Any, read: Any) -> None:
    assert read(list[cls], [cls(2**53 + 1)], list[cls]) == [cls(2**53 + 1)]


# ---- New fields of Pydantic's dataclasses


def order(**fields: tuple[Any, Any]) -> Any:
    hints = {"number": int} | {name: hint for name, (hint, _) in fields.items()}
    body = {"__annotations__": hints} | {name: default for name, (_, default) in fields.items()}
    return pydantic.dataclasses.dataclass(type("Order", (), body))


@pytest.mark.parametrize(
    ("hint", "options", "expected"),
    [
        (list[str], {"default_factory": list}, []),
        (set[str], {"default_factory": set}, set()),
        (int, {"default": 3, "ge": 0}, 3),
        (str | None, {"default": None}, None),
    ],
)
def test_a_new_field_gets_the_default_inside_its_field(hint: Any, options: Any, expected: Any) -> None:
    old, new = order(), order(added=(hint, pydantic.Field(**options)))
    assert reread(list[old], [old(1)], list[new])[0].added == expected
    assert read_by_name(old, old(1), new).added == expected
    assert not replay_is_refused(old, old(1), new)


@pytest.mark.parametrize("options", [{"default_factory": uuid4}, {"description": "It is required."}])
def test_a_new_field_without_a_plain_default_is_refused(options: Any) -> None:
    old, new = order(), order(added=(Any, pydantic.Field(**options)))
    with pytest.raises(IncompatibleCode, match=r"Order\.added.*dataclasses\.field"):
        reread(old, old(1), new)
    with pytest.raises(UsageError, match=r"Order\.added"):
        read_by_name(old, old(1), new)
    assert replay_is_refused(old, old(1), new)


@pytest.mark.parametrize("is_nested", [False, True])
def test_an_entry_without_a_new_field_is_applied_with_its_default(is_nested: bool) -> None:
    def shop(record: Any) -> Any:
        def place(self: Any, order: Any) -> None:
            self.last = order[0] if is_nested else order

        place.__annotations__["order"] = list[record] if is_nested else record
        return type("Shop", (StateMachine,), {"place": command(place)})

    old, new = order(), order(added=(list[str], pydantic.Field(default_factory=list)))
    entry = encode_call(shop(old).place, ([old(1)] if is_nested else old(1),), {})
    without_shape = encode_decoded(msgspec.structs.replace(decode_call(entry), shape=0, defaults=None))
    for each in (entry, without_shape):
        apply(enabled(machine := shop(new)()), each)
        assert machine.last == new(1, [])


def test_a_model_fills_any_new_field_of_its_dataclasses() -> None:
    old, new = order(), order(added=(list[int], pydantic.Field(default_factory=lambda: [1])))
    before, after = (pydantic.create_model("Cart", order=(each, ...)) for each in (old, new))
    assert reread(before, before(order=old(1)), after).order.added == [1]


def test_a_new_field_that_the_class_computes_needs_no_default() -> None:
    @pydantic.dataclasses.dataclass
    class Order:
        number: int
        double: int = pydantic.Field(init=False)

        def __post_init__(self) -> None:
            self.double = 2 * self.number

    old = order()
    assert reread(old, old(2), Order).double == 4


def test_the_advice_for_a_new_field_works() -> None:
    old, new = order(), order(added=(list[str], field(default_factory=list)))
    assert reread(old, old(1), new).added == []
    assert not replay_is_refused(old, old(1), new)
