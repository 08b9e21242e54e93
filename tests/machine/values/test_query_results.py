"""The shortcuts for a query's result do not change what its caller gets."""

from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from zoneinfo import ZoneInfo

import pydantic
import pytest

from oarlock.errors import UsageError
from oarlock.machine.values.results import Results


class Line(pydantic.BaseModel):
    count: int = pydantic.Field(gt=0)
    price: Decimal
    note: str = ""


@pytest.mark.parametrize("count", [1, 0], ids=["valid", "violates a constraint"])
@pytest.mark.parametrize("zone", [UTC, timezone(timedelta(hours=2)), ZoneInfo("Europe/Oslo")], ids=str)
def test_the_result_of_a_query_arrives_as_that_of_a_command_does(count, zone):
    results = Results(tuple[Line, datetime], "Shop.find")
    line = Line(count=1, price=Decimal("9.50"))
    line.count = count
    result = line, datetime(2030, 1, 2, tzinfo=zone)
    encoded = results.encode_for(1, result, is_query=True)
    assert encoded == results.encode_for(1, result)
    received = results.decode(encoded)
    assert repr(received) == repr(result)
    assert received[0].model_fields_set == {"count", "price"}


class Order(pydantic.BaseModel):
    placed: datetime
    lines: list[Line]


def order_of(lines: int, count: int = 1) -> Order:
    order = Order(
        placed=datetime(2030, 1, 2, tzinfo=ZoneInfo("Europe/Oslo")),
        lines=[Line(count=1, price=Decimal("9.50")) for _ in range(lines)],
    )
    order.lines[0].count = count
    return order


@pytest.mark.parametrize("count", [1, 0], ids=["valid", "violates a constraint"])
@pytest.mark.parametrize("annotation", [Order, Order | None], ids=["model", "optional"])
def test_a_model_is_copied_as_an_item_of_a_list_is(annotation, count):
    order = order_of(2, count)
    copy = Results(annotation, "Shop.find").copy(order)
    assert [repr(copy)] == [*map(repr, Results(list[Order], "Shop.find").copy([order]))] == [repr(order)]
    assert copy.lines[0] is not order.lines[0]
    assert copy.lines[0].model_fields_set == {"count", "price"}


def test_a_model_that_no_other_process_could_get_is_not_copied():
    with pytest.raises(UsageError, match="pass larger numbers as strings"):
        Results(Order, "Shop.find").copy(order_of(1, count=1 << 64))


@pytest.mark.parametrize("lines", [1, 50, 2000])
def test_a_model_is_read_once_and_encoded_up_to_the_limit(lines):
    reads = []

    class Counted(Order):
        def model_dump(self, **options):
            reads.append(self)
            return super().model_dump(**options)

    results, order = Results(Counted, "Shop.find"), Counted(**dict(order_of(lines)))
    whole = results.encode(order)
    reads.clear()
    assert results.encode_within(order, len(whole)) == whole
    assert len(reads) == 1
    assert results.encode_within(order, len(whole) - 1) is None
