"""Rolling upgrades and rollbacks in the simulator, and the planted bugs that it has to find.

For many seeds: ``python -m tests.deployments.test_storms FIRST COUNT``.
"""

import sys
from typing import Any

import pytest

import oarlock
from oarlock.batteries import Dict, Parts, Queue
from oarlock.library.builds.tracker import BuildTracker
from oarlock.library.versions.rollout import Rollout
from oarlock.machine.snapshots import reader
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
    storm(old, upgrade_to=new, builds=False, seeds=[seed], seconds=2.0)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("seed", range(4))
def test_a_declared_upgrade_survives_faults(seed: int) -> None:
    upgrade(seed)


@pytest.mark.lengthy
@pytest.mark.parametrize(
    ("new", "message"),
    [(banks.NewCommand, r"halts at bonus\(.*\) with the old class"), (banks.NewPart, "visits")],
)
def test_an_undeclared_change_is_found(new: Any, message: str) -> None:
    with pytest.raises(StormFailed, match=message):
        storm(new.__base__, upgrade_to=new, builds=False, seeds=range(40), members=3, seconds=1.0, faults=[])


@pytest.mark.sampled(1)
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
    storm(old, upgrade_to=new, check=checked.append, seeds=[1], members=3, seconds=2.0)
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
    @oarlock.query
    def balances(self) -> str:
        return f"{sum(self.money.values())} euros"


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("new", "check", "message"),
    [
        (Listed, None, "cannot continue from the old class's state"),
        (Unsteady, None, "is not deterministic"),
        (Wordy, None, r"balances\(\) fails on a member with the"),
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


class Euros(oarlock.StateMachine):
    total: int
    payments: int

    def __init__(self) -> None:
        self.total = self.payments = 0

    @oarlock.command
    def pay(self) -> None:
        self.total += 1
        self.payments += 1


class Cents(Euros, version=2):
    @oarlock.upgrade(to=2)
    def to_cents(self) -> None:
        self.total *= 100

    @oarlock.command
    def pay(self) -> None:
        self.total += 100
        self.payments += 1

    def is_right(self) -> bool:
        return self.total == 100 * self.payments


class EmptyOnly(Euros, version=2):
    @oarlock.upgrade(to=2)
    def close_the_books(self) -> None:
        if self.total:
            raise ValueError("the till is not empty")


class Picky(banks.Bank):
    def restore(self, money: dict[str, int]) -> None:
        if money:
            raise ValueError("an account has no owner")
        super().restore(money)


class Sales(oarlock.SqliteMachine):
    schema = "create table sales (euros integer)"

    @oarlock.command
    def pay(self) -> None:
        self.db.execute("insert into sales (euros) values (1)")


class NewColumn(Sales, version=2):
    @oarlock.upgrade(to=2)
    def add_cents(self) -> None:
        self.db.execute("alter table sales add column cents integer")
        self.db.execute("update sales set cents = 100 * euros")

    @oarlock.command
    def pay(self) -> None:
        self.db.execute("insert into sales (euros, cents) values (1, 100)")

    def is_right(self) -> bool:
        return self.db.execute("select distinct cents from sales").fetchall() == [(100,)]


class UniqueIndex(Sales, version=2):
    @oarlock.upgrade(to=2)
    def add_index(self) -> None:
        self.db.execute("create unique index by_euros on sales (euros)")


def deploy(new: Any, **options: Any) -> None:
    storm(new.__base__, upgrade_to=new, builds=True, members=3, seconds=1.5, **options)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("new", [Cents, NewColumn])
def test_with_builds_a_migration_needs_no_branch(new: Any) -> None:
    deploy(new, check=new.is_right, seeds=[1])


def test_with_builds_a_command_before_its_upgrade_is_found() -> None:
    mutation = Mutation(
        "no_call_waits", "", vars(BuildTracker)["is_unmigrated"].fget, "not self.is_manual", "False"
    )
    with broken(mutation), pytest.raises(StormFailed, match="before its upgrades"):
        deploy(Cents, seeds=[1], faults=[])


@pytest.mark.parametrize(
    ("new", "message"),
    [
        (EmptyOnly, "cannot migrate.*close_the_books.*ValueError: the till is not empty"),
        (UniqueIndex, "cannot migrate.*add_index.*IntegrityError: UNIQUE"),
        (Picky, "cannot continue.*an account has no owner"),
    ],
)
def test_with_builds_the_exception_that_would_stall_a_deployment_is_shown(new: Any, message: str) -> None:
    with pytest.raises(StormFailed, match=f"(?s){message}"):
        deploy(new, seeds=range(5), faults=[])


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
        Rollout.announced,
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
        storm(
            banks.Bank,
            upgrade_to=Everything,
            builds=False,
            seeds=60,
            first_seed=first,
            members=3,
            seconds=2.0,
        )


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


@pytest.mark.lengthy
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
