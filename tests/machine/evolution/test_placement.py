"""Time zones, shared objects and containers stay with their values when a class changes."""

import typing
from collections import OrderedDict, deque
from dataclasses import dataclass, make_dataclass
from datetime import UTC, datetime
from itertools import permutations
from pathlib import Path
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from typing_extensions import TypedDict

from oarlock import StateMachine, command
from oarlock.batteries import Dict, List, Parts
from oarlock.batteries.battery import Stored
from oarlock.errors import IncompatibleCode
from oarlock.library.named.client.values import Values
from oarlock.machine.encoding.details import Details
from oarlock.machine.evolution.placement import placed
from oarlock.machine.values.calls import encode_call
from tests.machine.snapshots.test_derived import Diary, Event, enabled
from tests.machine.snapshots.test_snapshot import apply, copied

OSLO = datetime(2030, 3, 1, tzinfo=ZoneInfo("Europe/Oslo"))
LIMA = datetime(2030, 3, 2, tzinfo=ZoneInfo("America/Lima"))
PLAIN = datetime(2030, 3, 3, tzinfo=UTC)
TIMES = {"start": OSLO, "end": LIMA}


@dataclass
class Box:
    count: int = 0


def machine_with(hints: dict[str, Any], values: dict[str, Any] | None = None, **keywords: Any) -> Any:
    """Return an instance of a class with derived snapshots, and with these attributes."""
    body = {"__annotations__": hints} | dict.fromkeys(hints)
    machine = type("App", (StateMachine,), body, **keywords)()
    adapter = enabled(machine)
    for name, value in (values or {}).items():
        setattr(machine, name, value)
    return adapter


def reread(old: Any, value: Any, new: Any, *retired: str) -> Any:
    """Store a value in a snapshot as one type, and load it as another, into a class with a new attribute."""
    target = machine_with({"value": new, "added": int}, retired=dict.fromkeys(retired, 1))
    copied(machine_with({"value": old}, {"value": value}), target)
    return target.machine.value


def zones(record: Any, *names: str) -> list[str]:
    return [str((record[name] if type(record) is dict else getattr(record, name)).tzinfo) for name in names]


HINTS = {"first": list[Box], "second": list[Box], "third": dict[str, Box], "last": deque[int], "at": datetime}


@pytest.mark.slow
@pytest.mark.parametrize("how", ["retired", "caches"])
@pytest.mark.parametrize("gone", HINTS)
def test_an_attribute_that_leaves_the_state_does_not_change_the_others(gone: str, how: str) -> None:
    box = Box()
    values = {"first": [box], "second": [box], "third": {"a": box}, "last": deque([1], 2), "at": OSLO}
    kept = {name: hint for name, hint in reversed(HINTS.items()) if name != gone}
    target = machine_with({"new": int} | kept, **{how: {gone: 1}})
    copied(machine_with(HINTS, values), target)
    found = vars(target.machine)
    assert {name: repr(each) for name, each in found.items()} == {name: repr(values[name]) for name in kept}
    places = {"first": 0, "second": 0, "third": "a"}
    assert len({id(found[name][place]) for name, place in places.items() if name != gone}) == 1


def test_a_detail_does_not_replace_the_value_of_another_attribute() -> None:
    shared = [1]
    hints = dict.fromkeys("abcd", list[int])
    source = machine_with(hints, {"a": [0], "b": shared, "c": shared, "d": [2]})
    copied(source, target := machine_with(dict.fromkeys("bcd", list[int]), retired={"a": 1}))
    assert vars(target.machine) == {"b": [1], "c": [1], "d": [2]}


def test_a_rollback_keeps_the_details_of_the_older_attributes() -> None:
    class Old(StateMachine):
        at: datetime | None = None

    class New(StateMachine, version=2):
        paused: bool
        at: datetime | None = None

        def __init__(self) -> None:
            self.paused = False

    source = enabled(New())
    source.machine.at = OSLO
    copied(source, target := enabled(Old()))
    assert repr(target.machine.at) == repr(OSLO)


def test_a_stored_snapshot_of_format_4_opens_without_its_first_attribute() -> None:
    class Shorter(Diary, caches=["events"]):
        pass

    adapter = enabled(diary := Shorter())
    adapter.install(adapter.prepare([(Path(__file__).parents[1] / "format-4.snapshot").read_bytes()]), 3)
    assert isinstance(diary.latest, Event)
    assert (str(diary.latest.when.tzinfo), diary.latest.when.fold) == ("Europe/Oslo", 1)


def typed_dict(names: Any) -> Any:
    return TypedDict("Span", dict.fromkeys(names, datetime))


def data_class(names: Any) -> Any:
    return make_dataclass("Span", [(name, datetime) for name in names])


def struct(names: Any, **options: Any) -> Any:
    return msgspec.defstruct("Span", [(name, datetime) for name in names], **options)


def model(names: Any) -> Any:
    return pydantic.create_model("Span", **dict.fromkeys(names, (datetime, ...)))


RECORDS = [typed_dict, data_class, struct, model]


@pytest.mark.slow
@pytest.mark.parametrize("new", RECORDS)
@pytest.mark.parametrize("old", RECORDS)
def test_nested_fields_can_be_removed_and_reordered_in_any_kind_of_record(old: Any, new: Any) -> None:
    for order in permutations(["note", "start", "end"]):
        times = TIMES | {"note": OSLO.replace(tzinfo=ZoneInfo("Asia/Tokyo"))}
        value = (before := old(order))(**{name: times[name] for name in order})
        found = reread(dict[int, list[before]], {7: [value]}, dict[int, list[new(["end", "start"])]], "note")
        assert zones(found[7][0], "start", "end") == ["Europe/Oslo", "America/Lima"]


class Pair(NamedTuple):
    start: datetime
    end: datetime


class Renamed(NamedTuple):
    begin: datetime
    finish: datetime


PAIRS = {
    tuple[datetime, datetime]: (OSLO, LIMA),
    Pair: Pair(OSLO, LIMA),
    Renamed: Renamed(OSLO, LIMA),
    (Array := struct(["since", "until"], array_like=True)): Array(OSLO, LIMA),
}


@pytest.mark.parametrize(("old", "new"), [*permutations(PAIRS, 2)])
def test_fields_that_are_stored_by_position_can_change_their_names(old: Any, new: Any) -> None:
    assert repr(reread(old | None, PAIRS[old], new | None)) == repr(PAIRS[new])


def test_an_attribute_may_be_renamed_if_its_stored_name_stays() -> None:
    class New(msgspec.Struct):
        begin: datetime = msgspec.field(name="start")

    old = struct(["start"])
    assert zones(reread(old, old(OSLO), New), "begin") == ["Europe/Oslo"]


def test_an_undeclared_attribute_does_not_replace_a_field_with_a_similar_name() -> None:
    value: Any = Box(10)
    value._count = 3
    assert vars(reread(Box, value, Box)) == {"count": 10, "_count": 3}


def test_a_field_does_not_get_the_time_zone_of_a_removed_attribute_with_a_similar_name() -> None:
    @dataclass
    class Old:
        start: datetime

        def __post_init__(self) -> None:
            self._start = LIMA

    assert zones(reread(Old, Old(OSLO), data_class(["start"])), "start") == ["Europe/Oslo"]


@pytest.mark.parametrize("end", [LIMA, PLAIN])
def test_a_field_that_is_stored_under_another_name_can_be_removed(end: datetime) -> None:
    old, new = (struct(names, rename={"start": "s", "end": "e"}) for names in (TIMES, ["end"]))
    assert repr(reread(old, old(OSLO, end), new, "s")) == repr(new(end))


def test_a_field_that_was_omitted_as_a_default_can_be_removed() -> None:
    old, new = (
        msgspec.defstruct("Lists", [(name, list[int], []) for name in names], omit_defaults=True)
        for names in (["gone", "kept"], ["kept"])
    )
    empty: list[int] = []
    assert reread(list[old], [old(empty, [1]), old(empty, [2])], list[new], "gone") == [new([1]), new([2])]


def test_code_that_removes_items_while_it_decodes_is_undone_as_a_whole() -> None:
    old = make_dataclass("Plan", [("due", dict[str, datetime]), ("past", list[datetime])])

    @dataclass
    class New:
        due: dict[str, datetime]
        past: list[datetime]

        def __post_init__(self) -> None:
            self.due.setdefault("default", PLAIN)
            del self.past[1:]

    found = reread(old, old(TIMES, [OSLO, LIMA]), New)
    assert repr((found.due, found.past)) == repr((TIMES, [OSLO, LIMA]))


def test_another_class_may_filter_the_items_of_a_named_value() -> None:
    class Old(pydantic.BaseModel):
        times: list[datetime]

    class New(Old):
        @pydantic.field_validator("times")
        @classmethod
        def keep_first(cls, times: list[datetime]) -> list[datetime]:
            return times[:1]

    stored = Values(Old).encode(Old(times=[OSLO, LIMA]), "times")
    assert repr(Values(New).decode(stored, "times").times) == repr([OSLO])


def test_serializers_may_store_other_items() -> None:
    class Rota(pydantic.BaseModel):
        shifts: dict[str, datetime]

        @pydantic.field_serializer("shifts")
        def add_format(self, shifts: dict[str, datetime]) -> dict[str, Any]:
            return {"format": 1} | shifts

        @pydantic.field_validator("shifts", mode="before")
        @classmethod
        def remove_format(cls, shifts: dict[str, Any]) -> dict[str, Any]:
            return {name: each for name, each in shifts.items() if name != "format"}

    class Longer(Rota):
        note: str = ""

    for new in Rota, Longer:
        assert repr(reread(Rota, Rota(shifts=TIMES), new).shifts) == repr(TIMES)


def test_the_keys_of_a_dictionary_can_lose_a_field() -> None:
    old = make_dataclass("Key", [("name", str), ("shard", int)], frozen=True)
    new = make_dataclass("Key", [("name", str)], frozen=True)
    value = {old("a", 1): OSLO, old("b", 1): LIMA}
    found = reread(dict[old, datetime], value, dict[new, datetime], "shard")
    assert repr([*found.values()]) == repr([OSLO, LIMA])


@pytest.mark.parametrize("first", [[], [OSLO], [PLAIN]])
def test_an_ordered_dict_keeps_the_details_of_a_moved_item(first: list[datetime]) -> None:
    value = OrderedDict(a=first, b=[PLAIN, LIMA, OSLO])
    value.move_to_end("a")
    hint = dict[str, list[datetime]]
    assert repr(reread(hint, value, hint)) == repr(value)


@pytest.mark.parametrize("moved", ["note", "start"])
def test_an_ordered_dict_keeps_its_order_without_a_key(moved: str) -> None:
    value = OrderedDict(note=PLAIN, start=OSLO, end=LIMA)
    value.move_to_end(moved)
    found = reread(dict[str, datetime], value, typed_dict(TIMES), "note")
    assert repr(found) == repr(OrderedDict((name, each) for name, each in value.items() if name != "note"))
    found = reread(dict[str, datetime], value, data_class(TIMES), "note")
    assert zones(found, "start", "end") == ["Europe/Oslo", "America/Lima"]


@dataclass
class Shelves:
    fixed: tuple[Box, ...]
    left: list[Box]
    right: list[Box]


def test_a_logged_command_shares_the_same_objects_as_in_earlier_releases() -> None:
    class Store(Parts):
        def __init__(self) -> None:
            self.shelves = Dict[str, Shelves]()

        @command
        def stock(self) -> None:
            boxes: Any = [Box()]
            self.shelves.set("a", Shelves(boxes, boxes, boxes))

        @command
        def add_left(self) -> int:
            stored: Any = self.shelves.get("a")
            stored.left.append(Box())
            return len(stored.right)

    # The first occurrence becomes a tuple, and so the lists are separate copies.
    calls = [encode_call(each, (), {}) for each in (Store.stock, Store.add_left)]
    assert apply(enabled(Store()), *calls) == [None, 1]


@dataclass
class Booking:
    at: datetime
    guests: list[str]
    paying: list[str]


class WholeList(List[Booking]):
    def restore(self, state: Stored[Booking]) -> None:
        super().restore(state)


class Divided(Parts):
    def __init__(self) -> None:
        self.past, self.next = List[Booking](), List[Booking]()


class Overridden(Parts):
    def __init__(self) -> None:
        self.past, self.next = WholeList(), WholeList()


class Annotated(StateMachine):
    count: int = 0

    def __init__(self) -> None:
        self.past, self.next = List[Booking](), List[Booking]()


@pytest.mark.parametrize(("old", "new"), [*permutations([Divided, Overridden, Annotated], 2)])
def test_parts_keep_their_details_in_another_kind_of_class(old: Any, new: Any) -> None:
    def bookings(name: str) -> list[Booking]:
        return [Booking(at, guests := [f"{name} {at}"], guests) for at in (OSLO, LIMA, OSLO)]

    source = enabled(old())
    for name in "past", "next":
        getattr(source.machine, name).restore(Stored(0, bookings(name)))
    copied(source, target := enabled(new()))
    for name in "past", "next":
        found = list(getattr(target.machine, name))
        assert repr(found) == repr(bookings(name))
        assert all(each.guests is each.paying for each in found)


def test_the_items_of_a_battery_can_lose_a_field() -> None:
    def spans(names: list[str]) -> Any:
        class Spans(Parts, retired={"start": 1}):
            def __init__(self) -> None:
                self.spans = Dict[int, typed_dict(names)]()

        return enabled(Spans())

    source, target = spans(["start", "end"]), spans(["end"])
    source.machine.spans.restore(Stored(0, [(number, dict(TIMES)) for number in range(30)]))
    copied(source, target)
    assert [repr(each) for each in target.machine.spans.copy().values()] == [repr({"end": LIMA})] * 30


def test_a_named_value_can_lose_a_field() -> None:
    stored = Values(typed_dict(TIMES)).encode(TIMES, "spans")
    assert repr(Values(typed_dict(["end"])).decode(stored, "spans", ["start"])) == repr({"end": LIMA})


def reread_alone(old: Any, value: Any, new: Any, *retired: str) -> Any:
    """Like `reread`, into a class that is otherwise the same, so that the stored types may be equal."""
    target = machine_with({"value": new}, retired=dict.fromkeys(retired, 1))
    copied(machine_with({"value": old}, {"value": value}), target)
    return target.machine.value


@pytest.mark.parametrize(("old", "new"), [*permutations(RECORDS, 2)])
def test_only_the_kind_of_a_record_can_change(old: Any, new: Any) -> None:
    names = sorted(TIMES)  # as in the stored types of a TypedDict
    found = reread_alone(before := old(names), before(end=LIMA, start=OSLO), new(names))
    assert zones(found, "start", "end") == ["Europe/Oslo", "America/Lima"]


@pytest.mark.parametrize("stored", [["start", "end"], ["s", "e"]])
def test_attributes_can_be_renamed_and_swapped_if_their_stored_names_stay(stored: list[str]) -> None:
    old = struct(TIMES, rename=dict(zip(TIMES, stored, strict=True)))
    for names in ["since", "until"], ["end", "finish"]:
        new = struct(names, rename=dict(zip(names, stored, strict=True)))
        assert repr(reread_alone(old, old(OSLO, LIMA), new)) == repr(new(OSLO, LIMA))


def test_a_renamed_attribute_is_not_guessed_in_the_details_of_0_3() -> None:
    new = struct(["since"], rename={"since": "s"})
    details = Details({"start": Details(zone=("Europe/Oslo", 3600, 0))})
    with pytest.raises(ValueError, match="attribute 'start', which Span does not have"):
        placed(details, new(OSLO), msgspec.msgpack.encode(new(OSLO)))


def holder(hint: Any) -> Any:
    return pydantic.create_model("Holder", root=(hint, ...))


@pytest.mark.parametrize("wrap", [holder, lambda hint: pydantic.RootModel[hint]])
def test_a_typed_dict_inside_a_model_can_lose_and_reorder_keys(wrap: Any) -> None:
    old, new = wrap(list[typed_dict(["note", "start", "end"])]), wrap(list[typed_dict(["end", "start"])])
    found = reread_alone(old, old(root=[{"note": LIMA, "start": LIMA, "end": OSLO}]), new, "note")
    assert zones(found.root[0], "start", "end") == ["America/Lima", "Europe/Oslo"]


def test_keys_that_have_moved_behind_a_serializer_are_refused() -> None:
    serializer = pydantic.WrapSerializer(lambda value, dump: dump(value))
    old, new = (
        holder(typing.Annotated[typed_dict(names), serializer]) for names in (TIMES, ["end", "start"])
    )
    assert repr(reread_alone(old, old(root=TIMES), old).root) == repr(TIMES)
    with pytest.raises(IncompatibleCode, match="keep the keys and their order"):
        reread_alone(old, old(root=TIMES), new)


def test_keys_that_merge_are_refused() -> None:
    old = make_dataclass("Key", [("name", str), ("shard", int)], frozen=True)
    new = make_dataclass("Key", [("name", str)], frozen=True)
    value = {old("a", 1): OSLO, old("a", 2): LIMA, old("b", 1): OSLO}
    with pytest.raises(IncompatibleCode, match=r"would change the stored value of App\.value"):
        reread(dict[old, datetime], value, dict[new, datetime], "shard")


@pytest.mark.parametrize(
    ("change", "added"),
    [(lambda times: times[1:], []), (lambda times: [PLAIN, *times], [PLAIN]), (sorted, [])],
)
def test_items_keep_their_order_and_details_whatever_new_code_does(change: Any, added: Any) -> None:
    old = make_dataclass("Plan", [("times", list[datetime])])

    def convert(self: Any) -> None:
        self.times = self.times and (self.times if PLAIN in self.times else change(self.times))

    new = make_dataclass("Plan", [("times", list[datetime])], namespace={"__post_init__": convert})
    assert repr(reread_alone(old, old([LIMA, OSLO]), new).times) == repr([*added, LIMA, OSLO])
