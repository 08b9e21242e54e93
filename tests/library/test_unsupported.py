"""Annotations and event loops that Oarlock cannot use are refused with the cause and the way out."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import msgspec
import pydantic
import pytest

import oarlock
from oarlock.batteries import Counter, List
from oarlock.client import Client
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.encoding import type_tree
from oarlock.machine.encoding.codec import Codec
from oarlock.machine.values.calls import spec_of

if TYPE_CHECKING:
    from decimal import Decimal

URL = "http://127.0.0.1:1"
"""Never contacted."""


@dataclass
class Price:
    amount: "Decimal"


def replica(machine: Any) -> oarlock.Replica[Any]:
    return oarlock.Replica(machine, name="a", data_dir=None, initial_cluster={"a": URL})


def test_a_field_whose_type_only_type_checkers_import_is_explained() -> None:
    with pytest.raises(oarlock.UsageError, match=r"'Decimal' is not defined.*outside `if TYPE_CHECKING`"):
        replica(List[Price]())

    class Till(oarlock.StateMachine):
        total: "Decimal"

    assert "outside `if TYPE_CHECKING`" in MachineAdapter(Till()).backend.no_snapshots


def test_a_parameter_whose_type_only_type_checkers_import_is_explained() -> None:
    class Till(oarlock.StateMachine):
        @oarlock.command
        def pay(self, amount: Decimal): ...

    with pytest.raises(oarlock.UsageError, match=r"pay: .*'Decimal'.*outside `if TYPE_CHECKING`"):
        replica(Till())


@pytest.mark.filterwarnings("ignore:Core Pydantic V1")
def test_a_model_of_pydantic_1_is_explained() -> None:
    from pydantic import v1

    model = v1.create_model("Old")
    with pytest.raises(TypeError, match=r"Old is a model of pydantic\.v1"):
        Codec(model).encode(model())
    with pytest.raises(msgspec.ValidationError, match=r"Old is a model of pydantic\.v1"):
        Codec(model).load(b"\x80")


def test_a_model_of_an_early_pydantic_2_is_explained(monkeypatch: pytest.MonkeyPatch) -> None:
    class Old(pydantic.BaseModel):
        @classmethod
        def model_validate_json(cls, json_data, *, strict=None, context=None):  # as in 2.10
            return super().model_validate_json(json_data, strict=strict, context=context)

    monkeypatch.setattr(pydantic, "VERSION", "2.10.6")
    with pytest.raises(msgspec.ValidationError, match=r"Pydantic 2\.10\.6, but Oarlock needs 2\.11"):
        Codec(Old).decode(b"\x80")


@pytest.mark.slow
def test_a_recursive_alias_is_explained_and_works_in_a_model() -> None:
    type Tree = int | list[Tree]
    with pytest.raises(oarlock.UsageError, match="a type alias refers to itself: write Any"):
        replica(List[Tree]())
    model = pydantic.create_model("Forest", trees=(Tree, ...))
    spec, forest = spec_of(List.pop, List[model]()), model(trees=[1, [2]])
    assert spec.results.decode(spec.results.encode(forest)) == forest


def test_an_alias_that_names_itself_in_quotes_is_explained() -> None:
    with pytest.raises(oarlock.UsageError, match=r"the name JsonValue is in quotes.*write Any"):
        replica(List[pydantic.JsonValue]())


def test_a_recursive_alias_is_not_opened_until_the_stack_is_full(monkeypatch: pytest.MonkeyPatch) -> None:
    opened, value_of = [], type_tree.value_of
    monkeypatch.setattr(type_tree, "value_of", lambda hint: opened.append(hint) or value_of(hint))
    type_tree.tree_of(pydantic.create_model("Document", content=(pydantic.JsonValue, None)))
    assert opened == [pydantic.JsonValue]


CALLS = {
    "start": lambda: replica(Counter[str]()).start(),
    "submit": lambda: oarlock.connect(Counter[str], URL).submit(Counter.add, "k"),
    "lock": lambda: oarlock.connect(Counter[str], URL).lock("k").__aenter__(),
    "etcd get": lambda: Client(URL).get("k"),
    "etcd lock": lambda: Client(URL).lock("k").__aenter__(),
}


@pytest.mark.parametrize("call", CALLS)
def test_another_event_loop_than_asyncios_is_explained(call: str) -> None:
    with pytest.raises(oarlock.UsageError, match=r"with trio .* use oarlock\.sync"):
        CALLS[call]().send(None)  # as any event loop starts a coroutine


def test_another_event_loop_is_also_explained_after_a_blocking_stale_read(oarlock_member: Any) -> None:
    assert oarlock_member.client.counter("hits").stale(60).get("k") == 0
    test_another_event_loop_than_asyncios_is_explained("submit")
