"""Types for which msgspec builds a decoder that crashes the process are read without one."""

import gc
from dataclasses import dataclass
from typing import Annotated, Any, NewType

import pytest
from msgspec import Meta

import oarlock
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.encoding.codec import Codec
from oarlock.machine.ports import Command
from oarlock.machine.values.calls import encode_call
from oarlock.machine.values.gate import Boundary, Gate, Mismatched

Count = NewType("Count", Annotated[int, Meta(ge=0)])
type Place = Annotated[int, Meta(ge=0)] | tuple[str, int]


@dataclass
class Seat:
    place: Place


class Hall(oarlock.StateMachine):
    seats: list[Seat]

    def __init__(self) -> None:
        self.seats = []

    @oarlock.command
    def add(self, place: Place) -> Seat:
        self.seats.append(Seat(place))
        return Seat(place)


@pytest.mark.parametrize(
    ("annotation", "valid", "invalid"),
    [
        (Place, [0, ("row", 1)], [-1, ("row", "one")]),
        (Count | tuple[str, int] | None, [0, ("row", 1), None], [-1]),
        (list[Annotated[str, Meta(max_length=2)] | tuple[int]], [["ab", (1,)]], [["abc"]]),
        (Annotated[tuple[str, int], Meta(min_length=1)], [("row", 1)], [("row",)]),
        (Seat, [Seat(0), Seat(("row", 1))], [Seat(-1)]),
    ],
)
def test_a_bound_beside_a_tuple_of_fixed_length_is_checked(annotation, valid, invalid):
    gate = Gate(annotation, Boundary.ARGUMENT, "")
    assert [gate.copy(each) for each in valid] == valid
    for each in invalid:
        with pytest.raises(Mismatched):
            gate.copy(each)


def test_a_class_with_such_a_type_runs():
    adapter = MachineAdapter(Hall())
    command = Command(1, 0, encode_call(Hall.add, (("row", 1),), {}), True)
    assert adapter.apply([command], 1) == [Seat(("row", 1))]
    assert adapter.can_snapshot
    del adapter
    gc.collect()


@pytest.mark.parametrize(
    "other",
    [Annotated[str, Meta(pattern="a")], Annotated[int, Meta(title="a")], Annotated[int, Meta(ge=0)] | Any],
)
def test_the_unions_that_msgspec_can_read_keep_their_decoder(other):
    assert not Codec(other | tuple[str, int]).is_extended
