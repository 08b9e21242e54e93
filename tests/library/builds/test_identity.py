"""Which edits make code with an unchanged name another build."""

import os
import re
import subprocess
import sys
from collections.abc import Callable
from contextvars import Context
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
from oarlock.machine.built_in.tenure import AUTOMATIC, Basis
from oarlock.machine.snapshots.settings import checksum_of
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


@pytest.mark.slow
@pytest.mark.parametrize(
    ("outside", "inside", "edited", "counts"),
    [
        ("", "from kiosk.prices import PRICE; self.total += PRICE", "prices", True),
        ("", "import kiosk.prices; self.total += kiosk.prices.PRICE", "prices", True),
        ("", "from . import prices; self.total += prices.PRICE", "rates", True),
        ("def price(): from .prices import PRICE; return PRICE", "self.total += price()", "rates", True),
        ("class Fee:\n def __int__(self): from .rates import RATE", "self.total = int(Fee())", "rates", True),
        ("", "from .prices import taxed; self.total += taxed()", "taxes", True),
        ("", "from .prices import PRICE; self.total += PRICE", "taxes", False),
        ("", "from .rates import RATE; self.total += RATE", "prices", False),
        ("def main(): import kiosk.prices", "import json; self.total += 1", "prices", False),
    ],
)
def test_an_automatic_build_covers_the_files_that_a_command_imports(
    tmp_path, monkeypatch, outside, inside, edited, counts
) -> None:
    (package := tmp_path / "kiosk").mkdir()
    (package / "__init__.py").touch()
    (package / "shop.py").write_text(SHOP.format(outside=outside, inside=inside))
    (package / "prices.py").write_text(
        "from .rates import RATE\nPRICE = 1 * RATE\ndef taxed(): from .taxes import TAX; return PRICE + TAX\n"
    )
    (package / "taxes.py").write_text("TAX = 1\n")
    (package / "rates.py").write_text("RATE = 1\n")
    monkeypatch.syspath_prepend(tmp_path)

    def build():
        adapter = MachineAdapter(import_module("kiosk.shop").Shop())
        return identify_build(AUTOMATIC, adapter, survey_code(adapter)).build

    try:
        before, path = build(), package / f"{edited}.py"
        assert not {"kiosk.prices", "kiosk.rates"} & sys.modules.keys()
        path.write_bytes(path.read_text().replace("\n", "\r\n").encode())
        assert build().all_sources == before.all_sources
        path.write_text(path.read_text().replace("1", "2"))
        changed = {each for each in Basis if build().all_sources[each] != before.all_sources[each]}
        assert changed == ({Basis.EFFECT, Basis.FILES} if counts else set())
    finally:
        for name in ("kiosk", "kiosk.shop"):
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


@pytest.fixture
def identity(tmp_path, monkeypatch) -> Callable[[str], BuildIdentity]:
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)

    def identify(source: str) -> BuildIdentity:
        (tmp_path / "edited_bank.py").write_bytes(source.encode())
        try:
            adapter = MachineAdapter(import_module("edited_bank").Bank())
            return identify_build(default_build(adapter), adapter, survey_code(adapter))
        finally:
            del sys.modules["edited_bank"]

    return identify


@pytest.mark.slow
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
        ("// 1", "// 2", "a table, an enum or a global setting, a function that commands call indirectly"),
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
def test_what_makes_another_automatic_build(identity, old, new, difference) -> None:
    before, after = identity(BANK), identity(BANK.replace(old, new))
    assert (after.difference(before.checksums) if after.build != before.build else "") == difference


SMALL_BANK = """
import collections, dataclasses, datetime, decimal, enum, oarlock, operator, pydantic, re, string, types
from typing import Annotated
{outside}

class Bank(oarlock.StateMachine):
    total: int = 0

    @oarlock.command
    def pay(self, key: str, order: globals().get("Order", str)) -> object:
        {inside}
"""
ORDER = "class Order(pydantic.BaseModel):\n  item: "
LINE = """
class Line(pydantic.BaseModel):
  count: int
  @pydantic.field_validator('count')
  def _check(cls, count): return count + <1|2>
"""
SOME_LINES = "Annotated[list[Line], pydantic.Field(min_length=1)]"
BEHIND_ALIAS = f"\ntype Lines = {SOME_LINES}\n{ORDER}Lines"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("outside", "inside"),
    [
        ("", "return <1|2>"),
        ("", "return <all|any>(each for each in key)"),
        ("", "return t'{key!<r|s>}'.interpolations[0].conversion"),
        ("", "try:\n  int(key)\n<  return key[0]\nexcept: return|except: return\nreturn key[0]>"),
        ("def a(): return <1|2>\ndef b(): return <2|1>", "return a() - b()"),
        ("def less(<a, b|b, a>): return <a - b|b - a>", "return less(a=2, b=1)"),
        ("FEES = frozendict(a=<1|2>)", "return FEES[key]"),
        ("FEES = {'a': frozendict(b=lambda: <1|2>)}", "return FEES[key][key]()"),
        ("FEES = types.MappingProxyType({'a': <1|2>})", "return FEES[key]"),
        ("fees = collections.Counter(a=<1|2>)", "return fees[key]"),
        ("rules = {'a': (max, re.compile('<a|b>'))}", "return rules[key][1].pattern"),
        ("FEE = <1|2>\nrules = {'a': lambda: FEE}", "return rules[key]()"),
        ("def flat(fee): return lambda: fee\nrules = {'a': flat(<1|2>)}", "return rules[key]()"),
        ("FEE = <1|2>\nclass Rule:\n  def fee(self): return FEE\nrule = Rule()", "return rule.fee()"),
        (
            "class Zone(enum.Enum):\n  A = 1\n  @enum.property\n  def fee(self): return <1|2>",
            "return Zone.A.fee",
        ),
        (ORDER + "Annotated[str, pydantic.StringConstraints(to_lower=<True|False>)]", "pass"),
        (ORDER + "list[Annotated[str, pydantic.Field(pattern='<a|b>')]]", "pass"),
        (ORDER + "Annotated[int, pydantic.AfterValidator(lambda n: n + <1|2>)] | None", "pass"),
        (LINE + ORDER + SOME_LINES, "pass"),
        (LINE + BEHIND_ALIAS, "pass"),
        ("class Line(pydantic.BaseModel):\n  count: int = <1|2>" + BEHIND_ALIAS, "pass"),
        (
            "class Line(pydantic.BaseModel):\n  def fee(self): return <1|2>" + BEHIND_ALIAS,
            "return order.item[0].fee()",
        ),
    ],
)
def test_the_automatic_build_sees_an_edit(identity, outside, inside) -> None:
    """`<old|new>` marks the edit."""
    source = SMALL_BANK.format(outside=outside, inside=inside.replace("\n", "\n" + 8 * " "))
    before, after = sides_of(source)
    assert identity(before).build == identity(before).build != identity(after).build


TIERS = "[<(1, 'silver'), (2, 'gold')|(2, 'gold'), (1, 'silver')>]"
PAIR = "def a(): return 1\ndef b(): return 2\n"
DATA_EDITS = [
    f"rule = {TIERS}",
    f"RULE = rule = {{'a': {TIERS}}}",
    f"rule = 0\n{ORDER}list[tuple[int, str]] = {TIERS}",
    PAIR + "rule = [<a, b|b, a>]",
    "class A: pass\nclass B: pass\nrule = [<A, B|B, A>]",
    "Zone = enum.StrEnum('Zone', 'A B')\nrule = [<Zone.A, Zone.B|Zone.B, Zone.A>]",
    "rule = [datetime.time(each) for each in (<8, 9|9, 8>)]",
    "rule = [re.compile(each) for each in '<ab|ba>']",
    "rule = {'a': lambda: <1|2>, 'b': lambda: <2|1>}",
    "def flat(fee): return lambda: fee\nrule = {'a': flat(<1|2>), 'b': flat(<2|1>)}",
    "rule = operator.attrgetter('<real|imag>')",
    "rule = {'a': operator.itemgetter(<0|1>)}",
    "rule = operator.methodcaller('<lower|upper>')",
    "rule = string.Template('<a|b> $who')",
    "rule = '<a|b> {}'.format",
    "class rule(<ValueError|KeyError>): pass",
    "@dataclasses.dataclass\nclass rule:\n  a: int = dataclasses.field(compare=<True|False>)",
    "rule = 0\ndecimal.getcontext().rounding = decimal.ROUND_<UP|DOWN>",
    "rule = 0\ndecimal.getcontext().prec = <6|7>",
]
FROM_SETS = """
rule = {
    "names": list(set("abcdefgh")),
    "fees": {each: [(1, each), (2, each)] for each in set("abcdefgh")},
    "pairs": {(each, 1) for each in "abcdefgh"},
    "checks": {(lambda each: lambda: each)(each) for each in set("abcdefgh")} | {lambda: 1, lambda: 2},
    "by_check": {(lambda each: lambda: each)(each): 1 for each in set("abcdefgh")},
    "marked": (lambda mark: lambda: mark)(object()),
    "keys": {operator.attrgetter(each) for each in "abcdefgh"},
}
"""


def sides_of(source: str) -> list[str]:
    return [re.sub(r"<([^<>|]*)\|([^<>]*)>", side, source) for side in (r"\1", r"\2")]


@pytest.mark.slow
@pytest.mark.parametrize("outside", DATA_EDITS)
def test_the_automatic_build_sees_an_edit_of_data(identity, outside) -> None:
    before, after = sides_of(SMALL_BANK.format(outside=outside, inside="return rule"))
    builds = [Context().run(identity, each).build for each in (before, before, after)]
    assert builds[0] == builds[1] != builds[2]


def test_the_order_of_a_setting_only_counts_for_the_build(identity) -> None:
    before, after = sides_of(BANK.replace('{"oar": 5}', TIERS).replace('["oar"]', "[0][0]"))
    assert identity(after).difference(identity(before).checksums) == "the setting prices"
    assert len({checksum_of(eval(each)) for each in sides_of(TIERS)}) == 1, "Oarlock 0.10 has stored it"


@pytest.mark.processes
def test_data_gives_the_same_automatic_build_with_any_hash_seed(tmp_path) -> None:
    for number, outside in enumerate([*DATA_EDITS, FROM_SETS]):
        source = SMALL_BANK.format(outside=outside, inside="return rule")
        (tmp_path / f"bank{number}.py").write_text(sides_of(source)[0])
    program = (
        "from oarlock.machine.adapter import MachineAdapter\n"
        "from oarlock.library.consistency.checked_machine import CheckedMachine\n"
        f"for number in range({len(DATA_EDITS) + 1}):\n"
        "  adapter = MachineAdapter(__import__(f'bank{number}').Bank())\n"
        f"  print(CheckedMachine(adapter, None, build={AUTOMATIC!r}).tracker.own)"
    )
    environments = [os.environ | {"PYTHONHASHSEED": seed} for seed in "12"]
    command = [sys.executable, "-c", program]
    one, other = (subprocess.check_output(command, cwd=tmp_path, env=each) for each in environments)
    assert one.splitlines() == other.splitlines()


def test_a_constant_that_only_runs_outside_commands_may_differ_between_hosts(identity) -> None:
    outside = (
        "HOST = 'a'\nclass Mailer:\n  def __init__(self): self.sender = HOST\n  def send(self): pass\n"
        f"mailer = Mailer()\n{ORDER}str\n  def is_local(self): return self.item == HOST"
    )
    source = SMALL_BANK.format(outside=outside, inside="mailer.send()")
    assert identity(source).build == identity(source.replace("'a'", "'b'")).build


@pytest.mark.slow
@pytest.mark.parametrize("name", [AUTOMATIC, "1"])
@pytest.mark.parametrize(
    ("outside", "price"),
    [
        ("lazy from kiosk.prices import PRICE", "PRICE"),
        ("lazy import kiosk.prices", "kiosk.prices.PRICE"),
        ("lazy from kiosk import prices", "prices.PRICE"),
        ("import kiosk", "kiosk.price()"),
    ],
)
def test_a_build_covers_a_lazy_import_whether_or_not_it_has_run(tmp_path, monkeypatch, name, outside, price):
    (package := tmp_path / "kiosk").mkdir()
    (package / "__init__.py").write_text("lazy from kiosk.prices import price")
    outside += "\nlazy import optional_dependency\nlazy import kiosk.reports"
    inside = f"self.total += optional_dependency.PRICE if self.total else {price}"
    (package / "shop.py").write_text(SHOP.format(outside=outside, inside=inside))
    (package / "reports.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)

    def build(price: int, *, has_run: bool = False):
        (package / "prices.py").write_text(f"PRICE = {price}\ndef price(): return PRICE")
        try:
            shop = import_module("kiosk.shop").Shop
            if has_run:
                shop().sell()
            own = CheckedMachine(MachineAdapter(shop()), None, build=name).tracker.own
            assert "kiosk.reports" not in sys.modules, "no command uses it"
            return own
        finally:
            for each in ("kiosk", "kiosk.shop", "kiosk.prices"):
                sys.modules.pop(each, None)

    assert build(1) == build(1, has_run=True) != build(2)


def test_hosts_may_differ_in_constants_but_not_in_indirect_code(identity) -> None:
    shared = identity(BANK).shared_by_hosts
    assert identity(BANK.replace("FEE = 1", "FEE = 2").replace("tax=3", "tax=4")).shared_by_hosts == shared
    assert identity(BANK.replace("return 40", "return 65")).shared_by_hosts != shared


def test_a_frozendict_is_a_setting(identity) -> None:
    source = BANK.replace('{"oar": 5}', "frozendict(oar=5)")
    edited = identity(source.replace("oar=5", "oar=6"))
    assert edited.difference(identity(source).checksums) == "the setting prices"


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


def test_only_a_program_s_own_class_has_an_automatic_build() -> None:
    class Database(SqliteMachine):
        pass

    machines = Counter(), NoState(), Structures(), Dict[str, int](), Database()
    assert [default_build(MachineAdapter(each)) for each in machines] == [AUTOMATIC, "", "", "", AUTOMATIC]
