"""Which edits make code with an unchanged name another build."""

from __future__ import annotations

import os
import subprocess
import sys
from importlib import import_module

import pytest

from oarlock import SqliteMachine
from oarlock.batteries import Dict
from oarlock.library.builds.identity import BuildIdentity, default_build, identify_build
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.named.state.structures import Structures
from oarlock.library.no_state import NoState
from oarlock.library.versions.code_identity import survey_code
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.tenure import AUTOMATIC
from tests.library.fleet import Counter

SHOP = """
import oarlock
{outside}

class Shop(oarlock.StateMachine):
    total: int = 0

    @oarlock.command
    def sell(self) -> None:
        {inside}
"""


@pytest.mark.parametrize(
    ("outside", "inside", "counts"),
    [
        ("import kiosk.prices", "self.total += kiosk.prices.PRICE", True),
        ("from .prices import PRICE", "self.total += PRICE", True),
        ("from .prices import *", "self.total += PRICE", True),
        ("try: from kiosk.prices import PRICE as P\nexcept ImportError: P = 0", "self.total += P", True),
        ("", "from . import prices; self.total += prices.PRICE", True),
        ("def price(): from kiosk.prices import PRICE; return PRICE", "self.total += price()", True),
        ("from .prices import PRICE", "self.total += 1", False),
        ("import kiosk", "self.total += 1", False),
        ("def main(): import kiosk.prices", "self.total += 1", False),
    ],
)
def test_a_module_counts_if_the_class_uses_it(tmp_path, monkeypatch, outside, inside, counts) -> None:
    (package := tmp_path / "kiosk").mkdir()
    (package / "__init__.py").touch()
    (package / "shop.py").write_text(SHOP.format(outside=outside, inside=inside))
    (package / "prices.py").write_text("PRICE = 1")
    monkeypatch.syspath_prepend(tmp_path)

    def build():
        return CheckedMachine(MachineAdapter(import_module("kiosk.shop").Shop()), None, build="1").tracker.own

    try:
        before = build()
        import_module("kiosk.prices")  # What else a process has imported must not matter.
        assert build() == before
        (package / "prices.py").write_text("PRICE = 2")
        assert (build() != before) == counts
    finally:
        for name in ("kiosk", "kiosk.shop", "kiosk.prices"):
            sys.modules.pop(name, None)


BANK = """
import decimal, enum, oarlock, pydantic, time, types, typing
FEE = 1
tiers = (10, 20)
settings = types.SimpleNamespace(tax=3, port=80, rate=decimal.Decimal("0.5"))
RULES = {"round": lambda total: total // 1}

class Zone(enum.Enum):
    CITY = "city"

    @property
    def surcharge(self) -> int:
        return 40

class Fare(typing.NamedTuple):
    cents: int

fares = {Zone.CITY: Fare(250), "others": {Fare(1), Zone.CITY, "a", "b", "c"}}
minimum = Fare(90)

class Payment(pydantic.BaseModel):
    zone: Zone
    who: str = pydantic.Field(max_length=9)
    note: str = "cash"
    tags: set[str] = {"a", "b", "c", "d"}
    day: int = pydantic.Field(default_factory=lambda: int(time.time()))

    @pydantic.field_validator("who")
    @classmethod
    def tidy(cls, who: str) -> str:
        return who.strip()

class Bank(oarlock.StateMachine):
    total: int = 0

    def __init__(self) -> None:
        self.prices = {"oar": 5}

    @oarlock.command
    def pay(self, payment: Payment) -> int:
        self.total += self.prices["oar"] - FEE  # a comment
        self.total += int(settings.rate * fares[payment.zone].cents) + minimum.cents
        return RULES["round"](self.total) + settings.tax + tiers[0] + payment.zone.surcharge

    @oarlock.query
    def read(self) -> int:
        return self.total + 0
"""


@pytest.mark.parametrize(
    ("old", "new", "difference"),
    [
        ("a comment", "another one\n", ""),
        ("\n", "\r\n", ""),
        ("total + 0", "total + 1", ""),
        ("def read(self)", "def show(self, digits: int = 2)", ""),
        ("FEE = 1", "FEE = 2", "the command pay"),
        ("] - FEE", "] + FEE", "the command pay"),
        ('"cash"', '"card"', "the default of a field"),
        ("return 40", "return 65", "a function that commands call indirectly"),
        ("// 1", "// 2", "a function that commands call indirectly"),
        ("(10, 20)", "(10, 30)", "a table, an enum or a global setting"),
        ("tax=3", "tax=4", "a table, an enum or a global setting"),
        ('"0.5"', '"0.6"', "a table, an enum or a global setting"),
        ("Fare(250)", "Fare(260)", "a table, an enum or a global setting"),
        ("Fare(90)", "Fare(95)", "a table, an enum or a global setting"),
        ("port=80", "port=81", ""),
        ('"oar": 5', '"oar": 6', "the setting prices"),
        ("who.strip()", "who.lower()", "a validator, a function that commands call indirectly"),
        ("max_length=9", "max_length=8", "a validator"),
        ("    total: int = 0", "    total: int = 0\n    note: str = ''", "the type of the state"),
        ("(oarlock.StateMachine)", "(oarlock.StateMachine, version=2)", "a declaration of the class"),
    ],
)
def test_what_makes_another_automatic_build(tmp_path, monkeypatch, old, new, difference) -> None:
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)

    def identity(source: str) -> BuildIdentity:
        (tmp_path / "edited_bank.py").write_bytes(source.encode())
        try:
            adapter = MachineAdapter(import_module("edited_bank").Bank())
            return identify_build(default_build(adapter), adapter, survey_code(adapter))
        finally:
            del sys.modules["edited_bank"]

    before, after = identity(BANK), identity(BANK.replace(old, new))
    assert (after.difference(before.checksums) if after.build != before.build else "") == difference


@pytest.mark.processes
def test_the_automatic_build_is_the_same_in_every_process(tmp_path) -> None:
    (tmp_path / "bank.py").write_text(BANK)
    program = (
        "import bank; from oarlock.machine.adapter import MachineAdapter\n"
        "from oarlock.library.consistency.checked_machine import CheckedMachine\n"
        f"print(CheckedMachine(MachineAdapter(bank.Bank()), None, build={AUTOMATIC!r}).tracker.own)"
    )
    environments = [os.environ | {"PYTHONHASHSEED": seed} for seed in "12"]
    command = [sys.executable, "-c", program]
    assert len({subprocess.check_output(command, cwd=tmp_path, env=each) for each in environments}) == 1


def test_only_a_program_s_own_class_of_objects_has_an_automatic_build() -> None:
    class Database(SqliteMachine):
        pass

    machines = Counter(), NoState(), Structures(), Dict[str, int](), Database()
    assert [default_build(MachineAdapter(each)) for each in machines] == [AUTOMATIC, "", "", "", ""]
