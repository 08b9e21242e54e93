"""A refused start ends with the lines to write. These tests paste them into the program, and start again."""

import re
import shutil
import sys
import traceback
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from types import ModuleType
from typing import Any
from zlib import crc32

import pytest

import oarlock
from oarlock.library.consistency.checksum_files import DIRECTORY, read_checksums
from oarlock.library.member import safeguards
from oarlock.server.processes import HOST, PortReservation
from oarlock.sync import Replica
from tests.polling import insist

PROGRAM = """
import enum
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, NamedTuple, NotRequired, TypedDict
from uuid import UUID, uuid4

import msgspec
import oarlock
import pydantic
from oarlock.batteries import Counter, Dict, List, Queue, Set


class State(enum.Enum):
    NEW = 1
    PAID = 2


class Place(NamedTuple):
    row: int
    seat: int


class Card(TypedDict):
    number: str


class Options(msgspec.Struct, omit_defaults=True):
    colour: str = "red"


@dataclass(kw_only=True)
class Line:
    item: str
    count: int


class Gift(pydantic.BaseModel):
    text: str
    hours: int = 2
    year: int = pydantic.Field(2019, ge=0)
    code: str = "007"


class Order(pydantic.BaseModel):
    customer: str
    note: str
    lines: list[Line]
    state: State
    days: list[int] = [3]
    rate: int = 12
    back: datetime | None = None
    gifts: list[Gift] = pydantic.Field(max_length=3)


class Shop(oarlock.StateMachine):
    orders: list[Order]
    extras: tuple[Place, Card, Options] | None
    total: int
    stock: Dict[str, int]
    spare: dict[int, Line]
    mail: Queue[str]

    def __init__(self) -> None:
        self.orders = []
        self.extras = None
        self.total = 0
        self.stock = Dict[str, int]()
        self.spare = {}
        self.mail = Queue[str]()

    @oarlock.command
    def place(self, order: Order, amount: int) -> None:
        self.orders.append(order)

    @oarlock.command
    def note(self) -> None:
        self.extras = Place(1, 2), {"number": "4711"}, Options()
        self.total += 7
        self.stock["oar"] = 3
        self.spare[1] = Line(item="rope", count=1)
        self.mail.put("hello")

    @oarlock.query
    def shown(self) -> str:
        return repr([self.orders, self.extras, self.total, self.stock.copy(), self.spare, len(self.mail)])
"""


@contextmanager
def running(source: str, directory: Path) -> Iterator[tuple[Any, Any]]:
    sys.modules["shop"] = program = ModuleType("shop")
    program.__file__ = str(directory.with_name(f"shop_{crc32(source.encode())}.py"))
    Path(program.__file__).write_text(source)
    try:
        exec(compile(source, program.__file__, "exec"), vars(program))
        with closing(PortReservation()) as ports:
            listen = f"http://{HOST}:{ports.take()}"
            peers = {"a": f"http://{HOST}:1"}
            with Replica(
                program.Shop(), name="a", data_dir=directory, initial_cluster=peers, listen=listen
            ) as replica:
                yield program, replica
    finally:
        del sys.modules["shop"]


@pytest.fixture(scope="module")
def stored(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a directory with the data of a member that has stopped cleanly, and of one that has crashed."""
    root = tmp_path_factory.mktemp("stored")
    with running(PROGRAM, root / "stopped") as (program, replica):
        order = {"customer": "ann", "note": "ring", "lines": [{"item": "oar", "count": 2}], "state": 2}
        order["back"] = "2027-01-01T05:00:00"
        replica.submit(program.Shop.place, program.Order(**order, gifts=[{"text": "hi"}]), 5)
        replica.submit(program.Shop.note)
        status = replica.status()

        def has_checksum() -> None:  # Without one, no edit of a command could replay the log.
            states = read_checksums(root / "stopped" / DIRECTORY, int(status.id, 16)).states
            assert max(states, default=0) >= status.applied_index

        insist(has_checksum)
    shutil.copytree(root / "stopped", root / "crashed")
    for file in (root / "crashed" / "snapshots").iterdir():
        file.unlink()
    return root


@pytest.fixture(autouse=True)
def without_peers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(safeguards, "PEER_SECONDS", 0.5)


def edited(source: str, edits: dict[str, str]) -> str:
    for old, new in edits.items():
        assert old in source
        source = source.replace(old, new)
    return source


def following(message: str, source: str) -> str:
    """Write the lines with which a message ends into a program, each in place of one for the same name."""
    blocks = re.findall(r"^(.+) (\w+), write:((?:\n    .+)+)", message, re.MULTILINE)
    assert message.endswith(blocks[-1][2])
    for where, name, lines in blocks:
        for line in map(str.strip, lines.strip().splitlines()):
            source = PLACES[where](source, name, line)
    return source


def in_body(source: str, name: str, line: str) -> str:
    start = re.search(rf"class {name}\b.*:\n((?:    .+\n)+)", source)
    assert start is not None
    key = re.split("[ :]", line)[0]
    body, found = re.subn(rf"    {key}\b.*", lambda _: f"    {line}", start[1])
    return source[: start.start(1)] + (body if found else f"{body}    {line}\n") + source[start.end(1) :]


def in_statement(source: str, name: str, line: str) -> str:
    return re.sub(rf"(class {name}\(.*?)(, retired=.*)?\):", lambda found: f"{found[1]}, {line}):", source)


def in_parameters(source: str, name: str, line: str) -> str:
    key = line.partition(":")[0]
    source, found = re.subn(rf"(def {name}\(.*){key}: [^,)]+", lambda found: found[1] + line, source)
    return source if found else re.sub(rf"(def {name}\([^)]*)", lambda found: f"{found[1]}, {line}", source)


PLACES = {
    "In the body of": in_body,
    "In the __init__ of": lambda source, _, line: re.sub(
        rf"{line.partition(' = ')[0]} = .*", lambda _: line, source, count=1
    ),
    "In the class statement of": in_statement,
    "Among the parameters of": in_parameters,
    "Above": lambda source, name, line: source.replace(
        f"@oarlock.command\n    def {name}(", f"{line}\n    def {name}("
    ),
}
RENAME_FIELD, REMOVE_FIELD = {"customer": "buyer"}, {"    note: str\n": ""}
RENAME_ATTRIBUTE = {"total": "revenue"}
DAYS = {"days: list[int]": "days: list[timedelta]"}
EDITS: dict[str, tuple[dict[str, str], str]] = {
    "rename a field": (RENAME_FIELD, "buyer='ann'"),
    "rename a field that only Pydantic knows": ({"text: str": "greeting: str"}, "greeting='hi'"),
    "remove a field": (REMOVE_FIELD, "customer='ann', lines"),
    "retire a field too early": (
        REMOVE_FIELD | {"StateMachine": 'StateMachine, version=2, retired={"note": 2}'},
        "'ann', lines",
    ),
    "add a field": ({"    count: int\n": "    count: int\n    price: Decimal\n"}, "price=Decimal('0')"),
    "add a random field": (
        {"    state: State\n": "    state: State\n    id: UUID = pydantic.Field(default_factory=uuid4)\n"},
        "id=None",
    ),
    "add a key": ({"    number: str\n": "    number: str\n    owner: str\n"}, "4711"),
    "retype a field": ({"count: int": "count: str"}, "count=2"),
    "narrow a field": ({"item: str": "item: UUID"}, "item='oar'"),
    "change an omitted default": ({'"red"': '"blue"'}, "colour='blue'"),
    "rename and add in an array": ({"    seat: int\n": "    chair: int\n    floor: str = ''\n"}, "chair=2"),
    "remove an enum member": ({"    PAID = 2\n": ""}, "State.PAID"),
    "rename an enum member and add one": (
        {"    PAID = 2\n": "    SETTLED = 2\n    SENT = 3\n"},
        "State.SETTLED",
    ),
    "rename an attribute": (RENAME_ATTRIBUTE, " 7, "),
    "rename a battery": ({"stock": "left"}, "{'oar': 3}"),
    "remove an attribute": (
        {"    total: int\n": "", "self.total = 0": "", "self.total += 7": "", "self.total, ": ""},
        "), {'oar'",
    ),
    "retype an attribute": ({"total: int": "total: str", "total = 0": "total = ''"}, " 7, "),
    "make a dictionary a battery, and rename its class": (
        {"Line": "Row", "dict[int, Row]": "Dict[int, Row]", "spare = {}": "spare = Dict[int, Row]()"},
        "{1: Row(item='rope', count=1)}",
    ),
    "make a battery a dictionary": ({"Dict[str, int]()": "{}", "Dict[": "dict["}, "{'oar': 3}"),
    "make a queue a list": ({"Queue[str]()": "[]", "Queue[": "list["}, "}, 1]"),
    "make a queue another battery": ({"Queue[": "Set["}, "}, 1]"),
    "retype the items of batteries": (
        {"Dict[str, int]": "Dict[str, str]", "Queue[str]": "Queue[int]"},
        "{'oar': 3}",
    ),
    "add a constraint": ({"seat: int": "seat: Annotated[int, msgspec.Meta(le=1)]"}, "seat=2"),
    "add a constraint to a model, and retype a later field": (
        {"rate: int = 12": "rate: int = pydantic.Field(1, le=11)", "back: datetime": "back: date"},
        "rate=12, back=datetime.datetime(2027, 1, 1, 5, 0)",
    ),
    "make a number a duration": (DAYS, "days=[3]"),
    "give other meanings where only Pydantic knows the types": (
        {"hours: int": "hours: timedelta", "code: str": "code: int"}
        | {"year: int": "year: datetime", "2019, ge=0": "None, ge=datetime(1900, 1, 1)"},
        "hours=2, year=2019, code='007'",
    ),
    "four at once": (
        RENAME_FIELD | REMOVE_FIELD | RENAME_ATTRIBUTE | {"count: int": "count: str"},
        "buyer='ann', lines",
    ),
}
EDITS_AFTER_A_CRASH: dict[str, tuple[dict[str, str], str]] = {
    "rename a field": (RENAME_FIELD, "buyer='ann'"),
    "rename a command": ({"def place(": "def take("}, "ann"),
    "add a parameter": ({"amount: int": "amount: int, fee: int"}, "ann"),
    "remove a parameter": ({", amount: int": ""}, "ann"),
    "retype a parameter": ({"amount: int": "amount: str"}, "ann"),
    "make a number a duration": (DAYS, "days=[3]"),
}


@pytest.mark.slow
def test_the_advice_offers_an_alias_for_an_enum_member_with_a_new_name_and_value(stored, tmp_path) -> None:
    data = shutil.copytree(stored / "stopped", tmp_path / "data")
    source = edited(PROGRAM, {"    PAID = 2\n": "    SETTLED = 9\n"})
    with pytest.raises(oarlock.IncompatibleCode, match="write `PAID = SETTLED`"), running(source, data):
        pass


def check_advice(data: Path, edits: dict[str, str], expected: str) -> None:
    source = edited(PROGRAM, edits)
    with pytest.raises(oarlock.IncompatibleCode) as refusal, running(source, data):
        pass
    assert "".join(traceback.format_exception(refusal.value)).count("Traceback") == 1
    assert not re.search(r"Stored\b(?! values)|Entry", str(refusal.value))
    with running(following(str(refusal.value), source), data) as (program, replica):
        assert expected in replica.query(program.Shop.shown)


@pytest.mark.sampled(4)
@pytest.mark.slow
@pytest.mark.parametrize("edit", EDITS)
def test_an_edit_starts_once_the_advice_is_followed(stored: Path, tmp_path: Path, edit: str) -> None:
    check_advice(shutil.copytree(stored / "stopped", tmp_path / "data"), *EDITS[edit])


@pytest.mark.sampled(2)
@pytest.mark.slow
@pytest.mark.parametrize("edit", EDITS_AFTER_A_CRASH)
def test_the_log_is_replayed_once_the_advice_is_followed(stored: Path, tmp_path: Path, edit: str) -> None:
    check_advice(shutil.copytree(stored / "crashed", tmp_path / "data"), *EDITS_AFTER_A_CRASH[edit])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("data", "edits", "line"),
    [
        ("stopped", {"back: datetime": "back: date"}, "back: datetime | None = None"),
        (
            "stopped",
            {"rate: int = 12": "rate: date = date(2027, 1, 1)"},
            "rate: date | int = date(2027, 1, 1)",
        ),
        ("crashed", {"amount: int": "amount: str = 'none'"}, "amount: str | int = 'none'"),
    ],
)
def test_a_line_keeps_its_default(
    stored: Path, tmp_path: Path, data: str, edits: dict[str, str], line: str
) -> None:
    directory = shutil.copytree(stored / data, tmp_path / "data")
    with pytest.raises(oarlock.IncompatibleCode) as refusal, running(edited(PROGRAM, edits), directory):
        pass
    assert str(refusal.value).endswith(f"\n    {line}")
