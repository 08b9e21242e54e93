"""A start after a crash, with more log than a member wants to keep in memory."""

import asyncio

import pytest

import oarlock
from oarlock.library.deployment import deployment
from oarlock.library.deployment.deployment import Deployment
from oarlock.library.member import snapshot_timing
from oarlock.library.member.admin_requests import send_request
from oarlock.library.versions import features
from oarlock.machine.levels import Since
from oarlock.runtime import applier
from oarlock.storage import entry_cache
from tests.library.deployment import test_deployment
from tests.polling import PATIENCE, until

pytestmark = pytest.mark.slow
shops = test_deployment.shops

SALES = 200


class Till(oarlock.SqliteMachine):
    schema = "create table sales (build text)"

    @oarlock.command
    def sell(self) -> None:
        self.db.execute("insert into sales values (?)", (type(self).__name__,))

    @oarlock.query
    def sold(self) -> dict[str, int]:
        return dict(self.db.execute("select build, count(*) from sales group by build"))


class NewTill(Till):
    pass


class ExtendedTill(Till):
    @oarlock.command
    def clear(self) -> None:
        self.db.execute("delete from sales")


ExtendedTill.__name__ = "Till"  # Its replay has to write the same rows.


@pytest.fixture(autouse=True)
def little_memory(monkeypatch):
    monkeypatch.setattr(entry_cache, "BYTES_KEPT", 500)
    monkeypatch.setattr(applier, "_HELD_BYTES_MAX", 100 * SALES)
    monkeypatch.setattr(snapshot_timing, "PAUSE_SECONDS", 3600)  # A snapshot in a pause would cover the log.


@pytest.fixture(autouse=True)
def commands_run_everywhere(monkeypatch):
    monkeypatch.setattr(features, "LEVEL", Since.BUILDS)


async def sell(shops):
    async with await shops["a"].session() as session:
        for _ in range(SALES):
            await session.submit(Till.sell)
    for each in shops.running.values():
        await each.query(Till.sold)


async def crash(shops, names):
    for name in names:
        shops[name]._access.running().fail(oarlock.StorageError("the disk has failed"))
    await shops.stop(names)


async def until_it_waits_for_the_old_build(replica):
    await until(lambda: replica.failed.done() or "'Till' has to run once more" in replica.health().reason)
    assert not replica.failed.done()


@pytest.mark.parametrize("before", [Till, NewTill])
async def test_the_build_in_force_replays_its_log_from_the_files(shops, before):
    await shops.start("a", before)
    await shops.deploy("a", Till)  # The log after the snapshot begins with a new tenure.
    await sell(shops)
    await crash(shops, "a")
    await shops.start("a", Till)
    status = shops["a"].status()
    assert status.first_index > status.snapshot.index + SALES // 2
    assert await shops["a"].query(Till.sold) == {"Till": SALES}
    await shops.deploy("a", NewTill)
    assert await shops["a"].query(Till.sold) == {"Till": SALES}


@pytest.mark.lengthy
@pytest.mark.parametrize("build", ["NewTill", False])
async def test_another_build_stands_by_and_takes_over_from_the_others(shops, build):
    await shops.start("abc", Till)
    await shops["a"].snapshot()
    await sell(shops)
    await crash(shops, "a")
    await shops.start("a", NewTill, build=build)
    assert await shops["a"].query(Till.sold) == {"Till": SALES}
    await shops.deploy("bc", NewTill, build=build)
    assert await shops["a"].query(Till.sold) == {"Till": SALES}


async def test_an_operator_can_accept_a_build_that_stands_by_before_a_long_log(shops):
    await shops.start("a", Till)
    await shops["a"].snapshot()
    await sell(shops)
    await crash(shops, "a")
    await shops.start("a", NewTill, waits=False)
    await until_it_waits_for_the_old_build(shops["a"])
    await asyncio.to_thread(send_request, shops.directory / "a", "accept", PATIENCE)
    assert await shops["a"].query(Till.sold) == {"NewTill": SALES}


async def test_a_member_that_can_write_no_snapshot_keeps_the_log_for_its_followers(shops):
    await shops.start("a", Till)
    index = await shops["a"].snapshot()
    for _ in range(20):  # Any build may apply these entries.
        async with shops["a"].lock("till"):
            pass
    await shops["a"].submit(Till.sell)
    await crash(shops, "a")
    await shops.start("a", NewTill, waits=False)
    await until_it_waits_for_the_old_build(shops["a"])
    assert shops["a"].status().first_index <= index + 1


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("before", "after"), [("same", "same"), (False, "first"), (False, False), (None, None)]
)
async def test_a_leader_serves_the_follower_that_it_needs_to_verify_its_replay(
    shops, monkeypatch, before, after
):
    # With edited source files, the follower stands by until it knows that no member has the earlier ones.
    monkeypatch.setattr(applier, "_HELD_BYTES_MAX", 1000 * SALES)
    await shops.start("abc", Till, build=before)
    await shops["a"].snapshot()
    await shops.stop("c")
    await sell(shops)
    await crash(shops, "ab")
    await shops.start("ac", ExtendedTill, build=after)
    assert await shops["c"].query(Till.sold) == {"Till": SALES}


async def test_a_replay_ends_where_another_build_was_adopted(shops, monkeypatch):
    await shops.start("a", Till, build=False)
    await shops["a"].submit(Till.sell)
    monkeypatch.setattr(Deployment, "_write_snapshot", lambda _: asyncio.sleep(0))  # The crash comes first.
    await shops.deploy("a", Till)
    await until(lambda: shops["a"].status().machine.build.in_force == "Till")
    await sell(shops)
    await crash(shops, "a")
    await shops.start("a", Till, build="other", waits=False)
    await until_it_waits_for_the_old_build(shops["a"])
    assert shops["a"].status().applied_index < SALES // 2
    await shops.deploy("a", Till)
    assert await shops["a"].query(Till.sold) == {"Till": SALES + 1}


async def overfill_a_standby(shops):
    await shops.start("abc", Till)
    await shops.deploy("c", NewTill)
    await until(lambda: shops["c"].leader in ("a", "b"))
    async with await shops["a"].session() as session:
        for _ in range(SALES):
            await session.submit(Till.sell)
    assert not shops["c"].failed.done()
    assert shops["c"].status().commit_index < shops["a"].status().commit_index - SALES // 4


async def test_a_member_that_stands_by_falls_behind_at_its_limit_until_it_gets_a_snapshot(shops, monkeypatch):
    await overfill_a_standby(shops)
    await shops.stop("b")  # Nothing can be committed without the member that stands by.
    monkeypatch.setattr(deployment, "BACKLOG_BYTES_MAX", 25 * SALES)
    await shops["c"].submit(Till.sell)
    assert await shops["c"].query(Till.sold) == {"Till": SALES + 1}


@pytest.mark.lengthy
async def test_a_member_that_has_fallen_behind_at_its_limit_takes_over(shops):
    await overfill_a_standby(shops)
    await shops.deploy("ba", NewTill)
    await shops["c"].submit(Till.sell)
    assert await shops["c"].query(Till.sold) == {"Till": SALES, "NewTill": 1}
