"""A type only counts as unreadable if none of its values can be decoded."""

import datetime
import decimal
import enum
from dataclasses import dataclass
from typing import Any, Literal

import pydantic
import pytest

from oarlock.errors import UsageError
from oarlock.machine.evolution.unreadable import why_unreadable
from oarlock.machine.values.results import Results


@dataclass
class Receipt:
    number: int


@dataclass
class Textual:
    number: str


@dataclass
class Taxed:
    number: int
    tax: int


@dataclass
class Defaulted:
    number: int
    tax: int = 0


@dataclass
class Nested:
    receipt: Receipt
    rest: "Nested | None" = None


@dataclass
class NestedTaxed:
    receipt: Taxed
    rest: "NestedTaxed | None" = None


class Closed(pydantic.BaseModel, extra="forbid"):
    number: int


class Completing(pydantic.BaseModel):
    number: int
    tax: int

    @pydantic.model_validator(mode="before")
    @classmethod
    def complete(cls, fields: Any) -> Any:
        return {"tax": 0} | fields


class Converting(pydantic.BaseModel):
    number: str

    @pydantic.field_validator("number", mode="before")
    @classmethod
    def convert(cls, number: Any) -> str:
        return str(number)


class Coercing(pydantic.BaseModel, coerce_numbers_to_str=True):
    number: str


VALUES = {
    None: [None],
    int: [1],
    float: [1.5, 1],
    str: ["1", "2020-01-01", "a"],
    Literal["a"]: ["a"],
    datetime.date: [datetime.date(2020, 1, 1)],
    tuple[int, int]: [(1, 2)],
    tuple[int, str, int]: [(1, "a", 2)],
    Receipt: [Receipt(1)],
    Receipt | None: [None, Receipt(1)],
    list[Receipt]: [[], [Receipt(1)]],
    Textual: [Textual("1")],
    Taxed: [Taxed(1, 2)],
    Nested: [Nested(Receipt(1))],
}
READERS = [*VALUES, decimal.Decimal, Any, Defaulted, NestedTaxed, Closed, Completing, Converting]
READERS += [Coercing, Taxed | None, list[Taxed]]


def results_of(annotation: Any) -> Results:
    return Results(annotation, "method")


def can_read(reader: Results, writer: Results, value: Any) -> bool:
    try:
        reader.decode(writer.encode(value))
    except UsageError:
        return False
    return True


@pytest.mark.slow
@pytest.mark.parametrize("written", VALUES, ids=str)
def test_no_value_of_an_unreadable_type_can_be_decoded(written: Any) -> None:
    writer = results_of(written)
    for reader in map(results_of, READERS):
        if why := why_unreadable(reader.schema.types, writer.schema.types):
            assert not any(can_read(reader, writer, each) for each in VALUES[written]), why


@pytest.mark.parametrize(
    ("read", "written", "why"),
    [
        (Taxed, Receipt, "Taxed needs a value for 'tax'"),
        (NestedTaxed, Nested, "in NestedTaxed.receipt, Taxed needs a value for 'tax'"),
        (Closed, Taxed, "Closed has no 'tax'"),
        (Textual, Receipt, "in Textual.number, int is not of the type str"),
        (None, int, "int is not of the type none"),
        (str, float, "float is not of the type str"),
        (tuple[int, int], tuple[int, str, int], "a tuple has 2 items, not 3"),
    ],
)
def test_the_cause_is_named(read: Any, written: Any, why: str) -> None:
    assert why_unreadable(results_of(read).schema.types, results_of(written).schema.types) == why


@pytest.mark.parametrize(("read", "written"), [(list[Taxed], list[Receipt]), (Taxed | None, Receipt | None)])
def test_an_empty_value_counts_unless_it_is_disregarded(read: Any, written: Any) -> None:
    types = results_of(read).schema.types, results_of(written).schema.types
    assert (why_unreadable(*types), why_unreadable(*types, unless_empty=True)) == (
        "",
        "Taxed needs a value for 'tax'",
    )


def test_an_enum_with_other_values_is_readable_by_its_names() -> None:
    numbers, texts = enum.Enum("State", {"PAID": 1}), enum.Enum("State", {"PAID": "paid"})
    assert not why_unreadable(results_of(texts).schema.types, results_of(numbers).schema.types)
