"""The size of a value is found without encoding it, and is never too high."""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass
from typing import Any, NamedTuple

import msgspec
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from oarlock.machine.pydantic_models import encode_value
from oarlock.machine.result_size import size_above

TEXT = "x" * 1000


@dataclass
class Record:
    content: Any


class Pair(NamedTuple):
    content: Any
    number: int = 0


class Row(msgspec.Struct, array_like=True):
    content: Any


class Terse(msgspec.Struct, omit_defaults=True):
    content: Any
    note: str = TEXT
    tags: list[str] = []


class Model(pydantic.BaseModel):
    content: Any
    hidden: str = pydantic.Field(TEXT, exclude=True)


CONTAINERS = [
    *(Record, Pair, Row, Terse),
    lambda content: [content],
    lambda content: {"key": content},
    lambda content: OrderedDict(key=content),
]
ATOMS = st.none() | st.integers(-(2**63), 2**63) | st.floats() | st.text() | st.binary() | st.dates()


def containers_of(values: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    wrapped = st.builds(lambda wrap, value: wrap(value), st.sampled_from(CONTAINERS), values)
    return wrapped | st.lists(values) | values.map(lambda value: [value] * 13) | st.frozensets(ATOMS)


@given(st.recursive(ATOMS, containers_of, max_leaves=8))
def test_a_value_that_fits_is_never_too_large(value: Any) -> None:
    assert size_above(value, len(encode_value(value))) == 0


@pytest.mark.parametrize("count", [3, 5000])
@pytest.mark.parametrize("wrap", [*CONTAINERS, lambda content: Model(content=content)])
def test_the_size_is_close_to_that_of_the_encoding(wrap: Any, count: int) -> None:
    value = wrap([wrap(TEXT)] * count)
    size = len(encode_value(value))
    assert size_above(value, size) == 0
    assert size * 0.95 < size_above(value, int(size * 0.95)) <= size


def test_the_walk_stops_soon_after_the_limit() -> None:
    endless = [[[[TEXT] * 10_000] * 10_000] * 10_000] * 10_000
    assert 1 << 20 < size_above(endless, 1 << 20) < 1 << 23


def test_a_value_that_contains_itself_is_left_to_the_encoder() -> None:
    value: list[Any] = []
    value += [value, value]
    assert size_above(value, 1 << 26) == 0
