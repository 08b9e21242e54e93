"""On a member, only the thread of a command, a query or an upgrade can use the database."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import oarlock
from oarlock.sqlalchemy import engine
from tests.harness.members import Members
from tests.sqlite.members import Member

REFUSAL = "this thread runs no command, query or upgrade of Bank"


class Bank(oarlock.SqliteMachine):
    schema = "create table account (balance integer); insert into account values (0)"

    def _load_in_thread(self, uses_orm: bool) -> int:
        with ThreadPoolExecutor(1) as pool:
            return pool.submit(self.balance, uses_orm).result()

    @oarlock.command
    def deposit(self, uses_orm: bool) -> None:
        self.db.execute("update account set balance = ?", (self._load_in_thread(uses_orm) + 1,))

    def _set(self, uses_orm: bool) -> None:
        if not uses_orm:
            self.db.execute("update account set balance = 5")
        with engine(self).begin() as connection:
            connection.exec_driver_sql("update account set balance = 5")

    @oarlock.command
    def open_and_ignore(self, writes: bool, uses_orm: bool) -> None:
        self.db.execute("update account set balance = balance + 1")
        with ThreadPoolExecutor(1) as pool:
            pool.submit(self._set if writes else self.balance, uses_orm)

    @oarlock.query
    def report(self, uses_orm: bool) -> int:
        return self._load_in_thread(uses_orm)

    @oarlock.query
    def balance(self, uses_orm: bool = False) -> int:
        if not uses_orm:
            return self.db.execute("select balance from account").fetchone()[0]
        with engine(self).connect() as connection:
            return connection.exec_driver_sql("select balance from account").scalar_one()


@pytest.mark.slow
async def test_a_helper_thread_cannot_read_on_a_member(cluster: Members) -> None:
    replica = await cluster.launch_one(Bank)
    for uses_orm in (False, True):
        with pytest.raises(oarlock.CommandFailed, match=REFUSAL):
            await replica.submit(Bank.deposit, uses_orm)
        with pytest.raises(oarlock.UsageError, match=REFUSAL):
            await replica.query(Bank.report, uses_orm)
        with pytest.raises(oarlock.UsageError, match=r"`query` or `peek`"):
            replica.machine.balance(uses_orm)
        assert await replica.query(Bank.balance, uses_orm) == replica.peek(Bank.balance, uses_orm) == 0


@pytest.mark.slow
@pytest.mark.parametrize("uses_orm", [False, True])
async def test_a_refused_write_fails_the_command_even_if_a_future_swallows_the_error(
    cluster: Members, uses_orm: bool
) -> None:
    replica = await cluster.launch_one(Bank)
    with pytest.raises(oarlock.CommandFailed, match=r"thread 'ThreadPoolExecutor.*' has tried to write"):
        await replica.submit(Bank.open_and_ignore, True, uses_orm)
    with pytest.raises(oarlock.UsageError, match=REFUSAL):
        replica.machine._set(uses_orm)
    await replica.submit(Bank.open_and_ignore, False, uses_orm)  # Neither a read nor an earlier write counts.
    assert await replica.query(Bank.balance) == 1


def test_any_thread_can_read_in_a_unit_test() -> None:
    (bank := Bank()).deposit(False)
    assert bank.report(True) == 1


def test_a_command_of_0_7_reads_as_it_did() -> None:
    member = Member(Bank())
    member.machine.__oarlock_start__(is_member=True)
    member.submit(Bank.deposit, False)
    assert member.rows() == {"account": [(1,)]}
