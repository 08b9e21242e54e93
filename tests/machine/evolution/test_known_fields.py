"""The quick test for unknown fields accepts usual arguments, and never hides what the search would find."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple

import msgspec
import pydantic
import pytest

from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.encoding.tags import TAG
from oarlock.machine.evolution.known_fields import has_only_known_fields
from oarlock.machine.evolution.schema import Schema


@dataclass
class Line:
    sku: str
    parts: list[Line] | None = None


class Pair(NamedTuple):
    count: int
    line: Line


class Compact(msgspec.Struct, array_like=True):
    line: Line


class Item(pydantic.BaseModel):
    count: int = pydantic.Field(gt=0)


class Order(pydantic.BaseModel):
    first: Item | None
    items: list[Item] = pydantic.Field(min_length=1)


LINE = Line("oar", [Line("blade"), Line("shaft", [])])
USUAL = [
    (Line, LINE),
    (list[Line], [LINE, Line("sail")]),
    (list[Line | None], [None, LINE]),
    (list[tuple[int, Line]], [(1, LINE), (2, LINE)]),
    (list[Pair], [Pair(1, LINE), Pair(2, LINE)]),
    (list[Compact], [Compact(LINE), Compact(LINE)]),
    (list[Order], [Order(first=Item(count=1), items=[Item(count=2), Item(count=3)])] * 2),
]


def with_key(plain: Any, key: str) -> Iterator[Any]:
    """Yield a copy of a plain value for each dictionary in it, in which that one has another key."""
    if type(plain) is dict:
        yield {**plain, key: "Line"}
        for name, each in plain.items():
            yield from ({**plain, name: changed} for changed in with_key(each, key))
    elif type(plain) is list:
        for place, each in enumerate(plain):
            yield from ([*plain[:place], changed, *plain[place + 1 :]] for changed in with_key(each, key))


@pytest.mark.parametrize(("annotation", "value"), USUAL)
def test_an_unknown_field_is_found_in_any_place(annotation: Any, value: Any) -> None:
    schema, encoded = Schema(annotation), encode_value(value)
    assert has_only_known_fields(encoded, schema.types)
    changed = [*with_key(msgspec.msgpack.decode(encoded), "color")]
    assert changed
    for each in changed:
        assert [*schema.unknown_fields(encode_value(each))] == [("color", "Line")]
    for each in with_key(msgspec.msgpack.decode(encoded), TAG):
        assert not has_only_known_fields(encode_value(each), schema.types)


def test_the_keys_of_a_dictionary_are_no_fields() -> None:
    schema = Schema(dict[str, Line])
    assert has_only_known_fields(encode_value({"color": LINE}), schema.types)
    assert [*schema.unknown_fields(encode_value({"a": {"sku": "oar", "color": 1}}))] == [("color", 1)]


def test_a_further_item_of_an_array_is_an_unknown_field() -> None:
    assert [*Schema(list[Compact]).unknown_fields(encode_value([[LINE], [LINE, 5]]))] == [("#1", 5)]


def test_a_union_of_several_containers_is_left_to_the_search() -> None:
    schema = Schema(Line | list[Line])
    assert not has_only_known_fields(encode_value(LINE), schema.types)
    assert [*schema.unknown_fields(encode_value([{"sku": "oar", "color": 1}]))] == [("color", 1)]
