"""A slow query holds up no write, and ends when its caller gives up."""

import asyncio
import threading
from collections import deque
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, closing, suppress
from decimal import Decimal
from pathlib import Path
from typing import Any

import msgspec
import pytest

import oarlock
from oarlock.host import pauses
from oarlock.library.remote.messages import Query, Result
from oarlock.library.serving import slow_queries
from oarlock.machine.backends.base import QueryInterrupted
from oarlock.machine.ports import TakesLong
from oarlock.machine.versions import encode_switch
from oarlock.sqlite import space
from tests.harness.members import Members
from tests.library.remote.raw import RawClient
from tests.library.remote.test_exceptions import Frozen, Seat
from tests.polling import PATIENCE, until
from tests.sqlite.members import Bank, IndexedBank, Member
from tests.sqlite.test_space import leave_free

# On virtual time, no query is slow.
pytestmark = [pytest.mark.slow, pytest.mark.real_time]

ENDLESS = "with n (i) as (select 1 union all select i + 1 from n limit 1e9) select count(*) from n"
may_finish = threading.Event()


class Reports(Bank):
    @oarlock.query
    def endless(self) -> int:
        with suppress(BaseException):
            self.db.execute(ENDLESS)
        return -1

    @oarlock.query
    def report(self) -> tuple[int, int]:
        """Read the last ID before and after `may_finish`, which only a thread lives to see."""
        first = self.last_id()
        if threading.current_thread().name != "oarlock-query":
            self.endless()
        else:
            assert may_finish.wait(PATIENCE)
        return first, self.last_id()

    @oarlock.query
    def refuse(self) -> None:
        if not self.has_thread():
            self.endless()
        raise Frozen(Seat(1, Decimal(2)))

    @oarlock.query
    def has_thread(self) -> bool:
        return threading.current_thread().name == "oarlock-query"


def running() -> int:
    return sum(each.name == "oarlock-query" for each in threading.enumerate())


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Members]:
    may_finish.clear()
    async with Members.at(tmp_path) as cluster:
        yield cluster
    may_finish.set()
    await until(lambda: not running())


@pytest.fixture(params=["local", "remote with a build"])
async def caller(request: pytest.FixtureRequest, cluster: Members) -> AsyncIterator[Any]:
    options = {"build": "one"} if "build" in request.param else {}
    replica = await cluster.launch_one(Reports, serve=cluster.url("clients"), **options)
    await replica.wait_for_leader()
    if "local" in request.param:
        yield replica
    else:
        async with oarlock.connect(Reports, cluster.url("clients"), request_timeout=PATIENCE) as client:
            await client.wait_for_leader()
            yield client


async def begin(call: Any) -> asyncio.Future[Any]:
    await until(lambda: not running())
    task = asyncio.ensure_future(call)
    await until(running)
    return task


async def test_it_sees_one_state_while_writes_continue_and_is_not_cached(caller: Any) -> None:
    stale = caller.stale(PATIENCE)
    report = await begin(stale.query(Reports.report))
    assert await caller.submit(Bank.transfer, "ann", "bob", 1) == await caller.query(Bank.last_id) == 1
    may_finish.set()
    assert await report == (0, 0)
    assert await stale.query(Reports.report) == (1, 1)


async def test_it_can_raise_a_frozen_exception(caller: Any) -> None:
    with pytest.raises(Frozen) as raised:
        await caller.query(Reports.refuse)
    assert raised.value.seat == (1, 2)


async def test_a_warning_can_name_it_during_and_after_its_run(
    caller: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pauses, "_finished_queries", deque())
    report = await begin(caller.query(Reports.report))
    await until(lambda: pauses.slowest_query(PATIENCE, 0.0) == "report")
    may_finish.set()
    await report
    assert pauses.slowest_query(PATIENCE, 0.0) == "report"


async def test_it_ends_at_its_timeout_whatever_it_catches(caller: Any) -> None:
    with pytest.raises(oarlock.RequestTimeout):
        await caller.within(0.1).query(Reports.endless)
    await until(lambda: not running())


async def test_it_ends_when_it_is_cancelled(caller: Any) -> None:
    (await begin(caller.within(10 * PATIENCE).query(Reports.endless))).cancel()
    await until(lambda: not running())


async def test_a_watch_misses_no_write_during_its_query(caller: Any) -> None:
    may_finish.set()
    watch = aiter(caller.watch(Reports.report))
    assert await anext(watch) == (0, 0)
    may_finish.clear()
    change = await begin(anext(watch))
    await caller.submit(Bank.transfer, "ann", "bob", 1)
    may_finish.set()
    assert await change == (1, 1)


async def test_a_peek_from_another_thread_holds_up_no_write(cluster: Members) -> None:
    replica = await cluster.launch_one(Reports)
    await replica.wait_for_leader()
    report = await begin(asyncio.to_thread(replica.peek, Reports.report))
    await replica.submit(Bank.transfer, "ann", "bob", 1)
    may_finish.set()
    assert await report == (0, 0)


async def test_a_forwarded_one_holds_up_no_write_and_can_be_cancelled(cluster: Members) -> None:
    old = [await cluster.launch_one(Reports, name, "abc", build="one") for name in "abc"]
    await old[2].submit(Bank.transfer, "ann", "bob", 1)
    await old[2].close()
    new = await cluster.launch_one(Reports, "c", "abc", build="two")
    await new.submit(Bank.transfer, "ann", "bob", 1)
    endless = await begin(new.within(10 * PATIENCE).query(Reports.endless))
    assert await new.submit(Bank.transfer, "ann", "bob", 1) == 3
    endless.cancel()
    await until(lambda: not running())


@pytest.mark.parametrize("options", [{}, {"build": "one"}])
async def test_one_that_may_have_blocked_another_member_begins_in_a_thread_and_is_not_refused(
    cluster: Members, options: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(slow_queries, "PENDING_MAX", 6)
    replica = await cluster.launch_one(Reports, serve=cluster.url("clients"), **options)
    await replica.wait_for_leader()
    call = msgspec.msgpack.encode(("has_thread", ()))
    async with AsyncExitStack() as cleanups:
        client = await RawClient.open(cluster.url("clients"), cleanups)
        for may_block in (True, False):
            results = await client.ask(*[Query(call, 0.0, PATIENCE, may_block=may_block)] * 10)
            assert {*map(type, results)} == {Result}
            assert msgspec.msgpack.decode(results[0].value) is may_block


async def test_their_number_is_bounded(cluster: Members, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slow_queries, "PENDING_MAX", 6)
    replica = await cluster.launch_one(Reports)
    await replica.wait_for_leader()
    reports = [asyncio.ensure_future(replica.query(Reports.report)) for _ in range(7)]
    with pytest.raises(oarlock.Busy, match="6 slow queries"):
        await reports.pop()
    assert running() == slow_queries.THREADS_MAX
    assert await replica.query(Bank.last_id) == 0
    may_finish.set()
    assert await asyncio.gather(*reports) == [(0, 0)] * 6


async def test_a_burst_does_not_keep_the_event_loop(cluster: Members) -> None:
    replica = await cluster.launch_one(Reports)
    await replica.wait_for_leader()
    slow, counts = replica._access.frontend.reads._slow, [0]
    reports = asyncio.gather(*(replica.query(Reports.report) for _ in range(10)))
    quick = asyncio.ensure_future(replica.query(Bank.last_id))
    async with asyncio.timeout(PATIENCE):
        while not quick.done():
            await asyncio.sleep(0)
            counts.append(slow._pending)
    may_finish.set()
    await reports
    assert len(set(counts)) > 5


async def test_it_ends_with_its_member(cluster: Members) -> None:
    replica = await cluster.launch_one(Reports)
    endless = await begin(replica.query(Reports.endless))
    await replica.close()
    with pytest.raises(oarlock.Stopped):
        await endless


def test_many_quick_statements_are_interrupted_too() -> None:
    member, looks = Member(Bank()), iter(range(100))
    backend = member.adapter.backend

    def query() -> None:
        for number in range(100):
            with suppress(Exception):
                member.machine.db.execute(f"select {number}")

    with pytest.raises(QueryInterrupted):
        backend.read(lambda: backend.interruptibly(query, lambda: next(looks) == 5))
    assert next(looks) == 6
    assert member.machine.last_id() == 0


def test_a_replaced_database_gives_no_result() -> None:
    member = Member(Bank())
    with closing(member.adapter.backend.pin()) as pin:
        member.load(member.snapshot())
        with pytest.raises(QueryInterrupted):
            pin.read(member.machine.last_id)


async def test_it_does_not_see_a_running_upgrade() -> None:
    member = Member(IndexedBank())
    with closing(member.adapter.backend.pin()) as pin:
        with pytest.raises(TakesLong) as long:
            member.adapter.apply(*member.entries(encode_switch(2)))
        with pytest.raises(QueryInterrupted):
            member.adapter.backend.pin()
        await long.value.beside(asyncio.to_thread)
        assert len(pin.read(lambda: member.machine.db.execute("select * from audit").description)) == 5


def test_it_cannot_change_the_state() -> None:
    member = Member(Bank())
    with closing(member.adapter.backend.pin()) as pin:
        with pytest.raises(oarlock.UsageError, match="only a command"):
            pin.read(lambda: member.machine.db.execute("delete from accounts"))
        with pytest.raises(oarlock.UsageError, match="cannot change"):
            pin.read(lambda: setattr(member.machine, "count", 1))


def test_they_do_not_fill_the_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("_LONG_WAL_BYTES", "WAL_BYTES"):
        monkeypatch.setattr(space, name, 500_000)
    monkeypatch.setattr(space, "_LOOK_SECONDS", 0)
    member = Member(Bank())
    backend = member.adapter.backend
    with closing(backend.pin()):
        member.submit(Bank.transfer, "ann", "bob", 1, "x" * 600_000)
        with pytest.raises(QueryInterrupted):
            backend.pin()
    with closing(backend.pin()), closing(backend.pin()) as pin:
        leave_free(monkeypatch, 1000)
        member.submit(Bank.transfer, "ann", "bob", 1)
        with pytest.raises(QueryInterrupted):
            pin.read(member.machine.last_id)
