"""Each way to read gives a query its caller's context variables, or refuses it."""

import asyncio
import importlib
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing
from contextvars import ContextVar, copy_context
from typing import Any

import pytest
from sqlalchemy import event, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker, with_loader_criteria

import oarlock
import oarlock.sync
from oarlock.library.context.caller import ELSEWHERE, CallerVariables
from oarlock.library.remote.state_guard import hide_state
from oarlock.server.processes import HOST, PortReservation
from oarlock.sqlalchemy import engine
from tests.harness.members import Members
from tests.library.remote.office import until_waiting
from tests.polling import PATIENCE
from tests.setups.marks import plain_only
from tests.setups.setup import Setup

pytestmark = pytest.mark.setups(sqlite=True)

TENANT: ContextVar[str | None] = ContextVar("tenant", default=None)
REFUSAL = r"invoices was not run, .* context variable 'tenant'.* Pass the value as an argument"
_LONG_COUNT = (
    "with recursive n(i) as (select 1 union all select i + 1 from n limit 500000) select max(i) from n"
)


class Office(oarlock.StateMachine):
    rows: list[tuple[str, str]]

    def __init__(self) -> None:
        self.rows = []

    @oarlock.command
    def add(self, who: str, number: str) -> None:
        self.rows.append((who, number))

    @oarlock.query
    def invoices(self) -> list[str]:
        return sorted(number for who, number in self.rows if TENANT.get() in (None, who))

    @oarlock.query
    def of(self, who: str) -> list[str]:
        with TENANT.set(who):
            return self.invoices()

    @oarlock.query
    def size(self) -> int:
        return len(self.rows)

    @oarlock.query
    def unnoticed(self) -> list[str]:
        """No analysis can tell which variable this reads."""
        tenant = globals()["tenant".upper()].get()
        return sorted(number for who, number in self.rows if tenant in (None, who))


class Base(DeclarativeBase):
    pass


class Invoice(Base):
    __tablename__ = "invoices"
    number: Mapped[str] = mapped_column(primary_key=True)
    tenant: Mapped[str]


class OrmOffice(oarlock.SqliteMachine):
    schema = "create table invoices (number varchar not null primary key, tenant varchar not null)"

    @oarlock.command
    def add(self, who: str, number: str) -> None:
        self.db.execute("insert into invoices values (?, ?)", (number, who))

    @oarlock.query
    def invoices(self) -> list[str]:
        with sessions(bind=engine(self)) as session:
            return sorted(row.number for row in session.scalars(select(Invoice)))

    @oarlock.query
    def of(self, who: str) -> list[str]:
        with TENANT.set(who):
            return self.invoices()

    @oarlock.query
    def size(self) -> int:
        return len(self.db.execute("select * from invoices").fetchall())

    @oarlock.query
    def slowly(self) -> tuple[list[str], str]:
        self.db.execute(_LONG_COUNT).fetchall()
        return self.invoices(), threading.current_thread().name


sessions: sessionmaker[Session] = sessionmaker()


@event.listens_for(sessions, "do_orm_execute")
def only_this_tenant(state: Any) -> None:
    if (who := TENANT.get()) is not None:
        state.statement = state.statement.options(with_loader_criteria(Invoice, Invoice.tenant == who))


@pytest.fixture
def kind(setup: Setup) -> Any:
    return OrmOffice if setup.sqlite else Office


@pytest.fixture
def blocking(kind: Any, tmp_path: Any) -> Iterator[Any]:
    with closing(PortReservation()) as ports:
        peers = {"a": f"http://{HOST}:{ports.take()}"}
        options = {"name": "a", "data_dir": tmp_path / "a", "request_timeout": PATIENCE}
        with oarlock.sync.Replica(kind(), initial_cluster=peers, **options) as replica:
            yield replica


async def fill(replica: Any, kind: Any) -> None:
    for who in ("ann", "bob"):
        await replica.submit(kind.add, who, f"{who}-1")


def reads_of(caller: Any, query: Any, *arguments: Any) -> list[Callable[[], Awaitable[Any]]]:
    return [
        lambda: caller.query(query, *arguments),
        lambda: caller.stale(3600).query(query, *arguments),
        lambda: anext(caller.watch(query, *arguments)),
        lambda: caller.watch(query, *arguments).wait_while([], PATIENCE),
    ]


@pytest.mark.slow
async def test_a_read_has_the_variable_or_is_refused(members: Members, setup: Setup, kind: Any) -> None:
    last = await members.start("abc", kind)
    await fill(last, kind)
    callers = [(each, each is not last or setup.has_local_state) for each in members.running.values()]
    for caller, is_local in [*callers, (members.connect("c", kind), False)]:
        # These results fill a client's cache. No tenant is the default, which every process has.
        with TENANT.set(None):
            assert [await read() for read in reads_of(caller, kind.invoices)] == [["ann-1", "bob-1"]] * 4
        with TENANT.set("bob"):
            for read in reads_of(caller, kind.invoices):
                if is_local:
                    assert await read() == ["bob-1"]
                else:
                    with pytest.raises(oarlock.UsageError, match=REFUSAL):
                        await read()
            assert [await read() for read in reads_of(caller, kind.of, "ann")] == [["ann-1"]] * 4
            assert [await read() for read in reads_of(caller, kind.size)] == [2] * 4


def test_a_blocking_read_has_the_variable_or_is_refused(blocking: Any, setup: Setup, kind: Any) -> None:
    for who in ("ann", "bob"):
        blocking.submit(kind.add, who, f"{who}-1")
    with TENANT.set("bob"):
        assert blocking.query(kind.of, "ann") == next(blocking.watch(kind.of, "ann")) == ["ann-1"]
        watch = blocking.watch(kind.invoices)
        for read in (lambda: blocking.query(kind.invoices), watch.__next__, lambda: watch.wait_while([], 9)):
            if setup.has_local_state:
                assert read() == ["bob-1"]
            else:
                with pytest.raises(oarlock.UsageError, match=REFUSAL):
                    read()
        if setup.has_local_state:
            assert blocking.peek(kind.invoices) == ["bob-1"]


@pytest.mark.not_with("shared", "standby")
async def test_waiting_watches_keep_their_own_variables(members: Members, kind: Any) -> None:
    replica = await members.start("a", kind)
    watches = {}
    for who in ("ann", "bob", None):
        with TENANT.set(who):  # As in a handler that returns a streaming response, this ends first.
            watches[who] = replica.watch(kind.invoices)
    watches["remote"] = members.connect("a", kind).watch(kind.invoices)
    assert [await anext(each) for each in watches.values()] == [[]] * 4
    waiting = {who: asyncio.ensure_future(anext(each)) for who, each in watches.items()}
    await until_waiting(members, 4)
    with TENANT.set("cy"):
        await replica.submit(kind.add, "ann", "ann-1")
    assert [await waiting[who] for who in ("ann", None, "remote")] == [["ann-1"]] * 3
    await replica.submit(kind.add, "bob", "bob-1")
    assert await waiting["bob"] == ["bob-1"]
    await until_waiting(members, 0)


@plain_only
async def test_watches_share_one_evaluation_if_the_variables_of_the_program_are_equal(
    members: Members,
) -> None:
    replica, of_library = await members.start("a", Office), ContextVar[int]("request")
    waiting = [asyncio.ensure_future(members.connect("a", Office).watch(Office.size).wait_while(0, PATIENCE))]
    for number, who in enumerate(["ann", "ANN".lower(), None, None]):
        with TENANT.set(who), of_library.set(number):
            waiting.append(asyncio.ensure_future(replica.watch(Office.size).wait_while(0, PATIENCE)))
    await until_waiting(members, 5)
    # A remote caller has another limit on the result's size.
    assert sorted(len(each.waiters) for each in replica._access.frontend.waits._groups.values()) == [1, 2, 2]
    await replica.submit(Office.add, "ann", "ann-1")
    assert await asyncio.gather(*waiting) == [1] * 5


@plain_only
async def test_a_watch_has_its_own_variable_even_if_the_analysis_misses_it(members: Members) -> None:
    assert not CallerVariables().of(Office(), Office.unnoticed).used
    with TENANT.set("ann"):
        replica = await members.start("a", Office)
    waiting = {}
    for who in ("ann", "bob", None):
        with TENANT.set(who):
            waiting[who] = asyncio.ensure_future(replica.watch(Office.unnoticed).wait_while([], PATIENCE))
    await until_waiting(members, 3)
    await replica.submit(Office.add, "cy", "cy-1")
    assert await waiting[None] == ["cy-1"]
    await fill(replica, Office)
    assert [await waiting["ann"], await waiting["bob"]] == [["ann-1"], ["bob-1"]]


@pytest.mark.not_with("shared", "standby")
async def test_a_remote_read_never_gets_the_variable_of_whoever_started_the_member(
    members: Members, kind: Any
) -> None:
    with TENANT.set("ann"):
        replica = await members.start("a", kind)
    await fill(replica, kind)
    client = members.connect("a", kind)
    for read in reads_of(client, kind.invoices):
        with pytest.raises(oarlock.UsageError, match=r"'tenant', .* has started the member"):
            await read()
    assert [await read() for read in reads_of(client, kind.of, "bob")] == [["bob-1"]] * 4
    assert [await read() for read in reads_of(client, kind.size)] == [2] * 4
    assert [await read() for read in reads_of(replica, kind.invoices)] == [["ann-1", "bob-1"]] * 4


@plain_only
@pytest.mark.slow
@pytest.mark.real_time  # On virtual time, no query is slow.
async def test_a_slow_query_has_the_variable_in_its_thread(members: Members) -> None:
    replica = await members.start("a", OrmOffice)
    await fill(replica, OrmOffice)
    with TENANT.set("bob"):
        watch = replica.watch(OrmOffice.slowly)
        assert await replica.query(OrmOffice.slowly) == (["bob-1"], "oarlock-query")
        assert await asyncio.to_thread(replica.peek, OrmOffice.slowly) == (["bob-1"], "oarlock-query")
    assert await anext(watch) == (["bob-1"], "oarlock-query")
    waiting = asyncio.ensure_future(anext(watch))
    await until_waiting(members, 1)
    await replica.submit(OrmOffice.add, "bob", "bob-2")
    assert await waiting == (["bob-1", "bob-2"], "oarlock-query")


MODULE = f"""
import oarlock
from {__name__} import TENANT
{{}}
class Configured(oarlock.StateMachine):
    @oarlock.query
    def invoices(self) -> str | None:
        return TENANT.get()
"""


@pytest.mark.parametrize("sets_it", [True, False])
def test_only_the_value_that_the_module_itself_sets_is_known_to_every_process(
    sets_it: bool, tmp_path: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "configured.py").write_text(MODULE.format('TENANT.set("main")' if sets_it else ""))
    monkeypatch.syspath_prepend(tmp_path)

    def request() -> None:
        TENANT.set("ann")
        kind = importlib.import_module("configured").Configured
        hide_state(machine := kind())  # A client does that.
        if sets_it:
            CallerVariables().check(machine, kind.invoices, ELSEWHERE)
            TENANT.set("ann")
        with pytest.raises(oarlock.UsageError, match=REFUSAL):
            CallerVariables().check(machine, kind.invoices, ELSEWHERE)

    try:
        copy_context().run(request)
    finally:
        del sys.modules["configured"]
