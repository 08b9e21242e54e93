"""Rolling upgrades and rollbacks in the simulator, and the planted bugs that it has to find.

For many seeds: ``python -m tests.deployments.test_storms FIRST COUNT``.
"""

from __future__ import annotations

import sys
from typing import Any

import pytest

import oarlock
from oarlock.batteries import Dict, Parts, Queue
from oarlock.machine.snapshots import reader
from oarlock.runtime.rollout import Rollout
from oarlock.sim import StormFailed, storm
from tests.deployments import banks
from tests.raft.mutation import Mutation, broken

pytestmark = pytest.mark.slow


class Everything(banks.Accounts, version=2):
    """The second version of `Bank`, with a new command, a new parameter, new logic and a migration."""

    @oarlock.command(was="deposit", since={"fee": 2})
    def pay_in(self, who: str, amount: int, fee: int = 0) -> int:
        return self._add(who, amount - fee)

    @oarlock.command(since=2)
    def bonus(self, who: str) -> int:
        return self._add(who, 1000 * oarlock.machine_version())

    @oarlock.upgrade(to=2)
    def in_cents(self) -> None:
        self.money = {who: 100 * amount for who, amount in self.money.items()}


UPGRADES = [
    (banks.Bank, Everything),
    (banks.Bank, banks.Limited2),
    (banks.Bank, banks.Numbered2),
    (banks.Club, banks.NewPart2),
]


def upgrade(seed: int) -> None:
    old, new = UPGRADES[seed % len(UPGRADES)]
    storm(old, upgrade_to=new, seeds=[seed], seconds=2.0)


@pytest.mark.parametrize("seed", range(4))
def test_a_declared_upgrade_survives_faults(seed: int) -> None:
    upgrade(seed)


@pytest.mark.parametrize(
    ("new", "message"),
    [(banks.NewCommand, r"halts at bonus\(.*\) with the old class"), (banks.NewPart, "visits")],
)
def test_an_undeclared_change_is_found(new: Any, message: str) -> None:
    with pytest.raises(StormFailed, match=message):
        storm(new.__base__, upgrade_to=new, seeds=range(40), members=3, seconds=1.0, faults=[])


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (banks.Bank, banks.Limited),
        (banks.Bank, banks.NewCommand),
        (banks.Club, banks.NewPart),
        (banks.Bank, Everything),
    ],
)
def test_with_builds_a_change_needs_no_declaration(old: Any, new: Any) -> None:
    checked = []
    storm(old, upgrade_to=new, builds=True, check=checked.append, seeds=[1], members=3, seconds=2.0)
    assert {type(each) for each in checked} == {new}


class Listed(banks.Bank):
    def snapshot(self) -> list[tuple[str, int]]:
        return [*self.money.items()]

    def restore(self, money: list[tuple[str, int]]) -> None:
        self.money = dict(money)


class Unsteady(banks.Accounts):
    @oarlock.command
    def deposit(self, who: str, amount: int) -> int:
        return self._add(who, id(self))


class Wordy(banks.Accounts):
    @oarlock.command
    def deposit(self, who: str, amount: int) -> str:
        return f"{self._add(who, amount)} euros"


@pytest.mark.parametrize(
    ("new", "check", "message"),
    [
        (Listed, None, "cannot continue from the old class's state"),
        (Unsteady, None, "is not deterministic"),
        (Wordy, None, r"deposit\(.*\) fails on a member with the"),
        (banks.Limited, lambda bank: not bank.money, "the check does not hold"),
    ],
)
def test_with_builds_a_faulty_new_class_is_found(new: Any, check: Any, message: str) -> None:
    with pytest.raises(StormFailed, match=message):
        storm(
            banks.Bank,
            upgrade_to=new,
            builds=True,
            check=check,
            seeds=range(5),
            members=3,
            seconds=2.0,
            faults=[],
        )


def test_builds_need_a_second_class() -> None:
    with pytest.raises(oarlock.UsageError, match="upgrade_to"):
        storm(banks.Bank, builds=True)


PLANTED = [
    Mutation(
        "switch_with_a_majority",
        "all members announce the version",
        Rollout._common_version,
        "min(versions, default=0)",
        "sorted(versions)[(len(versions) - 1) // 2]",
    ),
    Mutation(
        "newer_snapshot_at_an_older_member",
        "older code refuses a newer snapshot",
        reader.check_header,
        "stored.version > declared.version",
        "False",
    ),
    Mutation(
        "member_added_during_the_switch",
        "the members are looked up again after a change",
        Rollout._announced,
        "in self._runtime.configuration.ids",
        "in self._runtime.configuration.ids "
        "if member in vars(self).setdefault('first', self._runtime.configuration.ids)",
    ),
]
FINDING_SEEDS = {
    "switch_with_a_majority": 0,
    "newer_snapshot_at_an_older_member": 6,
    "member_added_during_the_switch": 13,
}


@pytest.mark.parametrize("mutation", PLANTED, ids=lambda mutation: mutation.name)
def test_a_planted_bug_is_found(mutation: Mutation) -> None:
    """The search begins with a seed that has found it before."""
    first = FINDING_SEEDS[mutation.name]
    with (
        broken(mutation),
        pytest.raises(StormFailed, match=r"(switched at index|newer version).*a bug in Oarlock"),
    ):
        storm(banks.Bank, upgrade_to=Everything, seeds=60, first_seed=first, members=3, seconds=2.0)


class Shop(Parts):
    def __init__(self) -> None:
        self.stock = Dict[str, int]()
        self.orders = Queue[str]()
        self.orders.limit(1)

    @oarlock.command
    def order(self, item: str) -> None:
        self.stock[item] = (self.stock.get(item) or 0) - 1
        self.orders.put(item)


class Indexed(oarlock.StateMachine, caches=["seen"]):
    names: list[int]

    def __init__(self) -> None:
        self.names, self.seen = [], set()

    @oarlock.command
    def add(self, name: bool) -> None:
        if name not in self.seen:
            self.seen.add(name)
            self.names.append(int(name))


class Rebuilding(Indexed):
    @oarlock.command
    def add(self, name: bool) -> None:
        self.seen = self.seen or set(self.names)
        super().add(name)


@pytest.mark.slow
def test_a_cache_that_commands_depend_on_is_found() -> None:
    with pytest.raises(StormFailed, match="names"):
        storm(Indexed, seeds=3, seconds=2.0)
    storm(Rebuilding, seeds=1, seconds=2.0)


@pytest.mark.slow
def test_a_command_that_raises_after_a_change_is_found() -> None:
    options: dict[str, Any] = {
        "seeds": [1],
        "members": 1,
        "seconds": 0.5,
        "faults": [],
        "fresh_processes": False,
    }
    with pytest.raises(StormFailed, match=r"order\(.*\) raised Full.* after it had changed the state"):
        storm(Shop, **options)
    assert storm(Shop, atomic=False, **options).commands > 1


if __name__ == "__main__":
    first, count = map(int, sys.argv[1:])
    failed = 0
    for seed in range(first, first + count):
        try:
            upgrade(seed)
        except StormFailed as error:
            failed += 1
            print(error, flush=True)
    sys.exit(f"{failed} of {count} seeds have failed" if failed else 0)
