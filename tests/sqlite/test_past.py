"""`replay`, `oarlock inspect` and earlier states, for a log of statements."""

import logging
import os
import time
from contextlib import closing
from datetime import date
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.cli import run
from oarlock.cli.replica.past import MemberPast
from oarlock.library.backup_file import write_backup
from oarlock.library.member import snapshot_timing
from oarlock.library.past import repeated_calls
from oarlock.library.versions import features
from oarlock.machine.levels import Since
from oarlock.server.processes import HOST, PortReservation
from oarlock.storage import RealFiles
from oarlock.storage.archive import archived_files
from oarlock.storage.files import DiskUsage
from oarlock.sync import Replica
from tests.harness.members import Members
from tests.polling import PATIENCE, until
from tests.sqlite.cluster import close_without_snapshot
from tests.sqlite.members import Bank, IndexedBank

pytestmark = pytest.mark.slow


def days_since() -> int:
    """Stands for the time between a member's run and its replay."""
    return int(os.environ.get("DAYS_SINCE", "0"))


class Diary(IndexedBank, version=2):
    @oarlock.command
    def pay(self, cents: int) -> int:
        logging.makeLogRecord({})  # Logging reads the clock, which must not excuse a change.
        return self.transfer("ann", "bob", cents, str(oarlock.now()))

    @oarlock.command
    def day(self) -> int:
        return date.today().toordinal() + days_since()

    @oarlock.command
    def second(self) -> None:
        self.transfer("bob", "eve", 0, str(int(time.time()) + days_since()))

    @oarlock.command
    def day_in_sql(self) -> str:
        return self.db.execute("select date('now', ?)", (f"{days_since()} days",)).fetchone()[0]

    @oarlock.command
    def store(self, size: int) -> bytes:
        self.db.execute("create table if not exists files (data, at default current_timestamp)")
        self.db.execute("insert into files (data) values (?)", (bytes(size),))
        return bytes(size)

    @oarlock.command
    def fill(self, size: int) -> None:
        self.db.execute("create table filling as select randomblob(?) as data", (size,))

    @oarlock.command
    def pad(self, data: bytes) -> None:
        self.db.execute("update accounts set cents = cents where length(?)", (data,))


class Refactored(Diary, version=2):
    @oarlock.command
    def pay(self, cents: int) -> int:
        self.db.execute("update accounts set cents = cents")
        return super().pay(cents)


class OtherResult(Diary, version=2):
    @oarlock.command
    def pay(self, cents: int) -> int:
        return super().pay(cents) + 1


class OtherRows(Diary, version=2):
    @oarlock.command
    def pay(self, cents: int) -> int:
        return super().pay(cents + 1)


@pytest.fixture(scope="module")
def data(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the directory of a member that has a short log after its snapshot."""
    data = tmp_path_factory.mktemp("past") / "a"
    with closing(PortReservation()) as ports, pytest.MonkeyPatch.context() as patch:
        patch.setattr(snapshot_timing, "PAUSE_SECONDS", 3600)
        options = {"initial_cluster": f"a=http://{HOST}:{ports.take()}", "request_timeout": PATIENCE}
        # With a build, the stop would log an entry after the last command.
        with Replica(Diary(), name="a", data_dir=data, build=False, **options) as replica:
            replica.upgrade()
            replica.snapshot()
            with replica.session() as session:
                session.submit(Diary.pay, 5)
            with pytest.raises(oarlock.CommandFailed):
                replica.submit(Diary.pay, 5000)
            for command in (Diary.day, Diary.second, Diary.day_in_sql):
                replica.submit(command)
            replica.submit(Diary.store, 300_000)
            replica.submit(Diary.pay, 7)
            replica._replica._access.started().set_snapshot_at_close(False)
    return data


@pytest.mark.parametrize("cls", [Diary, Refactored])
def test_a_rehearsal_names_the_commands_that_read_the_clock(
    data: Path, cls: Any, caplog: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DAYS_SINCE", "2")
    monkeypatch.setattr(repeated_calls, "_ROWS_MAX", 1)
    replayed = oarlock.replay(diary := cls(), data)
    assert (diary.balances()["ann"], replayed.commands - replayed.compared) == (988, 3)
    assert "may go unnoticed: day, day_in_sql, second\n" in caplog.text
    assert ("too large to compare it after each call: pay" in caplog.text) == (cls is Refactored)


@pytest.mark.parametrize(
    ("cls", "problem"),
    [
        (OtherResult, "has another result"),
        (OtherRows, "leaves other rows in accounts, audit"),
        (IndexedBank, "cannot run with this class"),
    ],
)
def test_a_rehearsal_finds_a_change(data: Path, cls: Any, problem: str) -> None:
    with pytest.raises(oarlock.IncompatibleCode, match=rf"command pay at index \d+ {problem}.*pay\(5\)"):
        oarlock.replay(cls(), data)


def test_earlier_states_and_backups_need_no_commands(data: Path, tmp_path: Path) -> None:
    assert run(["replica", "backup", str(data), str(tmp_path / "last")]) == 0
    last = oarlock.replay(IndexedBank(), tmp_path / "last").index
    assert run(["replica", "backup", str(data), str(tmp_path / "earlier"), f"--until={last - 1}"]) == 0
    sources = [(tmp_path / "last", None, 988), (tmp_path / "earlier", None, 995), (data, last - 1, 995)]
    for path, index, cents in sources:
        assert oarlock.replay(bank := IndexedBank(), path, index).version == 2
        assert bank.balances()["ann"] == cents


async def test_restarts_do_not_displace_the_snapshot_from_before_a_mistake(
    cluster: Members, tmp_path: Path
) -> None:
    async def start() -> Any:
        # The budget has room for two of these databases.
        return await cluster.launch_one(Diary, snapshots=oarlock.SnapshotPolicy(archive_bytes=5 << 20))

    replica = await start()
    await replica.upgrade()
    await replica.submit(Diary.fill, 2_000_000)
    await replica.submit(Diary.pay, 1)
    await replica.close()
    indexes = []
    for _ in range(4):
        replica = await start()
        await replica.submit(Diary.pay, 10)
        indexes.append(replica.status().applied_index)
        await replica.close()
    archived = [each.last_index for each in archived_files(RealFiles(), tmp_path / "a") if each.is_snapshot]
    assert len(archived) == 1
    assert archived[0] < indexes[0]
    oarlock.replay(diary := Diary(), tmp_path / "a", indexes[0])
    assert diary.balances()["ann"] == 989


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("budget", "ending"), [(0, "snapshot"), (3 << 20, "long log"), (1 << 30, "snapshot")]
)
async def test_stops_keep_the_way_back_of_a_large_database_until_the_next_snapshot(
    cluster: Members, tmp_path: Path, budget: int, ending: str
) -> None:
    async def start() -> Any:
        policy = oarlock.SnapshotPolicy(archive_bytes=budget, trailing_entries=0)
        return await cluster.launch_one(Diary, snapshots=policy)

    def archived() -> list[tuple[int, bool]]:
        # On a slow machine, the member has had time for an earlier snapshot, which the archive may keep.
        found = [each for each in archived_files(RealFiles(), tmp_path / "a") if each.last_index >= base]
        return [(each.last_index, each.is_held) for each in found if each.is_snapshot]

    replica = await start()
    await replica.upgrade()
    await replica.submit(Diary.fill, 8_000_000)
    # These fill one segment, which the snapshot deletes, and most of a second, which a stop could delete.
    for _ in range(4):
        await replica.submit(Diary.pad, bytes(950_000))
    await replica.submit(Diary.pay, 1)
    base = await replica.snapshot()
    await replica.submit(Diary.pay, 10)
    good = replica.status().applied_index
    for _ in range(3):
        await replica.submit(Diary.pay, 100)
        await replica.submit(Diary.pad, bytes(150_000))
        await replica.close()
        oarlock.replay(diary := Diary(), tmp_path / "a", good)
        assert diary.balances()["ann"] == 989
        assert archived() == [(base, True)]
        replica = await start()
        assert replica.status().snapshot.index > good
    await replica.submit(Diary.pay, 1)
    if ending == "snapshot":
        await replica.snapshot()
    else:
        await replica.submit(Diary.pad, bytes(150_000))
        await replica.close()
    assert archived() == ([(base, False)] if budget == 1 << 30 else [])
    await until(lambda: len([*(tmp_path / "a" / "wal").glob("*.log")]) == 1)


async def start_large(cluster: Members) -> tuple[Any, int]:
    """Return a member whose next stop holds a snapshot, and the index of that snapshot."""
    replica = await cluster.launch_one(Diary)
    await replica.upgrade()
    await replica.submit(Diary.fill, 8_000_000)
    base = await replica.snapshot()
    await replica.submit(Diary.pay, 1)
    return replica, base


def held_in(data_dir: Path) -> list[int]:
    return [each.last_index for each in archived_files(RealFiles(), data_dir) if each.is_held]


async def test_a_stop_holds_a_snapshot_that_a_follower_has_just_fetched(
    cluster: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_timing, "PAUSE_SECONDS", 3600)
    replica, base = await start_large(cluster)
    replica._access.running()._snapshots.open(base).close()
    await replica.close()
    assert held_in(tmp_path / "a") == [base]


async def test_a_held_snapshot_makes_way_for_the_checksums(
    cluster: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def space(_: RealFiles, path: Path) -> DiskUsage:
        return DiskUsage(1 << 30, 12_000_000 if held_in(tmp_path / "a") else 1 << 29)

    monkeypatch.setattr(snapshot_timing, "PAUSE_SECONDS", 3600)
    replica, base = await start_large(cluster)
    await replica.close()
    assert held_in(tmp_path / "a") == [base]
    replica = await cluster.launch_one(Diary)
    monkeypatch.setattr(RealFiles, "space", space)
    await replica.submit(Diary.pay, 1)
    await until(lambda: not held_in(tmp_path / "a"))


@pytest.mark.parametrize("machine", [None, "tests.sqlite.members:IndexedBank", f"{__name__}:OtherResult"])
def test_the_list_has_the_outcomes_of_the_leader(data: Path, machine: str | None, capsys: Any) -> None:
    past = MemberPast(data, machine)
    past.show_commands(past.select(None, None, 10, (), True), with_outcomes=bool(machine))
    shown = capsys.readouterr().out
    assert "pay(5000)  raised IntegrityError: CHECK" in shown
    assert "store(300000)  -> (too large to show)" in shown
    assert "pay(7)  -> 3" in shown
    assert "bytes of a large transaction" in shown
    assert len(shown) < 2000


async def test_the_members_own_code_never_fails(
    cluster: Members, tmp_path: Path, caplog: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Configured(Bank):
        @oarlock.command
        def setting(self) -> int:
            return days_since()

    replica = await cluster.launch_one(Configured)
    await replica.submit(Configured.setting)
    await close_without_snapshot(replica)
    monkeypatch.setenv("DAYS_SINCE", "2")
    oarlock.replay(Configured(), tmp_path / "a")
    assert "may go unnoticed: setting" in caplog.text


async def test_an_upgrade_without_statements_needs_its_class(
    cluster: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(features, "LEVEL", Since.BUILDS)
    replica = await cluster.launch_one(IndexedBank)
    await replica.submit(Bank.transfer, "ann", "bob", 1)
    index = replica.status().applied_index
    await close_without_snapshot(replica)
    past, write = MemberPast(tmp_path / "a", None), partial(write_backup, tmp_path / "backup")
    assert past.back_up_latest(write) is None
    with pytest.raises(oarlock.UsageError, match="has no statements: name the class"):
        past.back_up(write, index - 1)
