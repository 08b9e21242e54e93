"""A model with a field that can only be read once is refused, because that field would arrive empty."""

import builtins
from collections.abc import Generator, Iterable
from dataclasses import dataclass
from itertools import count
from typing import Any

import msgspec
import pydantic
import pytest

import oarlock
from oarlock.library.named.client.values import Values
from oarlock.machine.encoding.codec import Codec
from oarlock.machine.encoding.tags import TAG
from oarlock.machine.values.calls import MethodSignature, decode_call

ADVICE = r"\.items into an iterator.*annotate it with list"


@dataclass
class Lines:
    amounts: Iterable[int]


class Lazy(pydantic.BaseModel):
    items: Iterable[int]


class Generated(pydantic.BaseModel):
    items: Generator[int] | None = None


class Nested(pydantic.BaseModel):
    items: list[Lines]


class Outer(pydantic.BaseModel):
    inner: Lazy


class Open(pydantic.BaseModel, extra="allow"):
    __pydantic_extra__: dict[str, Iterable[int]]


class Untyped(pydantic.BaseModel):
    items: Any
    _numbers: Any = pydantic.PrivateAttr(default_factory=lambda: iter([1]))


class Carrier(pydantic.BaseModel, extra="allow"):
    __pydantic_extra__: dict[str, Carrier | Lazy]


class Loose(pydantic.BaseModel, extra="allow"):
    ids: Any = pydantic.Field(default_factory=count, exclude=True)


@dataclass
class Cursor:
    _page: Any

    def __post_init__(self):
        self.ids = count()

    def __iter__(self):
        return self

    def __next__(self):
        return next(self.ids)


class Closed(Open, extra="forbid"):
    pass


@dataclass
class Unresolved:
    content: pydantic.no_such_type


def signature(**annotations):
    def take(self, value): ...

    take.__annotations__ = annotations
    return MethodSignature(oarlock.command(take))


@pytest.mark.parametrize("annotation", [Lazy, Generated, Nested, dict[str, Outer], Carrier])
def test_a_model_with_an_iterator_is_refused_as_an_argument_a_result_and_a_named_value(annotation):
    for place in ("value", "return"):
        with pytest.raises(oarlock.UsageError, match=ADVICE):
            signature(**{place: annotation})
    with pytest.raises(oarlock.UsageError, match=ADVICE):
        Values(annotation)


def test_a_model_whose_extra_fields_are_iterators_is_refused():
    with pytest.raises(oarlock.UsageError, match=r"Open\.__pydantic_extra__ into an iterator"):
        signature(value=Open)
    assert signature(value=Closed).encode("", (Closed(),), {})


@pytest.mark.parametrize("annotation", [Any, dict[str, Any]])
@pytest.mark.parametrize("model", [Lazy, Open, Untyped])
def test_an_untyped_result_with_an_iterator_is_refused_although_the_command_has_run(annotation, model):
    spec = signature(**{"return": annotation})

    def remote_copy(result):
        return spec.results.decode(spec.results.encode_for(spec.shape, result))

    for copy in (spec.results.copy, remote_copy):
        with pytest.raises(oarlock.UsageError, match=r"ran, but.*can only be read once"):
            copy({"key": [Lines([model(items=iter([1, 2]))])]})
        assert copy({"key": Untyped(items=[1, 2])}) == {"key": {"items": [1, 2]}}


def test_only_an_iterator_that_is_written_makes_an_untyped_result_fail():
    copy = signature().results.copy
    assert copy([Loose(size=1), Cursor(2)]) == [{"size": 1}, {"_page": 2}]
    assert copy([Unresolved(1), {2}]) == [{"content": 1}, {2}]
    holders = (Cursor, Unresolved, lambda model: builtins.frozendict(key=model))
    for result in (Loose(_items=iter([1])), *(each(Lazy(items=[1])) for each in holders)):
        with pytest.raises(oarlock.UsageError, match="can only be read once"):
            copy(result)


def test_a_subclass_with_an_iterator_is_refused_if_it_is_loaded_later():
    class Basket(pydantic.BaseModel):
        owner: str = ""

    spec = signature(value=Basket)
    assert spec.encode("", (Basket(),), {})

    class LazyBasket(Basket):
        items: Iterable[int]

    with pytest.raises(oarlock.UsageError, match=ADVICE):
        spec.encode("", (LazyBasket(items=[1, 2]),), {})
    with pytest.raises(msgspec.ValidationError, match=ADVICE):
        Codec(Basket).decode(msgspec.msgpack.encode({TAG: "LazyBasket", "items": [1, 2]}))


@pytest.mark.parametrize(
    ("annotation", "value", "stored"), [(Iterable[int], [1], [1]), (Lines, Lines([1]), {"amounts": [1]})]
)
def test_outside_a_model_a_list_stays_a_list(annotation, value, stored):
    [argument] = decode_call(signature(value=annotation).encode("", (value,), {})).arguments
    assert msgspec.msgpack.decode(argument) == stored
