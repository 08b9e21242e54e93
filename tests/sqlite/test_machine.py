"""The database is the only state of a `SqliteMachine`, with a replica, without one, and in a storm."""

import gc
import itertools
import os
from typing import Any

import pytest

import oarlock
from oarlock import CommandFailed, UsageError
from oarlock.batteries import Counter
from oarlock.machine import at_version
from oarlock.sim import storm
from tests.platforms import not_on_windows
from tests.sqlite.members import Bank, IndexedBank, Member, Script


def test_a_unit_test_has_transactions_and_upgrades() -> None:
    bank = IndexedBank()
    with pytest.raises(LookupError):
        bank.transfer("ann", "bob", 5, fails_at=2)
    assert bank.transfer("ann", "bob", 7) == 1
    assert bank.db.execute("select cents, version from audit").fetchall() == [(7, 2)]
    with pytest.raises(UsageError, match="already run commands"):
        Member(bank)


def test_a_unit_test_can_upgrade_old_rows() -> None:
    bank = IndexedBank()
    with at_version(1):
        bank.transfer("ann", "bob", 7)
    with at_version(2):
        bank.add_index()
    assert bank.db.execute("select version from audit").fetchall() == [(1,)]


def test_a_command_cannot_assign_an_attribute() -> None:
    class Counting(Script):
        def __init__(self) -> None:
            self.count, self.FEES = 0, {"wire": 5}

        @oarlock.command
        def add(self) -> None:
            self.db.executemany("insert into notes values (?, ?)", self.FEES.items())
            self.count += 1

    member = Member(Counting())
    with pytest.raises(CommandFailed, match=r"Counting\.count, because the database is the only state"):
        member.submit(Counting.add)
    assert (member.machine.count, member.rows()) == (0, {})


@pytest.mark.parametrize(
    "value", [Counter(), [], {}, set(), itertools.count(), ([],), type("Box", (), {})()], ids=type
)
def test_batteries_and_mutable_attributes_are_refused(value: Any) -> None:
    with pytest.raises(UsageError, match="keep the data in a table"):
        Script().more = value
    with pytest.raises(UsageError, match="keep the data in a table"):
        type("More", (Script,), {"more": value})


def test_caches_are_refused() -> None:
    with pytest.raises(UsageError, match="keep all data in tables"):
        type("Caching", (Script,), {}, caches=["totals"])


def test_it_cannot_be_a_part() -> None:
    class Outer(oarlock.StateMachine):
        def __init__(self, inner: Any) -> None:
            self.inner = inner

        @oarlock.command
        def pay(self) -> None:
            self.inner[0].transfer("ann", "bob", 1)

    with pytest.raises(UsageError, match="Bank cannot be a part"):
        Member(Outer(Bank()))
    with pytest.raises(CommandFailed, match="Bank cannot be a part"):
        Member(Outer([Bank()])).submit(Outer.pay)


@pytest.mark.parametrize("schema", ["create t (a)", "pragma query_only = on", ["create table t (a)"]])
def test_an_invalid_schema_is_named(schema: Any) -> None:
    with pytest.raises(UsageError, match=r"Wrong\.schema"):
        Member(type("Wrong", (Script,), {"schema": schema})())


@pytest.mark.parametrize(
    ("schema", "advice"),
    [
        (
            "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nCREATE TABLE t(a);\nCOMMIT;\n",
            "use that of `.schema`",
        ),
        (
            "BEGIN TRANSACTION;\nCREATE TABLE t(a);\nINSERT INTO t VALUES(1);\nCOMMIT;",
            "use that of `.schema`",
        ),
        ("create table t (a); create trigger r after insert on t begin select 1; end; wrong", "syntax error"),
    ],
)
def test_only_a_dump_in_place_of_the_schema_gets_the_advice_to_move_the_file_in(
    schema: str, advice: str
) -> None:
    with pytest.raises(UsageError, match=advice):
        Member(type("Wrong", (Script,), {"schema": schema})())


@pytest.mark.processes
@not_on_windows("Windows has no fork")
def test_a_forked_child_leaves_the_database_alone() -> None:
    member = Member(Bank())
    if not (child := os.fork()):
        try:
            member.adapter.close()
        finally:
            os._exit(0)
    os.waitpid(child, 0)
    member.submit(Bank.transfer, "ann", "bob", 1)
    assert member.restarted().machine.last_id() == 1


@pytest.mark.lengthy
def test_a_migration_survives_a_storm(tmp_path: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))

    def draw(dice: Any) -> tuple[Any, ...]:
        return *dice.sample(["ann", "bob", "eve", "nobody"], 2), dice.randrange(900), "", dice.randrange(8)

    def check(bank: Bank) -> bool:
        return sum(bank.balances().values()) == 3000

    options: Any = {"commands": [(Bank.transfer, draw)], "check": check, "seeds": [1], "members": 3}
    assert storm(Bank, upgrade_to=IndexedBank, seconds=1.5, **options).commands
    assert storm(Bank, upgrade_to=IndexedBank, builds=True, seconds=1.5, **options).commands
    gc.collect()
    assert not os.listdir(tmp_path)
