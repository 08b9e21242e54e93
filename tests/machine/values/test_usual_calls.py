"""Decoding a usual call in one step gives what decoding it in two steps gives."""

import datetime
import enum
import re
from dataclasses import dataclass, field
from decimal import Decimal
from random import Random
from typing import Any
from zoneinfo import ZoneInfo

import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

import oarlock
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.tenure import stamped
from oarlock.machine.levels import LEVEL
from oarlock.machine.values.calls import MethodSignature, decode_call, encode_call, encode_in_session
from oarlock.machine.values.usual_calls import UsualCalls, with_stamp
from tests.machine.values import samples


class Side(enum.Enum):
    PORT = "port"


@dataclass
class Oar:
    length: float
    marks: list[str] = field(default_factory=list)


@dataclass
class Sweep(Oar):
    side: Side = Side.PORT


class Model(pydantic.BaseModel):
    seats: int

    @pydantic.field_validator("seats")
    @classmethod
    def look_up(cls, seats):
        return {0: 0, 8: 8}[seats]


class Boathouse(oarlock.StateMachine):
    @oarlock.command
    def nothing(self) -> None: ...

    @oarlock.command
    def add(self, number: float, unit: str = "m") -> int: ...

    @oarlock.command
    def untyped(self, value: Any) -> Any: ...

    @oarlock.command
    def nested(self, rows: dict[str, tuple[int, ...]], price: Decimal | None, raw: bytes) -> None: ...

    @oarlock.command
    def store(self, oar: Oar | None, count: int = 1) -> None: ...

    @oarlock.command
    def book(self, at: datetime.datetime) -> None: ...

    @oarlock.command
    def build(self, model: Model) -> None: ...

    @oarlock.command
    def größe(self, number: int) -> None: ...

    @oarlock.command
    def a_name_with_thirty_one_bytes_in(self, number: int) -> None: ...

    @oarlock.command
    def a_name_with_thirty_two_bytes_too(self, number: int) -> None: ...


COMMANDS = MachineAdapter(Boathouse()).commands.by_name
CALLS = UsualCalls()
for name, command in COMMANDS.items():
    for form in command.spec.usual_forms():
        CALLS.add(name, form, name)


def encoded(method, *arguments):
    return encode_call(method, arguments, {})


USUAL = [
    encoded(Boathouse.nothing),
    encoded(Boathouse.add, 1),
    encoded(Boathouse.add, 1.5, "ft"),
    encoded(Boathouse.untyped, {"a": [1, None]}),
    encoded(Boathouse.nested, {"a": (1, 2)}, Decimal("1.50"), b"\x00"),
    encoded(Boathouse.store, Oar(3.7, ["red"])),
    encoded(Boathouse.store, None, 2),
    encoded(Boathouse.build, Model(seats=8)),
    encoded(Boathouse.größe, 1),
    encoded(Boathouse.a_name_with_thirty_one_bytes_in, 1),
]
OTHERS = [
    *(encode_in_session(call, 1, 2, 1) for call in USUAL),
    encoded(Boathouse.store, Sweep(3.7)),
    encoded(Boathouse.book, datetime.datetime(2000, 1, 1, tzinfo=ZoneInfo("Europe/Oslo"))),
    encoded(Boathouse.build, Model(seats=8)).replace(b"seats\x08", b"seats\x07", 1),
    encoded(Boathouse.a_name_with_thirty_two_bytes_too, 1),
    b"",
    b"\x92",
]


def described(value):
    """Unlike `==`, this tells 1 from 1.0, and finds a NaN equal to itself."""
    return re.sub(r" at 0x\w+", "", repr(value))


def assert_agrees(data, found):
    name, arguments = found
    call, spec = decode_call(data), COMMANDS[name].spec
    assert (call.name, call.session, call.details, call.tagged) == (name, 0, None, False)
    assert call.defaults is None or call.shape == spec.shape
    assert described(list(arguments)) == described(spec.logged_arguments(call, LEVEL))


@pytest.mark.parametrize("data", USUAL)
def test_a_usual_call_is_recognized(data):
    assert_agrees(data, CALLS.decode(data))


@pytest.mark.parametrize("data", OTHERS)
def test_other_calls_are_left_alone(data):
    assert CALLS.decode(data) is None


@pytest.mark.parametrize("data", USUAL)
def test_a_call_that_is_cut_short_or_continued_is_not_usual(data):
    assert [end for end in range(len(data)) if CALLS.decode(data[:end])] == []
    assert CALLS.decode(data + b"\x00") is None


@given(st.sampled_from(USUAL + OTHERS), st.integers(0, 80), st.integers(0, 3), st.binary(max_size=3))
def test_whatever_is_recognized_means_the_same_in_two_steps(call, start, removed, inserted):
    start %= len(call) + 1
    data = call[:start] + inserted + call[start + removed :]
    if (found := CALLS.decode(data)) is not None:
        assert_agrees(data, found)


@pytest.mark.parametrize("stamp", [1, 300])
def test_a_stamp_is_added_without_decoding_and_only_the_right_one_is_usual(stamp):
    for data in USUAL + OTHERS[:-2]:
        entry = with_stamp(data, stamp)
        assert entry == stamped(decode_call(data), stamp)[1]
        assert CALLS.stamped(stamp).decode(entry, 0) == CALLS.decode(data)
        for void in (data, with_stamp(data, stamp + 256)):
            assert CALLS.stamped(stamp).decode(void, 0) is None
        assert CALLS.decode(entry) is with_stamp(entry, 2) is None


@pytest.mark.slow
def test_exact_arguments_are_encoded_as_they_are_in_general():
    shortened = 0
    for seed in range(300):
        rng = Random(seed)
        kind = samples.kind(rng, depth=2)

        @oarlock.command
        def store(self, count: int, value): ...

        store.__annotations__["value"] = kind.annotation
        spec, arguments = MethodSignature(store), (seed, kind.draw(rng).value)
        try:
            passed = spec._pass(arguments)
        except oarlock.UsageError:
            continue
        if data := spec._encode_exact("store", passed):
            shortened += 1
            assert data == spec._encode_passed("store", arguments, passed), seed
    assert shortened >= 50


def test_one_method_encodes_exact_arguments_for_each_prefix_and_count():
    @dataclass
    class Place:
        number: int

    @oarlock.command
    def store(self, first: Place, second: int = 0) -> None: ...

    spec = MethodSignature(store)
    for name in ("store", "part.store", "store"):
        for arguments in ((Place(1),), (Place(1), 2)):
            passed = spec._pass(arguments)
            assert spec._encode_exact(name, passed) == spec._encode_passed(name, arguments, passed)
