"""A command receives the submitted arguments unchanged on every member, or they are refused."""

import contextlib
import dataclasses
import datetime as dt
import decimal
import enum
import uuid
from typing import Any
from zoneinfo import ZoneInfo

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from oarlock import StateMachine, UsageError, command, query
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.ports import Command
from oarlock.machine.values.calls import MethodSignature, encode_call, run_query

BERLIN = ZoneInfo("Europe/Berlin")
PARTY = dt.datetime(2026, 7, 1, 0, 30, tzinfo=BERLIN)


LOCAL_TIME = dt.datetime(1890, 7, 1, tzinfo=BERLIN)
"""It is 53 minutes and 28 seconds ahead of UTC, and texts have no place for the seconds."""


class Seat(msgspec.Struct, frozen=True):
    row: int


class Color(enum.Enum):
    RED = "red"


@dataclasses.dataclass(frozen=True)
class Booking:
    at: dt.datetime
    notes: Any = None


zones = st.sampled_from(
    [None, dt.UTC, BERLIN, ZoneInfo("Asia/Kathmandu"), dt.timezone(dt.timedelta(hours=-9))]
)
moments = st.datetimes(dt.datetime(1970, 1, 2), timezones=zones, allow_imaginary=False).map(
    lambda moment: moment if moment.tzinfo else moment.replace(fold=0)
)
KINDS: dict[Any, st.SearchStrategy[Any]] = {
    int: st.integers(-(2**63), 2**64 - 1),
    float: st.floats(allow_nan=False) | st.integers(-(2**63), 2**64 - 1),
    str: st.text(st.characters(codec="utf-8")),
    bytes: st.binary(),
    bool: st.booleans(),
    dt.datetime: moments,
    dt.date: st.dates(),
    dt.time: st.times(timezones=st.none() | st.just(dt.UTC)).map(lambda time: time.replace(fold=0)),
    dt.timedelta: st.timedeltas(dt.timedelta(-(10**6)), dt.timedelta(10**6)),
    decimal.Decimal: st.decimals(allow_nan=False),
    uuid.UUID: st.uuids(),
    Color: st.sampled_from(Color),
    Booking: st.builds(Booking, moments, st.integers() | moments | st.just((1, 2))),
    tuple[int, str]: st.tuples(st.integers(0, 9), st.text("abc")),
    tuple[dt.datetime, ...]: st.lists(moments).map(tuple),
    set[dt.datetime]: st.sets(moments),
    frozenset[int]: st.frozensets(st.integers(0, 9)),
    dict[str, dt.datetime | None]: st.dictionaries(st.text("abc"), moments | st.none()),
    dict[str, Any]: st.dictionaries(st.text("abc"), moments | st.tuples(st.integers(0, 9)) | st.text("abc")),
    list[float]: st.lists(st.floats(allow_nan=False) | st.integers(2**52, 2**54)),
}
values = st.one_of(*KINDS.values())


def machine_of(annotation: Any) -> tuple[StateMachine, Any]:
    """Create a state machine that keeps the argument of its command."""

    def keep(self: Any, value: Any) -> Any:
        self.kept = value
        return value

    keep.__annotations__ = {"value": annotation, "return": annotation}
    kind = type("Keeper", (StateMachine,), {"keep": command(keep)})
    return kind(), kind.keep  # type: ignore[attr-defined]


def arrival(annotation: Any, value: Any) -> tuple[Any, Any]:
    """Return what the method receives, and the result. Raises `UsageError` if the argument is refused."""
    machine, keep = machine_of(annotation)
    data = encode_call(keep, (value,), {})
    [result] = MachineAdapter(machine).apply([Command(1, 1, data, request=True)], 1)
    return machine.kept, result  # type: ignore[attr-defined]


def parts(value: Any) -> Any:
    """Describe a value with everything that `==` ignores: types, and offsets from UTC."""
    if isinstance(value, dt.datetime | dt.time):
        return type(value), value.replace(tzinfo=None, fold=0), value.utcoffset()
    if isinstance(value, set | frozenset):
        return type(value), sorted(map(repr, map(parts, value)))
    if isinstance(value, dict):
        return dict, [(parts(key), parts(each)) for key, each in value.items()]
    if isinstance(value, list | tuple):
        return type(value), [parts(each) for each in value]
    if isinstance(value, Booking):
        return Booking, parts(value.at), parts(value.notes)
    return type(value), value


@pytest.mark.slow
@given(values)
def test_a_value_without_an_annotation_is_unchanged_or_refused(value: Any) -> None:
    try:
        got, _ = arrival(Any, value)
    except UsageError:
        return
    assert parts(got) == parts(value)


@pytest.mark.slow
@given(st.sampled_from(list(KINDS)).flatmap(lambda kind: st.tuples(st.just(kind), KINDS[kind])))
def test_a_value_of_the_annotated_type_is_unchanged(pair: tuple[Any, Any]) -> None:
    annotation, value = pair
    inexact = annotation in (float, list[float])  # whole numbers become floats or are refused
    untyped_parts = annotation in (Booking, dict[str, Any])
    with contextlib.suppress(UsageError) if inexact or untyped_parts else contextlib.nullcontext():
        got, result = arrival(annotation, value)
        assert got == value if inexact else parts(got) == parts(result) == parts(value)


def test_a_date_keeps_its_day() -> None:
    got, result = arrival(dt.datetime, PARTY)
    assert got.date() == result.date() == dt.date(2026, 7, 1)
    assert got == PARTY


@pytest.mark.parametrize(
    ("value", "way_out"),
    [
        (PARTY, "annotate it as datetime"),
        (PARTY.replace(tzinfo=None), "datetime would become str: annotate it as datetime, or pass str"),
        (decimal.Decimal(1), "annotate it as Decimal"),
        (uuid.UUID(int=1), "annotate it as UUID"),
        ((1, 2), "tuple would become list: annotate it as tuple, or pass list"),
        ({1}, "annotate it as set"),
        ({"a": [{"b": (1,)}]}, "annotate it as tuple"),
        (Color.RED, "annotate it as Color"),
    ],
)
def test_the_error_says_what_to_do(value: Any, way_out: str) -> None:
    with pytest.raises(UsageError, match=f"keep: argument value: .*{way_out}"):
        arrival(Any, value)


@pytest.mark.parametrize("annotation", [Booking, list[Booking], Booking | None])
def test_a_subclass_that_no_tag_can_name_is_refused(annotation: Any) -> None:
    @dataclasses.dataclass(frozen=True)
    class Late(Booking):
        minutes: int = 5

    Late.__name__ = "Booking"
    booking = Late(PARTY)
    with pytest.raises(UsageError, match=r"Booking would become Booking: .* a name of its own"):
        arrival(annotation, [booking] if annotation == list[Booking] else booking)


def test_wrong_arguments_are_explained_in_terms_of_python() -> None:
    with pytest.raises(UsageError, match="pass larger numbers as strings"):
        arrival(int, 1 << 70)
    with pytest.raises(UsageError, match="Expected `date`, got `datetime`"):
        arrival(dt.date, PARTY)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (dt.datetime, LOCAL_TIME),
        (dict[Seat, dt.datetime], {Seat(1): PARTY}),
        (tuple[dt.datetime, object], (PARTY, PARTY.astimezone(dt.UTC))),
    ],
)
def test_a_date_that_would_change_is_refused(annotation: Any, value: Any) -> None:
    with pytest.raises(UsageError, match="pass it in UTC"):
        arrival(annotation, value)


def test_a_local_time_is_accepted_in_the_hour_that_clocks_repeat() -> None:
    """`datetime.now()` sets fold=1 then."""
    moment = dt.datetime(2026, 10, 25, 2, 30, fold=1)
    assert arrival(dt.datetime, moment)[0] == moment


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (dict[Seat, dt.datetime], {Seat(1): PARTY}),
        (tuple[dt.datetime, object], (PARTY, PARTY.astimezone(dt.UTC))),
        (dt.datetime, LOCAL_TIME),
    ],
)
def test_results_and_snapshots_have_dates_in_utc_if_offsets_cannot_be_stored(
    annotation: Any, value: Any
) -> None:
    class Fixed(StateMachine):
        @command
        def get(self) -> Any:
            return value

        def snapshot(self) -> Any:
            return value

        def restore(self, state: Any) -> None:
            self.restored = state

    Fixed.get.__annotations__["return"] = annotation
    Fixed.restore.__annotations__["state"] = annotation
    machine = Fixed()
    adapter = MachineAdapter(machine)
    [result] = adapter.apply([Command(1, 1, encode_call(Fixed.get, (), {}), request=True)], 1)
    adapter.install(adapter.prepare(adapter.capture().chunks()), 1)
    assert result == machine.restored == value


def test_conversions_to_the_annotated_type_are_allowed() -> None:
    """For example, a list where a tuple is annotated."""
    assert arrival(str, uuid.UUID(int=1))[0] == str(uuid.UUID(int=1))
    assert arrival(list[int], (1, 2))[0] == [1, 2]
    assert arrival(float, 5)[0] == 5.0
    assert arrival(dt.datetime, "2026-07-01T00:30:00")[0] == PARTY.replace(tzinfo=None)
    assert arrival(list[dict[str, Any]], ({"a": 1},))[0] == [{"a": 1}]


def test_lists_are_converted_to_a_set_of_tuples() -> None:
    annotation, value = set[tuple[dt.datetime, int]], [[PARTY, 1]]
    assert arrival(annotation, value) == ({(PARTY, 1)}, {(PARTY, 1)})

    class Parties(StateMachine):
        @command
        def get(self) -> Any:
            return value

    Parties.get.__annotations__["return"] = annotation
    get = Command(1, 1, encode_call(Parties.get, (), {}), request=True)
    assert MachineAdapter(Parties()).apply([get], 1) == [{(PARTY, 1)}]


def test_a_result_arrives_although_its_own_code_rejects_it() -> None:
    class Ticket(msgspec.Struct):
        seat: str

        def __post_init__(self) -> None:
            {"a": 1}[self.seat]

    class Tickets(StateMachine):
        @command
        def sell(self) -> Any:
            ticket = Ticket("a")
            ticket.seat = "b"
            return ticket

    Tickets.sell.__annotations__["return"] = Ticket
    sell = Command(1, 1, encode_call(Tickets.sell, (), {}), request=True)
    [ticket] = MachineAdapter(Tickets()).apply([sell], 1)
    assert ticket.seat == "b"


def test_dates_in_utc_are_stored_as_before() -> None:
    _, keep = machine_of(dt.datetime)
    moment = PARTY.astimezone(dt.UTC)
    assert msgspec.msgpack.decode(encode_call(keep, (moment,), {}))[:2] == ["keep", [moment]]


def test_a_date_keeps_its_day_in_an_event_that_is_derived_from_another() -> None:
    class Opened(msgspec.Struct, tag=True):
        by: Any

    class Moved(Opened, tag=True):
        to: dt.datetime

    got, result = arrival(Opened | Moved, Moved("ann", PARTY))
    assert got.to.date() == result.to.date() == PARTY.date()


def test_a_query_receives_dates_with_their_time_zones() -> None:
    class Calendar(StateMachine):
        @query
        def day(self, at: dt.datetime) -> int:
            return at.day

    assert run_query(Calendar(), Calendar.day, (PARTY,), {}) == 1


def test_recursive_types_are_compared() -> None:
    class Tree(msgspec.Struct):
        at: dt.datetime
        below: list[Tree] = []

    def keep(self: Any, tree: Any) -> None: ...

    keep.__annotations__ = {"tree": Tree}
    globals()["Tree"] = Tree
    try:
        [tree] = MethodSignature(keep).query_arguments((Tree(PARTY, [Tree(PARTY)]),), {})()
    finally:
        del globals()["Tree"]
    assert tree.below[0].at.day == 1


class Diary(StateMachine):
    def __init__(self) -> None:
        self.entries: dict[str, dt.datetime] = {}

    @command
    def enter(self, what: str, at: dt.datetime) -> dt.datetime:
        self.entries[what] = at
        return at

    def snapshot(self) -> dict[str, dt.datetime]:
        return self.entries

    def restore(self, entries: dict[str, dt.datetime]) -> None:
        self.entries = entries


def test_a_snapshot_keeps_the_time_zones_of_dates() -> None:
    diary, again = Diary(), Diary()
    diary.enter("party", PARTY)
    restored = MachineAdapter(again)
    restored.install(restored.prepare(MachineAdapter(diary).capture().chunks()), 1)
    assert parts(again.entries) == parts(diary.entries)
