"""Annotations and event loops that Oarlock cannot use are refused with the cause and the way out."""

import sys
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import pydantic
import pytest

import oarlock
from oarlock.batteries import Counter, List
from oarlock.client import Client
from oarlock.machine.snapshots.methods import SnapshotMethods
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

    with pytest.raises(oarlock.UsageError, match="outside `if TYPE_CHECKING`"):
        SnapshotMethods.derive(Till())


@pytest.mark.slow
@pytest.mark.slow
@pytest.mark.skipif(sys.version_info < (3, 12), reason="needs the `type` statement")
def test_a_recursive_alias_is_explained_and_works_in_a_model() -> None:
    names: dict[str, Any] = {}
    exec("type Tree = int | list[Tree]", names)
    with pytest.raises(oarlock.UsageError, match="a type alias refers to itself: write Any"):
        replica(List[names["Tree"]]())
    model = pydantic.create_model("Forest", trees=(names["Tree"], ...))
    spec, forest = spec_of(List.pop, List[model]()), model(trees=[1, [2]])
    assert spec.results.decode(spec.results.encode(forest)) == forest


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
