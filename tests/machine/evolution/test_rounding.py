"""The shortcuts of `rounding_in` overlook no integer."""

from __future__ import annotations

import msgspec
import pytest

from oarlock.machine.evolution.rounding import rounding_in

ODD = 2**53 + 1
RESEMBLES_AN_INTEGER = msgspec.msgpack.decode(b"\xcb\x3f\xcf\xd3\xcb\xcf\xd3\xcb\xcf")


@pytest.mark.parametrize("number", [ODD, -ODD])
@pytest.mark.parametrize("place", [0, 7, -1])
@pytest.mark.parametrize("length", [8, 16, 1536])
def test_a_rounded_integer_is_found_among_floats(number: int, place: int, length: int) -> None:
    values = [RESEMBLES_AN_INTEGER] * length
    values[place] = number
    again = msgspec.msgpack.encode([*map(float, values)])
    assert str(number) in rounding_in(msgspec.msgpack.encode(values), lambda: again)


def test_a_long_list_of_floats_is_not_encoded_again() -> None:
    stored = msgspec.msgpack.encode([RESEMBLES_AN_INTEGER] * 1536)
    assert rounding_in(stored, lambda: pytest.fail("it was encoded again")) == ""
