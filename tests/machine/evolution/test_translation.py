"""Enum members, fields in an array, and omitted defaults keep their meaning when a class changes."""

import enum
from dataclasses import dataclass, field, make_dataclass
from datetime import datetime
from itertools import product
from typing import Annotated, Any, Generic, NamedTuple, TypeVar

import msgspec
import pydantic
import pytest
from typing_extensions import TypedDict

from oarlock.errors import IncompatibleCode, UsageError, WrongVersion
from oarlock.library.named.client.values import Values
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.evolution.compatibility import SILENT, mismatches
from oarlock.machine.evolution.nodes import ClassSchema
from oarlock.machine.evolution.other_versions import numbers_differently
from oarlock.machine.evolution.schema import Schema
from oarlock.machine.evolution.state_names import names_in, with_names_of
from tests.machine.evolution.test_placement import LIMA, OSLO, machine_with, reread, zones
from tests.machine.snapshots.test_snapshot import copied


def state(members: Any, kind: Any = enum.Enum) -> Any:
    return kind("State", members)


def misread_in_the_log(old: Any, value: Any, new: Any) -> bool:
    found = mismatches(encode_value(value), Schema(new).types, Schema(old).types)
    return any(each.problem in SILENT for each in found)


def in_model(hint: Any, value: Any) -> tuple[Any, Any]:
    model = pydantic.create_model("Order", item=(hint, ...))
    return model, model(item=value)


def in_key(hint: Any, value: Any) -> tuple[Any, Any]:
    key = make_dataclass("Key", [("item", hint)], frozen=True)
    return dict[key, int], {key(value): 1}


def in_union(hint: Any, value: Any) -> tuple[Any, Any]:
    other = msgspec.defstruct("Other", [("item", int)], tag=True)
    order = msgspec.defstruct("Order", [("item", hint)], tag=True)
    return list[other | order], [other(2), order(value)]


PLACES = {
    "alone": lambda hint, value: (hint, value),
    "optional": lambda hint, value: (list[hint | None], [None, value]),
    "tuple": lambda hint, value: (tuple[int, hint], (2, value)),
    "key": lambda hint, value: (dict[hint, int], {value: 2}),
    "set": lambda hint, value: (frozenset[hint], frozenset([value])),
    "model": in_model,
    "key in a model": lambda hint, value: in_model(dict[hint, int], {value: 2}),
    "object as a key": in_key,
    "union": in_union,
}


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES)
def test_an_enum_member_is_read_by_its_name(place: str) -> None:
    old, new = state("NEW DONE", enum.IntEnum), state("DRAFT NEW DONE", enum.IntEnum)
    before, (hint, expected) = PLACES[place](old, old.DONE), PLACES[place](new, new.DONE)
    assert repr(reread(*before, hint)) == repr(expected)
    assert misread_in_the_log(*before, hint)


@pytest.mark.parametrize("place", PLACES)
def test_a_rename_beside_an_insertion_is_not_guessed(place: str) -> None:
    old, new = state("NEW DONE", enum.IntEnum), state("NEW CANCELLED FINISHED", enum.IntEnum)
    before, (hint, _) = PLACES[place](old, old.DONE), PLACES[place](new, new.NEW)
    with pytest.raises(IncompatibleCode, match=r"no member DONE, which would be read as CANCELLED.* alias"):
        reread(*before, hint)
    assert misread_in_the_log(*before, hint)


@pytest.mark.parametrize(
    ("old", "new", "name", "same_value"),
    [
        ("NEW DONE", "NEW FINISHED", "FINISHED", True),
        ("NEW DONE", {"NEW": 1, "FINISHED": 2, "DONE": 2, "LOST": 3}, "FINISHED", True),
        ("NEW DONE", {"NEW": 1, "CANCELLED": 2, "FINISHED": 3, "DONE": 3}, "FINISHED", False),
        ({"FINISHED": 1, "DONE": 1}, "NEW FINISHED", "FINISHED", False),
        ({"DONE": "done"}, {"FINISHED": "done", "LOST": "lost"}, "FINISHED", True),
        ({"DONE": "done"}, {"DONE": "finished"}, "DONE", False),
        ("NEW DONE", {"DONE": "done"}, "DONE", False),
        ("NEW OLD DONE", "NEW DONE", "DONE", False),
    ],
)
def test_the_changes_of_an_enum_that_need_no_guess(old: Any, new: Any, name: str, same_value: bool) -> None:
    old, new = state(old), state(new)
    assert reread(old, old.DONE, new) is new[name]
    assert misread_in_the_log(old, old.DONE, new) != same_value


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("NEW DONE OLD", "NEW ARCHIVED"),
        ("NEW DONE OLD", "NEW OLD"),
        ("NEW DONE OLD", "OLD FINISHED NEW"),
        ({"PAID": 1, "DONE": 1}, "PAID DONE"),
    ],
)
def test_the_changes_of_an_enum_that_are_refused(old: Any, new: Any) -> None:
    old, new = state(old), state(new)
    with pytest.raises(IncompatibleCode, match="alias"):
        reread(old, old.DONE, new)


def test_a_member_that_is_not_stored_may_be_replaced() -> None:
    old, new = state("NEW DONE"), state("NEW CANCELLED FINISHED")
    assert reread(list[old], [old.NEW], list[new]) == [new.NEW]


def test_flags_are_read_by_their_names() -> None:
    old, new = state({"READ": 1, "WRITE": 2, "ALL": 3}, enum.Flag), state("LIST WRITE READ", enum.Flag)
    found = reread(list[old], [old(0), old.READ, old.ALL], list[new])
    assert found == [new(0), new.READ, new.READ | new.WRITE]
    assert misread_in_the_log(old, old.ALL, new)
    with pytest.raises(IncompatibleCode, match="no member WRITE"):
        reread(old, old.ALL, state("READ DELETE CHANGE", enum.Flag))


KINDS = {
    "named tuple": lambda fields: NamedTuple("Span", fields),
    "array": lambda fields: msgspec.defstruct("Span", fields, array_like=True),
    "dataclass": lambda fields: make_dataclass("Span", fields),
    "typed dict": lambda fields: TypedDict("Span", dict(fields)),
    "model": lambda fields: pydantic.create_model("Span", **{name: (hint, ...) for name, hint in fields}),
}


@pytest.mark.slow
@pytest.mark.parametrize(("old", "new"), [*product(KINDS, repeat=2)])
def test_fields_keep_their_values_and_details_in_another_order_and_kind_of_record(old: str, new: str) -> None:
    first, second = state("NEW DONE"), state("DONE NEW")
    before = KINDS[old]([("note", str), ("start", datetime), ("end", datetime), ("state", first)])
    after = KINDS[new]([("state", second), ("end", datetime), ("start", datetime)])
    value = before(note="x", start=OSLO, end=LIMA, state=first.DONE)
    [found] = reread(list[before], [value], list[after], "note")
    assert found == after(state=second.DONE, end=LIMA, start=OSLO)
    assert zones(found, "start", "end") == ["Europe/Oslo", "America/Lima"]
    with pytest.raises(IncompatibleCode, match="note"):
        reread(before, value, after)


class Size(NamedTuple):
    width: int
    height: int


def test_a_field_can_be_inserted_but_not_beside_a_renamed_one() -> None:
    def array(*fields: Any) -> Any:
        return msgspec.defstruct("Size", fields, array_like=True)

    inserted = array(("width", int), ("depth", int, 1), ("height", int, 0))
    assert reread(Size, Size(2, 3), inserted) == inserted(2, 1, 3)
    renamed = array(("width", int), ("depth", int, 1), ("length", int, 0))
    with pytest.raises(IncompatibleCode, match="has no field 'height'"):
        reread(Size, Size(2, 3), renamed)
    assert misread_in_the_log(Size, Size(2, 3), renamed)


def terse(hint: Any, default: Any, **options: Any) -> Any:
    return msgspec.defstruct("Plan", [("id", int), ("limit", hint, default)], omit_defaults=True, **options)


@pytest.mark.parametrize(
    ("hint", "before", "after"), [(int, 100, 500), (bool, False, True), (str | None, None, "x")]
)
def test_a_common_default_that_was_omitted_is_kept(hint: Any, before: Any, after: Any) -> None:
    old, new = terse(hint, before), terse(hint, after)
    assert reread(list[old], [old(1), old(2, after)], list[new]) == [new(1, before), new(2, after)]
    assert misread_in_the_log(old, old(1), new)
    assert not misread_in_the_log(old, old(1, after), new)


def test_an_omitted_enum_member_is_kept_although_the_new_default_has_its_value() -> None:
    first, second = state("NEW DONE"), state("DRAFT NEW DONE")
    old = terse(first, first.NEW)
    for default in second.DRAFT, second.NEW:
        assert reread(old, old(1), terse(second, default)).limit is second.NEW


@pytest.mark.parametrize(
    ("hint", "before", "after"),
    [
        (str, "basic", "pro"),
        (tuple[int, ...], (1,), (2,)),
        (frozenset[str], frozenset("ab"), frozenset("bc")),
    ],
)
def test_another_default_that_was_omitted_is_refused_or_given_up(hint: Any, before: Any, after: Any) -> None:
    old, new = terse(hint, before), terse(hint, after)
    with pytest.raises(IncompatibleCode, match=r"the default of Plan\.limit has changed"):
        reread(old, old(1), new)
    assert reread(old, old(1), new, "limit") == new(1)
    assert reread(old, old(1, after), new) == new(1)


def test_the_class_of_an_omitted_default_can_get_a_field() -> None:
    before, after = (
        msgspec.defstruct("Quota", [(name, int, 1) for name in names], frozen=True) for names in ("a", "ab")
    )
    old, new = terse(before, before()), terse(after, after())
    assert reread(old, old(1), new) == new(1)


def test_the_order_of_a_set_is_no_change_of_a_default() -> None:
    one, other = frozenset([0.0, 8.0]), frozenset([8.0, 0.0])
    assert [*one] != [*other]
    old, new = terse(frozenset[float], one), terse(frozenset[float], other)
    assert reread(old, old(1), new) == new(1)
    assert not misread_in_the_log(old, old(1), new)


HIDING = {
    "constraint": lambda hint: pydantic.create_model(
        "Order", root=(list[hint], pydantic.Field(max_length=9))
    ),
    "extra": lambda hint: pydantic.create_model(
        "Order", root=(list[hint], ...), __config__={"extra": "allow"}
    ),
    "root": lambda hint: pydantic.RootModel[list[hint]],
}


@pytest.mark.parametrize("kind", HIDING)
def test_a_renumbered_enum_is_refused_where_only_pydantic_knows_its_place(kind: str) -> None:
    first, second, third = state("NEW DONE"), state("NEW CANCELLED DONE"), state("NEW FINISHED")
    old, new, renamed = map(HIDING[kind], (first, second, third))
    assert reread(old, old(root=[first.NEW]), new).root == [second.NEW]
    assert reread(old, old(root=[first.DONE]), renamed).root == [third.FINISHED]
    with pytest.raises(IncompatibleCode, match="State has other values than before"):
        reread(old, old(root=[first.DONE]), new)
    assert misread_in_the_log(old, old(root=[first.DONE]), new)


@pytest.mark.slow
def test_values_with_tags_are_read_by_name() -> None:
    def classes(members: Any, times: list[str]) -> tuple[Any, ...]:
        fields = [("state", members), *((name, datetime) for name in times)]
        event = make_dataclass("Event", [])
        made = make_dataclass("Refund", fields, bases=(event,)), NamedTuple("Row", fields)
        made += (TypedDict("Note", dict(fields)),)
        return tuple[event, made[1] | make_dataclass("Other", []), made[2]], *made

    def values(members: Any, refund: Any, row: Any, note: Any) -> tuple[Any, ...]:
        fields = {"state": members.DONE, "start": OSLO, "end": LIMA}
        return refund(**fields), row(**fields), note(**fields)

    first, second = state("NEW DONE"), state("DONE NEW")
    (old, *before), (new, *after) = classes(first, ["start", "end"]), classes(second, ["end", "start"])
    source, target = (
        machine_with({"value": old}, {"value": values(first, *before)}),
        machine_with({"value": new}),
    )
    source.extensions.enable(3)
    copied(source, target)
    found = target.machine.value
    assert found == values(second, *after)
    assert [zones(each, "start", "end") for each in found] == [["Europe/Oslo", "America/Lima"]] * 3


def test_a_named_value_has_the_types_of_exactly_its_own_subclasses() -> None:
    def classes(*fields: Any) -> tuple[Any, Any]:
        event = make_dataclass("Event", [])
        return event, make_dataclass("Refund", fields, bases=(event,))

    first, second = state("NEW DONE"), state("DONE NEW")
    (old, old_refund), (new, new_refund) = classes(("state", first), ("why", str)), classes(("state", second))
    stored = Values(old).encode(old_refund(first.DONE, "late"), "events")
    other = make_dataclass("Other", [("count", int)], bases=(old,))
    assert Values(old).encode(old_refund(first.DONE, "late"), "events") == stored
    assert Values(old).encode(other(1), "events") != stored
    assert Values(new).decode(stored, "events", ["why"]) == new_refund(second.DONE)
    with pytest.raises(WrongVersion, match="why"):
        Values(new).check_overwrite(stored, "a", "events", ())


def as_named(old: Any, value: Any, new: Any, *retired: str) -> Any:
    return Values(new).decode(Values(old).encode(value, "values"), "values", retired)


def hidden(hint: Any) -> Any:
    return Annotated[list[hint], pydantic.Field(max_length=9)]


def test_enums_of_the_same_name_are_told_apart() -> None:
    one, other, moved = state("NEW DONE"), state("OPEN FAILED DONE"), state("DONE NEW")
    old, longer, new = (
        {"": Schema(hint).types} for hint in (tuple[one, other], tuple[one, other, int], tuple[moved, other])
    )
    assert not numbers_differently(old, old)
    assert not numbers_differently(longer, old)
    assert numbers_differently(new, old)


@pytest.mark.parametrize("label", ["State", "OrderState"])
def test_a_hidden_enum_is_found_by_its_place(label: str) -> None:
    first, second, other = state("NEW DONE"), enum.Enum(label, "NEW CANCELLED DONE"), state("OPEN PAID")
    old, new = (
        pydantic.create_model("Order", states=(hidden(each), ...), paid=(hidden(other), [other.PAID]))
        for each in (first, second)
    )
    assert reread(old, old(states=[first.NEW]), new) == new(states=[second.NEW])
    with pytest.raises(IncompatibleCode, match="other values than before"):
        reread(old, old(states=[first.DONE]), new)


def test_a_hidden_enum_is_found_in_a_subclass() -> None:
    def classes(members: Any) -> tuple[Any, Any]:
        event = pydantic.create_model("Event")
        refund = pydantic.create_model("Refund", __base__=event, state=(members, ...))
        batch = pydantic.create_model("Batch", events=(hidden(event), ...))
        return batch, batch(events=[refund(state=members.DONE)])

    with pytest.raises(UsageError, match="other values than before"):
        as_named(*classes(state("NEW DONE")), classes(state("DONE NEW"))[0])


def test_a_hidden_enum_may_have_floats() -> None:
    first, second = state({"LOW": 0.5, "HIGH": 1.5}), state({"HIGH": 0.5, "LOW": 1.5})
    with pytest.raises(IncompatibleCode, match="other values than before"):
        reread(*in_model(first, first.LOW), in_model(second, second.LOW)[0])


def test_a_number_in_another_field_is_not_taken_for_a_hidden_enum_member() -> None:
    first, second = state("NEW DONE"), state("NEW CANCELLED DONE")
    old, new = (
        pydantic.create_model("Order", state=(each, ...), count=(int, 2), __config__={"extra": "allow"})
        for each in (first, second)
    )
    assert reread(old, old(state=first.NEW), new) == new(state=second.NEW)


T = TypeVar("T")


@dataclass
class Box(Generic[T]):  # noqa: UP046 (as in many programs)
    item: T


@dataclass
class Crate(Box[T]):
    pass


def test_a_subclass_has_the_type_arguments_of_its_place() -> None:
    old, new = state("NEW DONE"), state("DONE NEW")
    found = as_named(tuple[Box[int], Box[old]], (Crate(2), Crate(old.DONE)), tuple[Box[int], Box[new]])
    assert found == (Crate(2), Crate(new.DONE))


def test_a_retired_field_is_not_taken_for_the_new_one_in_its_position() -> None:
    class Replaced(NamedTuple):
        width: int
        weight: int = 0

    assert reread(Size, Size(2, 3), Replaced) == (2, 3)
    assert reread(Size, Size(2, 3), Replaced, "height") == (2, 0)


def test_a_class_can_declare_the_previous_name_of_a_field() -> None:
    class Undeclared(NamedTuple):
        width: int
        length: int
        depth: int = 0

    class Declared(NamedTuple):
        width: int
        length: int
        depth: int = 0
        __oarlock_was__ = {"length": "height"}  # noqa: RUF012

    class Moved(msgspec.Struct, array_like=True):
        length: int
        width: int
        __oarlock_was__ = {"length": "height"}

    with pytest.raises(UsageError, match=r"__oarlock_was__ = .'NEW_NAME': 'height'"):
        as_named(Size, Size(2, 3), Undeclared)
    assert as_named(Size, Size(2, 3), Declared) == reread(Size, Size(2, 3), Declared) == (2, 3, 0)
    assert as_named(Declared, Declared(2, 3), Size) == (2, 3)
    assert as_named(Size, Size(2, 3), Moved) == Moved(3, 2)
    assert not misread_in_the_log(Size, Size(2, 3), Declared)
    assert misread_in_the_log(Size, Size(2, 3), Moved)
    Declared.__oarlock_was__ = {"height": "length"}
    with pytest.raises(UsageError, match="has to map"):
        Values(Declared)


def test_the_enum_members_inside_an_omitted_default_go_by_name() -> None:
    first, second = state("NEW DONE"), state("NEW CANCELLED DONE")
    old = terse(tuple[first, ...], (first.DONE,))
    for default in second.DONE, second.CANCELLED:
        new = terse(tuple[second, ...], (default,))
        assert reread(old, old(1), new).limit == (second.DONE,)
        assert misread_in_the_log(old, old(1), new) == (default is second.CANCELLED)


@pytest.mark.parametrize(
    "make",
    [
        lambda text: pydantic.create_model("Plan", note=(str, pydantic.Field(text, exclude=True))),
        lambda text: make_dataclass("Plan", [("note", str, field(default=text, init=False))]),
    ],
)
def test_a_field_that_is_never_stored_gets_its_new_default(make: Any) -> None:
    old, new = make("basic"), make("pro")
    assert reread(old, old(), new).note == as_named(old, old(), new).note == "pro"


def test_a_logged_call_with_objects_as_keys_is_judged_by_its_values() -> None:
    old, new = state("NEW DONE"), state("NEW CANCELLED DONE")
    assert not misread_in_the_log(*in_key(old, old.NEW), in_key(new, new.NEW)[0])


def test_a_class_that_occurs_twice_has_its_names_under_both_paths() -> None:
    def schema(*fields: str) -> ClassSchema:
        types = {"": Schema(make_dataclass("Plan", [(each, list[Size]) for each in fields])).types}
        return ClassSchema(state=types, names=sorted(names_in(types)))

    one, two, other = schema("rooms"), schema("rooms", "halls"), schema("halls")
    assert {*one.names} - {*two.names}
    assert not {*one.names} - {*with_names_of(one, two).names}
    assert {*one.names} - {*with_names_of(one, other).names} == {*one.names}
