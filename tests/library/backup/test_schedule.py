"""Running members write backups by themselves, and members without data come back from them."""

import asyncio
import shutil
import threading
import time
from functools import partial
from types import SimpleNamespace

import pytest

import oarlock
from oarlock.cli.replica.backups import _copy_backup, show_backup
from oarlock.library.backup import places, store
from oarlock.library.backup import schedule as backup_schedule
from oarlock.library.backup import source as backup_source
from oarlock.library.backup.schedule import BackupSchedule
from oarlock.library.backup.store import BackupStore, open_backup
from oarlock.library.backup_file import write_backup
from oarlock.monitoring.doctor import diagnose
from oarlock.node import backup_lobby
from tests.library.fleet import Counter, fleet_in
from tests.polling import PATIENCE, comes_true, until, until_started

pytestmark = pytest.mark.slow
both_foundings = pytest.mark.parametrize("listed", ["", "abc"], ids=["fixed", "bootstrap_expect"])


class Shelf:
    """A directory of backups."""

    def __init__(self, path):
        self.path = path
        self.catalog = BackupStore(str(path)).catalog

    def __call__(self, **options):
        return oarlock.Backups(self.path, **{"every": 0.5, "keep": 2} | options)

    def files(self):
        return sorted(self.path.glob("*.backup"))

    async def gets(self, value):
        """Wait for a backup with this value, and return it."""

        async def find():
            for file in reversed(self.files()):
                oarlock.replay(counter := Counter(), file)
                if counter.value == value:
                    return file
            raise AssertionError(f"no backup has {value}")

        return await comes_true(find, oarlock.OarlockError)


@pytest.fixture
def shelf(tmp_path):
    return Shelf(tmp_path / "backups")


@pytest.fixture
async def fleet(tmp_path):
    async with fleet_in(tmp_path / "disks") as fleet:
        yield fleet


@pytest.fixture
def looks(monkeypatch):
    """Return a function that waits until the members have looked at the store a few more times."""
    done, look = [], BackupSchedule._look
    monkeypatch.setattr(backup_schedule, "LOOK_SECONDS", 0.1)
    monkeypatch.setattr(BackupSchedule, "_look", lambda self: done.append(1) or look(self))

    async def wait(count):
        done.clear()
        await until(lambda: len(done) > count)

    return wait


async def add(member, amount=1):
    async with await member.session() as session:
        return await session.submit(Counter.add, amount)


def state_of(member):
    return member.status().machine.backups


def findings(member):
    return " ".join(each.text for each in diagnose({"endpoint": member.status()}))


async def lose(fleet, names):
    await fleet.stop(names)
    for name in names:
        shutil.rmtree(fleet.directory / name)


async def leave_backups(fleet, shelf, count=1):
    await fleet.start("a", backups=shelf())
    for _ in range(count):
        await shelf.gets(await add(fleet["a"]))
    await lose(fleet, "a")
    return shelf.files()[-1]


async def test_only_changes_are_backed_up_and_a_lost_backup_is_written_again(fleet, shelf, looks):
    # A build would log a pause at each stop, which is a change.
    await fleet.start("a", backups=shelf(), build=False)
    await looks(2)
    assert not shelf.files()
    written = [await shelf.gets(await fleet["a"].submit(Counter.add, 1)) for _ in range(3)]
    await until(lambda: shelf.files() == written[1:])
    for _ in range(2):  # The second start loads a snapshot with a later index.
        await fleet.stop("a")
        await fleet.start("a", backups=shelf(), build=False)
    await looks(15)
    assert shelf.files() == written[1:]
    written[2].write_bytes(b"")
    await shelf.gets(3)


async def test_the_schedule_survives_a_restart_and_a_date_in_the_future(fleet, shelf, looks, monkeypatch):
    await fleet.start("a", backups=shelf(every=3600))
    first = await shelf.gets(await add(fleet["a"]))
    await add(fleet["a"])
    await fleet.stop("a")
    await fleet.start("a", backups=shelf(every=3600))
    await looks(3)
    assert shelf.files() == [first]
    await fleet.stop("a")
    monkeypatch.setattr(backup_schedule, "time", SimpleNamespace(time=lambda: time.time() - 10**8))
    await fleet.start("a", backups=shelf(every=3600))
    second = await shelf.gets(2)
    await add(fleet["a"])
    await looks(3)
    assert shelf.files() == [first, second]


@pytest.mark.real_time  # The store's thread has a timeout on the real clock.
async def test_a_hanging_store_delays_nothing_and_is_reported(fleet, shelf, monkeypatch):
    monkeypatch.setattr(store, "STALL_SECONDS", 1.0)
    await fleet.start("a", backups=shelf())
    await shelf.gets(await add(a := fleet["a"]))
    # A store that only hangs while it is pruned spoils no restore.
    await until(lambda: state_of(a).newest and not state_of(a).writing)
    released = threading.Event()
    monkeypatch.setattr(backup_schedule, "FAILURE_SECONDS", 0.0)
    monkeypatch.setattr(places._Directory, "names", lambda self: released.wait())

    def gauge():
        metrics = {each.name: each for each in a.collector().collect()}
        return metrics["oarlock_backup_overdue_seconds"].samples[0].value

    try:
        await until(lambda: "does not respond" in findings(a))
        assert gauge() > 0
        await add(a)
        await fleet.stop("a")
        await fleet.start("a", backups=shelf())
        assert await add(fleet["a"]) == 3
    finally:
        released.set()


async def test_members_that_stand_by_or_have_no_backups_are_passed_over(fleet, shelf):
    fleet.initial = "abc"
    await asyncio.gather(fleet.start("a", build="1", backups=shelf()), fleet.start("bc", build="1"))
    await shelf.gets(await add(fleet["a"]))
    await fleet.stop("c")
    await fleet.start("c", build="2", backups=shelf(), priority=1)
    assert open_backup(await shelf.gets(await add(fleet["c"]))).footer.label.build == "1"
    await lose(fleet, "abc")
    await fleet.start("abc", build="3", backups=shelf(restore=True))
    assert await add(fleet["b"]) == 3
    assert open_backup(await shelf.gets(3)).footer.label.build == "3"


async def test_members_that_all_take_the_same_turn_lose_nothing(fleet, shelf, monkeypatch):
    monkeypatch.setattr(backup_schedule, "_TURN_TICKS", 0)
    fleet.initial = "abc"
    await fleet.start("abc", backups=shelf(every=0.1, keep=1))
    for _ in range(4):
        await shelf.gets(await add(fleet["a"]))
    await fleet.stop("abc")
    oarlock.replay(counter := Counter(), shelf.path / shelf.catalog().newest().name)
    assert counter.value == 4
    assert not shelf.catalog().conflict()


@pytest.mark.sampled(1)
@both_foundings
async def test_empty_members_refuse_to_found_a_cluster_or_restore_one(fleet, shelf, listed, monkeypatch):
    newest = await leave_backups(fleet, shelf, 2)
    fleet.initial, fleet.listed, before = "abc", listed, shelf.files()
    monkeypatch.setattr(backup_lobby, "LINGER_SECONDS", 0.0)
    starts = [asyncio.create_task(fleet.start(name, backups=shelf())) for name in "abc"]
    with pytest.raises(oarlock.DataDirError, match=f"{newest} is the newest.*restore=True"):
        await next(asyncio.as_completed(starts))
    await fleet.stop("abc")
    await asyncio.gather(*starts, return_exceptions=True)

    await fleet.start("abc", backups=shelf(restore=True, keep=1))
    await fleet.until_voters("abc")
    assert [await add(fleet[name]) for name in "abc"] == [3, 4, 5]
    await shelf.gets(5)
    assert shelf.files()[:2] == before
    assert not shelf.catalog().conflict()

    await until_started(fleet.running.values())
    await lose(fleet, "c")
    await fleet.start("c", backups=oarlock.Backups(shelf.path / "not/mounted", restore=True))
    assert await add(fleet["c"]) == 6


async def test_a_member_that_misses_the_restore_joins_afterwards(fleet, shelf, monkeypatch):
    await leave_backups(fleet, shelf)
    fleet.initial, restore = "abc", backup_source.StoreSource._restore
    monkeypatch.setattr(
        backup_source.StoreSource, "_restore", lambda it, offer: it._origin.name != "c" and restore(it, offer)
    )
    await fleet.start("abc", backups=shelf(restore=True))
    assert await add(fleet["c"]) == 2
    await shelf.gets(2)


@pytest.mark.real_time  # The store's thread has a timeout on the real clock.
async def test_a_restore_that_stalls_is_retried_while_its_call_still_hangs(fleet, shelf, monkeypatch, caplog):
    await leave_backups(fleet, shelf)
    released, read, stalls = threading.Event(), places._Directory.read, []

    def stall_once(place, name, offset, size):
        if offset == 0 and not stalls:
            stalls.append(name)
            released.wait()
        return read(place, name, offset, size)

    monkeypatch.setattr(store, "STALL_SECONDS", 0.5)
    monkeypatch.setattr(backup_source, "_LIST_SECONDS", 0.1)
    monkeypatch.setattr(places._Directory, "read", stall_once)
    try:
        await fleet.start("a", backups=shelf(restore=True))
    finally:
        released.set()
    assert "the restore is retried" in caplog.text
    assert await add(fleet["a"]) == 2


@pytest.mark.parametrize("initial", ["abc", "a"])
async def test_nothing_is_restored_while_a_member_has_data(fleet, shelf, caplog, initial, monkeypatch):
    monkeypatch.setattr(backup_lobby, "rules", SimpleNamespace(CLAIM_SECONDS=PATIENCE))
    fleet.initial = initial
    await fleet.start("abc", backups=shelf())
    await fleet.until_voters("abc")
    await shelf.gets(await add(fleet["c"]))
    await lose(fleet, "ab")
    await until(lambda: not fleet["c"].status().leader)
    starting = asyncio.create_task(fleet.start(initial[:2], backups=shelf(restore=True)))
    await until(lambda: "a member's data is newer than a backup" in caplog.text)
    assert not (fleet.directory / "a").exists()
    await fleet.stop(initial[:2])
    with pytest.raises(oarlock.Stopped):
        await starting


@both_foundings
async def test_members_without_backups_found_nothing_beside_one_with_them(fleet, shelf, listed, caplog):
    await leave_backups(fleet, shelf)
    fleet.initial, fleet.listed = "abc", listed
    starts = asyncio.gather(
        fleet.start("a", backups=shelf(restore=True)), fleet.start("bc"), return_exceptions=True
    )
    await until(lambda: "the same backup" in caplog.text)
    assert not any(each.leader for each in fleet.running.values())
    await fleet.stop("abc")
    await starts


async def test_a_damaged_backup_is_named_and_not_skipped(fleet, shelf):
    newest = await leave_backups(fleet, shelf, 2)
    newest.write_bytes(b"flip" + newest.read_bytes()[4:])
    with pytest.raises(oarlock.StorageError, match=f"{newest}: the backup is damaged.*move this file away"):
        await fleet.start("a", backups=shelf(restore=True))
    newest.rename(f"{newest}.damaged")
    await fleet.start("a", backups=shelf(restore=True))
    assert await fleet["a"].query(Counter.read) == 1


async def test_staging_with_the_location_of_production_is_never_restored_in_its_place(fleet, shelf, tmp_path):
    await fleet.start("a", backups=shelf())
    good = await shelf.gets(await add(fleet["a"]))
    async with fleet_in(tmp_path / "staging") as staging:
        await staging.start("a", backups=shelf(restore=True, keep=1))
        for _ in range(2):
            await shelf.gets(await add(staging["a"], 100))
        for member in (fleet["a"], staging["a"]):
            await until(lambda member=member: "has backups of 2 clusters" in findings(member))
    assert good.exists()
    await lose(fleet, "a")
    with pytest.raises(oarlock.DataDirError, match="has backups of 2 clusters"):
        await fleet.start("a", backups=shelf(restore=True))


async def test_a_cluster_on_older_disks_keeps_the_backup_whose_index_it_has_passed(fleet, shelf, tmp_path):
    await fleet.start("a", backups=shelf(keep=1))
    await shelf.gets(await add(fleet["a"]))
    await fleet.stop("a")
    image = shutil.copytree(fleet.directory / "a", tmp_path / "image")
    await fleet.start("a", backups=shelf(keep=1))
    await shelf.gets(await add(fleet["a"], 100))
    await lose(fleet, "a")
    good = shelf.files()[-1]

    image.rename(fleet.directory / "a")
    await fleet.start("a")
    for _ in range(20):
        await add(fleet["a"])
    await fleet.stop("a")
    await fleet.start("a", backups=shelf(keep=1))
    later = [await shelf.gets(await add(fleet["a"])) for _ in range(4)]
    await until(lambda: not later[2].exists())
    assert good.exists()
    await until(lambda: f"{good.name} has entries that this cluster lacks" in findings(fleet["a"]))

    for each in shelf.files():
        if each <= good:
            each.rename(tmp_path / each.name)
    await shelf.gets(await add(fleet["a"]))
    await until(lambda: not later[0].exists() and "cluster lacks" not in findings(fleet["a"]))


async def test_staging_that_ran_while_production_was_down_is_not_its_successor(fleet, shelf, tmp_path):
    good = await leave_backups(fleet, shelf)
    async with fleet_in(tmp_path / "staging") as staging:
        await staging.start("a", backups=shelf(restore=True))
        await shelf.gets(await add(staging["a"], 100))
    with pytest.raises(oarlock.DataDirError, match=f"may be a copy's.*{good.name}"):
        await fleet.start("a", backups=shelf(restore=True))


@pytest.mark.parametrize("restore", [False, True])
async def test_a_backup_with_another_cluster_token_is_only_restored_by_hand(fleet, shelf, restore):
    newest = await leave_backups(fleet, shelf)
    with pytest.raises(oarlock.DataDirError, match=f"{newest}, is another cluster's.*'oarlock'.*'staging'"):
        await fleet.start("a", backups=shelf(restore=restore), cluster_token="staging")


async def test_inspect_shows_the_site_that_tells_a_copy_from_production(fleet, shelf, capsys):
    await fleet.start("a", backups=shelf(), cluster_token="staging")
    show_backup(await shelf.gets(await add(fleet["a"])), as_json=False)
    assert "Cluster token: staging\nAddresses: http://" in capsys.readouterr().out


async def test_the_last_survivor_backs_up_what_it_has(fleet, tmp_path, monkeypatch):
    monkeypatch.setattr(backup_schedule, "GRACE_SECONDS_MIN", 0.0)
    fleet.initial, shelf = "ab", Shelf(tmp_path / "share/backups")
    shelf.path.parent.mkdir()
    await fleet.start("ab", backups=shelf())
    shelf.path.parent.rmdir()  # The store is away until the majority is lost.
    await until_started(fleet.running.values())
    await add(fleet["a"])
    await lose(fleet, "b")
    await until(lambda: not fleet["a"].status().leader)
    with pytest.raises(oarlock.RequestTimeout, match="oarlock replica backup DATA_DIR"):
        await fleet["a"].backup(tmp_path / "file", timeout=0.1)
    shelf.path.parent.mkdir()
    await shelf.gets(1)


async def test_the_command_line_backs_up_a_survivor_with_a_warning(fleet, tmp_path, capsys):
    fleet.initial = "ab"
    await fleet.start("ab")
    await add(fleet["a"])
    await fleet.stop("ab")
    async with fleet.make("a", request_timeout=0.1):
        write = partial(write_backup, tmp_path / "file")
        await asyncio.to_thread(_copy_backup, fleet.directory / "a", write, PATIENCE)
    assert "has no leader" in capsys.readouterr().err
    oarlock.replay(counter := Counter(), tmp_path / "file")
    assert counter.value == 1


@pytest.mark.processes
async def test_a_shared_member_restores_and_backs_up(fleet, shelf):
    await leave_backups(fleet, shelf)
    await fleet.start("a", backups=shelf(restore=True), shared=True)
    assert await add(fleet["a"]) == 2
    await shelf.gets(2)
