"""Encoding with a limit gives the usual bytes, or stops at the limit."""

import tracemalloc
from collections import OrderedDict
from dataclasses import dataclass
from typing import Any, NamedTuple

import msgspec
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from oarlock.machine.encoding.bounded_encoding import bounded, encode_within
from oarlock.machine.encoding.pydantic_models import encode_value, fields_of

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


def with_peak(value: Any, limit: int) -> tuple[bytes | None, int]:
    """Encode a value, and also return the most bytes that were allocated meanwhile."""
    tracemalloc.start()
    try:
        return encode_within(value, limit), tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.slow
@given(st.recursive(ATOMS, containers_of, max_leaves=8), st.data())
def test_a_value_is_encoded_exactly_if_it_fits(value: Any, data: st.DataObject) -> None:
    whole = encode_value(value)
    assert encode_within(value, len(whole)) == whole
    assert encode_within(value, data.draw(st.integers(0, len(whole) - 1))) is None


@pytest.mark.parametrize("wrap", [*CONTAINERS, lambda content: Model(content=content)])
def test_the_limit_is_exact_for_a_large_value(wrap: Any) -> None:
    whole = encode_value(value := wrap([wrap(TEXT)] * 500))
    assert encode_within(value, len(whole)) == encode_within(value, 1 << 26) == whole
    assert encode_within(value, len(whole) - 1) is None


def test_the_limit_is_exact_around_the_size_of_each_small_buffer() -> None:
    encode = bounded(fields_of)
    for length in (0, *range(420, 460), *range(8160, 8200)):
        whole = encode_value(value := Record("x" * length))
        assert encode(value, len(whole)) == whole
        assert encode(value, len(whole) - 1) is None


@pytest.mark.parametrize(
    "build",
    [
        lambda: [[[[TEXT] * 10_000] * 10_000] * 10_000] * 10_000,
        lambda: bytes(32 << 20),
        lambda: Record([*range(10_000), bytes(32 << 20), *range(10_000)]),
    ],
)
def test_a_refusal_takes_no_more_memory_than_the_limit(build: Any) -> None:
    encoded, peak = with_peak(build(), 1 << 20)
    assert encoded is None
    assert peak < 2 << 20


@pytest.mark.parametrize("items", [12, 17, 24, 33, 70, 300, 1100, 4200])
def test_the_memory_depends_on_the_value_and_not_on_the_limit(items: int) -> None:
    encoded, peak = with_peak([TEXT] * items, 64 << 20)
    assert encoded is not None
    assert peak < 4 * len(encoded)


@pytest.mark.parametrize("items", [17, 33, 70, 300, 1100])
def test_all_attempts_together_read_a_value_at_most_three_times(items: int) -> None:
    reads = []

    class Counted(Model):
        def model_dump(self, **options: Any) -> Any:
            reads.append(self)
            return super().model_dump(**options)

    assert encode_within([Counted(content=TEXT) for _ in range(items)], 64 << 20)
    assert items <= len(reads) <= 3 * items


def test_a_large_model_is_read_once() -> None:
    reads = []

    class Counted(Model):
        def model_dump(self, **options: Any) -> Any:
            reads.append(self)
            return super().model_dump(**options)

    assert encode_within(Record(Counted(content=[TEXT] * 100)), 1 << 20)
    assert len(reads) == 1


def test_a_value_that_contains_itself_fails_as_without_a_limit() -> None:
    value: list[Any] = []
    value += [value, value]
    with pytest.raises(RecursionError):
        encode_within(value, 1 << 26)
