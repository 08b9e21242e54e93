"""The expansion of `type` aliases."""

from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated, Literal, NewType, NotRequired, ReadOnly

import pydantic
import pytest

from oarlock.machine.annotations import attribute_hints, expanded, parts_of


@dataclass
class Box[T]:
    item: T


class Page[T](pydantic.BaseModel):
    items: list[T]


Code = NewType("Code", str)
type Table[V, K = str] = dict[K, V]
type Flipped[A, B] = Table[B, A]
type Same[T] = T
type Tagged[Unit] = int
type Numbers[T = int] = list[T]
type Pair[A, B = A] = tuple[A, B]
type Row[*Ts, Last] = tuple[Last, *Ts]
type Maybe[T] = T | None
type Short = Annotated[Code, "short"]
type Quoted = list["Decimal"]
type Pages[T] = list[Page[T]]
type Nothing = None
type Json[T] = T | Code | list[Json[T]]
type Undefined = list[Missing]  # noqa: F821


@pytest.mark.parametrize(
    ("hint", "plain"),
    [
        (Table[Decimal, int], dict[int, Decimal]),
        (Table[Decimal], dict[str, Decimal]),
        (Flipped[int, bytes], dict[int, bytes]),
        (Table[Table[int]], dict[str, dict[str, int]]),
        (Same[Same[int]], int),
        (Tagged[str], int),
        (Numbers, list[int]),
        (Pair[str], tuple[str, str]),
        (Row[int, str, bytes], tuple[bytes, int, str]),
        (Maybe[Maybe[str]] | int, str | None | int),
        (Annotated[Short, "more"], Annotated[str, "short", "more"]),
        (Box[Numbers], Box[list[int]]),
        (set[Code], set[str]),
        (ReadOnly[NotRequired[Numbers]], NotRequired[list[int]]),
        (Quoted, list[Decimal]),
        (Pages[int], list[Page[int]]),
        (Nothing, type(None)),
    ],
    ids=str,
)
def test_an_alias_becomes_what_it_stands_for(hint, plain):
    assert expanded(hint) == plain
    assert repr(expanded(hint)) == repr(plain)


@pytest.mark.parametrize(
    "hint", [dict[str, Box[int] | None], Literal["Table"], tuple[()], tuple[int, ...], Box]
)
def test_an_annotation_without_aliases_stays_the_same_object(hint):
    assert expanded(hint) is hint


def test_an_alias_that_refers_to_itself_stays_but_its_parts_are_found():
    assert expanded(Table[Json[bytes]]) == dict[str, Json[bytes]]
    assert {each for each in parts_of(Json[bytes]) if isinstance(each, type)} == {bytes, str}


def test_the_parts_beside_an_undefined_name_are_found():
    assert {each for each in parts_of(tuple[Undefined, Short]) if isinstance(each, type)} == {str}


@pytest.mark.parametrize(
    ("hint", "message"),
    [(Flipped[int], "Flipped needs a type argument for B"), (Same[int, str], "more type arguments")],
)
def test_the_wrong_number_of_type_arguments_is_refused(hint, message):
    with pytest.raises(TypeError, match=message):
        expanded(hint)


def test_the_hints_of_attributes_are_expanded_one_by_one():
    class Shop:
        prices: Table[Decimal]
        other: Undefined

    hints = attribute_hints(Shop)
    assert hints["prices"] == dict[str, Decimal]
    assert isinstance(hints["other"], NameError)
