"""A class is refused if a command certainly reads the clock or draws on chance. A doubt is only a warning."""

import datetime as dt
import logging
import random
import re
import sys
import time
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from functools import partial
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from random import choice
from types import ModuleType
from typing import NewType
from uuid import UUID, uuid4, uuid8

import pydantic
import pytest
from django.utils.crypto import get_random_string
from werkzeug import security

import oarlock
from oarlock.batteries import Dict, Parts
from oarlock.library.consistency.randomness_in_commands import (
    randomness_warnings,
    refuse_randomness,
    warn_of_randomness,
)
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.analysis import reach
from oarlock.server.processes import HOST, PortReservation

utc_now = partial(datetime.now, UTC)


def new_id() -> str:
    return uuid4().hex


def given_or_today(day: date | None = None) -> date:
    if day is None:
        day = date.today()
    return day


@dataclass
class Order:
    today: date
    id: UUID = field(default_factory=lambda: uuid4())


class Receipt(pydantic.BaseModel):
    at: datetime = pydantic.Field(default_factory=datetime.now)
    text: str


@dataclass(kw_only=True)
class Ticket:
    id: str = field(default_factory=new_id)
    seat: str


class Aliased(pydantic.BaseModel):
    created_at: datetime = pydantic.Field(default_factory=datetime.now, alias="createdAt")


class Careless(oarlock.StateMachine):
    free: set[str]
    last: str = ""

    def __init__(self) -> None:
        self.free, self.spare = set(), {"1A", "1B"}

    @property
    def _time(self) -> int:
        return time.time_ns()

    def _stamp(self) -> None:
        self.last = str(dt.date.today())

    @oarlock.command
    def direct(self) -> None:
        self.last = str(datetime.now(UTC))

    @oarlock.command
    def by_function(self) -> None:
        self.last = new_id()

    @oarlock.command
    def by_method(self) -> None:
        self._stamp()

    @oarlock.command
    def by_comprehension(self) -> None:
        self.last = "".join([choice("ab") for _ in range(3)])

    @oarlock.command
    def by_import(self) -> None:
        from secrets import token_hex

        self.last = token_hex()

    @oarlock.command
    def by_module(self) -> float:
        return time.time()

    @oarlock.command
    def by_default(self, today: date) -> Order:
        return Order(today)

    @oarlock.command
    def by_model(self) -> str:
        return Receipt(text=str(self.last)).model_dump_json()

    @oarlock.command
    def by_factory(self, seat: str) -> Ticket:
        return Ticket(seat=seat)

    @oarlock.command
    def by_property(self) -> int:
        return self._time

    @oarlock.command(was="second")
    def by_command(self) -> None:
        self.by_function()

    @oarlock.command
    def by_fallback(self, at: float | None = None) -> float:
        return at or time.time()

    @oarlock.command
    def by_partial(self) -> datetime:
        return utc_now()

    @oarlock.command
    def by_system(self) -> float:
        return random.SystemRandom().random()

    @oarlock.command
    def by_pop(self) -> str:
        return self.spare.pop()

    @oarlock.command
    def by_first(self) -> str | None:
        return next(iter(self.free), None)


class Careful(oarlock.StateMachine):
    time: float = 0.0
    names: set[str]
    numbers: set[int]
    line: list[str]

    def __init__(self) -> None:
        self.started = time.time()
        self.names, self.numbers, self.line = set(), set(), []

    @oarlock.command
    def pick(self) -> tuple[str, int, str, str]:
        return min(self.names), self.numbers.pop(), self.line.pop(), next(iter(sorted(self.names)))

    @oarlock.command
    def by_keyword(self, id: str, at: datetime) -> tuple[Ticket, Aliased]:
        return Ticket(seat="", id=id), Aliased(createdAt=at)

    @oarlock.command
    def place(self, order: Order, now: datetime, seed: int) -> str:
        self.time = oarlock.now() + random.Random(seed).random()
        return f"{order.today} {now.time()} {dt.time(seed % 24)} {time.strftime('%Y', time.gmtime(seed))}"

    @oarlock.command
    def copy(self, order: Order, at: datetime) -> tuple[Order, Receipt, bool]:
        return Order(order.today, order.id), Receipt(at=at, text=""), isinstance(order, Order)

    @oarlock.command
    def parse(self, text: str) -> Receipt:
        return Receipt.model_validate_json(text)

    @oarlock.query
    def age(self) -> float:
        return time.time() - self.started


class Doubtful(oarlock.StateMachine):
    seen: dict[str, float]

    def __init__(self) -> None:
        self.seen = {}

    @oarlock.command
    def by_name(self, name: str) -> float | None:
        return self.seen.get(name)

    @oarlock.command
    def measured(self) -> None:
        logging.debug("%s %s", time.perf_counter(), time.monotonic_ns())

    @oarlock.command
    def seeded(self, seed: int) -> float:
        random.seed(seed)
        return random.random()

    def _note(self, name: str | None = None) -> None:
        self.seen[name or new_id()] = 0.0

    @oarlock.command
    def given(self, name: str, day: date) -> date:
        self._note(name)
        return given_or_today(day)

    @oarlock.command
    def named(self, clock: str) -> bool:
        return clock == repr(time.time_ns)

    @oarlock.query
    def get(self, name: str) -> float:
        return time.time() - self.seen[name]


class Indirect(oarlock.StateMachine):
    def __init__(self) -> None:
        self.clock = time.time

    @oarlock.command
    def by_attribute(self) -> float:
        return self.clock()

    @oarlock.command
    def by_unpacking(self, form: dict[str, str]) -> Ticket:
        return Ticket(**form)

    @oarlock.command
    def by_validation(self, form: dict[str, str]) -> Receipt:
        return Receipt.model_validate(form)


class Shop(Parts):
    def __init__(self) -> None:
        self.orders = Dict[str, int]()

    @oarlock.command
    def place(self) -> None:
        self.orders[new_id()] = 1


class Mall(Parts):
    def __init__(self) -> None:
        self.shop = Shop()


class ExemptShop(Shop):
    @oarlock.command(unsafe_skip_determinism_check=True)
    def place(self) -> None:
        self.orders[new_id()] = 1


class HalfExemptShop(ExemptShop):
    @oarlock.command
    def reorder(self) -> None:
        self.orders[new_id()] = 2


def refused_commands(machine: oarlock.StateMachine) -> dict[str, str]:
    with pytest.raises(oarlock.UsageError, match=r"unsafe_skip_determinism_check=True") as caught:
        oarlock.Replica(machine, name="a", data_dir=None, initial_cluster={"a": f"http://{HOST}:1"})
    return dict(re.findall(r"the command (\S+) uses (.*?) at ", str(caught.value)))


def test_each_certain_way_to_a_source_is_refused() -> None:
    assert refused_commands(Careless()) == {
        "direct": "datetime.datetime.now()",
        "by_function": "uuid.uuid4()",
        "by_method": "datetime.date.today()",
        "by_comprehension": "random.choice()",
        "by_import": "secrets.token_hex()",
        "by_module": "time.time()",
        "by_default": "uuid.uuid4()",
        "by_model": "datetime.datetime.now()",
        "by_factory": "uuid.uuid4()",
        "by_property": "time.time_ns()",
        "by_command": "uuid.uuid4()",
        "by_fallback": "time.time()",
        "by_partial": "datetime.datetime.now()",
        "by_system": "random.SystemRandom()",
        "by_pop": "the order of the set spare",
        "by_first": "the order of the set free",
    }


type Seat = str
type Pool[T = str] = set[T]
Code = NewType("Code", str)


class WithAliases(oarlock.StateMachine):
    seats: set[Seat]
    names: Pool
    codes: Pool[Code]
    numbers: Pool[int]

    def __init__(self) -> None:
        self.seats, self.names, self.codes, self.numbers = set(), set(), set(), set()

    @oarlock.command
    def seat(self) -> str:
        return self.seats.pop()

    @oarlock.command
    def name(self) -> str:
        return self.names.pop()

    @oarlock.command
    def code(self) -> str:
        return next(iter(self.codes))

    @oarlock.command
    def number(self) -> int:
        return self.numbers.pop()


def test_an_alias_hides_no_set_of_strings() -> None:
    assert sorted(refused_commands(WithAliases())) == ["code", "name", "seat"]


LAZY = """
import oarlock
lazy import time
lazy from uuid import uuid4
lazy from tests.library.consistency.test_randomness_in_commands import Ticket, new_id

class Lazy(oarlock.StateMachine):
    @oarlock.command
    def by_module(self) -> None: time.time()
    @oarlock.command
    def by_name(self) -> None: uuid4()
    @oarlock.command
    def by_function(self) -> None: new_id()
    @oarlock.command
    def by_factory(self) -> None: Ticket(seat="a")
"""


def module_with(source: str, file: Path) -> ModuleType:
    file.parent.mkdir(exist_ok=True)
    file.write_text(source)
    spec = spec_from_file_location(file.stem, file)
    spec.loader.exec_module(module := module_from_spec(spec))
    return module


def test_a_source_behind_a_lazy_import_is_refused(tmp_path) -> None:
    module = module_with(LAZY, tmp_path / "lazy_shop.py")
    assert sorted(refused_commands(module.Lazy())) == ["by_factory", "by_function", "by_module", "by_name"]


FOR_TYPE_CHECKERS = """
import dataclasses, time, typing, uuid, oarlock
if typing.TYPE_CHECKING:
    from decimal import Decimal

def rounded(amount: Decimal) -> Decimal: return amount
def stamped(amount: Decimal): return amount, time.time()

@dataclasses.dataclass
class Line:
    amount: Decimal
    id: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)

class Till(oarlock.StateMachine):
    @oarlock.command
    def beside(self) -> None: uuid.uuid4(), rounded(1)
    @oarlock.command
    def inside(self) -> None: stamped(1)
    @oarlock.command
    def by_default(self) -> None: Line(1)
"""


def test_a_type_that_only_type_checkers_import_hides_no_source(tmp_path) -> None:
    till = module_with(FOR_TYPE_CHECKERS, tmp_path / "till.py").Till()
    assert sorted(refused_commands(till)) == ["beside", "by_default", "inside"]


def unreadable() -> None:
    pass


unreadable.__signature__ = "is no signature"


class Opaque(oarlock.StateMachine):
    @oarlock.command
    def harmless(self) -> None:
        unreadable()

    @oarlock.command
    def harmful(self) -> str:
        unreadable()
        return new_id()


def test_a_function_that_cannot_be_searched_is_warned_of_and_hides_no_other() -> None:
    assert refused_commands(Opaque()) == {"harmful": "uuid.uuid4()"}
    warnings = "\n".join(randomness_warnings(MachineAdapter(Opaque())))
    assert re.search(r"the search of unreadable at \S+ has failed with TypeError", warnings)
    assert "uses uuid.uuid4()" in warnings


def test_a_failure_of_the_whole_search_is_logged(caplog, monkeypatch) -> None:
    adapter = MachineAdapter(Careful())
    monkeypatch.delattr(reach.Reach, "_look_up")
    warn_of_randomness(adapter)
    assert re.search(r"in the commands of \S*Careful has failed with AttributeError", caplog.text)


in_tenant = partial(uuid8, 1, 2)


class WithLibraries(oarlock.StateMachine):
    @oarlock.command
    def by_django(self) -> str:
        return get_random_string(8)

    @oarlock.command
    def by_werkzeug(self, password: str) -> str:
        return security.generate_password_hash(password)

    @oarlock.command
    def by_uuid8(self, block: int) -> UUID:
        return uuid8(block)

    @oarlock.command
    def from_arguments(self, block: int, hashed: str) -> tuple[str, UUID, bool]:
        return uuid8(1, 2, c=block).hex.upper(), in_tenant(block), security.check_password_hash(hashed, "")


def test_the_usual_sources_of_libraries_are_refused() -> None:
    assert refused_commands(WithLibraries()) == {
        "by_django": "django.utils.crypto.get_random_string()",
        "by_werkzeug": "werkzeug.security.generate_password_hash()",
        "by_uuid8": "uuid.uuid8()",
    }


ID_LIBRARIES = {
    "ulid": "class ULID: pass",
    "shortuuid": "class ShortUUID:\n def uuid(self, name=None): pass\nuuid = ShortUUID().uuid",
    "nanoid": "def generate(size=21): pass",
    "templates": "def generate(): pass",
}
"""Stand-ins that export their names as the real packages do. The search never calls them."""
WITH_IDS = """
import dataclasses, oarlock, shortuuid, templates
from nanoid import generate
from ulid import ULID

@dataclasses.dataclass
class Row:
    id: ULID = dataclasses.field(default_factory=ULID)

class Ids(oarlock.StateMachine):
    @oarlock.command
    def by_ulid(self) -> None: str(ULID())
    @oarlock.command
    def by_default(self) -> None: Row()
    @oarlock.command
    def by_shortuuid(self) -> None: shortuuid.uuid()
    @oarlock.command
    def by_nanoid(self) -> None: generate(size=8)
    @oarlock.command
    def given(self, id: bytes) -> None:
        isinstance(ULID(id), ULID), ULID.from_bytes(id), shortuuid.uuid(name="a"), templates.generate()
"""


def test_a_library_for_ids_is_refused_unless_its_arguments_decide_the_id(tmp_path, monkeypatch) -> None:
    for name, source in ID_LIBRARIES.items():
        monkeypatch.setitem(sys.modules, name, module_with(source, tmp_path / "site-packages" / f"{name}.py"))
    ids = module_with(WITH_IDS, tmp_path / "ids.py").Ids
    assert sorted(refused_commands(ids())) == ["by_default", "by_nanoid", "by_shortuuid", "by_ulid"]
    assert not any("command given" in each for each in randomness_warnings(MachineAdapter(ids())))


def test_the_refusal_names_the_part_and_the_line() -> None:
    line = new_id.__code__.co_firstlineno + 1
    with pytest.raises(oarlock.UsageError) as caught:
        refuse_randomness(MachineAdapter(Mall()))
    assert f"the command shop.place uses uuid.uuid4() at {__file__}:{line}. " in str(caught.value)


def test_an_exemption_only_covers_its_own_command() -> None:
    assert refused_commands(HalfExemptShop()) == {"reorder": "uuid.uuid4()"}


def test_what_only_looks_like_a_source_or_runs_in_no_command_is_not_reported() -> None:
    assert randomness_warnings(MachineAdapter(Careful())) == []


async def warnings_at_the_start(machine: oarlock.StateMachine, caplog) -> set[tuple[str, str]]:
    ports = PortReservation()
    peers = {"a": f"http://{HOST}:{ports.take()}"}
    async with oarlock.Replica(machine, name="a", data_dir=None, initial_cluster=peers):
        ports.close()
    return set(re.findall(r"the command (\S+) (?:may use|uses) (.*?) at ", caplog.text))


async def test_a_doubt_is_only_a_warning(caplog) -> None:
    assert await warnings_at_the_start(Doubtful(), caplog) == {
        ("by_name", "time.time()"),
        ("measured", "time.perf_counter()"),
        ("measured", "time.monotonic_ns()"),
        ("seeded", "random.seed()"),
        ("seeded", "random.random()"),
        ("given", "uuid.uuid4()"),
        ("given", "datetime.date.today()"),
        ("named", "time.time_ns()"),
    }


async def test_a_source_that_the_state_or_the_arguments_may_replace_is_only_a_warning(caplog) -> None:
    assert await warnings_at_the_start(Indirect(), caplog) == {
        ("by_attribute", "time.time()"),
        ("by_unpacking", "uuid.uuid4()"),
        ("by_validation", "datetime.datetime.now()"),
    }


async def test_an_exempt_command_starts_without_a_warning(caplog) -> None:
    assert not await warnings_at_the_start(ExemptShop(), caplog)
