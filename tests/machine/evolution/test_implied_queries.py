"""`Dict.values` leaves the checksum of a class as it was, and its results are translated all the same."""

import enum

import msgspec
import pytest

import oarlock
from oarlock.batteries import Dict
from oarlock.library.remote.interface import Interface
from oarlock.library.remote.schema_guard import SchemaGuard
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.values.calls import Call, encode_decoded


class Shop(oarlock.StateMachine):
    stock: Dict[str, int]

    def __init__(self) -> None:
        self.stock = Dict[str, int]()


def test_the_checksums_of_a_class_are_those_that_0_10_computes() -> None:
    assert (MachineAdapter(Shop()).schema_checksum, Interface(Shop()).checksum) == (557706401, 2779824218)


def test_an_applications_own_query_stays_in_the_schema() -> None:
    class Prices(Dict[str, int]):
        @oarlock.query
        def values(self) -> list[int]:
            return []

    assert "values" in Interface(Prices()).describe().results


@pytest.mark.parametrize(("query", "sent", "read"), [("values", [1], [2]), ("items", [["a", 1]], [["a", 2]])])
def test_a_client_translates_the_values_of_another_class(query: str, sent: object, read: object) -> None:
    old, new = (enum.Enum("Size", names) for names in ("SMALL LARGE", "LARGE SMALL"))
    own, member = Interface(Dict[str, old]()), Interface(Dict[str, new]()).describe()
    guard = SchemaGuard(own.checksum, own.describe)
    result = guard.translate_result(encode_decoded(Call(query)), msgspec.msgpack.encode(sent), member)
    assert msgspec.msgpack.decode(result) == read
