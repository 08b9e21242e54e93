"""A command on SQLite that does not end is reported, and ended once it has kept others waiting."""

import asyncio
import logging
import sys
import threading
import time
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import oarlock
from oarlock.library.remote.messages import WaitForLeader
from oarlock.library.sequencing import command_watch, sequencer
from oarlock.machine.built_in.extensions import LOCKS
from oarlock.machine.built_in.lock_table import LockTable
from oarlock.machine.values.calls import encode_call
from oarlock.monitoring.doctor import diagnose
from oarlock.monitoring.metrics import member_metrics
from oarlock.monitoring.pages import StatusPages
from oarlock.sqlite.drafts import Draft
from tests.harness.members import Members
from tests.polling import PATIENCE, until
from tests.sqlite.cluster import close_without_snapshot
from tests.sqlite.test_interrupter import SLOW_SEARCH, needs_gil
from tests.sqlite.test_leaders import by_role, runtime_of

# Virtual time stands still while a command computes.
pytestmark = [pytest.mark.slow, pytest.mark.real_time]

LIMITS = oarlock.RuntimeLimits(command_timeout=0.2)
CYCLE = "with recursive up (id) as (select 1 union all select id from up) select count(*) from up"
PYTHON, FINALIZER = (pytest.param(each, marks=needs_gil) for each in ("python", "finalizer"))
runs: list[str] = []
may_end = threading.Event()


def loop() -> None:
    while not may_end.is_set():
        with suppress(Exception):
            time.sleep(0.01)


class SlowToFinalize:
    def __del__(self) -> None:
        loop()


@dataclass
class SlowToValidate:
    note: str

    def __post_init__(self) -> None:
        if threading.current_thread().name == "oarlock-commands":
            loop()


class Shop(oarlock.SqliteMachine):
    schema = "create table orders (note text)"

    @oarlock.command
    def order(self, note: str) -> None:
        self.db.execute("insert into orders values (?)", (note,))

    @oarlock.command
    def hang(self, how: str) -> None:
        self.order(how)
        runs.append(how)
        if how == "sql":
            with suppress(BaseException):
                self.db.execute(CYCLE).fetchall()
        elif how == "search":
            self.db.execute(f"update orders set note = ({SLOW_SEARCH})")
        elif how == "python":
            loop()
        elif how == "finalizer":
            SlowToFinalize()
            loop()
        else:
            assert may_end.wait(2 * PATIENCE)

    @oarlock.command
    def validated(self, order: SlowToValidate) -> None:
        self.order(order.note)

    @oarlock.query
    def notes(self) -> list[str]:
        return [note for (note,) in self.db.execute("select note from orders order by rowid")]


class MigratedShop(Shop, version=2):
    @oarlock.upgrade(to=2)
    def wait(self) -> None:
        self.hang("upgrade")


@pytest.fixture
async def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Members]:
    monkeypatch.setattr(command_watch, "INTERRUPT_SECONDS", 0.2)
    runs.clear()
    may_end.clear()
    async with Members.at(tmp_path) as cluster:
        yield cluster
        may_end.set()


@pytest.fixture
def gives_up_soon(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(command_watch, "GIVE_UP_SECONDS", 1.0)


async def until_it_has_run_for(replica: Any, seconds: float) -> None:
    await until(lambda: (watch := runtime_of(replica).sequencer._watch) and watch.seconds > seconds)


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize("how", ["sql", "search", PYTHON, FINALIZER])
async def test_a_command_that_keeps_others_waiting_is_undone_and_its_batch_goes_on(
    cluster: Members, how: str
) -> None:
    replica = await cluster.launch_one(Shop, limits=LIMITS)
    await replica.wait_for_leader()
    calls = (Shop.order, "before"), (Shop.hang, how), (Shop.order, "after")
    before, failure, after = await asyncio.gather(
        *(replica.submit(*each) for each in calls), return_exceptions=True
    )
    assert (before, after, type(failure.__cause__)) == (None, None, TimeoutError)
    assert all(each in str(failure) for each in ("hang was undone", "command_timeout", "in hang\n"))
    assert (await replica.query(Shop.notes), runs) == (["before", "after"], [how])
    assert replica.health()


@needs_gil
async def test_a_replay_does_not_run_a_command_again_that_the_limit_has_ended(
    cluster: Members, tmp_path: Path
) -> None:
    replica = await cluster.launch_one(Shop, limits=LIMITS)
    await replica.wait_for_leader()
    calls = (Shop.hang, "python"), (Shop.order, "after")
    await asyncio.gather(*(replica.submit(*each) for each in calls), return_exceptions=True)
    await close_without_snapshot(replica)
    may_end.set()  # Otherwise, a second run would hold up this test for ever.
    await asyncio.to_thread(oarlock.replay, shop := Shop(), tmp_path / "a")
    assert (shop.notes(), runs) == (["after"], ["python"])


@needs_gil
async def test_the_limit_ends_the_validation_of_an_argument(cluster: Members) -> None:
    replica = await cluster.launch_one(Shop, limits=LIMITS)
    await replica.wait_for_leader()
    calls = (Shop.validated, SlowToValidate("endless")), (Shop.order, "after")
    failure, after = await asyncio.gather(*(replica.submit(*each) for each in calls), return_exceptions=True)
    assert ("validated was undone" in str(failure), after) == (True, None)
    assert await replica.query(Shop.notes) == ["after"]


async def test_a_slow_step_between_commands_is_not_blamed_on_one(
    cluster: Members, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def roll_back_slowly(draft: Draft, *exception: object) -> None:
        assert may_end.wait(PATIENCE)
        roll_back(draft, *exception)

    replica, roll_back = await cluster.launch_one(Shop), Draft.__exit__
    await replica.wait_for_leader()
    monkeypatch.setattr(command_watch, "WARNING_SECONDS", 0.05)
    monkeypatch.setattr(Draft, "__exit__", roll_back_slowly)
    ordering = asyncio.ensure_future(replica.submit(Shop.order, "quick"))
    await until(lambda: "a step between commands has run for" in caplog.text)
    may_end.set()
    await ordering


async def test_a_command_for_which_only_its_own_caller_waits_has_no_limit(cluster: Members) -> None:
    replica = await cluster.launch_one(Shop, limits=LIMITS)
    session = await replica.session()
    session._request_timeout = 2.2  # This is enough for a retry.
    with pytest.raises(oarlock.RequestTimeout):
        await session.submit(Shop.hang, "nightly")
    await session.close()
    await until_it_has_run_for(replica, 4.7)
    may_end.set()
    await until(lambda: replica.peek(Shop.notes) == ["nightly"])
    assert runs == ["nightly"]


@pytest.mark.parametrize("waiter", ["query", "renewal", "command"])
@needs_gil
async def test_the_limit_counts_for_whoever_waits_behind_renewals_that_the_leader_cannot_apply(
    cluster: Members, monkeypatch: pytest.MonkeyPatch, waiter: str
) -> None:
    monkeypatch.setattr(sequencer, "_KEEPALIVE_SECONDS", 0.01)
    replica = await cluster.launch_one(Shop, limits=LIMITS, serve=cluster.url("clients"))
    runtime = runtime_of(replica)
    async with await replica.session(timeout=3600) as session:
        runtime.pace.window = 1.0  # That is its size after slow commands.
        hanging = asyncio.ensure_future(session.submit(Shop.hang, "python"))
        await until(lambda: runtime.raft.commit_index > runtime.applied_index + 2 * runtime.pace.window)
        with pytest.raises(oarlock.RequestTimeout):  # Nobody waits for the member's own checks.
            await runtime.barrier(3 * LIMITS.command_timeout)
        with monkeypatch.context() as patch:  # A member that stands by sends its checks to such a service.
            patch.setattr(service := replica._access._components.service, "forwards", False)
            with pytest.raises(oarlock.RequestTimeout):
                await service._perform(None, WaitForLeader(1.0), 3 * LIMITS.command_timeout)
        assert not hanging.done()
        if waiter == "query":
            assert await replica.query(Shop.notes) == []
        elif waiter == "renewal":
            await runtime.submit(encode_call(LockTable.renew, ("a", "b", 1.0), {}, prefix=LOCKS))
        else:
            await replica.submit(Shop.order, "after")
        with pytest.raises(oarlock.CommandFailed, match="hang was undone"):
            await hanging


@pytest.mark.usefixtures("gives_up_soon")
@needs_gil
async def test_a_pause_of_the_process_does_not_use_up_the_time_in_which_a_command_has_to_end(
    cluster: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    def end_and_pause(watch: command_watch.CommandWatch) -> None:
        end(watch)
        watch._clock = lambda: clock() + 60.0

    replica, end = await cluster.launch_one(Shop, limits=LIMITS), command_watch.CommandWatch.end
    await replica.wait_for_leader()
    clock = runtime_of(replica)._clock
    monkeypatch.setattr(command_watch.CommandWatch, "end", end_and_pause)
    calls = (Shop.hang, "python"), (Shop.order, "after")
    await asyncio.gather(*(replica.submit(*each) for each in calls), return_exceptions=True)
    assert (await replica.query(Shop.notes), replica.failed.done()) == (["after"], False)


def test_the_exception_is_not_delayed_by_a_command_that_keeps_the_gil_for_long() -> None:
    now, raised = 0.0, []
    executor = SimpleNamespace(interrupt=lambda raises: raised.append(raises))
    watch = command_watch.CommandWatch(None, executor, lambda: now, LIMITS.command_timeout)
    watch.end()
    for _ in range(2):
        now += 0.6 * command_watch.INTERRUPT_SECONDS
        assert watch.insist()
    assert raised == [False, True]


async def test_the_leader_renews_the_sessions_that_wait_for_a_long_command(
    cluster: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sequencer, "_KEEPALIVE_SECONDS", 0.1)
    _, follower, _ = await by_role(await cluster.start_three(Shop, election_timeout=1.0))
    async with await follower.session(timeout=3600) as first, await follower.session(timeout=3600) as second:
        stored = [follower._adapter.sessions._sessions[each.id] for each in (first, second)]
        opened_at = stored[1].used
        calls = asyncio.gather(first.submit(Shop.hang, "nightly"), second.submit(Shop.order, "after"))
        await until(lambda: all(each.used > opened_at for each in stored))
        may_end.set()
        await calls
    assert await follower.query(Shop.notes) == ["nightly", "after"]


@pytest.mark.usefixtures("gives_up_soon")
async def test_a_command_that_cannot_be_interrupted_stops_only_one_member(cluster: Members) -> None:
    leader, follower, other = await by_role(
        await cluster.start_three(Shop, limits=LIMITS, election_timeout=1.0)
    )
    hanging = asyncio.ensure_future(follower.submit(Shop.hang, "socket"))
    await until(lambda: runs)
    await other.submit(Shop.order, "after")
    with pytest.raises(oarlock.CommandFailed, match="hang was undone"):
        await hanging
    assert "hang cannot be interrupted" in str(await leader.failed)
    await leader.close()
    again = await cluster.launch_one(Shop, leader.status().name, "abc")
    may_end.set()  # The thread that was left behind must not touch the new member's files.
    await again.submit(Shop.order, "restarted")
    assert (await again.query(Shop.notes), runs) == (["after", "restarted"], ["socket"])


@pytest.mark.usefixtures("gives_up_soon")
async def test_without_the_gil_a_statement_is_interrupted_but_a_loop_stops_the_member(
    cluster: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "_is_gil_enabled", lambda: False)
    replica = await cluster.launch_one(Shop, limits=LIMITS)
    await replica.wait_for_leader()
    for how in ("sql", "python"):
        calls = (Shop.hang, how), (Shop.order, f"after {how}")
        await asyncio.gather(*(replica.submit(*each) for each in calls), return_exceptions=True)
    await until(replica.failed.done)
    assert "hang cannot be interrupted without the GIL" in str(await replica.failed)
    await replica.close()
    again = await cluster.launch_one(Shop)
    assert (await again.query(Shop.notes), runs) == (["after sql"], ["sql", "python"])


@pytest.mark.usefixtures("gives_up_soon")
@pytest.mark.parametrize("limits", [LIMITS, oarlock.RuntimeLimits()])
@needs_gil
async def test_a_deposed_leader_interrupts_its_command_whatever_the_limit(
    cluster: Members, limits: Any
) -> None:
    leader, *_ = await by_role(await cluster.start_three(Shop, limits=limits, election_timeout=1.0))
    with pytest.raises(oarlock.RequestTimeout):
        await leader.within(0.5).submit(Shop.hang, "python")
    await until(lambda: runs)
    await runtime_of(leader).transfer_leadership()
    await leader.submit(Shop.order, "after")
    assert await leader.query(Shop.notes) == ["after"]


@pytest.mark.usefixtures("gives_up_soon")
@pytest.mark.parametrize("how", ["sql", "search", "python", "socket"])
async def test_a_stop_does_not_wait_for_the_limit(cluster: Members, how: str) -> None:
    replica = await cluster.launch_one(Shop)
    await replica.submit(Shop.order, "before")
    hanging = asyncio.ensure_future(replica.submit(Shop.hang, how))
    await until(lambda: runs)
    async with asyncio.timeout(PATIENCE):
        await replica.close()
    with pytest.raises(oarlock.Stopped):
        await hanging
    assert await (await cluster.launch_one(Shop)).query(Shop.notes) == ["before"]


async def test_probes_doctor_and_metrics_name_a_long_command(
    cluster: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sequencer, "UNHEALTHY_SECONDS", 0.1)
    replica = await cluster.launch_one(Shop)
    hanging = asyncio.ensure_future(replica.submit(Shop.hang, "socket"))
    await until(lambda: "the command hang has run" in replica.health().reason)
    pages, status = StatusPages(runtime_of(replica), {}), replica.status()
    assert (pages.page("/readyz")[0], pages.page("/livez")[0]) == (503, 200)
    assert "the command hang has run" in diagnose({"a": status})[0].text
    [metric] = (each for each in member_metrics(status) if each.name == "oarlock_long_command_seconds")
    assert [each.labels for each in metric.samples] == [{"command": "hang"}]
    may_end.set()
    await hanging
    assert replica.health()


@pytest.mark.parametrize(("build", "rehearsals"), [(None, 1), (False, 0)])
async def test_an_upgrade_has_no_limit_and_waiting_callers_hear_of_it(
    cluster: Members, build: bool | None, rehearsals: int
) -> None:
    old = await cluster.launch_one(Shop, build=build)
    await old.wait_for_leader()
    await old.close()
    replica = await cluster.launch_one(MigratedShop, limits=LIMITS, build=build)
    await until(lambda: runs)
    with pytest.raises(oarlock.RequestTimeout, match="a migration is running"):
        await replica.within(1.0).submit(Shop.order, "during")
    may_end.set()
    await until(lambda: replica.status().machine.version == 2)
    assert runs == ["upgrade"] * (rehearsals + 1)


@pytest.mark.parametrize("how", ["sql", "search", PYTHON])
async def test_a_stop_ends_the_rehearsal_of_an_upgrade_which_has_not_failed(
    cluster: Members, how: str, caplog: pytest.LogCaptureFixture
) -> None:
    class EndlessShop(Shop, version=2):
        @oarlock.upgrade(to=2)
        def migrate(self) -> None:
            self.db.execute("create table prices (cents)")
            self.hang(how)

    old = await cluster.launch_one(Shop, build="old")
    await old.submit(Shop.order, "before")
    await old.close()
    new = await cluster.launch_one(EndlessShop, build="new")
    await until(lambda: runs)
    assert new._access._components.machine.tracker.is_rehearsing
    async with asyncio.timeout(PATIENCE):
        await new.close()
    assert [each.message for each in caplog.records if each.levelno >= logging.ERROR] == []
    assert await (await cluster.launch_one(Shop, build="old")).query(Shop.notes) == ["before"]


def test_the_limit_has_to_be_positive() -> None:
    with pytest.raises(oarlock.UsageError, match="command_timeout must be positive"):
        oarlock.RuntimeLimits(command_timeout=0)
