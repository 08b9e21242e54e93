"""Running members, of which only the leader runs the commands."""

import asyncio
import threading
import uuid
from collections.abc import Iterator
from dataclasses import make_dataclass
from typing import Any, NamedTuple

import pytest

import oarlock
from oarlock.library import exactly_once
from oarlock.library.member import snapshot_timing
from oarlock.library.versions import features
from oarlock.library.versions.features import Features
from oarlock.machine.execution.on_leader import executor
from oarlock.machine.levels import Since
from oarlock.raft import transfer
from oarlock.runtime import gathering
from tests.harness.members import Members
from tests.polling import PATIENCE, until, until_started
from tests.sqlite.cluster import close_without_snapshot
from tests.sqlite.members import Bank, IndexedBank

pytestmark = pytest.mark.slow

runs: list[str] = []
may_end, may_begin = threading.Event(), threading.Event()


class Overdrawn(Exception):
    def __init__(self, missing: int) -> None:
        super().__init__("too little")
        self.missing = missing


class Till(Bank):
    FEE = 1

    @oarlock.command
    def pay(self, waits: bool = False) -> str:
        self.transfer("ann", "bob", self.FEE, receipt := f"{self.FEE} {uuid.uuid4()}")
        runs.append(receipt)
        assert not waits or may_end.wait(PATIENCE)
        return receipt

    @oarlock.command
    def pay_later(self, fails: bool) -> str:
        assert may_begin.wait(PATIENCE)
        if fails:
            self.refuse()
        return self.pay()

    @oarlock.command
    def refuse(self) -> None:
        raise Overdrawn(5)

    @oarlock.command
    def sql(self, text: str, size: int = 0) -> bytes:
        self.db.execute(text)
        return bytes(size)

    @oarlock.query
    def receipts(self) -> list[str]:
        return [row[-1] for row in self.audit(0)]


class DearTill(Till):
    FEE = 2


class IndexedTill(DearTill, IndexedBank, version=2):
    pass


@pytest.fixture(autouse=True)
def _fresh(cluster: Members, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(snapshot_timing, "PAUSE_SECONDS", 3600)
    runs.clear()
    may_end.clear()
    may_begin.clear()
    yield
    may_begin.set()
    may_end.set()


def runtime_of(replica: Any) -> Any:
    return replica._access.frontend.runtime


async def by_role(replicas: list[Any]) -> list[Any]:
    """Return the members with the leader first."""
    await until(lambda: any(each.is_leader for each in replicas))
    return sorted(replicas, key=lambda each: not each.is_leader)


async def test_an_edit_takes_no_answer_back_and_no_command_runs_again(cluster: Members, caplog: Any) -> None:
    replicas = await cluster.start_three(Till)
    receipts = [await each.submit(Till.pay) for each in replicas]
    await asyncio.gather(*map(close_without_snapshot, replicas))
    runs.clear()
    replicas = await cluster.start_three(DearTill)
    assert ([await each.query(Till.receipts) for each in replicas], runs) == ([receipts] * 3, [])
    assert (await replicas[0].submit(Till.pay)).startswith("2 ")
    assert not any(word in caplog.text for word in ("deterministic", "has changed", "uuid"))


async def test_exceptions_and_large_results_reach_a_follower(cluster: Members) -> None:
    leader, follower, _ = await by_role(await cluster.start_three(Till))
    for each in (leader, follower):
        with pytest.raises(oarlock.CommandFailed, match="Overdrawn: too little") as raised:
            await each.submit(Till.refuse)
        cause = raised.value.__cause__
        assert (type(cause), cause.missing) == (Overdrawn, 5)
        assert cause.__traceback__ or "Till.refuse" in cause.__notes__[0]
    assert await follower.submit(Till.sql, "select 1", 5 << 20) == bytes(5 << 20)


async def test_only_renewals_pass_a_slow_command_which_nobody_sees(cluster: Members) -> None:
    leader, follower, other = await by_role(await cluster.start_three(Till, election_timeout=1.0))
    runtime, locks = runtime_of(leader), other._adapter.extensions.locks
    async with follower.lock("held", ttl=6):
        term, grants = (
            runtime.term,
            dict(locks.holders("held") or follower._adapter.extensions.locks.holders("held")),
        )
        paying = asyncio.ensure_future(follower.submit(Till.pay, True))
        await until(lambda: runs)
        await until(lambda: locks.holders("held") not in ({}, grants))
        assert leader.peek(Till.receipts) == await other.query(Till.receipts) == []

        async def end_after_release() -> None:
            await until(lambda: any(b"release" in each for each, _ in runtime.sequencer._held))
            may_end.set()

        ending = asyncio.ensure_future(end_after_release())
    assert follower.peek(Till.receipts) == [await paying] == runs
    await ending
    assert runtime.term == term


@pytest.mark.sampled(2)
@pytest.mark.parametrize(("fails", "has_room"), [(False, False), (False, True), (True, True)])
@pytest.mark.parametrize("options", [{}, {"build": "one"}], ids=["plain", "build"])
async def test_a_retry_behind_a_slow_command_gets_the_outcome_of_its_first_attempt(
    cluster: Members, monkeypatch: pytest.MonkeyPatch, options: dict[str, str], fails: bool, has_room: bool
) -> None:
    monkeypatch.setattr(executor, "BATCH_SECONDS", 0.0)
    leader, follower, other = await by_role(await cluster.start_three(Till, election_timeout=1.0, **options))

    def held() -> list[bool]:
        return [b"pay_later" in each for each, _ in runtime_of(leader).sequencer._held if b"pay" in each]

    def attempt_seconds(timeout: float, left: float) -> float:
        """Let the first attempt time out, and decide whether the retry has to wait in line."""
        if timeouts:
            return timeouts.pop()
        monkeypatch.setattr(runtime_of(follower), "has_room", lambda: has_room or may_end.is_set())
        return left

    async with await follower.session() as session:
        timeouts, admission = [0.5], follower._access.frontend.admission
        monkeypatch.setattr(exactly_once, "attempt_seconds", attempt_seconds)
        monkeypatch.setattr(runtime_of(follower), "has_room", lambda: True)
        calls = session.submit(Till.pay_later, fails), follower.submit(Till.pay, True)
        retried, slow = map(asyncio.ensure_future, calls)
        await until(lambda: held() == [True, False] + [True] * has_room and (has_room or admission.waiting))
        may_begin.set()
        await until(retried.done)
        assert held() == [False] + [True] * has_room
        may_end.set()
        await slow
    if fails:
        assert "Overdrawn: too little" in str(retried.exception())
    receipts = [slow.result()] if fails else [retried.result(), slow.result()]
    assert await other.query(Till.receipts) == runs == receipts


@pytest.mark.parametrize(("late", "seconds", "held"), [(2, 3600, 6), (2, 0.2, 8), (4, 3600, 10)])
async def test_only_a_few_late_calls_wait_for_the_batch_of_their_follower_and_not_for_long(
    cluster: Members, monkeypatch: pytest.MonkeyPatch, late: int, seconds: float, held: int
) -> None:
    leader, follower, _ = await by_role(await cluster.start_three(Till, election_timeout=1.0))
    await follower.submit(Till.sql, "select 1")
    monkeypatch.setattr(gathering, "_STRAGGLER_SECONDS_MAX", seconds)
    monkeypatch.setattr(runtime_of(follower), "has_room", lambda: True)
    calls = [asyncio.ensure_future(follower.submit(Till.pay, True)) for _ in range(6)]
    await until(lambda: runs)
    calls += [asyncio.ensure_future(follower.submit(Till.pay)) for _ in range(late)]
    await until(lambda: runtime_of(follower).pending == len(calls))
    assert await follower.query(Till.receipts) == []  # Whatever was sent before has now reached the leader.
    await until(lambda: len(runtime_of(leader).sequencer._held) == held)
    may_end.set()
    assert await asyncio.gather(*calls) == runs


async def test_a_late_renewal_does_not_wait_for_the_batch_of_its_follower(
    cluster: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, follower, _ = await by_role(await cluster.start_three(Till, election_timeout=1.0))
    monkeypatch.setattr(gathering, "_STRAGGLER_SECONDS_MAX", 3600)
    monkeypatch.setattr(runtime_of(follower), "has_room", lambda: True)
    async with follower.lock("held", ttl=3600) as lock:
        calls = asyncio.gather(*(follower.submit(Till.pay, True) for _ in range(6)))
        await until(lambda: runs)
        await lock._renew(lock._handle)
        assert len(runs) == 1
        may_end.set()
        await calls


async def test_a_renewal_that_is_sent_between_slow_commands_is_answered_before_them(cluster: Members) -> None:
    _, follower, _ = await by_role(await cluster.start_three(Till, election_timeout=1.0))
    async with follower.lock("held", ttl=3600) as lock:
        calls = follower.submit(Till.pay, True), lock._renew(lock._handle), follower.submit(Till.pay)
        first, renewing, second = map(asyncio.ensure_future, calls)
        assert await renewing
        assert (first.done(), second.done()) == (False, False)
        may_end.set()
        assert [await first, await second] == await follower.query(Till.receipts)


@pytest.mark.parametrize("succeeds", [True, False])
async def test_held_calls_take_effect_once_across_a_transfer(
    cluster: Members, succeeds: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader, follower, _ = await by_role(await cluster.start_three(Till))
    runtime = runtime_of(leader)
    paying = asyncio.gather(*(each.submit(Till.pay, True) for each in (leader, follower, follower)))
    await until(lambda: runs and len(runtime.sequencer._held) == 3)
    with monkeypatch.context() as patch:
        if not succeeds:
            patch.setattr(transfer, "take_over", lambda raft, message: may_end.set())
        await asyncio.gather(runtime.transfer_leadership(), return_exceptions=True)
    may_end.set()
    assert sorted(await paying) == sorted(await leader.query(Till.receipts))
    assert (len(runs) > 3) == (not leader.is_leader)


async def test_held_calls_count_against_the_limit_of_uncommitted_bytes(cluster: Members) -> None:
    replica = await cluster.launch_one(Till)
    paying = asyncio.ensure_future(replica.submit(Till.pay, True))
    await until(lambda: runs)
    raft = runtime_of(replica).raft
    with pytest.raises(oarlock.Busy, match="already wait for the leader"):
        raft.propose([bytes(raft.config.uncommitted_bytes_max)], raft.now)
    may_end.set()
    assert [await paying] == runs


async def test_a_switch_copies_nothing_and_the_leader_has_the_build_in_force(cluster: Members) -> None:
    old = await cluster.launch_one(Till, "a", "abc", build="old", priority=9)
    others = [await cluster.launch_one(Till, name, "abc", build="old") for name in "bc"]
    receipts = [await old.submit(Till.pay)]
    await until(lambda: old.is_leader)
    for place, name in enumerate("bc"):
        await close_without_snapshot(others[place])
        others[place] = await cluster.launch_one(IndexedTill, name, "abc", build="new")
        receipts.append(await others[place].submit(Till.pay))
    await until(lambda: old.status().machine.version == 2)
    receipts.append(await old.submit(Till.pay))
    assert (receipts[1][0], receipts[-1][0]) == ("1", "2")
    assert await old.query(Till.receipts) == receipts
    await until(lambda: old._adapter.backend.read(old.machine.receipts) == receipts)
    with pytest.raises(oarlock.Busy, match="stands by"):
        old.peek(Till.receipts)
    assert not any(runtime_of(each).raft.snapshots.newest for each in (old, *others))
    assert await old.snapshot()


async def test_a_failed_upgrade_without_a_build_leaves_the_members_healthy(cluster: Members) -> None:
    class Unique(Till, version=2):
        @oarlock.upgrade(to=2)
        def index(self) -> None:
            self.db.execute("create unique index one on audit (source)")

    replicas = await cluster.start_three(Till, build=False)
    await asyncio.gather(*(each.submit(Till.pay) for each in replicas))
    await asyncio.gather(*(each.close() for each in replicas))
    replicas = await cluster.start_three(Unique, build=False)
    await until(lambda: all("UNIQUE" in "".join(each.status().machine.warnings) for each in replicas))
    await replicas[1].submit(Till.sql, "delete from audit where id > 1")
    assert await replicas[2].upgrade() == 2
    assert not replicas[2].status().machine.warnings


async def test_a_member_whose_statement_differs_is_quarantined_and_repaired(
    cluster: Members, tmp_path: Any
) -> None:
    leader, wrong, _ = await by_role(await cluster.start_three(Till))
    await wrong.submit(Till.pay)
    wrong._adapter.backend.store.copy.writer.run("delete from audit")
    await leader.submit(Till.pay)
    await until(lambda: wrong._adapter.backend.read(wrong.machine.receipts) == runs)
    assert len([*tmp_path.glob("*/contradicted/*.backup")]) == 1


@pytest.mark.parametrize("build", [None, "one"])
async def test_an_existing_cluster_converts_by_itself_once_all_are_up_with_equal_checksums(
    cluster: Members, build: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(features, "LEVEL", Since.BUILDS)
    replicas = await cluster.start_three(Till, build=build, auto_upgrade=False)
    await replicas[0].submit(Bank.transfer, "ann", "bob", 1)
    leader, follower, absent = await by_role(replicas)
    await absent.close()
    await until(lambda: all(0 in each.status().machine.members.values() for each in (leader, follower)))
    monkeypatch.setattr(features, "LEVEL", Since.STATEMENTS)
    await follower.upgrade()
    with pytest.raises(oarlock.CommandFailed, match="still runs each command on every member"):
        await follower.submit(Till.sql, "update audit set note = random()")
    assert "It converts by itself" in "".join(follower.status().machine.warnings)
    leader._adapter.backend.store.copy.writer.run("update accounts set cents = 7 where name = 'eve'")
    await follower.submit(Bank.transfer, "ann", "bob", 1)
    replicas = [leader, follower, await cluster.launch_one(Till, absent.name, "abc", build=build)]
    await until(lambda: follower.status().machine.level == Since.STATEMENTS)
    assert leader.peek(Bank.balances)["eve"] == 1000
    await follower.submit(Till.sql, "update audit set note = random()")
    await until_started(replicas)
    assert await follower.query(Till.receipts) == await leader.query(Till.receipts)


async def test_a_new_cluster_logs_its_schema_and_its_upgrades_before_any_call(
    cluster: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Seeded(Till, version=2):
        schema = Till.schema + "insert into audit values (1, 'ann', 'bob', 0, hex(randomblob(8)))"

        @oarlock.upgrade(to=2)
        def seed(self) -> None:
            self.pay()

    log_level = Features._log_level

    async def log_level_later(features: Features) -> None:
        """Let the leader find the version due before any member has logged the level."""
        await features._runtime.barrier()
        await until(lambda: features._rollout._common_version() == 2)
        if features._runtime.raft.leading is not None:
            await features._rollout._lead()
            may_end.set()
        await until(may_end.is_set)
        await log_level(features)

    monkeypatch.setattr(Features, "_log_level", log_level_later)
    replicas = [await cluster.launch_one(Seeded, name, "abc") for name in "abc"]
    first, *others = await asyncio.gather(*(each.query(Till.receipts) for each in replicas))
    assert (len(first), others) == (2, [first, first])


def with_defaults(name: str, fields: list[Any]) -> Any:
    return make_dataclass(name, [(*each, 0) for each in fields])


@pytest.mark.parametrize(
    ("kind", "fields", "is_readable"),
    [
        (NamedTuple, "rest fee", False),
        (make_dataclass, "fee rest tax", False),
        (make_dataclass, "fee", True),
        (with_defaults, "fee remainder", False),
    ],
)
async def test_a_result_that_the_callers_class_cannot_read_undoes_the_command(
    cluster: Members, kind: Any, fields: str, is_readable: bool
) -> None:
    def splitter(names: str) -> Any:
        def split(self: Any) -> Any:
            self.pay()
            return shares(fee=1, rest=9)

        shares = split.__annotations__["return"] = kind("Shares", [(each, int) for each in names.split()])
        return type("Splitter", (Till,), {"split": oarlock.command(split)})

    old, new = splitter("fee rest"), splitter(fields)
    leader, follower = (
        await cluster.launch_one(old, "a", "ab", priority=9),
        await cluster.launch_one(new, "b", "ab"),
    )
    await until_started([leader, follower])
    await until(lambda: leader.is_leader)
    assert (await leader.submit(old.split)).rest == 9
    [outcome] = await asyncio.gather(follower.submit(new.split), return_exceptions=True)
    assert outcome.fee == 1 if is_readable else isinstance(outcome, oarlock.WrongVersion)
    assert await follower.query(Bank.last_id) == 1 + is_readable
