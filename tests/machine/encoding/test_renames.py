"""A class with `__oarlock_was__` writes and announces what the class before the rename did."""

from collections import deque
from collections.abc import Callable
from dataclasses import field, make_dataclass
from datetime import datetime
from typing import Any, Literal, NamedTuple, Optional

import attrs
import msgspec
import pydantic
import pytest
from typing_extensions import TypedDict

from oarlock import StateMachine, command
from oarlock.batteries import Dict, Parts
from oarlock.errors import UsageError
from oarlock.library.named.client.values import Values
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.encoding.graph import Comparison
from oarlock.machine.parts import name_of_part
from oarlock.machine.values.calls import encode_call, spec_of
from tests.machine.evolution.test_placement import OSLO
from tests.machine.snapshots.test_slices import NEVER, SMALL, snapshot, sums
from tests.machine.snapshots.test_snapshot import apply
from tests.machine.snapshots.test_streaming import loaded, started, whole_loads  # noqa: F401

Fields = dict[str, Any]


def dataclass(fields: Fields) -> Any:
    return make_dataclass("Order", [*fields.items(), ("count", int, 1)], frozen=True)


def struct(**options: Any) -> Callable[[Fields], Any]:
    return lambda fields: msgspec.defstruct("Order", [*fields.items(), ("count", int, 1)], **options)


def model(fields: Fields) -> Any:
    required: Fields = {name: (each, ...) for name, each in fields.items()}
    return pydantic.create_model("Order", **required, count=(int, 1))


KINDS: dict[str, Callable[[Fields], Any]] = {
    "dataclass": dataclass,
    "attrs": lambda fields: attrs.make_class(
        "Order", {name: attrs.field(type=fields[name]) for name in fields}
    ),
    "struct": struct(),
    "terse struct": struct(omit_defaults=True, tag=True, forbid_unknown_fields=True),
    "model": model,
    "pydantic dataclass": lambda fields: pydantic.dataclasses.dataclass(dataclass(fields), frozen=True),
    "typed dict": lambda fields: TypedDict("Order", fields),  # type: ignore[operator]
}
ARRAYS: dict[str, Callable[[Fields], Any]] = {
    "named tuple": lambda fields: NamedTuple("Order", [*fields.items()]),  # type: ignore[misc]
    "array struct": struct(array_like=True),
}


def order(kind: str, name: str) -> tuple[Any, Any]:
    """Return a class whose field `at` has another name, and an instance. The new name sorts differently."""
    cls = (KINDS | ARRAYS)[kind]({name: datetime, "item": str})
    if name != "at":
        cls.__oarlock_was__ = {name: "at"}
    return cls, cls(**{name: OSLO, "item": "oar"})


def in_model(hint: Any, value: Any) -> tuple[Any, Any]:
    box = pydantic.create_model("Box", orders=(list[hint], pydantic.Field(min_length=1)))
    return box, box(orders=[value])


def in_union(hint: Any, value: Any) -> tuple[Any, Any]:
    other = make_dataclass("Other", [("at", int)])
    return list[hint | other], [other(1), value]


def in_subclass(hint: Any, value: Any) -> tuple[Any, Any]:
    base = make_dataclass("Base", [])
    return base, make_dataclass("Sub", [("order", hint)], bases=(base,))(value)


PLACES = {
    "nested": lambda hint, value: (dict[str, deque[Optional[hint]]], {"at": deque([None, value])}),  # noqa: UP045
    "in a union": in_union,
    "in a subclass": in_subclass,
}


def shop(hint: Any) -> MachineAdapter:
    hints = {"orders": list[hint], "by_number": Dict[int, hint]}

    class Shop(StateMachine):
        __annotations__ = hints

        def __init__(self) -> None:
            self.orders: list[Any] = []
            self.by_number = Dict[int, hint]()

        def add(self, order: Any) -> Any:
            self.orders.append(order)
            return order

        add.__annotations__.update({"order": hint, "return": hint})
        command(add)

    return started(Shop())


def call(adapter: Any, value: Any) -> bytes:
    return encode_call(type(adapter.machine).add, (value,), {})


def put(adapter: Any, value: Any) -> bytes:
    return encode_call(Dict.set, (1, value), {}, adapter.machine.by_number, prefix="by_number.")


def is_exact(one: Any, other: Any) -> bool:
    comparison = Comparison()
    return not comparison.differences(one, other) and not comparison.unset_differs


def check_both_ways(before: tuple[Any, Any], after: tuple[Any, Any], *, by_name: bool = True) -> None:
    """Run both versions side by side, and let each read the calls, results and snapshots of the other."""
    old, new = members = shop(before[0]), shop(after[0])
    pairs = [(old, before[1]), (new, after[1])]
    for member, value in pairs:
        entries = [member.commands.admit(each(*pair), 1) for pair in pairs for each in (call, put)]
        assert all(is_exact(each, value) for each in apply(member, *entries)[::2])
        assert all(is_exact(each, value) for each in (*member.machine.orders, member.machine.by_number[1]))
    assert old.fingerprints.between(1, 5) == new.fingerprints.between(1, 5) is not None
    ours, theirs = (
        {key: each for key, each in sums(one, NEVER).items() if "#bytes" not in key} for one in members
    )
    assert ours == theirs
    assert not by_name or old.schema == new.schema
    for (writer, written), (reader, expected) in (pairs, pairs[::-1]):
        results = [spec_of(type(each.machine).add).results for each in (writer, reader)]
        assert is_exact(results[1].decode(results[0].encode_for(1, written)), expected)
        machine = loaded(type(reader.machine)(), snapshot(writer, NEVER)).machine
        assert is_exact(machine, reader.machine)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_both_versions_agree(kind: str) -> None:
    check_both_ways(order(kind, "at"), order(kind, "when"))


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("kind", ["terse struct", "model", "typed dict"])
def test_both_versions_agree_inside_other_values(kind: str, place: str) -> None:
    check_both_ways(PLACES[place](*order(kind, "at")), PLACES[place](*order(kind, "when")))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["dataclass", "model", "typed dict", "named tuple"])
def test_both_versions_agree_inside_a_field_that_only_pydantic_knows(kind: str) -> None:
    before, after = in_model(*order(kind, "at")), in_model(*order(kind, "when"))
    check_both_ways(before, after, by_name=kind != "named tuple")


@pytest.mark.slow
@pytest.mark.parametrize("kind", ARRAYS)
def test_both_versions_of_an_array_agree(kind: str) -> None:
    check_both_ways(order(kind, "at"), order(kind, "when"), by_name=False)


def test_an_array_with_a_tag_reads_the_log_of_its_earlier_version() -> None:
    before, after = (in_union(*order("named tuple", name)) for name in ("at", "when"))
    new = shop(after[0])
    assert is_exact(apply(new, call(shop(before[0]), before[1])), [after[1]])


def test_records_in_sets_and_keys_agree() -> None:
    def version(name: str) -> tuple[Any, Any]:
        cls = dataclass({name: int, "item": int})
        cls.__oarlock_was__ = {name: "at"}
        return tuple[dict[cls, int], frozenset[cls]], ({cls(1, 2): 3}, frozenset([cls(1, 2), cls(2, 1)]))

    check_both_ways(version("at"), version("when"))


@pytest.mark.slow
def test_only_the_renamed_alternative_of_a_model_s_union_is_renamed() -> None:
    def version(name: str) -> tuple[Any, Any]:
        cat, dog = model({"kind": Literal["cat"], "at": int}), model({"kind": Literal["dog"], name: int})
        dog.__oarlock_was__ = {name: "at"}
        pets = pydantic.create_model("Pets", pets=(list[cat | dog], ...))
        return pets, pets(pets=[cat(kind="cat", at=1), dog(kind="dog", **{name: 2})])

    check_both_ways(version("at"), version("when"))


def test_a_field_stays_unset_and_a_computed_one_keeps_its_value() -> None:
    def version(name: str) -> tuple[Any, Any]:
        optional: Fields = {name: (int, 0)}
        unset = pydantic.create_model("Unset", **optional)
        computed = make_dataclass("Computed", [(name, int, field(init=False, default=0))])
        for each in unset, computed:
            each.__oarlock_was__ = {name: "at"}
        setattr(value := computed(), name, 5)
        return tuple[unset, computed], (unset(), value)

    check_both_ways(version("at"), version("when"))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["dataclass", "model", "typed dict"])
def test_a_large_state_is_still_written_and_read_in_slices(kind: str, whole_loads: list[object]) -> None:  # noqa: F811
    old, new = members = [shop(cls) for cls, _ in (order(kind, "at"), order(kind, "when"))]
    for member, name in zip(members, ("at", "when"), strict=True):
        cls = member.machine.__annotations__["orders"].__args__[0]
        member.machine.orders += [cls(**{name: OSLO, "item": str(number)}) for number in range(30)]
    assert snapshot(new, SMALL) == snapshot(new, NEVER)
    assert b"when" not in snapshot(new, SMALL).partition(b"inner")[0]
    for writer, reader in (old, new), (new, old):
        assert is_exact(loaded(type(reader.machine)(), snapshot(writer, SMALL)).machine, reader.machine)
    assert not whole_loads


@pytest.mark.parametrize("kind", KINDS | ARRAYS)
def test_the_values_of_named_structures_are_read_both_ways(kind: str) -> None:
    versions = [(Values(cls), value) for cls, value in (order(kind, "at"), order(kind, "when"))]
    for (writer, written), (reader, expected) in (versions, versions[::-1]):
        assert is_exact(reader.decode(writer.encode(written, "orders"), "orders"), expected)


def test_values_that_were_stored_before_the_declaration_are_read() -> None:
    cls, value = order("dataclass", "when")
    undeclared = dataclass({"when": datetime, "item": str})
    first, second = shop(undeclared), shop(cls)
    apply(first, entry := call(first, undeclared(OSLO, "oar")))
    assert is_exact(apply(second, entry), [value])
    assert is_exact(loaded(type(second.machine)(), snapshot(first, NEVER)).machine.orders, [value])


def test_the_application_s_json_has_the_new_name() -> None:
    cls, value = order("model", "when")
    [result] = apply(new := shop(cls), call(new, value))
    assert [*result.model_dump(by_alias=True)] == ["when", "item", "count"]


class Before(StateMachine):
    total: int
    fee: int
    seen: deque[int]
    stock: Dict[str, int]

    def __init__(self) -> None:
        self.total, self.fee, self.seen, self.stock = 0, 2, deque(maxlen=50), Dict[str, int]()

    @command
    def add(self, amount: int) -> None:
        self.total += amount + self.fee
        self.seen.extend(range(amount))


class After(StateMachine):
    __oarlock_was__ = {"revenue": "total", "charge": "fee", "recent": "seen", "left": "stock"}  # noqa: RUF012
    revenue: int
    charge: int
    recent: deque[int]
    left: Dict[str, int]

    def __init__(self) -> None:
        self.revenue, self.charge, self.recent, self.left = 0, 2, deque(maxlen=50), Dict[str, int]()

    @command
    def add(self, amount: int) -> None:
        self.revenue += amount + self.charge
        self.recent.extend(range(amount))


class PartsBefore(Parts):
    def __init__(self) -> None:
        self.stock = Dict[str, int]()


class PartsAfter(Parts):
    __oarlock_was__ = {"left": "stock"}  # noqa: RUF012

    def __init__(self) -> None:
        self.left = Dict[str, int]()


@pytest.mark.parametrize("classes", [(Before, After), (PartsBefore, PartsAfter)])
def test_attributes_and_parts_keep_their_stored_names(classes: Any, whole_loads: list[object]) -> None:  # noqa: F811
    old, new = members = [started(cls()) for cls in classes]
    part = new.machine.left
    prefix = f"{name_of_part(new.machine, part)}."
    entries = [encode_call(Dict.set, (str(each), 1, 60.0), {}, part, prefix=prefix) for each in range(50)]
    entries += [encode_call(After.add, (60,), {})] * (After in classes)
    for member in members:
        assert not any(isinstance(each, Exception) for each in apply(member, *entries))
    assert (old.schema.names, sums(old, NEVER)) == (new.schema.names, sums(new, NEVER))
    for writer, reader in (old, new), (new, old):
        copy = loaded(type(reader.machine)(), snapshot(writer, SMALL))
        assert is_exact(copy.machine, reader.machine)
        assert sums(copy, NEVER) == sums(writer, NEVER)
    assert not whole_loads


@pytest.mark.parametrize(
    ("declared", "text"),
    [
        ({"at": "when"}, "names 'at', which the class does not have"),
        ({"when": "item"}, "another field cannot have that name"),
        (["at"], "has to be a dictionary"),
    ],
)
def test_a_faulty_declaration_is_refused(declared: Any, text: str) -> None:
    cls = dataclass({"when": int, "item": str})
    cls.__oarlock_was__ = declared
    with pytest.raises(UsageError, match=text):
        shop(cls)
    body = {"__annotations__": {"when": int, "item": str}, "__oarlock_was__": declared}
    with pytest.raises(UsageError, match=text):
        MachineAdapter(type("Shop", (StateMachine,), body)())
