"""A type argument or `extra_items` that Oarlock reads as `Any` is plain data, or is refused at the start."""

import enum
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from types import new_class
from typing import Any, Generic, TypedDict, TypeVar

import pydantic
import pytest

import oarlock
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.parts import Parts
from oarlock.machine.values.calls import decode_call, spec_of
from tests.unused import unused_url

T = TypeVar("T")


@dataclass
class Item:
    name: str


class Model(pydantic.BaseModel):
    name: str


class Color(enum.StrEnum):
    RED = "red"


class Row(TypedDict):
    name: str


class Takes[V](oarlock.StateMachine):
    @oarlock.command
    def put(self, value: V) -> None: ...


class Returns[V](oarlock.StateMachine):
    @oarlock.query
    def get(self) -> list[V]:
        return []


class Holds[V](oarlock.StateMachine):
    rows: list[V]

    def __init__(self) -> None:
        self.rows = []

    @oarlock.command
    def clear(self) -> None:
        self.rows.clear()


def child_of(base: Any) -> Any:
    return new_class("Child", (base,))()


def start(machine: Any) -> None:
    MachineAdapter(machine).close()


@pytest.mark.parametrize("base", [Takes, Returns, Holds])
@pytest.mark.parametrize("argument", [Item, Model, Color, list[Item] | None])
def test_a_type_argument_that_is_no_plain_data_is_refused(base: Any, argument: Any) -> None:
    for machine in (child_of(base[argument]), base[argument]()):
        with pytest.raises(
            oarlock.UsageError, match=rf"make it the bound, as in `class {base.__name__}\[V: "
        ):
            start(machine)


@pytest.mark.parametrize("base", [Takes, Returns, Holds])
@pytest.mark.parametrize("argument", [int, str, Any, Row, dict[str, list[float]] | None])
def test_a_plain_type_argument_changes_no_stored_type(base: Any, argument: Any) -> None:
    described = MachineAdapter(child_of(base[argument])).commands.describe()
    assert described == MachineAdapter(child_of(base)).commands.describe()


@pytest.mark.parametrize("argument", [Decimal, tuple[int, int], set[int]])
def test_only_a_result_keeps_further_types(argument: Any) -> None:
    start(child_of(Returns[argument]))
    for base in (Takes, Holds):
        with pytest.raises(oarlock.UsageError, match="cannot hold a value of the type"):
            start(child_of(base[argument]))


def test_a_default_a_bound_without_tags_and_a_part_are_refused_too() -> None:
    class Defaulted[V = Item](Takes[V]): ...

    class Direct[V = Item](oarlock.StateMachine):
        @oarlock.command
        def put(self, value: V) -> None: ...

    class Models[V: pydantic.BaseModel](oarlock.StateMachine):
        @oarlock.command
        def put(self, value: V) -> None: ...

    class Owner(Parts):
        def __init__(self) -> None:
            self.items = Holds[Item]()

    for machine in (Defaulted(), Direct(), Models[Model](), Owner()):
        with pytest.raises(oarlock.UsageError, match="the type parameter V"):
            start(machine)


def test_a_type_argument_by_which_nothing_is_stored_is_accepted() -> None:
    @dataclass
    class Key[V]:
        number: int

    class Configured[V](oarlock.StateMachine):
        config: V
        last: int = 0

        def __init__(self, config: V) -> None:
            self.config = config

        @oarlock.command
        def touch(self, key: Key[V]) -> None:
            self.last = key.number

    class First(oarlock.StateMachine, Generic[T]):
        @oarlock.command
        def put(self, value: T) -> None: ...

    class Second(First[int], Generic[T]): ...

    assert MachineAdapter(Configured[Item](Item("a"))).backend.can_snapshot
    start(Second[Item]())


class Store[V: Item](oarlock.StateMachine):
    rows: list[V]

    def __init__(self) -> None:
        self.rows = []

    @oarlock.command
    def put(self, value: V) -> list[V]:
        self.rows.append(value)
        return self.rows


async def test_the_bound_is_a_way_out(tmp_path: Path) -> None:
    options = {"name": "a", "data_dir": tmp_path, "initial_cluster": {"a": unused_url()}}
    for count in (1, 2):
        async with oarlock.Replica(Store[Item](), **options) as replica:
            assert await replica.submit(Store.put, Item("a")) == [Item("a")] * count
            await replica.snapshot()


class Prices(TypedDict, extra_items=Decimal):
    currency: str


class Offer(Prices):
    seller: str


class Extras[V](TypedDict, extra_items=V):
    name: str


def taking(hint: Any) -> Any:
    class Shop(oarlock.StateMachine):
        @oarlock.command
        def put(self, value: hint) -> None: ...

    return Shop()


@pytest.mark.parametrize("hint", [Prices, list[Offer], Extras[Decimal]])
def test_extra_items_that_are_no_plain_data_are_refused(hint: Any) -> None:
    with pytest.raises(oarlock.UsageError, match=r"extra_items .* a field of the type dict\[str, Decimal\]"):
        start(taking(hint))


def test_plain_extra_items_arrive() -> None:
    start(shop := taking(Extras[str]))
    spec, value = spec_of(type(shop).put, shop), {"name": "a", "color": "red"}
    assert spec.arguments_of(decode_call(spec.encode("", (value,), {}))) == [value]
