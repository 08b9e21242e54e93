"""Each mistake that would spoil a restore is reported before the loss, and a healthy cluster reports none."""

import asyncio
import logging
import shutil
import subprocess
import time

import pytest

import oarlock
from oarlock.cli import run
from oarlock.library.backup import places
from oarlock.library.backup import schedule as backup_schedule
from oarlock.library.backup import source as backup_source
from oarlock.monitoring.doctor import diagnose
from oarlock.monitoring.findings import Severity
from tests.library.backup import test_schedule as test_scheduled_backups
from tests.library.backup.test_schedule import Shelf, add, leave_backups, lose, state_of
from tests.library.fleet import Counter, fleet_in
from tests.polling import until, until_started
from tests.test_docs import ROOT, blocks

pytestmark = pytest.mark.slow
fleet, shelf, looks = test_scheduled_backups.fleet, test_scheduled_backups.shelf, test_scheduled_backups.looks


def gauge(member):
    """Return the metric on which the shipped alert fires."""
    metrics = {each.name: each for each in member.collector().collect()}
    return metrics["oarlock_backup_overdue_seconds"].samples[0].value


async def is_reported(member, text, caplog):
    def warnings():
        return [
            each.text for each in diagnose({"endpoint": member.status()}) if each.severity is Severity.WARNING
        ]

    await until(lambda: gauge(member) and text in " ".join(warnings()))
    assert text in caplog.text


@pytest.mark.real_time  # Backups are dated by the time of day, which does not follow virtual time.
async def test_members_report_that_each_has_a_directory_of_its_own(fleet, shelf, tmp_path, caplog):
    fleet.initial = "abc"
    await asyncio.gather(*(fleet.start(name, backups=Shelf(tmp_path / name)(every=3600)) for name in "abc"))
    await add(fleet["a"])
    for name in "abc":
        await is_reported(fleet[name], f"do not share the location {tmp_path / name}", caplog)
    for name in "abc":
        await fleet.stop(name)
        await fleet.start(name, backups=shelf())
    await until(lambda: not any(gauge(each) or state_of(each).problem for each in fleet.running.values()))


async def test_a_failing_store_is_reported_while_the_cluster_is_idle(fleet, tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(backup_schedule, "FAILURE_SECONDS", 0.1)
    (tmp_path / "share").mkdir()
    shelf = Shelf(tmp_path / "share/backups")
    await fleet.start("a", backups=shelf())
    await shelf.gets(await add(fleet["a"]))
    await until(lambda: state_of(fleet["a"]).newest and not state_of(fleet["a"]).writing)
    (tmp_path / "share").rename(tmp_path / "away")
    await is_reported(fleet["a"], "cannot list the backups", caplog)
    (tmp_path / "away").rename(tmp_path / "share")
    await until(lambda: "in order again" in caplog.text and not gauge(fleet["a"]))


async def test_a_failing_write_is_reported_long_before_it_is_late(fleet, shelf, caplog, monkeypatch):
    def deny(*arguments):
        raise PermissionError("Access Denied")

    monkeypatch.setattr(backup_schedule, "FAILURE_SECONDS", 0.1)
    monkeypatch.setattr(places._Directory, "create", deny)
    await fleet.start("a", backups=shelf(every=3600))
    await add(fleet["a"])
    await is_reported(fleet["a"], "cannot write a backup: PermissionError", caplog)


@pytest.fixture
def hasty(monkeypatch):
    monkeypatch.setattr(backup_schedule, "_HISTORY_SECONDS", 0.1)


async def comes_back_with(fleet, shelf, value):
    """Lose all disks, and check the automatic restore, and that the new cluster succeeds the lost one."""
    await lose(fleet, "".join(fleet.running))
    await fleet.start(fleet.initial, backups=shelf(restore=True))
    assert await add(fleet["a"]) == value + 1
    await shelf.gets(value + 1)
    assert not shelf.catalog().conflict()


@pytest.mark.sampled(1)
@pytest.mark.parametrize("returns", [False, True])
async def test_two_of_three_restored_members_write_backups(fleet, shelf, hasty, returns):
    async def restore(name):
        peers = {each: fleet.url(each) for each in "abc"}
        await asyncio.to_thread(
            oarlock.restore, file, fleet.directory / name, name=name, initial_cluster=peers
        )

    file = await leave_backups(fleet, shelf)
    fleet.initial = "abc"
    await restore("a")
    await restore("b")
    await fleet.start("ab", backups=shelf())
    await shelf.gets(value := await add(fleet["a"]))
    assert not fleet["a"].status().history.id
    if returns:
        await restore("c")
        await fleet.start("c", backups=shelf())
        await shelf.gets(value := await add(fleet["c"]))
    await until(lambda: not any(map(gauge, fleet.running.values())))
    await comes_back_with(fleet, shelf, value)


@pytest.mark.lengthy
@pytest.mark.parametrize("later_backups", [0, 1, 3])
async def test_four_of_five_new_members_write_backups(fleet, shelf, hasty, later_backups):
    fleet.initial, is_pruned = "abcde", later_backups == 3
    backups = shelf(keep=2 if is_pruned else 10)
    await fleet.start("bcde", backups=backups)
    first = await shelf.gets(value := await add(fleet["b"]))
    assert not fleet["b"].status().history.id
    if later_backups:
        await fleet.start("a", backups=backups)
        await until(lambda: all(each.status().history.id for each in fleet.running.values()))
    for _ in range(later_backups):
        await shelf.gets(value := await add(fleet["a"]))
    await until(lambda: first.exists() != is_pruned)
    await until(lambda: not any(map(gauge, fleet.running.values())))
    await comes_back_with(fleet, shelf, value)


async def test_a_cluster_without_a_history_id_is_told_from_another(fleet, shelf, tmp_path, hasty, caplog):
    async with fleet_in(tmp_path / "staging") as staging:
        fleet.initial = staging.initial = "abcde"
        await asyncio.gather(*(each.start("abcd", backups=shelf()) for each in (fleet, staging)))
        await shelf.gets(await add(fleet["a"]))
        await shelf.gets(await add(staging["a"], 100))
    await shelf.gets(await add(fleet["a"]))
    await is_reported(fleet["a"], "has backups of 2 clusters", caplog)


async def test_a_conflict_is_reported(fleet, shelf, tmp_path, caplog):
    await fleet.start("a", backups=shelf())
    await shelf.gets(await add(fleet["a"]))
    async with fleet_in(tmp_path / "staging") as staging:
        await staging.start("a", backups=shelf(restore=True))
        await shelf.gets(await add(staging["a"], 100))
    await is_reported(fleet["a"], "has backups of 2 clusters", caplog)


async def test_members_that_find_no_backup_say_where_they_have_looked(fleet, shelf, tmp_path, caplog):
    await leave_backups(fleet, shelf)
    assert "begins empty" not in caplog.text
    await fleet.start("a", backups=Shelf(tmp_path / "mistyped")(restore=True))
    assert caplog.text.count(f"has found no backup in {tmp_path / 'mistyped'}") == 1
    await lose(fleet, "a")
    caplog.clear()
    await fleet.start("a", backups=shelf(restore=True))
    assert "begins empty" not in caplog.text


@pytest.mark.sampled(1)
@pytest.mark.parametrize("initial", ["a", "abc"], ids=["founded", "waiting for the others"])
async def test_a_member_that_began_empty_by_mistake_says_so_and_spoils_nothing(
    fleet, shelf, tmp_path, caplog, looks, monkeypatch, initial
):
    monkeypatch.setattr(backup_schedule, "FAILURE_SECONDS", 0.1)
    good = await leave_backups(fleet, shelf)
    fleet.initial = initial
    async with fleet.make("a", backups=Shelf(tmp_path / "mistyped")(restore=True)) as member:
        if initial == "a":
            await member.query(Counter.read)
            await member.upgrade()
            await member.snapshot()
    async with fleet.make("a", backups=shelf(restore=True)) as member:
        await until(lambda: gauge(member) and good.name in state_of(member).conflict)
        assert "move their data directories" in caplog.text
        await looks(10)
    assert shelf.files() == [good]
    await asyncio.to_thread(shutil.rmtree, fleet.directory / "a")
    await fleet.start(initial, backups=shelf(restore=True))
    assert await fleet["a"].query(Counter.read) == 1


async def test_a_backup_that_vanishes_after_its_listing_is_no_failure(fleet, shelf, caplog, monkeypatch):
    await fleet.start("a", backups=shelf())
    first, names = await shelf.gets(await add(fleet["a"])), places._Directory.names
    await until(lambda: state_of(fleet["a"]).newest and not state_of(fleet["a"]).writing)

    def list_and_prune(place):
        found = names(place)
        first.unlink(missing_ok=True)
        monkeypatch.setattr(places._Directory, "names", names)
        return found

    monkeypatch.setattr(places._Directory, "names", list_and_prune)
    await until(lambda: places._Directory.names is names)
    await shelf.gets(1)
    assert "have a problem" not in caplog.text


async def test_members_that_only_join_say_that_they_would_not_restore(
    fleet, shelf, looks, caplog, monkeypatch
):
    backups = shelf(restore=True)
    await fleet.start("ab", backups=backups)
    await fleet.until_voters("ab")
    await shelf.gets(await add(fleet["a"]))
    await looks(10)
    assert "has no effect" not in caplog.text
    await fleet.stop("a")
    only_join = {"initial_cluster": None, "join": fleet.url("b"), "peer_url": fleet.url("a")}
    await fleet.start("a", backups=backups, **only_join)
    await is_reported(fleet["a"], "restore=True has no effect", caplog)

    await lose(fleet, "ab")
    monkeypatch.setattr(backup_source, "_JOIN_SECONDS", 0.0)
    starting = asyncio.create_task(fleet.start("a", backups=backups, **only_join))
    await until(lambda: f"restore --initial-cluster` with {shelf.files()[-1]}" in caplog.text)
    await fleet.stop("a")
    with pytest.raises(oarlock.Stopped):
        await starting


async def test_a_healthy_cluster_reports_nothing(fleet, shelf, looks, caplog, monkeypatch):
    def slowly(method):
        return lambda *arguments: time.sleep(0.05) or method(*arguments)

    monkeypatch.setattr(backup_schedule, "_NEWS_SECONDS", 0.0)
    for name in ("names", "create", "rename", "remove"):
        monkeypatch.setattr(places._Directory, name, slowly(getattr(places._Directory, name)))
    fleet.initial, backups = "abc", shelf()
    await fleet.start("abc", build="1", backups=backups)
    await until_started(fleet.running.values())
    for name in "abc":  # A deployment, during which backups are written and pruned.
        await shelf.gets(await add(fleet[name]))
        await fleet.stop(name)
        await fleet.start(name, build="2", backups=backups)
    newest = await shelf.gets(await add(fleet["a"]))
    await looks(15)
    newest.unlink()
    await shelf.gets(4)
    await looks(15)
    assert not any(gauge(each) or state_of(each).problem for each in fleet.running.values())
    warnings = [each.getMessage() for each in caplog.records if each.levelno >= logging.WARNING]
    assert not [each for each in warnings if str(shelf.path) in each or "overdue" in each]


async def test_a_rehearsal_as_in_the_manual_leaves_production_restorable(fleet, tmp_path):
    (tmp_path / "share").mkdir()
    shelf, rehearsal = Shelf(tmp_path / "share/shop"), Shelf(tmp_path / "share/rehearsal")
    await fleet.start("a", backups=shelf(restore=True))
    for _ in range(2):
        await shelf.gets(await add(fleet["a"]))

    page = ROOT / "docs/reference/unusual-recoveries.md"
    [commands] = [each for each in blocks(page, "sh") if "rehearsal" in each]
    commands = commands.replace("/mnt/", f"{tmp_path}/")
    await asyncio.to_thread(subprocess.run, ["sh", "-ec", commands], check=True)
    async with fleet_in(tmp_path / "restored") as copy:
        await copy.start("a", backups=rehearsal(restore=True))
        assert await add(copy["a"], 100) == 102
        await rehearsal.gets(102)

    await fleet.stop("a")
    async with fleet_in(tmp_path / "recovered") as copy:
        await asyncio.to_thread(shutil.copytree, fleet.directory / "a", copy.directory / "a")
        await fleet.start("a", backups=shelf(restore=True))
        await asyncio.to_thread(oarlock.recover, copy.directory / "a", force=True, peer_urls=copy.url("a"))
        await copy.start("a")
        assert await add(copy["a"], 100) == 102

    assert len({each.history for each in shelf.catalog().ends()}) == 1
    await lose(fleet, "a")
    await fleet.start("a", backups=shelf(restore=True))
    assert await fleet["a"].query(Counter.read) == 2


class Orders(oarlock.SqliteMachine):
    schema = "create table orders (id integer primary key)"

    @oarlock.command
    def order(self) -> int:
        return self.db.execute("insert into orders default values").lastrowid


async def test_rows_that_move_out_and_in_are_restored_from_their_new_location(fleet, shelf, tmp_path):
    async def order_and_back_up(backups):
        await fleet.start("a", backups=backups)
        number = await fleet["a"].submit(Orders.order)
        index = fleet["a"].status().applied_index
        catalog = Shelf(backups.location).catalog
        await until(lambda: (newest := catalog().newest()) and newest.log_index >= index)
        return number

    fleet.machine, data, file = Orders, fleet.directory / "a", tmp_path / "today.db"
    await order_and_back_up(shelf(restore=True))
    assert await asyncio.to_thread(run, ["replica", "backup", str(data), str(file), "--sqlite"]) == 0
    await lose(fleet, "a")
    peers = {"a": fleet.url("a")}
    await asyncio.to_thread(oarlock.restore, file, data, name="a", initial_cluster=peers, machine=Orders())
    new = Shelf(tmp_path / "new")(restore=True)
    assert await order_and_back_up(new) == 2
    await lose(fleet, "a")
    assert await order_and_back_up(new) == 3
