"""Timers on real members: in all setups, in parts, through a deployment and after a restore."""

import asyncio
import itertools
import threading
import time
from datetime import UTC, date, datetime
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.library.member.timer_host import MemberTimers
from oarlock.library.member.timers import QUERY_SHARE
from oarlock.raft import Raft
from tests.harness.members import Members
from tests.library.fleet import fleet_in
from tests.polling import PATIENCE, eventually, until
from tests.setups.setup import Setup
from tests.test_docs import ROOT, blocks

pytestmark = pytest.mark.slow


class Leases(oarlock.StateMachine):
    deadlines: dict[str, float]
    delays: dict[str, float]

    def __init__(self) -> None:
        self.deadlines, self.delays = {}, {}

    @oarlock.command
    def grant(self, name: str, seconds: float) -> None:
        self.deadlines[name] = oarlock.now() + seconds

    @oarlock.query
    def next_deadline(self) -> float | None:
        return min(self.deadlines.values(), default=None)

    @oarlock.command(at=next_deadline)
    def expire(self, now: float) -> None:
        for name in [name for name, due in self.deadlines.items() if due <= now]:
            self.delays[name] = oarlock.now() - self.deadlines.pop(name)

    @oarlock.query
    def expired(self) -> dict[str, float]:
        return self.delays


class SqliteLeases(oarlock.SqliteMachine):
    schema = "create table leases (name text primary key, due real, delay real)"

    @oarlock.command
    def grant(self, name: str, seconds: float) -> None:
        self.db.execute("insert into leases values (?, ?, null)", (name, oarlock.now() + seconds))

    @oarlock.query
    def next_deadline(self) -> float | None:
        return self.db.execute("select min(due) from leases where delay is null").fetchone()[0]

    @oarlock.command(at=next_deadline)
    def expire(self, now: float) -> None:
        self.db.execute(
            "update leases set delay = ? - due where delay is null and due <= ?", (oarlock.now(), now)
        )

    @oarlock.query
    def expired(self) -> dict[str, float]:
        return dict(map(tuple, self.db.execute("select name, delay from leases where delay is not null")))


async def until_expired(replica: Any, *names: str) -> None:
    async def have_expired() -> bool:
        delays = await replica.query(type(replica.machine).expired)
        assert all(delay > 0 for delay in delays.values())
        return delays.keys() == {*names}

    await eventually(have_expired)


@pytest.mark.setups(sqlite=True)
async def test_a_timer_fires_in_each_setup_and_after_a_restart(members: Members, setup: Setup) -> None:
    kind: Any = SqliteLeases if setup.sqlite else Leases
    replica = await members.start(kind=kind)
    await replica.submit(kind.grant, "far", 1000.0)
    await replica.submit(kind.grant, "near", 0.05)
    await until_expired(replica, "near")
    await replica.submit(kind.grant, "next", 0.3)
    await members.stop("a")
    await until_expired(await members.start(kind=kind), "near", "next")


@pytest.mark.parametrize("kind", [Leases, SqliteLeases])
async def test_a_timer_fires_after_a_restore(tmp_path: Path, kind: Any) -> None:
    async with fleet_in(tmp_path / "old") as fleet:
        fleet.machine = kind
        await fleet.start("a")
        await fleet["a"].submit(kind.grant, "saved", 1.0)
        await fleet["a"].backup(tmp_path / "backup")
    async with fleet_in(tmp_path / "new") as fleet:
        fleet.machine = kind
        oarlock.restore(
            tmp_path / "backup", tmp_path / "new/a", name="a", initial_cluster={"a": fleet.url("a")}
        )
        await fleet.start("a")
        await until_expired(fleet["a"], "saved")


async def test_a_follower_fires_while_the_leader_stands_by(tmp_path: Path) -> None:
    async with fleet_in(tmp_path) as fleet:
        fleet.machine, fleet.initial = Leases, "abc"
        await fleet.start("abc", build="old")
        await fleet.stop("c")
        await fleet.start("c", build="canary", priority=5)
        await until(lambda: fleet["c"].is_leader)
        await fleet["c"].submit(Leases.grant, "canary", 0.05)
        await until_expired(fleet["c"], "canary")


@pytest.fixture
def short_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the request timeout of the timers alone, so that no other call of a test fails."""
    create = MemberTimers.__init__

    def create_impatient(host: MemberTimers, *arguments: Any) -> None:
        create(host, *arguments)
        host._timeout = 0.2

    monkeypatch.setattr(MemberTimers, "__init__", create_impatient)


@pytest.mark.usefixtures("short_timeout")
async def test_a_follower_repeats_a_call_that_was_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    forward, lost = Raft.forward, list[bytes]()

    def lose_the_first(raft: Raft, batch: int, commands: list[bytes], now: float) -> None:
        if lost or b"expire" not in commands[0]:
            forward(raft, batch, commands, now)
        else:
            lost.extend(commands)

    monkeypatch.setattr(Raft, "forward", lose_the_first)
    async with fleet_in(tmp_path) as fleet:
        fleet.machine, fleet.initial = Leases, "abc"
        await fleet.start("abc", build="old")
        await fleet.stop("c")
        await fleet.start("c", build="canary", priority=5)
        await until(lambda: fleet["c"].is_leader)
        await fleet["c"].submit(Leases.grant, "canary", 0.05)
        await until_expired(fleet["c"], "canary")
    assert lost


MAY_FAIL = threading.Event()
CLOSINGS: list[datetime] = []


class Books(oarlock.SqliteMachine):
    schema = "create table days (day text)"

    @oarlock.query
    def next_run(self) -> datetime:
        return datetime(2020, 1, 1, tzinfo=UTC)

    @oarlock.command(at=next_run)
    def close_the_day(self, now: datetime) -> None:
        CLOSINGS.append(now)
        MAY_FAIL.wait(PATIENCE)
        raise ValueError("a bad row")


@pytest.mark.usefixtures("short_timeout")
@pytest.mark.real_time  # The timer goes by the time of day.
async def test_a_timer_waits_for_a_slow_call_and_logs_its_exception(caplog: pytest.LogCaptureFixture) -> None:
    async with fleet_in(None) as fleet:
        fleet.machine = Books
        try:
            await fleet.start("a")
            await until(lambda: CLOSINGS and (datetime.now(UTC) - CLOSINGS[0]).total_seconds() > 1.0)
            assert fleet["a"].status().proposals == 1
        finally:
            ended = datetime.now(UTC)
            MAY_FAIL.set()
        await until(lambda: len(CLOSINGS) > 1)
    assert CLOSINGS[1] > ended
    assert "its command has failed with CommandFailed: ValueError: a bad row" in caplog.text


class Tenants(oarlock.StateMachine):
    __annotations__ = {f"tenant{number}": Leases for number in range(100)}

    def __init__(self) -> None:
        for name in self.__annotations__:
            setattr(self, name, Leases())


async def test_a_query_does_not_visit_each_idle_timer(monkeypatch: pytest.MonkeyPatch) -> None:
    is_in_charge, looks = MemberTimers.is_in_charge, itertools.count()
    monkeypatch.setattr(MemberTimers, "is_in_charge", lambda host: (next(looks), is_in_charge(host))[1])
    async with fleet_in(None) as fleet:
        fleet.machine = Tenants
        await fleet.start("a")
        part = fleet["a"].part(fleet["a"].machine.tenant7)
        await part.submit(Leases.grant, "near", 0.05)
        await until_expired(part, "near")
        before = next(looks)
        for _ in range(200):
            await part.query(Leases.expired)
        assert next(looks) - before < 200 * 10


class Later(Leases, version=2):
    @oarlock.command(at=Leases.next_deadline, since=2)
    def expire(self, now: float) -> None:
        super().expire(now)


async def test_a_timer_waits_for_its_version(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with fleet_in(tmp_path) as fleet:
        fleet.machine = Leases
        await fleet.start("a")
        await fleet.stop("a")
        fleet.machine = Later
        await fleet.start("a", auto_upgrade=False)
        await fleet["a"].submit(Later.grant, "early", 0.0)
        await asyncio.sleep(0.2)
        assert not await fleet["a"].query(Later.expired)
        await fleet["a"].upgrade()
        await until_expired(fleet["a"], "early")
    assert "the timer" not in caplog.text


QUERY_SECONDS = 0.01
SLOW_RUNS: list[float] = []


class SlowLeases(Leases):
    @oarlock.query
    def next_deadline(self) -> float | None:
        SLOW_RUNS.append(time.monotonic())
        time.sleep(QUERY_SECONDS)
        return super().next_deadline()


class Owner(oarlock.StateMachine):
    left: SlowLeases
    right: SlowLeases

    def __init__(self) -> None:
        self.left, self.right = SlowLeases(), SlowLeases()


@pytest.mark.real_time  # On virtual time, no query is slow.
async def test_the_slow_queries_of_two_parts_share_a_tenth_of_the_time() -> None:
    async with fleet_in(None) as fleet:
        fleet.machine = Owner
        await fleet.start("a")
        part = fleet["a"].part(fleet["a"].machine.right)
        await part.submit(Leases.grant, "near", 0.1)
        while len(SLOW_RUNS) < 14:
            await part.submit(Leases.grant, "far", 1000.0)
        # Each timer may be two runs ahead of its share.
        assert SLOW_RUNS[-1] - SLOW_RUNS[0] > (len(SLOW_RUNS) - 5) * QUERY_SECONDS / QUERY_SHARE
        await until_expired(part, "near")


async def test_the_examples_of_the_guide_work() -> None:
    names: dict[str, Any] = {"__name__": __name__}
    for example in blocks(ROOT / "docs/guide/library/timers.md", "python"):
        exec(compile(example, "example", "exec", dont_inherit=True), names)
    names["test_a_silent_node_expires"]()
    reports = names["Reports"]()
    for _ in range(2):
        with oarlock.machine.at(1.0):
            reports.order_report(datetime(2030, 3, 31, 0, 59, tzinfo=UTC))
    assert (len(reports.jobs), reports.next_run()) == (1, datetime(2030, 3, 31, 1, tzinfo=UTC))
    async with fleet_in(None) as fleet:
        fleet.machine = names["Reports"]
        await fleet.start("a")
        async with fleet["a"].part(fleet["a"].machine.jobs).take() as job:
            assert isinstance(job.item, date)
