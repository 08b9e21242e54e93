"""A client knows the methods of a class without a `MachineAdapter`."""

from typing import Any

import pytest

import oarlock
from oarlock.library.named.state.structures import Structures
from oarlock.library.remote import interface
from oarlock.library.remote.interface import Interface, interface_checksum
from oarlock.machine.adapter import MachineAdapter
from tests.harness.members import Members
from tests.library.remote.office import Office


class Renamed(oarlock.StateMachine):
    count: int = 0

    @oarlock.command(was="increase")
    def add(self, amount: int) -> tuple[int, int]:
        return self.count, amount

    @oarlock.query
    def read(self) -> int:
        return self.count


class WithMoreState(Renamed):
    note: str = ""


class WithOtherResult(Renamed):
    @oarlock.query
    def read(self) -> float:
        return self.count


@pytest.mark.parametrize("kind", [Renamed, Office, pytest.param(Structures, marks=pytest.mark.slow)])
def test_a_client_and_a_member_agree_on_the_methods_of_one_class(kind: Any) -> None:
    own, table = Interface(kind()), MachineAdapter(kind()).commands
    assert own.checksum == interface_checksum(table)
    described = table.describe()
    for name, command in table.by_name.items():
        if name in described.parameters:
            assert own.find(name).spec is command.spec
            assert own.decoder(name) == command.spec.results.decode
    assert own.describe() == described


def test_the_checksum_depends_on_the_methods_and_not_on_the_state() -> None:
    assert Interface(WithMoreState()).checksum == Interface(Renamed()).checksum
    assert Interface(WithOtherResult()).checksum != Interface(Renamed()).checksum


@pytest.mark.parametrize("name", ["read", "nothing"])
def test_only_commands_are_found(name: str) -> None:
    with pytest.raises(oarlock.UsageError, match=f"Renamed has no command '{name}'"):
        Interface(Renamed()).find(name)


@pytest.mark.slow
@pytest.mark.parametrize("is_same_release", [True, False])
async def test_the_named_structures_are_only_described_for_a_member_of_another_release(
    members: Members, monkeypatch: pytest.MonkeyPatch, is_same_release: bool
) -> None:
    await members.start(kind=Structures)
    if not is_same_release:
        monkeypatch.setattr(interface, "_STRUCTURES_CHECKSUM", 1)
    client: Any = members.connect(kind=Structures)
    await client.queue("jobs").put("a")
    assert await client.queue("jobs").size() == 1
    assert (client._access.commands._table is None) == is_same_release
