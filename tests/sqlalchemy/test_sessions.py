"""Nothing of a session reaches the next call."""

import asyncio
import cProfile
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext, suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Session, mapped_column, relationship

import oarlock
from oarlock import CommandFailed, UsageError
from oarlock.machine.backends.base import QueryInterrupted
from oarlock.machine.execution.on_leader.executor import Sender
from oarlock.machine.versions import encode_switch
from oarlock.sqlalchemy import engine
from oarlock.sqlite.calls import run_call
from tests.harness.members import Members
from tests.polling import PATIENCE, comes_true, until
from tests.settings import NIGHTLY
from tests.sqlalchemy.bank import Account, Base, Teller, bank_with, follow, held
from tests.sqlite.members import Leader
from tests.sqlite.test_leaders import by_role
from tests.sqlite.test_statement_log import assert_replays

DEBIT, CREDIT, LOOK = ["add", "ann", -30], ["add", "bob", 30], ["look", "ann"]
COMMIT, FLUSH, ROLLBACK, RAISE = ["commit"], ["flush"], ["rollback"], ["raise"]
UNCHANGED, PAID = {"ann": 100, "bob": 100}, {"ann": 70, "bob": 130}


@pytest.mark.slow
@pytest.mark.parametrize("ending", [[], [RAISE], [FLUSH, RAISE], [["begin_nested"], CREDIT, FLUSH, RAISE]])
@pytest.mark.parametrize("change", [DEBIT, ["open", "eve", 1], ["delete", "ann"]])
def test_the_next_command_stores_nothing_of_an_earlier_one(change: Any, ending: Any, caplog: Any) -> None:
    teller = Teller()
    with suppress(CommandFailed):
        teller.run(change, *ending)
    assert teller.run(LOOK, CREDIT, COMMIT) == [100, 100]
    assert (teller.balances(), caplog.text) == ({"ann": 100, "bob": 130}, "")


def test_a_direct_call_ends_its_session_too() -> None:
    bank = bank_with()()
    bank.run([DEBIT])
    bank.run([COMMIT])
    assert bank.balances() == UNCHANGED


def test_flushed_changes_without_a_commit_fail_only_their_command() -> None:
    with pytest.raises(CommandFailed, match="neither committed nor closed"):
        (teller := Teller()).run(DEBIT, FLUSH)
    teller.run(DEBIT, CREDIT, COMMIT)
    assert teller.balances() == PAID


@pytest.mark.parametrize(
    ("sql", "is_empty"),
    [
        ("delete from accounts where name = 'eve'", True),
        ("insert into accounts values ('ann', 1)", True),
        ("insert or fail into accounts values ('eve', 1), ('ann', 1)", False),
        ("delete from accounts where 0; create table log (line)", False),
        ("delete from accounts where 0; pragma user_version = 1", False),
    ],
)
def test_a_transaction_that_has_changed_nothing_needs_no_commit(sql: str, is_empty: bool) -> None:
    class Bank(bank_with(), version=2):
        @oarlock.command
        def attempt(self) -> None:
            with suppress(sa.exc.IntegrityError):
                for each in sql.split(";"):
                    self.SESSION.execute(sa.text(each))

        @oarlock.command
        def attempt_and_pay(self) -> None:
            self.attempt()
            self.run([DEBIT, CREDIT, COMMIT])

    teller = Teller(Bank)
    for command in (Bank.attempt, Bank.attempt_and_pay):
        with (
            nullcontext() if is_empty else pytest.raises(CommandFailed, match="neither committed nor closed")
        ):
            teller.submit(command)
    assert teller.balances() == (PAID if is_empty else UNCHANGED)
    assert_replays(teller)


def test_no_cached_row_outlasts_an_abandoned_batch_or_a_query() -> None:
    teller = Teller(expire_on_commit=False)
    teller.abandon(DEBIT, COMMIT)
    assert teller.read(LOOK, DEBIT) == [100, 100]
    backend, is_late = teller.adapter.backend, iter([False, True]).__next__
    with pytest.raises(QueryInterrupted):
        backend.read(lambda: backend.interruptibly(lambda: teller.machine.read([LOOK, CREDIT]), is_late))
    assert teller.run(DEBIT, CREDIT, COMMIT) == [100, 100]
    with closing(backend.pin()) as pin:
        assert pin.read(lambda: teller.read(LOOK, DEBIT)) == [70, 70]
    assert (teller.run(COMMIT), teller.balances()) == ([], PAID)


def test_each_upgrade_is_a_call_of_its_own() -> None:
    class Later(bank_with(), version=4):
        @oarlock.upgrade(to=3)
        def forget(self) -> None:
            self.run([DEBIT])

        @oarlock.upgrade(to=4)
        def commit(self) -> None:
            self.run([COMMIT])

    (leader := Leader(Later())).apply(encode_switch(4))
    assert leader.machine.balances() == Later().balances() == UNCHANGED


def test_a_failed_upgrade_leaves_the_session_usable(caplog: Any) -> None:
    class Later(bank_with(), version=3):
        @oarlock.upgrade(to=3)
        def fail(self) -> None:
            self.run([["begin_nested"], DEBIT, FLUSH, DEBIT, RAISE])

    [error] = (teller := Teller(Later)).apply(encode_switch(3))
    assert "not enough money" in str(error)
    assert (teller.run(COMMIT), teller.balances(), caplog.text) == ([], UNCHANGED, "")


def test_a_session_lasts_until_the_result_is_encoded() -> None:
    teller = Teller()
    session, seen = teller.cls.SESSION(), []
    guard = SimpleNamespace(
        check_sender=lambda *_: None, readable=lambda *given: seen.append(len(session.dirty)) or given[-1]
    )
    teller.adapter.executor.execute([teller.encode(teller.cls.run, [DEBIT])], 1, [Sender(1, guard)])
    assert (seen, len(session.dirty)) == ([1], 0)


@pytest.mark.parametrize(
    ("steps", "balances"),
    [
        ([DEBIT, ["call", []], ["call", [CREDIT]], COMMIT], PAID),
        ([DEBIT, ["try", [RAISE]], CREDIT, COMMIT], PAID),
        ([["try", [DEBIT, ["open", "eve", 1], ["delete", "bob"], RAISE]], DEBIT, CREDIT, COMMIT], PAID),
        ([["try", [DEBIT, COMMIT, RAISE]], DEBIT, CREDIT, COMMIT], PAID),
        ([DEBIT, FLUSH, ["try", [CREDIT, RAISE]], CREDIT, COMMIT], PAID),
        ([DEBIT, ["try", [CREDIT, COMMIT, RAISE]], ROLLBACK, DEBIT, CREDIT, COMMIT], PAID),
    ],
)
def test_a_nested_command_keeps_its_callers_changes_and_undoes_its_own(steps: Any, balances: Any) -> None:
    (teller := Teller(autoflush=False, expire_on_commit=False)).run(*steps)
    assert teller.balances() == balances


@pytest.mark.parametrize(
    "nested", [[DEBIT, RAISE], [CREDIT, RAISE], [COMMIT, RAISE], [COMMIT, ROLLBACK, RAISE]]
)
def test_changes_that_a_failed_nested_command_has_mixed_up_cannot_be_committed(nested: Any) -> None:
    with pytest.raises(CommandFailed, match="cannot be told apart"):
        (teller := Teller(autoflush=False)).run(DEBIT, ["try", nested], COMMIT)
    assert (teller.run(COMMIT), teller.balances()) == ([], UNCHANGED)


@pytest.mark.parametrize("autoflush", [True, False])
@pytest.mark.parametrize(
    "nested", [[ROLLBACK, RAISE], [CREDIT, FLUSH, ROLLBACK, RAISE], [ROLLBACK, CREDIT, RAISE]]
)
def test_a_caller_can_repeat_what_a_failed_nested_command_has_rolled_back(
    nested: Any, autoflush: bool
) -> None:
    teller = Teller(autoflush=autoflush)
    if autoflush and nested[0] == ROLLBACK:
        nested = [LOOK, *nested]
    teller.run(DEBIT, ["try", nested], DEBIT, ["try", nested], DEBIT, CREDIT, COMMIT)
    assert teller.balances() == PAID


@pytest.mark.parametrize("lazy", ["select", "dynamic", "write_only"])
def test_a_failed_nested_command_cannot_add_to_a_collection_that_its_caller_has_changed(lazy: Any) -> None:
    class Model(DeclarativeBase):
        pass

    class Node(Model):
        __tablename__ = "nodes"
        id = mapped_column(sa.Integer, primary_key=True)
        parent = mapped_column(sa.ForeignKey("nodes.id"))
        children = relationship("Node", lazy=lazy)

    class Tree(oarlock.SqliteMachine):
        schema = """
            create table nodes (id integer primary key, parent);
            insert into nodes (id) values (1), (2), (3);
        """

        @oarlock.command
        def adopt(self, root: Any, child: Any, fails: bool = False) -> None:
            (root.children.add if lazy == "write_only" else root.children.append)(child)
            if fails:
                raise LookupError

        @oarlock.command
        def adopt_both(self) -> None:
            with Session(engine(self)) as session:
                root, first, second = session.scalars(sa.select(Node))
                self.adopt(root, first)
                self.adopt(root, second)
                with suppress(LookupError):
                    self.adopt(root, first, fails=True)
                session.commit()

    with pytest.raises(UsageError, match="cannot be told apart"):
        Tree().adopt_both()


def test_the_work_of_a_nested_command_does_not_grow_with_the_pending_changes() -> None:
    def calls_for(count: int) -> int:
        steps = [["try", [["open", str(each), 1]] if each % 2 else [RAISE]] for each in range(count)]
        (bank := bank_with()()).run([])
        with cProfile.Profile() as profile:
            bank.run(steps)
        return sum(each.callcount for each in profile.getstats())

    assert calls_for(200) < 2.2 * calls_for(100)


def test_a_session_that_finds_its_engine_by_the_model_ends_too() -> None:
    teller = Teller()
    session = Session(binds={Account: engine(teller.machine)})
    run_call(lambda: session.add(Account(name="eve", cents=1)))
    assert not session.new


def test_a_session_that_is_still_bound_to_another_instance_is_refused() -> None:
    class Bank(bank_with(), version=2):
        @oarlock.command
        def look(self) -> list[int]:
            self.SESSION.session_factory.configure(bind=engine(self))
            return follow([LOOK], self.SESSION, list)

    first, second = Bank(), Bank()
    first.run([DEBIT, COMMIT])
    second.run([])
    assert second.look() == [100]
    with pytest.raises(UsageError, match="still bound to another instance of Bank"):
        first.look()


def test_a_session_of_another_database_is_left_alone() -> None:
    Base.metadata.create_all(other := sa.create_engine("sqlite://"))
    with Session(other) as session:
        run_call(lambda: follow([["open", "eve", 1], FLUSH, ["open", "zoe", 1]], session, list))
        assert session.query(Account).count() == 2
    other.dispose()


def test_objects_that_a_test_has_loaded_stay_in_their_session() -> None:
    (bank := bank_with()()).run([])
    ann = bank.SESSION.get(Account, "ann")
    bank.run([DEBIT, CREDIT, COMMIT, DEBIT])
    bank.run([COMMIT])
    assert (ann.cents, bank.balances()) == (70, PAID)


@pytest.mark.parametrize("expires", [True, False])
@pytest.mark.parametrize("first", [[LOOK], [LOOK, COMMIT]])
def test_an_object_that_a_command_has_kept_is_current_and_stores_its_edits(first: Any, expires: bool) -> None:
    class Bank(bank_with(expire_on_commit=expires), version=2):
        @oarlock.command
        def tip(self, steps: list[Any]) -> None:
            held[0].cents += 1
            self.run(steps)

    (teller := Teller(Bank)).run(*first)
    teller.run(DEBIT, COMMIT)
    teller.abandon(DEBIT, COMMIT)
    for steps in ([COMMIT], [RAISE], [], [COMMIT, RAISE], [COMMIT]):
        with suppress(CommandFailed):
            teller.submit(Bank.tip, steps)
    assert teller.balances() == {"ann": 72, "bob": 100}


def test_an_object_from_a_session_of_queries_stays_readable_and_loses_no_edit_in_silence() -> None:
    class Bank(bank_with(), version=2):
        @oarlock.command
        def empty(self) -> None:
            held[0].cents = 0
            self.run([COMMIT])

    teller = Teller(Bank)
    Bank.SESSION.remove()
    teller.read(LOOK)
    assert vars(held[0])["cents"] == 100
    for _ in range(2):
        with pytest.raises(CommandFailed, match="load it again"):
            teller.submit(Bank.empty)
        assert (teller.run(COMMIT), teller.balances()) == ([], UNCHANGED)


@pytest.mark.parametrize("first", [[], [CREDIT, COMMIT]])
def test_an_object_from_a_dropped_session_stays_readable(first: Any) -> None:
    class Bank(bank_with(), version=2):
        @oarlock.command
        def look(self) -> None:
            follow([*first, LOOK], Session(engine(self)), list)

    Teller(Bank).submit(Bank.look)
    assert held[-1].cents == 100


def test_two_calls_that_use_one_session_at_once_are_refused() -> None:
    has_debited, may_commit = threading.Event(), threading.Event()

    class Bank(bank_with(), version=2):
        @oarlock.command
        def pay(self) -> None:
            self.run([DEBIT])
            has_debited.set()
            assert may_commit.wait(PATIENCE)
            self.run([COMMIT])

    teller = Teller(Bank)
    Bank.SESSION = Session(engine(teller.machine))
    with ThreadPoolExecutor(1) as thread:
        paying = thread.submit(teller.submit, Bank.pay)
        assert has_debited.wait(PATIENCE)
        with pytest.raises(UsageError, match="another call is using this session"):
            teller.read(["look", "bob"])
        may_commit.set()
        with pytest.raises(CommandFailed, match="another call is using this session"):
            paying.result()
    assert (teller.run(COMMIT), teller.balances()) == ([], UNCHANGED)


class Interruption(BaseException):
    pass


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("ending", [[COMMIT, DEBIT], [["begin_nested"], DEBIT, FLUSH, DEBIT, RAISE]])
def test_an_exception_at_any_point_leaves_nothing_for_the_next_command(ending: Any) -> None:
    """An asynchronous exception arrives when a function begins, or when one that is written in C returns."""
    teller, left = Teller(expire_on_commit=False), 0

    def interrupt(frame: Any, event: str, function: Any) -> None:
        nonlocal left
        if event == "c_return" and function.__name__ == "__enter__":
            return  # Python lets none arrive between taking a lock and entering its `with` block.
        module = frame.f_globals.get("__name__", "")
        is_below = module.startswith("oarlock.sqlite.") and module != "oarlock.sqlite.calls"
        if event in ("call", "c_return") and not is_below and (left := left - 1) == 0:
            raise Interruption

    def command() -> None:
        sys.setprofile(interrupt)
        teller.machine.run([DEBIT, CREDIT, *ending])

    backend = teller.adapter.backend
    for position in range(1, sys.maxsize, 1 if NIGHTLY else 23):
        left = position
        with backend.statement_log.draft(lambda: False), suppress(BaseException):
            try:
                run_call(lambda: backend.store.copy.run_command(command, ()))
            finally:
                sys.setprofile(None)
        assert teller.run(LOOK, ["look", "bob"], COMMIT) == [100, 100], position
        assert teller.balances() == UNCHANGED, position
        if left > 0:
            break
    assert position > 1000


@pytest.mark.slow
async def test_a_cluster_keeps_nothing(tmp_path: Path) -> None:
    async def let_lead(member: Any) -> None:
        if (leader := (await by_role(replicas))[0]) is not member:
            await leader.transfer_leadership(member.name)

    Bank = bank_with(expire_on_commit=False)
    async with Members.at(tmp_path) as cluster:
        replicas = await cluster.start_three(Bank)
        for count, member in enumerate(replicas * 2):
            # A pause of this process aborts a transfer.
            await comes_true(partial(let_lead, member), oarlock.RequestError, oarlock.ChangeRefused)
            with pytest.raises(CommandFailed, match="not enough money"):
                await replicas[0].submit(Bank.run, [DEBIT, RAISE])
            await replicas[1].submit(Bank.run, [["add", "ann", 1], COMMIT])
            assert [await each.query(Bank.read, [LOOK]) for each in replicas] == [[101 + count]] * 3


@pytest.mark.slow
async def test_a_command_that_its_time_limit_ends_leaves_nothing(tmp_path: Path) -> None:
    has_debited = threading.Event()

    class Bank(bank_with(autoflush=False), version=2):
        @oarlock.command
        def hang(self) -> None:
            self.run([DEBIT])
            has_debited.set()
            while True:
                self.SESSION.execute(sa.select(Account)).all()

    async with Members.at(tmp_path) as cluster:
        replica = await cluster.launch_one(Bank, limits=oarlock.RuntimeLimits(command_timeout=1))
        hanging = asyncio.ensure_future(replica.submit(Bank.hang))
        await until(has_debited.is_set)
        assert await replica.submit(Bank.run, [LOOK, COMMIT]) == [100]
        with pytest.raises(CommandFailed, match="hang was undone"):
            await hanging
        assert await replica.query(Bank.balances) == UNCHANGED
