"""A model's field that can only be read once is refused, because it would arrive empty."""

from __future__ import annotations

from collections.abc import Generator, Iterable
from typing import Any

import pydantic
import pytest

import oarlock
from oarlock.library.named.client.values import Values
from oarlock.machine.values.calls import MethodSignature, decode_call
from oarlock.machine.values.gate import Boundary, Gate
from tests.library.remote.conftest import members as members

ADVICE = "can only be read once.*annotate it as list"


class Basket(pydantic.BaseModel):
    about: Any = None


class Lazy(Basket):
    items: Iterable[int]


class Generated(pydantic.BaseModel):
    items: Generator[int]


class Message(pydantic.BaseModel):
    content: Iterable[int] | None = None


class Listed(Lazy):
    @pydantic.field_validator("items")
    @classmethod
    def read(cls, items: Iterable[int]) -> list[int]:
        return list(items)


def encode(annotation, value):
    def take(self, value): ...

    take.__annotations__ = {"value": annotation}
    return MethodSignature(oarlock.command(take)).encode("", (value,), {}, 1 << 20)


@pytest.mark.parametrize(("annotation", "model"), [(Lazy, Lazy), (Basket, Lazy), (Generated, Generated)])
def test_an_argument_is_refused_and_keeps_its_items(annotation, model):
    value = model(items=[1, 2])
    with pytest.raises(oarlock.UsageError, match=ADVICE):
        encode(dict[str, list[annotation]], {"key": [value]})
    assert list(value.items) == [1, 2]


def test_so_is_the_value_of_a_named_structure():
    with pytest.raises(oarlock.UsageError, match=ADVICE):
        Values(Lazy).encode(Lazy(items=[1, 2]), "baskets")


@pytest.mark.parametrize("value", [Message(), Listed(items=[1, 2])])
def test_a_field_that_holds_no_iterator_arrives(value):
    [argument] = decode_call(encode(type(value), value)).arguments
    assert Gate(type(value), Boundary.ARGUMENT, "").codec.decode(argument) == value


class Shop(oarlock.StateMachine):
    @oarlock.command
    def fill(self) -> Generated:
        return Generated(items=[1, 2])

    @oarlock.query
    def look(self) -> Generated:
        return Generated(items=[1, 2])


async def test_a_result_is_refused_in_the_member_and_in_a_client(members):
    member = await members.start(kind=Shop)
    for caller in (member, members.connect("a", Shop)):
        with pytest.raises(oarlock.UsageError, match=f"ran, but.*{ADVICE}"):
            await caller.submit(Shop.fill)
        with pytest.raises(oarlock.UsageError, match=ADVICE):
            await caller.query(Shop.look)
