"""State machines that should be equal but are not."""

from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.machine import Command, StateMachine
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.sessions import encode_open
from oarlock.machine.values.calls import encode_call
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv import Store
from oarlock.server.kv.commands import PUT
from oarlock.sim.checks.machines import STORE_EVERY, MachineChecker, ObservedMachine, describe, digest_of


class Ledger(StateMachine):
    """Adds numbers; can be made to return wrong results."""

    slip = 0

    def __init__(self) -> None:
        self.total = 0
        self.names: set[str] = set()

    def snapshot(self) -> tuple[int, set[str]]:
        return self.total, self.names

    def restore(self, state: tuple[int, set[str]]) -> None:
        self.total, self.names = state

    @oarlock.command
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total

    @oarlock.command
    def quietly(self, amount: int) -> None:
        self.total += amount + self.slip

    @oarlock.command
    def name(self, name: str) -> None:
        self.names.add(name)

    @oarlock.command
    def refuse(self, why: str) -> None:
        raise ValueError(f"{why}{self.slip or ''}")


class Cluster:
    """Watched state machines of several members."""

    def __init__(self) -> None:
        self.violations: list[str] = []
        self.checker = MachineChecker(self.violations.append)

    def member(self, name: str, machine: Any = None) -> ObservedMachine:
        machine = MachineAdapter(Ledger()) if machine is None else machine
        return ObservedMachine(machine, name, self.checker, lambda index: None)


@pytest.fixture
def cluster() -> Cluster:
    return Cluster()


def wrong(slip: int) -> MachineAdapter:
    ledger = Ledger()
    ledger.slip = slip
    return MachineAdapter(ledger)


def call(index: int, method: Any, *arguments: Any, request: Any = None, **session: int) -> Command:
    return Command(index, 1, encode_call(method, arguments, {}, **session), request)


def test_equal_machines_pass_regardless_of_their_batches(cluster: Cluster) -> None:
    one, other = cluster.member("n1"), cluster.member("n2")
    commands = [call(index, Ledger.add, index) for index in (2, 3, 5, 6)]
    assert one.apply(commands, 7) == [2, 5, 10, 16]
    for command in commands:
        other.apply([command], command.index)
    other.apply([], 7)
    assert one.applied_index == other.applied_index == 7
    assert cluster.violations == []


def test_results_are_compared_regardless_of_the_proposer(cluster: Cluster) -> None:
    one, other = cluster.member("n1"), cluster.member("n2")
    assert one.apply([call(2, Ledger.add, 5, request=object())], 2) == [5]
    other.machine.apply([call(1, Ledger.add, 1)], 1)
    other.apply([call(2, Ledger.add, 5)], 2)
    assert cluster.violations[0] == (
        "the results of command 1, add(5), at index 2 differ: n1 has 5, n2 has 6"
    )


def test_the_first_command_after_which_states_differ_is_named(cluster: Cluster) -> None:
    one, other = cluster.member("n1"), cluster.member("n3", wrong(1))
    commands = [call(2, Ledger.add, 5), call(4, Ledger.quietly, 2), call(5, Ledger.add, 1)]
    one.apply(commands, 5)
    other.apply(commands, 5)
    assert cluster.violations[0] == (
        "the state machines differ after command 2, quietly(2), at index 4: n1 and n3 have applied the same "
        "commands but are in different states"
    )


def test_errors_are_results(cluster: Cluster) -> None:
    for name in ("n1", "n2"):
        cluster.member(name).apply([call(2, Ledger.refuse, "no")], 2)
    assert cluster.violations == []
    cluster.member("n3", wrong(1)).apply([call(2, Ledger.refuse, "no")], 2)
    assert (
        "n1 has CommandFailed('ValueError: no'), n3 has CommandFailed('ValueError: no1')"
        in (cluster.violations[0])
    )


def test_sets_are_equal_regardless_of_insertion_order() -> None:
    names = [f"name{number}" for number in range(50)]
    one, other = MachineAdapter(Ledger()), MachineAdapter(Ledger())
    one.apply([call(index, Ledger.name, name) for index, name in enumerate(names, 1)], 50)
    other.apply([call(index, Ledger.name, name) for index, name in enumerate(reversed(names), 1)], 50)
    other.install(other.prepare(list(other.capture().chunks())), 50)
    assert digest_of(one) == digest_of(other) is not None
    one.apply([call(51, Ledger.name, "another")], 51)
    assert digest_of(one) != digest_of(other)


def test_sessions_are_part_of_the_state(cluster: Cluster) -> None:
    commands = [
        Command(2, 1, encode_open(1000)),
        call(3, Ledger.add, 1, session=2, serial=1, lowest=1),
        call(4, Ledger.add, 1),
    ]
    one, other = cluster.member("n1"), cluster.member("n2")
    one.apply(commands[:2], 3)
    restored = other.prepare(list(one.capture().chunks()))
    restored.sessions.close(2)
    other.install(restored, 3)
    assert cluster.violations == [
        "the state machines differ after command 2, add(1) of session 2, serial 1, at index 3: n1 and n2 "
        "have applied the same commands but are in different states"
    ]


def test_a_repeated_command_has_its_result_on_every_member(cluster: Cluster) -> None:
    again = {"session": 2, "serial": 1, "lowest": 1}
    commands = [
        Command(2, 1, encode_open(1000)),
        call(3, Ledger.add, 1, **again),
        call(4, Ledger.add, 1, **again),
    ]
    assert cluster.member("n1").apply(commands, 4) == [2, 1, 1]
    assert cluster.member("n2").apply(commands, 4) == [2, 1, 1]
    assert cluster.violations == []


def test_stores_are_compared_periodically(cluster: Cluster, tmp_path: Path) -> None:
    def put(index: int, key: bytes = b"k") -> Command:
        return Command(index, 1, PUT + rpc_pb2.PutRequest(key=key, value=b"%d" % index).SerializeToString())

    stores = [Store.open(tmp_path / name) for name in ("n1", "n2", "n3")]
    one, other, third = (
        cluster.member(name, store) for name, store in zip(("n1", "n2", "n3"), stores, strict=True)
    )
    commands = [put(index) for index in range(1, STORE_EVERY + 3)]
    one.apply(commands, STORE_EVERY + 2)
    other.apply(commands[:7], 7)
    other.apply(commands[7:], STORE_EVERY + 2)
    assert cluster.violations == []
    commands[3] = put(4, b"another")
    third.apply(commands, STORE_EVERY + 2)
    assert cluster.violations[0].startswith("the state machines differ after command 64, PutRequest(key=b'k'")
    for store in stores:
        store.close()


def test_a_recovered_store_is_compared(cluster: Cluster, tmp_path: Path) -> None:
    command = Command(STORE_EVERY, 1, PUT + rpc_pb2.PutRequest(key=b"k").SerializeToString())
    with_it, without = Store.open(tmp_path / "n1"), Store.open(tmp_path / "n2")
    cluster.member("n1", with_it).apply([command], STORE_EVERY)
    without.apply([], STORE_EVERY)
    cluster.member("n2", without)
    assert len(cluster.violations) == 1
    with_it.close()
    without.close()


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (encode_call(Ledger.name, ("x",), {}), "name('x')"),
        (
            PUT + rpc_pb2.PutRequest(key=b"k", value=b"v").SerializeToString(),
            "PutRequest(key=b'k', value=b'v')",
        ),
        (b"\xff\xfe", "2 bytes"),
        (b"", "0 bytes"),
    ],
)
def test_commands_are_described_as_calls(data: bytes, text: str) -> None:
    assert describe(data) == text


def test_the_description_of_a_long_command_is_shortened() -> None:
    assert len(describe(encode_call(Ledger.name, ("x" * 10_000,), {}))) < 400


def test_a_machine_without_snapshots_has_no_state_to_compare() -> None:
    class Mute(StateMachine):
        pass

    assert digest_of(MachineAdapter(Mute())) is None
