"""A Pydantic model does not give a stored value another meaning, unless the application tells it how."""

from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any

import pydantic
import pytest
from pydantic import AwareDatetime, BeforeValidator, ConfigDict, Field, create_model, field_validator

import oarlock
from oarlock.library.named.client.values import Values
from oarlock.machine.encoding.codec import Codec
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.evolution.findings import Stored, load_stored

Colour = Enum("Colour", {"RED": "red"})


def model(annotation: Any, **options: Any) -> Any:
    return create_model("Booking", value=(annotation, ...), **options)


def problems(cls: Any, value: Any) -> list[str]:
    found = load_stored(Codec(cls), Stored(encode_value({"value": value}), None, []), keeps=False)
    return [each.problem for each in found.changed]


def hours(value: Any) -> Any:
    return timedelta(hours=value) if type(value) is int else value


@pytest.mark.parametrize(
    ("stored", "annotation"),
    [
        (2, timedelta),
        (1.5, timedelta | None),
        (2, timedelta | str),
        (2, Annotated[timedelta, Field(gt=timedelta(0))]),
        (2019, datetime),
        (2019, AwareDatetime),
        ("2019", datetime),
        (0, date),
        ("007", int),
        ("+4930", float),
        ("3.10", float),
        ([2], list[timedelta]),
        ([{"value": "007"}], list[str] | list[model(int)]),
        ({"2019": 1}, dict[datetime, int]),
        ({"length": 2}, make_dataclass("Trip", [("length", timedelta)])),
    ],
)
def test_another_meaning_is_found(stored: Any, annotation: Any) -> None:
    assert "another meaning" in problems(model(annotation), stored)[0]


@pydantic.dataclasses.dataclass(config=ConfigDict(ser_json_timedelta="float"))
class Trip:
    length: timedelta


@dataclass
class Stamp:
    at: datetime

    @pydantic.field_serializer("at")
    def _as_number(self, at: datetime) -> float:
        return at.timestamp()


@pytest.mark.parametrize(("cls", "stored"), [(Trip, {"length": 90.0}), (Stamp, {"at": 2019.0})])
def test_a_dataclass_that_writes_times_as_numbers_may_read_them(cls: Any, stored: Any) -> None:
    assert not problems(model(cls), stored)


@pytest.mark.parametrize(
    ("stored", "cls", "expected"),
    [
        (2, model(float), 2.0),
        (2, model(Decimal), Decimal(2)),
        (1, model(bool), True),
        ("7", model(int), 7),
        ("0.5", model(float), 0.5),
        ("007", model(int | str), "007"),
        (["007"], model(list[int] | list[str]), ["007"]),
        ([5], model(list[datetime] | list[int]), [5]),
        ({"a": "007"}, model(dict[str, int] | dict[str, str]), {"a": "007"}),
        ("red", model(Colour), Colour.RED),
        ("2027-01-01T00:00:00Z", model(datetime), datetime(2027, 1, 1, tzinfo=UTC)),
        (2, model(timedelta | int), 2),
        (2, model(Annotated[timedelta, BeforeValidator(hours)]), timedelta(hours=2)),
        ([2], model(list[Annotated[timedelta, BeforeValidator(hours)]]), [timedelta(hours=2)]),
        (2, model(Annotated[timedelta, BeforeValidator(hours)] | None), timedelta(hours=2)),
        (
            2,
            model(timedelta, __validators__={"hours": field_validator("value", mode="before")(hours)}),
            timedelta(hours=2),
        ),
        (2.0, model(timedelta, __config__=ConfigDict(ser_json_timedelta="float")), timedelta(seconds=2)),
    ],
)
def test_a_conversion_that_keeps_the_meaning_or_is_asked_for_works(
    stored: Any, cls: Any, expected: Any
) -> None:
    codec, encoded = Codec(cls), encode_value({"value": stored})
    assert (problems(cls, stored), codec.load(encoded).value) == ([], expected)


def test_a_value_of_a_named_structure_keeps_its_meaning() -> None:
    old = model(int)
    stored = Values(old).encode(old(value=2), "bookings")
    with pytest.raises(oarlock.UsageError, match="another meaning as timedelta"):
        Values(model(timedelta)).decode(stored, "bookings")


def test_a_constrained_field_of_a_named_structure_keeps_its_meaning() -> None:
    old = model(Annotated[str, Field(max_length=5)])
    stored = Values(old).encode(old(value="007"), "bookings")
    assert Values(old).decode(stored, "bookings").value == "007"
    with pytest.raises(oarlock.UsageError, match="another meaning as int"):
        Values(model(Annotated[int, Field(ge=0)])).decode(stored, "bookings")


def test_a_model_gives_plain_data_in_a_named_structure_its_meaning() -> None:
    stored = Values(dict[str, Any]).encode({"value": 2}, "bookings")
    assert Values(model(timedelta)).decode(stored, "bookings").value == timedelta(seconds=2)
