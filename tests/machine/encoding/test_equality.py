"""A value that is unequal to its own copy stops no snapshot, and hides no real change."""

from datetime import UTC, datetime
from decimal import Decimal
from zoneinfo import ZoneInfo

import pydantic
import pytest

from oarlock.machine import CaptureFailed
from oarlock.machine.encoding.round_trip import compare_models, comparison_for
from tests.machine.encoding.test_losses import machine as machine
from tests.machine.evolution.edits import DERIVE, Version, data, model, record, validator
from tests.machine.snapshots.test_streaming import snapshot_of

HEAD = """
from zoneinfo import ZoneInfo
BERLIN = ZoneInfo("Europe/Berlin")
Status = enum.Enum("Status", "NEW")
@dataclass(eq=False)
class Ticket:
    number: int
"""
VALUES = {
    "repeated hour": ("datetime", "datetime(2026, 10, 25, 2, 30, tzinfo=BERLIN)"),
    "its second pass": ("datetime", "datetime(2026, 10, 25, 2, 30, tzinfo=BERLIN, fold=1)"),
    "skipped hour": ("datetime", "datetime(2026, 3, 29, 2, 30, tzinfo=BERLIN)"),
    "NaN": ("Annotated[Decimal, Field(allow_inf_nan=True)]", "Decimal('NaN')"),
    "identity": ("Ticket", "Ticket(1)"),
}
PLACES = {
    "nested": (data("x: Odd", name="Inner") + model("x: list[Inner | None]"), "Row(x=[None, Inner(odd())])"),
    "key": (model("x: dict[Odd, int]"), "Row(x={odd(): 1})"),
    "beside a validator": (model("x: Odd", "y: int", validator("x + 1", field="y")), "Row(x=odd(), y=1)"),
    "beside an enum member": (
        record("class Row(BaseModel, use_enum_values=True)", "x: Odd", "y: Status"),
        "Row.model_construct(x=odd(), y=Status.NEW)",
    ),
}


def declaring(value: str) -> str:
    annotation, expression = VALUES[value]
    return f"{HEAD}Odd = {annotation}\ndef odd(): return {expression}\n"


def assert_restored(source: str, row: str, machine: str = "annotated") -> None:
    old = Version(source, machine).fill(row, row)
    assert repr(Version(source, machine).load(snapshot_of(old.adapter)).rows) == repr(old.rows)


@pytest.mark.parametrize("value", VALUES)
def test_the_first_model_of_its_class_is_restored_exactly(value: str, machine: str) -> None:
    assert_restored(declaring(value) + model("x: Odd"), "Row(x=odd())", machine)


@pytest.mark.parametrize("value", ["its second pass", "NaN"])
@pytest.mark.parametrize("place", PLACES)
def test_the_value_may_be_anywhere_in_the_model(value: str, place: str) -> None:
    source, row = PLACES[place]
    assert_restored(declaring(value) + source, row)


def test_the_value_may_be_in_a_set() -> None:
    assert_restored(declaring("NaN") + model("x: set[Odd]"), "Row(x={odd()})")


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        ("deque[Odd]", "deque([odd()])"),
        ("deque[int]", "deque([1], 3)"),
        ("OrderedDict[str, Odd]", "OrderedDict(a=odd())"),
    ],
)
def test_the_collections_of_a_model_keep_their_details(annotation: str, value: str, machine: str) -> None:
    source = "from collections import OrderedDict, deque" + declaring("its second pass")
    assert_restored(source + model(f"x: {annotation}"), f"Row.model_construct(x={value})", machine)


def test_other_times_keep_their_offsets_although_a_set_is_reordered() -> None:
    source = declaring("repeated hour") + model("x: Odd", name="Inner")
    source += data("x: Inner", "due: datetime", "seats: set[int]")
    old = Version(source).fill("Row(Inner(x=odd()), datetime.fromisoformat('2027-01-01T12:00+03:00'), set())")
    # The set keeps its large table, in which 7 comes before 8.
    old.rows[0].seats.update(range(99))
    for seat in {*range(99)} - {7, 8}:
        old.rows[0].seats.remove(seat)
    assert Version(source).load(snapshot_of(old.adapter)).holds("row.due.hour == 12")


@pytest.mark.parametrize("value", ["NaN", "identity"])
def test_a_new_field_can_be_derived_beside_the_value(value: str) -> None:
    fields = "x: str", "z: Odd"
    old = Version(declaring(value) + data(*fields)).fill("Row('A@B', odd())")
    new = Version(declaring(value) + data(*fields, "y: str = ''", f"def __post_init__(self): {DERIVE}"))
    assert new.load(snapshot_of(old.adapter)).holds("(row.x, row.y) == ('A@B', 'b')")


@pytest.mark.parametrize("value", VALUES)
def test_a_refusal_names_the_field_that_would_really_change(value: str) -> None:
    old = Version(declaring(value) + model("x: Odd", "y: SecretStr")).fill("Row(x=odd(), y='secret')")
    with pytest.raises(CaptureFailed, match="y of Row would change"):
        snapshot_of(old.adapter)


class Box(pydantic.BaseModel):
    item: object


REPEATED = datetime(2026, 10, 25, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))
COPY = datetime.fromisoformat("2026-10-25T02:30+02:00")


@pytest.mark.parametrize(
    ("value", "other"),
    [
        (REPEATED.replace(fold=1), COPY),
        (REPEATED, COPY.replace(tzinfo=None)),
        (REPEATED, COPY.replace(tzinfo=UTC)),
        ((REPEATED,), [COPY]),
        ([REPEATED, 1], [COPY]),
        ({REPEATED, 1}, {COPY, 2}),
        ({"a": REPEATED}, {"b": COPY}),
        (float("nan"), None),
        (Decimal("NaN"), "NaN"),
        (Decimal("sNaN"), Decimal(0)),
        (object(), object()),
    ],
)
def test_another_value_is_still_a_change(value: object, other: object) -> None:
    assert compare_models(Box(item=value), Box(item=other))


def test_a_battery_still_refuses_the_value_in_an_entry_of_0_3() -> None:
    boxes = Box(item=REPEATED), Box(item=COPY)
    assert not comparison_for(Box)(*boxes)
    assert comparison_for(Box, as_0_3=True)(*boxes)
