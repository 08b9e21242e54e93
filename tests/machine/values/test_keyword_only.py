"""A keyword-only parameter is stored like any other, and is passed by keyword wherever its method runs."""

import asyncio
import itertools
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4

import msgspec
import pytest

import oarlock
from oarlock.library.methods import Methods
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.levels import Since
from oarlock.machine.values.calls import MethodSignature, decode_call, encode_call, encode_query, spec_of
from oarlock.sim import storm
from tests.harness.members import Members
from tests.library.remote.conftest import members as members
from tests.polling import PATIENCE, until
from tests.sqlite.cluster import close_without_snapshot

type Booking = tuple[str, int, int, str]


class Seats(oarlock.StateMachine):
    bookings: list[Booking]

    def __init__(self) -> None:
        self.bookings = []

    @oarlock.command
    def book(self, code: str, row: int = 1, *, price: int, note: str = "") -> Booking:
        self.bookings.append((code, row, price, note))
        return code, row, price, note

    @oarlock.query
    def between(self, *, low: int = 0, high: int = 100) -> list[Booking]:
        return [each for each in self.bookings if low <= each[2] <= high]


class SqliteSeats(oarlock.SqliteMachine):
    schema = "create table bookings (code text, row integer, price integer, note text)"

    @oarlock.command
    def book(self, code: str, row: int = 1, *, price: int, note: str = "") -> Booking:
        self.db.execute("insert into bookings values (?, ?, ?, ?)", (code, row, price, note))
        return code, row, price, note

    @oarlock.query
    def between(self, *, low: int = 0, high: int = 100) -> list[Booking]:
        sql = "select * from bookings where price between ? and ? order by rowid"
        return self.db.execute(sql, (low, high)).fetchall()


class Positional(Seats):
    @oarlock.command
    def book(self, code: str, row: int, price: int, note: str = "") -> Booking:
        return super().book(code, row, price=price, note=note)


@dataclass
class Guest:
    name: str


def with_star(place: int, last: Any) -> MethodSignature:
    """Return the signature of one method with the `*` before any of its parameters, or without one."""
    parameters = ["code: str", "row: int = 1", "price: int = 2", "last: Last = None"]
    parameters[place:place] = ["*"] if place < len(parameters) else []
    scope: dict[str, Any] = {"Last": last}
    exec(f"def book(self, {', '.join(parameters)}) -> int: ...", scope)
    return MethodSignature(oarlock.command(scope["book"]))


@pytest.mark.slow
@pytest.mark.parametrize("last", [str | None, Guest | None, datetime | None])
@pytest.mark.parametrize("place", range(4))
def test_moving_the_star_changes_no_call_and_no_schema(place: int, last: Any) -> None:
    spec, plain = with_star(place, last), with_star(4, last)
    assert (spec.parameter_types, spec.shape) == (plain.parameter_types, plain.shape)
    optional = {"last": None, "price": 5, "row": 7}.items()
    for count in range(4):
        for given in map(dict, itertools.combinations(optional, count)):
            assert spec.encode("", (), given | {"code": "a"}) == plain.encode("", ("a",), given)


def test_omitted_arguments_are_only_stored_in_a_call_with_a_gap() -> None:
    def stored(**given: int) -> list[Any]:
        return msgspec.msgpack.decode(with_star(1, str | None).encode("", ("a",), given))[1]

    assert (stored(), stored(row=7), stored(price=5)) == (["a"], ["a", 7], ["a", 1, 5, None])


@pytest.mark.parametrize(
    ("args", "kwargs", "message"),
    [
        (("a", 1, 5), {}, "too many positional"),
        (("a", 1, 5, "note"), {}, "too many positional"),
        (("a", 1), {}, "missing .* 'price'"),
        (("a",), {"price": 5, "prize": 5}, "unexpected keyword argument 'prize'"),
        (("a",), {"price": "5"}, "argument price does not match"),
    ],
)
def test_a_call_that_python_would_refuse_is_refused(args: Any, kwargs: Any, message: str) -> None:
    with pytest.raises(oarlock.UsageError, match=message):
        encode_call(Seats.book, args, kwargs)


def test_a_member_refuses_a_call_that_ends_before_a_required_keyword() -> None:
    with pytest.raises(oarlock.UsageError, match="takes 3 to 4 arguments"):
        MachineAdapter(Seats()).commands.admit(msgspec.msgpack.encode(["book", ["a", 1]]), 1)


def test_a_query_is_encoded_for_the_override_that_answers_it() -> None:
    class Reordered(Seats):
        @oarlock.query
        def between(self, *, high: int = 100, low: int = 0) -> list[Booking]:
            return []

    call = decode_call(encode_query(Reordered(), Seats.between, (), {"low": 1, "high": 2}))
    assert spec_of(Reordered.between).arguments_of(call) == [2, 1]


def test_a_member_completes_the_keyword_argument_of_another_class() -> None:
    class Ticket(msgspec.Struct):
        id: UUID = msgspec.field(default_factory=uuid4)

    @oarlock.command
    def issue(self: Any, *, ticket: Ticket) -> None: ...

    issue.__annotations__ = {"ticket": Ticket, "return": None}
    spec, call = MethodSignature(issue), decode_call(msgspec.msgpack.encode(["issue", [{}]]))
    arguments = spec.arguments_of(call)
    assert spec.arguments_of(spec.adopt(call, arguments, Since.VALIDATES_ONCE)) == arguments


def test_a_call_from_json_names_its_keyword_only_arguments() -> None:
    methods = Methods(MachineAdapter(Seats()))
    _, call = methods.call_from_json("book", [b"a"], {"note": b"aisle", "price": b"5"})
    assert msgspec.msgpack.decode(call)[1] == ["a", 1, 5, "aisle"]
    with pytest.raises(oarlock.UsageError, match="too many positional"):
        methods.call_from_json("book", [b"a", b"1", b"5"], {})


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Seats, SqliteSeats])
async def test_commands_and_queries_get_their_keywords(members: Members, kind: Any, tmp_path: Path) -> None:
    replica = await members.start(kind=kind)
    client, expected = members.connect(kind=kind), [("a", 1, price, "") for price in range(3)]
    async with await replica.session() as session:
        for price, caller in enumerate((replica, session, client)):
            assert await caller.submit(kind.book, "a", price=price) == expected[price]
    for caller in (replica, client):
        assert await caller.query(kind.between, high=1) == expected[:2]
        assert await anext(aiter(caller.watch(kind.between, high=1))) == expected[:2]
    assert replica.peek(kind.between, low=1) == expected[1:]
    await close_without_snapshot(members.running.pop("a"))
    await asyncio.to_thread(oarlock.replay, replayed := kind(), tmp_path / "a")
    assert replayed.between() == expected


@pytest.mark.slow
async def test_an_applied_command_has_its_arguments_by_name(members: Members) -> None:
    replica = await members.start(kind=Seats)
    applied = replica.commands()
    async with asyncio.timeout(PATIENCE):
        await replica.submit(Seats.book, "a", price=5)
        assert (await anext(applied)).arguments == {"code": "a", "row": 1, "price": 5, "note": ""}


@pytest.mark.slow
@pytest.mark.parametrize(("before", "after"), [(Positional, Seats), (Seats, Positional)])
async def test_the_log_is_replayed_after_the_star_has_moved(
    members: Members, before: Any, after: Any
) -> None:
    replica = await members.start(kind=before, build=False)
    await replica.submit(before.book, "a", 2, price=5)
    await close_without_snapshot(members.running.pop("a"))
    replica = await members.start(kind=after, build=False)
    assert await replica.query(after.between) == [("a", 2, 5, "")]


@pytest.mark.slow
async def test_keywords_in_another_order_are_refused_instead_of_swapped(members: Members) -> None:
    class Reordered(Seats):
        @oarlock.command
        def book(self, code: str, *, price: int, row: int = 1, note: str = "") -> Booking:
            return super().book(code, row, price=price, note=note)

    replica = await members.start(kind=Seats, build=False)
    await replica.submit(Seats.book, "a", row=2, price=5)
    with pytest.raises(oarlock.WrongVersion, match="keep the order"):
        await members.connect(kind=Reordered).submit(Reordered.book, "a", row=2, price=5)
    await close_without_snapshot(members.running.pop("a"))
    with pytest.raises(oarlock.IncompatibleCode, match="keep the order"):
        await members.start(kind=Reordered, build=False)


class Alarm(oarlock.StateMachine):
    rang_at: float | None

    def __init__(self) -> None:
        self.rang_at = None

    @oarlock.query
    def due(self, *, at: float = 0.0) -> float | None:
        return at if self.rang_at is None else None

    @oarlock.command(at=due)
    def ring(self, *, now: float) -> None:
        self.rang_at = now


@pytest.mark.slow
async def test_a_timer_gets_the_time_by_keyword(members: Members) -> None:
    replica = await members.start(kind=Alarm)
    await until(lambda: replica.peek(Alarm.due) is None)


@pytest.mark.sampled(1)
@pytest.mark.slow
@pytest.mark.parametrize(("kind", "is_deployed"), [(Seats, False), (Seats, True), (SqliteSeats, False)])
def test_storm_draws_keyword_arguments(kind: Any, is_deployed: bool) -> None:
    notes: set[str] = set()
    options: dict[str, Any] = {"seeds": [1], "members": 3, "seconds": 1.0, "fresh_processes": False}
    if is_deployed:
        options |= {"upgrade_to": type("New", (kind,), {}), "builds": True}
    storm(kind, check=lambda seats: notes.update(each[3] for each in seats.between()), **options)
    assert notes > {""}
