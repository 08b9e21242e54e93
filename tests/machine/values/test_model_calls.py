"""The short way for calls with models has the same bytes and values as the general one."""

import tracemalloc
from datetime import datetime
from typing import Any
from zoneinfo import ZoneInfo

import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

import oarlock
from oarlock.machine.levels import LEVEL
from oarlock.machine.values import model_calls
from oarlock.machine.values.calls import MethodSignature, decode_call, encode_in_session
from oarlock.machine.values.usual_calls import UsualCalls, with_stamp


class Line(pydantic.BaseModel):
    count: int = pydantic.Field(1, gt=0)
    due: datetime | None = None


class Order(pydantic.BaseModel):
    lines: list[Line] = []


class Shop(oarlock.StateMachine):
    @oarlock.command
    def place(self, weight: float, order: Order) -> None: ...


ORDERS = [
    Order(),
    Order(lines=[]),
    Order(lines=[Line(), Line(due=datetime(2030, 1, 1, tzinfo=ZoneInfo("Europe/Oslo")))]),
]
GENERAL = MethodSignature(Shop.place)
CALLS = [GENERAL.encode("", (1, each), {}) for each in ORDERS]


def busy_member() -> tuple[MethodSignature, UsualCalls[None]]:
    spec, usual = MethodSignature(Shop.place), UsualCalls[None]()
    for form in spec.usual_forms():
        usual.add("place", form, None)
    for _ in range(20):
        assert usual.decode(spec.encode("", (0.5, Order()), {}), LEVEL)
    return spec, usual


SPEC, USUAL = busy_member()


def described(arguments: Any) -> str:
    return repr((arguments, arguments[1].model_dump(exclude_unset=True)))


@pytest.mark.parametrize(("order", "call"), [*zip(ORDERS, CALLS, strict=True)], ids=range(len(CALLS)))
def test_each_application_gets_a_copy_of_its_own(order: Order, call: bytes) -> None:
    assert SPEC.encode("", (1, order), {}) == call
    (_, first), (_, second) = USUAL.decode(call, LEVEL), USUAL.decode(call, LEVEL)
    assert described(first) == described(second) == described([1.0, order])
    assert len({id(first[1].lines), id(second[1].lines), id(order.lines)}) == 3


@pytest.mark.parametrize("stamp", [1, 300])
@pytest.mark.parametrize("order", ORDERS, ids=range(len(ORDERS)))
def test_a_stamped_call_has_its_details_and_only_counts_in_its_tenure(order: Order, stamp: int) -> None:
    call, decode = SPEC.encode("", (1, order), {}), USUAL.stamped(stamp).decode
    for void in (call, with_stamp(call, stamp + 256)):
        assert decode(void, LEVEL) is None
    (_, kept), (_, decoded) = (decode(with_stamp(call, stamp), LEVEL) for _ in range(2))
    assert described(kept) == described(decoded) == described([1.0, order])
    assert kept[1].lines is not decoded[1].lines
    assert decode(with_stamp(encode_in_session(call, 1, 2, 1), stamp), LEVEL) is None


def test_the_copies_of_calls_that_are_never_applied_are_limited() -> None:
    spec, _ = busy_member()
    for weight in range(3000):
        spec.encode("", (float(weight), Order()), {})
    assert len(spec._model_calls._kept) == 2048


def test_a_violated_constraint_is_refused_before_the_call_is_logged() -> None:
    with pytest.raises(oarlock.UsageError, match="greater than 0"):
        SPEC.encode("", (1, Order(lines=[Line.model_construct(count=0)])), {})


def test_sessions_and_the_details_of_earlier_levels_take_the_general_way() -> None:
    assert USUAL.decode(encode_in_session(CALLS[0], 1, 2, 1), LEVEL) is None
    assert USUAL.decode(CALLS[0], 2) is None


@given(st.sampled_from(CALLS), st.integers(0, 300), st.integers(0, 3), st.binary(max_size=3))
def test_whatever_is_recognized_means_the_same_in_two_steps(call, start, removed, inserted):
    start %= len(call) + 1
    data = call[:start] + inserted + call[start + removed :]
    if (found := USUAL.decode(data, LEVEL)) is not None:
        assert not decode_call(data).session
        assert described(found[1]) == described(GENERAL.logged_arguments(decode_call(data), LEVEL))


def test_the_copies_of_small_calls_with_many_models_are_limited_by_their_memory(monkeypatch) -> None:
    monkeypatch.setattr(model_calls, "_MEMORY_MAX", 1 << 20)
    (spec, usual), order = busy_member(), Order(lines=[Line(count=1, due=None) for _ in range(100)])
    tracemalloc.start()
    try:
        for weight in range(60):
            call = spec.encode("", (float(weight), order), {})
        assert tracemalloc.get_traced_memory()[1] < 1.2 * (1 << 20)
    finally:
        tracemalloc.stop()
    before = spec._model_calls._memory
    assert usual.decode(call, LEVEL)
    assert spec._model_calls._memory < before
