"""A member leaves the decoding of a query's exact result to the caller."""

from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from zoneinfo import ZoneInfo

import pydantic
import pytest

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
