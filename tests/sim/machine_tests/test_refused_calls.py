"""`storm` warns of the calls that ordinary edits make a deployment refuse, and of no others."""

import sys
from collections.abc import Iterator
from types import ModuleType
from typing import Any

import pytest

from oarlock.sim import storm
from oarlock.sim.machine_tests.operations import Operations
from oarlock.sim.machine_tests.refused_calls import refused_calls

SERVICE = """
import dataclasses, typing, msgspec, oarlock, pydantic

class Order(pydantic.BaseModel, extra="forbid"):
    customer: str
    cents: int
    # order

    @pydantic.field_validator("cents")
    @classmethod
    def small(cls, cents):
        assert cents != LIMIT
        return cents

LIMIT = 123456

@dataclasses.dataclass
class Invoice:
    number: int
    # invoice

class Billing(oarlock.SqliteMachine, version=1):
    schema = "create table invoices (number integer primary key, cents)"

    @oarlock.command
    def bill(self, order: Order) -> Invoice:
        return Invoice(self.db.execute("insert into invoices values (null, ?)", (order.cents % 9,)).lastrowid)

    @oarlock.command
    def pay(self, number: int, note: str = "") -> bool:
        return len(note) > 1

    @oarlock.query
    def unpaid(self, limit: int = 10) -> list[Invoice]:
        return []

    # methods
"""
VALIDATOR = """@pydantic.field_validator("customer")
    @classmethod
    def short(cls, name):
        assert len(name) < 5000
        return name"""
MIGRATION = "@oarlock.upgrade(to=2)\n    def more(self): self.db.execute('alter table invoices add tax')"
EDITS = {
    # The edit, and the warnings while no member stands by, and while some do.
    "formula": (("% 9", "% 7"), "", ""),
    "migration": (("# methods", MIGRATION), "", ""),
    "command": (("# methods", "@oarlock.command\n    def void(self) -> None: ..."), "void:new", "void:new"),
    "query": (("# methods", "@oarlock.query\n    def total(self) -> int: ..."), "", "total:new"),
    "removed command": (("@oarlock.command\n    def pay", "def pay"), "pay:old", "pay:old"),
    "optional parameter": (('note: str = ""', 'note: str = "", tip: int = 0'), "pay:new", "pay:new"),
    "parameter of a query": (("int = 10", "int = 10, *, skip: int = 0"), "", "unpaid:new"),
    "required parameter": (("order: Order", "order: Order, tax: int"), "bill:both", "bill:both"),
    "replaced parameter": (
        (
            'note: str = "") -> bool:\n        return len(note) > 1',
            'text: str = "") -> bool:\n        return not text',
        ),
        "pay:both",
        "pay:both",
    ),
    "renamed parameter": (("limit: int", "most: int"), "", "unpaid:both"),
    "widened field": (("cents: int", "cents: float"), "bill:both", "bill:new"),  # Forwarded, 3.0 passes.
    "field with both types": (("cents: int", "cents: int | float"), "bill:new", "bill:new"),
    "optional field": (("# order", "rush: bool = False"), "bill:new", "bill:new"),
    "retyped field": (("cents: int", "cents: list[int]"), "bill:both", "bill:both"),
    "validator": (("# order", VALIDATOR), "bill:old", "bill:old"),
    "constant of a validator": (("123456", "654321"), "bill:both", "bill:both"),
    "constraint": (
        ("customer: str", "customer: str = pydantic.Field(max_length=5000)"),
        "bill:old",
        "bill:old",
    ),
    "constrained parameter": (
        ("note: str", "note: typing.Annotated[str, msgspec.Meta(max_length=5000)]"),
        "pay:old",
        "pay:old",
    ),
    "optional result": (("# invoice", "tax: int = 0"), "", ""),
    "required result": (("# invoice", "tax: int"), "bill:result", "bill:result unpaid:result"),
    "retyped result": (("-> bool", "-> str"), "pay:result", "pay:result"),
}
ADVICE = {
    "new": "first the new class",
    "old": "first a program that no longer",
    "both": "first a class that accepts both forms",
    "result": "first a class whose annotation",
}


@pytest.fixture
def load() -> Iterator[Any]:
    names = []

    def billing(source: str) -> Any:
        names.append(name := f"billing_{len(names)}")
        sys.modules[name] = module = ModuleType(name)
        exec(source, vars(module))
        return module.Billing

    yield billing
    for name in names:
        del sys.modules[name]


@pytest.mark.sampled(7)
@pytest.mark.slow
@pytest.mark.parametrize("forwards", [False, True])
@pytest.mark.parametrize("name", EDITS)
def test_an_edit_is_warned_of_with_its_two_deployments(name: str, forwards: bool, load: Any) -> None:
    edit, expected = EDITS[name][0], EDITS[name][1 + forwards]
    assert edit[0] in SERVICE
    edited = SERVICE.replace(*edit).replace("version=1", f"version={1 + (forwards or name == 'migration')}")
    old, new = load(SERVICE), load(edited)
    asked = Operations(new(), old=old())
    found = refused_calls(old, new, asked, forwards=forwards, is_automatic=True)
    kinds = [f"{method}:{kind}" for method, text in found.items() for kind in ADVICE if ADVICE[kind] in text]
    assert sorted(kinds) == expected.split(), found


@pytest.mark.slow
def test_storm_passes_with_a_warning(load: Any) -> None:
    old, new = load(SERVICE), load(SERVICE.replace(*EDITS["command"][0]))
    with pytest.warns(
        UserWarning, match=r"(?s)Calls of void can fail.*void\(\) raises WrongVersion"
    ) as caught:
        done = storm(old, upgrade_to=new, seeds=[1], members=3, seconds=0.3, faults=[])
    assert (done.refused, caught[0].filename) == (("void",), __file__)
    assert "calls of void can fail" in str(done)
