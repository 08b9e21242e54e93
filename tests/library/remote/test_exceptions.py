"""The arguments and attributes of an exception reach a client exactly if they are data, and else as text."""

import enum
from collections import Counter, OrderedDict
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pydantic_core
import pytest

import oarlock
from oarlock.library.remote.failures import Failure, any_imported, known_to
from oarlock.machine.encoding.mappings import FrozenDict
from tests.machine.evolution import test_placement
from tests.machine.evolution.test_placement import Box as ImportedBox


class Declined(Exception):
    def __init__(self, value: Any) -> None:
        super().__init__(value)
        self.value = value


class Reason(enum.Enum):
    LATE = 1


class Access(enum.Flag):
    READ = 1
    WRITE = 2


class Seat(NamedTuple):
    row: int
    price: Decimal


@dataclass(frozen=True)
class Fee:
    amount: int

    def __post_init__(self) -> None:
        object.__setattr__(self, "amount", 2 * self.amount)


class Till(oarlock.StateMachine):
    pass


def received(failure: Failure, find: Any = None) -> Any:
    sent = msgspec.msgpack.decode(msgspec.msgpack.encode(failure), type=Failure)
    return sent.exception(find or known_to([Till()]))


DATA = [
    Decimal("2.50"),
    -(1 << 70),
    Fraction(1, 3),
    1j,
    UUID(int=7),
    Path("/a"),
    date(2030, 1, 2),
    time(3, 4, tzinfo=UTC),
    timedelta(-1, 2, 3),
    datetime(2030, 1, 2),
    datetime(2030, 1, 2, tzinfo=timezone(timedelta(hours=2), "EET")),
    datetime(2030, 10, 27, 2, 30, tzinfo=ZoneInfo("Europe/Oslo"), fold=1),
    [4, (5.0, None), {b"a"}, frozenset([True])],
    ["class", "os", "system", []],
    {(1, 2): OrderedDict(a=Counter("aab"))},
    FrozenDict(a=[FrozenDict()]),
    "a" * 20_000,
    Reason.LATE,
    [Access.READ | Access.WRITE, Access(0)],
    Seat(1, Decimal(2)),
    {Fee(1): ImportedBox(2)},
]


@pytest.mark.parametrize("find", [None, any_imported])
@pytest.mark.parametrize("value", DATA, ids=lambda value: type(value).__name__)
def test_data_arrives_exactly(value: Any, find: Any) -> None:
    error = received(Failure.of(Declined(value)), find)
    assert (type(error), repr(error.args), repr(error.value)) == (Declined, repr((value,)), repr(value))
    assert error.value == value


def circular() -> list[Any]:
    value: list[Any] = []
    value += [value, value]
    return value


@pytest.mark.parametrize(
    "value",
    [[range(3)], test_placement.Pair(1, 2), circular(), [0] * 20_000, ["a" * 1000] * 100],
    ids=["no data", "unknown class", "circular", "many", "large"],
)
def test_other_values_arrive_as_text_beside_the_data(value: Any) -> None:
    error = Declined(value)
    error.amount = Decimal(1)
    assert vars(received(Failure.of(error))) == {"value": str(value)[:10_000], "amount": Decimal(1)}


@pytest.mark.parametrize(
    "tree",
    [
        ["class", "subprocess", "Popen", ["dict"]],
        ["class", __name__, "Declined", ["dict"]],
        ["class", __name__, "Fee", ["dict"]],
        ["class", __name__, "Reason", ["list", "EARLY"]],
        ["ZoneInfo", "../../etc/passwd"],
        ["a kind of a later release"],
        {},
    ],
)
def test_data_that_the_client_cannot_rebuild_stays_text(tree: Any) -> None:
    failure = Failure(__name__, "Declined", ["text"], {}, data={0: msgspec.msgpack.encode(tree)})
    assert received(failure, any_imported).args == ("text",)


def test_a_client_that_ignores_the_exact_data_gets_text() -> None:
    failure = Failure.of(Declined([Decimal(1)]))
    assert (failure.arguments, failure.attributes) == (["[Decimal('1')]"], {"value": "[Decimal('1')]"})


@dataclass(slots=True, kw_only=True)
class OverQuota(Exception):
    used: int
    price: Decimal | None


@dataclass(slots=True, frozen=True)
class Frozen(Exception):
    seat: Seat


class Batch(ExceptionGroup[Exception]):
    def __new__(cls, errors: list[Exception], status: int) -> Any:
        batch = super().__new__(cls, f"status {status}", errors)
        batch.status = status
        return batch


class Booking(pydantic.BaseModel):
    seats: int = pydantic.Field(gt=0)
    prices: list[Decimal] = []
    code: str = ""

    @pydantic.field_validator("code")
    @classmethod
    def _check(cls, code: str) -> str:
        if code == "own":
            raise pydantic_core.PydanticCustomError("taken", "{code} is taken", {"code": code})
        raise ValueError("no such code")


class Login(pydantic.BaseModel, hide_input_in_errors=True, extra="forbid"):
    pin: int


def invalid(model: Any = Booking, **fields: Any) -> Any:
    with pytest.raises(pydantic.ValidationError) as raised:
        model(**fields)
    return raised.value


def noted(error: Exception) -> Exception:
    error.add_note("in line 3")
    return error


def described(error: Any) -> Any:
    """Return all that a caller can see of an exception, apart from where it was raised."""
    names = ("used", "price", "seat", "value", "status", "errno", "filename", "name", "message")
    members = [(described(each), vars(each).get("__notes__")) for each in getattr(error, "exceptions", ())]
    lines = repr(error.errors()) if isinstance(error, pydantic.ValidationError) else None
    fields = [repr(getattr(error, name, None)) for name in names]
    return type(error), str(error), repr(error.args), fields, members, lines


EXCEPTIONS = {
    "slots": lambda: OverQuota(used=3, price=None),
    "frozen": lambda: Frozen(Seat(1, Decimal(2))),
    "file": lambda: FileNotFoundError(2, "No such file", "a.txt"),
    "import": lambda: ImportError("no", name="shop"),
    "wrapper": lambda: Declined(KeyError("a")),
    "group": lambda: ExceptionGroup(
        "two", [noted(Declined(Decimal(1))), OverQuota(used=1, price=Decimal(2))]
    ),
    "nested": lambda: ExceptionGroup("a", [ExceptionGroup("b", [invalid(), oarlock.Busy("c")]), KeyError()]),
    "own group": lambda: Batch([ValueError("a")], 422),
    "pydantic": lambda: invalid(seats=0, prices=[1, "x"], code="a"),
    "own type": lambda: invalid(code="own"),
}


@pytest.mark.parametrize("is_brief", [False, True])
@pytest.mark.parametrize("find", [None, any_imported])
@pytest.mark.parametrize("name", EXCEPTIONS)
def test_an_exception_arrives_with_its_content(name: str, find: Any, is_brief: bool) -> None:
    error = EXCEPTIONS[name]()
    arrived = received(Failure.of(error, is_brief=is_brief), find)
    assert described(arrived) == described(error)


@pytest.mark.parametrize("fields", [{"pin": "secret"}, {"password": "secret"}, {"input_value=": "secret"}])
def test_a_hidden_input_is_not_sent(fields: dict[str, str]) -> None:
    error = invalid(Login, **fields)
    assert b"secret" not in msgspec.msgpack.encode(Failure.of(ExceptionGroup("one", [error])))
    assert b"secret" not in msgspec.msgpack.encode(failure := Failure.of(error))
    assert str(arrived := received(failure)) == str(error)
    assert arrived.errors() == [each | {"input": None} for each in error.errors()]


@pytest.mark.parametrize("letter", ["a", "ä"])
def test_no_more_of_an_input_is_sent_than_the_message_shows(letter: str) -> None:
    """The input of a missing field is the whole record."""
    failure = Failure.of(error := invalid(name=letter * 30, password="secret", street=letter * 30))
    assert b"secret" not in msgspec.msgpack.encode(failure)
    assert f"input_value={received(failure).errors()[0]['input']}," in str(error)


@pytest.mark.parametrize("in_group", [False, True])
def test_a_large_validation_error_is_read_once(in_group: bool) -> None:
    shown = []

    class Price:
        def __repr__(self) -> str:
            shown.append(self)
            return "a price"

    error = invalid(seats=1, prices=[Price() for _ in range(5000)])
    arrived = received(Failure.of(ExceptionGroup("one", [error]) if in_group else error, is_brief=True))
    *kept, rest = (arrived.exceptions[0] if in_group else arrived).errors()
    assert rest["msg"] == f"{5000 - len(kept):,} more errors were too much to send"
    assert len(shown) == len(set(shown)) < 5000


def test_a_member_that_cannot_be_rebuilt_leaves_the_others_intact() -> None:
    group = ExceptionGroup("three", [pytest.UsageError("unknown"), Declined(range(3)), Declined(circular())])
    unknown, *others = received(Failure.of(group)).exceptions
    assert (type(unknown), str(unknown)) == (oarlock.CommandFailed, "UsageError: unknown")
    assert [(type(each), each.value) for each in others] == [
        (Declined, "range(0, 3)"),
        (Declined, "[[...], [...]]"),
    ]


def test_a_group_that_is_too_large_says_how_many_members_it_lacks() -> None:
    failure = Failure.of(ExceptionGroup("many", [ValueError(number) for number in range(5000)]))
    *kept, rest = received(failure).exceptions
    assert [each.args for each in kept] == [(number,) for number in range(500)]
    assert (type(rest), str(rest)) == (oarlock.CommandFailed, "4,500 more errors were too much to send")
    assert len(msgspec.msgpack.encode(failure)) < 100_000


def test_large_inputs_do_not_cost_a_validation_error_its_class() -> None:
    error = invalid(prices=["x"] * 20_000)
    first, second, *_, rest = received(Failure.of(error)).errors()
    assert (first["type"], first["loc"], first["input"][:12]) == ("missing", ("seats",), "{'prices': [")
    assert (second, rest["type"]) == (error.errors()[1], "too_many_errors")


def test_exceptions_that_refer_to_each_other_arrive() -> None:
    members = [Declined(number) for number in range(20)]
    group = ExceptionGroup("knot", members)
    for each in members:
        each.group = group
    assert [each.value for each in received(Failure.of(group)).exceptions] == [*range(20)]


def test_no_constructor_of_the_application_runs() -> None:
    created = []

    class Counted(Exception):
        def __new__(cls, *arguments: Any) -> Any:
            created.append(arguments)
            return super().__new__(cls, *arguments)

    group = received(Failure.of(ExceptionGroup("one", [Counted(1)])), any_imported)
    assert ([(type(each), each.args) for each in group.exceptions], created) == ([(Counted, (1,))], [(1,)])


@pytest.mark.parametrize(
    "items",
    [
        ["list", "no members", ["list"]],
        ["list", "text", ["list"], "no exception"],
        ["list", 7, ["list"], ["exception", "builtins", "KeyError", ["list"], ["dict"], ["list"]]],
        ["list", "short", ["list"], ["exception", "builtins"]],
    ],
)
def test_a_group_with_wrong_data_becomes_a_stand_in(items: Any) -> None:
    data = {"__items__": msgspec.msgpack.encode(items)}
    error = received(Failure("builtins", "ExceptionGroup", ["a", "[]"], {"__items__": None}, data=data))
    assert (type(error), str(error)) == (oarlock.CommandFailed, "ExceptionGroup: a, []")
