"""Many lists or records have the checksum that they have one at a time."""

import math
from random import Random

import pytest

from oarlock.machine.encoding import unordered_checksum
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.encoding.unordered_checksum import checksum, unordered

DEFAULTS = {"note": [checksum(None)], "box": [checksum({"note": None, "size": 1})]}


def record(random):
    return {
        "note": random.choice([None, "gift"]),
        "box": {"note": random.choice([None, "fragile"]), "size": random.choice([1, 1.0, 2.5])},
        "lines": [{"count": random.randrange(3)} for _ in range(random.randrange(3))],
        "mixed": random.choice([[], {}, {1: 2}, {True: 2}, "text"]),
    }


@pytest.mark.parametrize("optional", [{}, DEFAULTS], ids=["all fields", "without defaults"])
@pytest.mark.parametrize("odd", [[], [{"other": 1}], [dict.fromkeys("abcd")], [None]], ids=str)
def test_columns_do_not_change_a_checksum(optional, odd, monkeypatch):
    random = Random(0)
    encoded = encode_value([[*(record(random) for _ in range(40)), *odd], [{1: 2}, {True: 2}, {1.0: 2}] * 4])
    by_columns = unordered(encoded, optional)
    monkeypatch.setattr(unordered_checksum, "ROWS_MIN", math.inf)
    assert by_columns == unordered(encoded, optional)
