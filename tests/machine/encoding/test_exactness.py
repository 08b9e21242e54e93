"""The pass that proves values exact changes no bytes, checksums, values or refusals."""

import json
import math
import os
import re
import subprocess
import sys
from collections import deque
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from typing import Annotated, Any, Literal
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest

from oarlock import StateMachine, UsageError, command
from oarlock.batteries import List
from oarlock.library.named.client.values import Values
from oarlock.machine.encoding import exactness, graph, model_types, unordered_checksum
from oarlock.machine.encoding.exactness import Exactness, Proof
from oarlock.machine.encoding.graph import OBJECT, attributes, layout
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.encoding.warnings import has_warned
from oarlock.machine.levels import LEVEL
from oarlock.machine.loans import with_loans
from oarlock.machine.snapshots import writer
from oarlock.machine.snapshots.census import Slicing
from oarlock.machine.snapshots.slice_check import SliceCheck
from oarlock.machine.values.calls import MethodSignature, decode_call
from oarlock.machine.values.gate import Boundary, Gate
from oarlock.machine.values.results import Results
from tests.machine.snapshots.test_slices import NEVER, filled, member, restored, snapshot, sums
from tests.machine.values import orders
from tests.machine.values.random_values import MOMENTS, Color, Draw
from tests.older_release import RELEASE_0_11, environment_of
from tests.settings import scaled, seed_or

pytestmark = pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
SLICES = Slicing(large=0, slice=16)
"""The last release that compares every order with its copy."""


def described(value, seen):
    """Return all that a program could find out about a value, including which objects it shares."""
    kind, mutable, _ = layout(type(value))
    if mutable and id(value) in seen:
        return "the same as", list(seen).index(id(value))
    if mutable:
        seen[id(value)] = value
    if kind is OBJECT:
        inside = [*attributes(value).items(), *sorted(getattr(value, "model_fields_set", ()))]
    elif isinstance(value, dict | list | tuple | deque):
        inside = value.items() if isinstance(value, dict) else value
    else:
        return type(value), repr(value)
    return type(value), [described(each, seen) for each in inside]


def outcome(function, *arguments):
    try:
        return described(function(*arguments), {})
    except Exception as error:
        return type(error), re.sub("0x[0-9a-f]+", "", str(error))


def outcomes_of_calls(annotation, values, level):
    def echo(self, value: annotation) -> annotation: ...

    spec, named, battery = MethodSignature(echo), Values(annotation), List[annotation]()

    def as_argument(value):
        entry = spec.encode("", (value,), {})
        return entry, spec.logged_arguments(decode_call(entry), level), spec.query_arguments((value,), {})()

    def as_named_value(value):
        return (stored := named.encode(value, "name")), named.decode(stored, "name")

    def as_item(value):
        with_loans(battery.append)(value)
        return battery[-1]

    for value in values:
        for way in (
            as_argument,
            as_named_value,
            as_item,
            spec.results.copy,
            partial(spec.results.encode_for, 1),
        ):
            yield outcome(way, value)
        yield [has_warned(each) for each in (spec, spec.results.gate, *spec._gates)]


def outcomes_of_states(annotation, values, level, slicing):
    class Holder(StateMachine):
        values: list[annotation]

        def __init__(self) -> None:
            self.values = []

        @command
        def clear(self) -> None:
            self.values = []

    def stored_and_restored(adapter, new):
        data, other = snapshot(adapter, slicing), member(new(), level)
        other.install(other.prepare([data]), 1)
        return data, attributes(other.machine)

    holder, battery = member(Holder(), level), member(List[annotation](), level)
    for some in (values[:6], values[:8], [*values[:6], values[0]]):
        holder.machine.values = battery.machine._items = some
        for adapter, new in ((holder, Holder), (battery, List[annotation])):
            yield outcome(stored_and_restored, adapter, new)
            yield outcome(sums, adapter, slicing)


def compare(seed):
    """Check that the values of a seed fare alike with and without the pass. Return how many are exact."""
    draw = Draw(seed)
    annotation, make = draw.type()
    values = []
    for oddity in [0] * 6 + [0.05, 0.1, 0.1, 0.2, 0.2, 0.3]:
        draw.oddity = oddity
        values.append(make())
    try:
        gate = Gate(annotation, Boundary.ARGUMENT, "")
    except TypeError:
        return 0
    level = draw.random.choice([*range(LEVEL), LEVEL, LEVEL, LEVEL])
    slicing = draw.random.choice([SLICES, SLICES, NEVER])

    def outcomes(rows_min):
        for module in (exactness, graph, unordered_checksum):
            patch.setattr(module, "ROWS_MIN", rows_min)
        return [
            *outcomes_of_calls(annotation, values, level),
            *outcomes_of_states(annotation, values, level, slicing),
        ]

    with pytest.MonkeyPatch.context() as patch:
        if slicing is SLICES:
            patch.setattr(writer, "WALKED_BYTES_MAX", 0)
        with_pass = outcomes(rows_min=draw.random.choice([1, 2, 3]))
        patch.setattr(Exactness, "prove", lambda self, *arguments: None)
        patch.setattr(Exactness, "covers_type", False)
        without = outcomes(rows_min=math.inf)
    for one, other in zip(with_pass, without, strict=True):
        assert one == other, f"the pass changes an outcome of the seed {seed}"
    return sum(gate.pass_exact(each) is not None for each in values)


@pytest.mark.lengthy
def test_random_values_have_the_same_outcome_with_and_without_the_pass():
    proven = [compare(seed_or(0) + number) for number in range(scaled(40, nightly=400))]
    assert 2 < sum(proven) / len(proven) < 10, "the pass has to prove some of the 12 values, but not all"


PLANTED = {
    "overlooks shared objects": (Proof, "objects", property(lambda self: [], lambda self, value: None)),
    "forgets offsets": (exactness, "_check_datetime", exactness._check_datetime_as_text),
    "trusts every option of a model": (model_types, "_is_harmless", lambda options: True),
}


@pytest.mark.mutations
@pytest.mark.parametrize("bug", PLANTED)
def test_the_random_values_reveal_a_pass_that(bug, monkeypatch):
    monkeypatch.setattr(*PLANTED[bug], raising=False)
    with pytest.raises(AssertionError, match="the pass changes an outcome"):
        list(map(compare, range(60)))


@pytest.mark.lengthy
@pytest.mark.peers
def test_the_previous_release_agrees_on_checksums_log_and_snapshot_of_many_orders(
    tmp_path_factory,
):
    older = environment_of(RELEASE_0_11, tmp_path_factory)
    source, theirs = json.loads(
        subprocess.check_output([sys.executable, orders.__file__], env=os.environ | older)
    )
    assert source.startswith(older["PYTHONPATH"])
    assert orders.all_facts() == theirs
    assert all(each["in slices"]["snapshot"][0] > writer.WALKED_BYTES_MAX for each in theirs.values())


class Line(pydantic.BaseModel):
    sku: Annotated[str, pydantic.StringConstraints(pattern="^[a-z]+$", max_length=9)]
    count: int = pydantic.Field(1, gt=0)
    price: Decimal = pydantic.Field(decimal_places=2)
    discount: float = 0


class Order(pydantic.BaseModel, extra="forbid", populate_by_name=True, validate_assignment=True):
    id: UUID = pydantic.Field(default_factory=uuid4)
    placed: pydantic.AwareDatetime = pydantic.Field(alias="placedAt", description="When it was placed.")
    color: Color = Color.RED
    kind: Literal["new", "used"] = "new"
    lines: list[Line]
    gift: Line | None = None
    labels: dict[str, Any] = {}


@dataclass
class Shipment:
    order: Order
    sent: datetime | None = None


def shipment(moment):
    return Shipment(Order(placed=moment, lines=[Line(sku="a", price=Decimal("1.50"))]), moment)


@pytest.mark.parametrize("moment", MOMENTS[2:], ids=str)
def test_ordinary_records_need_no_comparison(moment):
    value = shipment(moment)
    passed = Gate(Shipment, Boundary.ARGUMENT, "").pass_(value)
    assert passed.is_exact
    assert passed.received == value
    assert passed.received.sent.isoformat() == moment.isoformat()
    assert passed.received.order.model_fields_set == {"placed", "lines"}


def test_a_snapshot_of_ordinary_records_compares_only_the_slice_that_shows_the_need_for_details(monkeypatch):
    compared, verify = [], SliceCheck.verify
    monkeypatch.setattr(
        SliceCheck,
        "verify",
        lambda *given, is_slice: compared.append(is_slice) or verify(*given, is_slice=is_slice),
    )
    adapter = filled(list[Shipment], [*map(shipment, MOMENTS[2:])])
    restored(adapter, snapshot(adapter, Slicing(large=0, slice=40)))
    assert sum(compared) == 1


def test_a_time_zone_in_an_inherited_slot_still_counts_as_lost_at_feature_level_2(monkeypatch):
    @dataclass(slots=True)
    class Event:
        at: datetime

    @dataclass(slots=True)
    class Visit(Event):
        pass

    visits = [Visit(datetime(2030, 1, 1, tzinfo=orders.ZONES[2])) for _ in range(20)]

    def outcomes():
        battery = member(List[Visit](), level=2)
        battery.machine._items = visits
        return sums(battery, SLICES), outcome(snapshot, filled(list[Visit], visits, level=2), SLICES)

    with_pass = outcomes()
    monkeypatch.setattr(Exactness, "prove", lambda self, *arguments: None)
    assert with_pass == outcomes()


def test_a_model_that_overrides_its_encoding_is_not_exact():
    class Redacted(pydantic.BaseModel):
        text: str

        def model_dump(self, **options):
            return {"text": ""}

    assert Gate(Redacted, Boundary.ARGUMENT, "").pass_exact(Redacted(text="secret")) is None


@pytest.mark.parametrize("limit", [{"str_max_length": 2}, {"str_min_length": 4}])
def test_a_limit_in_the_configuration_does_not_turn_text_into_a_number(limit):
    class Article(pydantic.BaseModel, **limit):
        code: int | str

    article = Article(code=1)
    article.code = "007"
    assert Results(Article, "query").copy(article).code == "007"


@dataclass
class Link:
    made: datetime
    others: "list[Link]"
    extra: Any = None


def test_the_pass_ends_for_a_value_that_contains_itself():
    prove = Gate(Link, Boundary.ARGUMENT, "").exactness.prove
    typed, untyped = (Link(datetime(2030, 1, 1, tzinfo=UTC), [], []) for _ in range(2))
    assert prove(typed)
    typed.others += [typed, typed]
    untyped.extra += [untyped.extra, untyped.extra]
    assert (prove(typed), prove(untyped)) == (None, None)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (list[int], [1 << 70] * 1000),
        (list[Any], ["\ud800", float("nan")] * 500),
        (list[int | Decimal], [1 << 70] * 1000),
        (list[int | list[int]], [1 << 70] * 1000),
        (set[tuple[int, str | None]], {(1 << number, None) for number in range(1000)}),
        (dict[float, int], {number / 2: 1 << number for number in range(1000)}),
    ],
)
def test_a_long_flat_result_is_copied_without_being_encoded(annotation, value):
    copy = Results(annotation, "query").copy(value)
    assert copy == value
    assert copy is not value


def test_a_long_result_is_still_converted_checked_and_separated_from_the_state():
    assert repr(Results(list[float], "query").copy([1] * 1000)[0]) == "1.0"
    nested = [[] for _ in range(1000)]
    assert Results(list[Any], "query").copy(nested)[0] is not nested[0]
    with pytest.raises(UsageError, match="Expected `int`, got `str`"):
        Results(list[int], "query").copy([*range(1000), "text"])


def test_the_offset_of_an_omitted_default_is_left_to_the_comparison():
    class Stay(msgspec.Struct, omit_defaults=True):
        start: datetime
        end: datetime = datetime.fromisoformat("2031-01-01T00:00+02:00")

    assert Gate(Stay, Boundary.ARGUMENT, "").exactness.prove(Stay(datetime(2030, 1, 1, tzinfo=UTC))) is None


def test_many_values_keep_the_details_and_the_objects_of_one_at_a_time(monkeypatch):
    prove = Gate(list[tuple[int, list[Shipment]]], Boundary.ARGUMENT, "").exactness.prove
    values = [(size, [*map(shipment, MOMENTS[size : 2 * size])]) for size in (0, 3, 0, 0, 6, 2, 7, 0, 4)]
    by_columns = prove(values)
    assert prove([*values, (9, values[1][1][:1])]) is None, "an object is shared"
    monkeypatch.setattr(exactness, "ROWS_MIN", math.inf)
    one_at_a_time = prove(values)
    assert encode_value(by_columns.details) == encode_value(one_at_a_time.details) != encode_value(None)
    assert sorted(map(id, by_columns.objects)) == sorted(map(id, one_at_a_time.objects))
