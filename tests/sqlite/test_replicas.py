"""A `SqliteMachine` in running members has all that another class has."""

import asyncio
import os
import shutil
import sqlite3
import subprocess
import sys
import threading
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.cli.replica.past import MemberPast
from oarlock.library.backup_file import write_backup
from oarlock.library.member import snapshot_timing
from oarlock.library.past.past import Past
from oarlock.storage.files import DiskUsage, RealFiles
from tests.crash_images import copy_running
from tests.harness.members import Members
from tests.platforms import not_on_windows
from tests.polling import PATIENCE, until
from tests.settings import seed_or
from tests.sqlite.cluster import close_without_snapshot
from tests.sqlite.members import Bank, IndexedBank, Script
from tests.test_docs import ROOT

pytestmark = pytest.mark.slow


async def test_a_follower_merges_batches_only_while_nobody_watches_it(cluster: Members) -> None:
    replicas = await cluster.start_three(Bank)
    follower, writer, *_ = sorted(replicas, key=lambda each: each.is_leader)
    runtime = follower._access.running()
    assert runtime.raft.config.unwatched_interval > 0
    await until(lambda: runtime.raft.apply_policy.unwatched)

    watch = aiter(follower.watch(Bank.last_id))
    assert await anext(watch) == 0
    changed = asyncio.ensure_future(anext(watch))
    await until(lambda: runtime.owner.services.is_watched() and not runtime.raft.apply_policy.unwatched)
    await writer.submit(Bank.transfer, "ann", "bob", 5)
    assert await changed == 1


async def test_clients_have_sessions_locks_watches_and_commands(cluster: Members, caplog: Any) -> None:
    replica = await cluster.launch_one(Bank, serve=cluster.url("clients"), data_dir=None)
    events = replica.commands()
    async with oarlock.connect(Bank, cluster.url("clients"), request_timeout=PATIENCE) as client:
        watch = aiter(client.watch(Bank.last_id))
        assert await anext(watch) == 0
        with pytest.raises(oarlock.CommandFailed, match="IntegrityError: CHECK"):
            await client.submit(Bank.transfer, "ann", "bob", 5000)
        with pytest.raises(oarlock.UsageError):
            await client.submit(Bank.transfer, "ann", "bob", "five")
        async with client.lock("books"), await client.session() as session:
            assert await session.submit(Bank.transfer, "ann", "bob", 5) == 1
        assert await anext(watch) == 1
    assert (await anext(events)).arguments["cents"] == 5
    assert "not undone" not in caplog.text
    with pytest.raises(oarlock.UsageError, match="called directly"):
        replica.machine.transfer("ann", "bob", 1)


async def test_a_past_state_is_shown_written_out_and_restored(
    cluster: Members, tmp_path: Path, capsys: Any
) -> None:
    replica = await cluster.launch_one(IndexedBank)
    await replica.submit(Bank.transfer, "ann", "bob", 5)
    index = await replica.backup(tmp_path / "backup")
    await replica.submit(Bank.transfer, "ann", "eve", 995)
    await replica.close()
    for source in ("a", "backup"):
        oarlock.replay(bank := IndexedBank(), tmp_path / source, until=index)
        bank.write_sqlite(path := tmp_path / f"{source}.db")
        with closing(sqlite3.connect(path)) as plain:
            assert plain.execute("select cents from audit").fetchall() == [(5,)]
        with pytest.raises(oarlock.StorageError, match="exists already"):
            bank.write_sqlite(path)
    past = MemberPast(tmp_path / "a", "tests.sqlite.members:IndexedBank")
    past.show_state(index)
    assert "accounts 3 audit 1" in " ".join(filter(str.isalnum, capsys.readouterr().out.split()))
    past.back_up(partial(write_backup, tmp_path / "past"), index)
    oarlock.restore(tmp_path / "past", tmp_path / "b", name="b", initial_cluster={"b": cluster.url("b")})
    restored = await cluster.launch_one(IndexedBank, "b", "b")
    assert await restored.query(Bank.balances) == {"ann": 995, "bob": 1005, "eve": 1000}


async def test_a_start_with_an_edited_schema_is_refused(cluster: Members, tmp_path: Path) -> None:
    class Edited(Bank):
        schema = Bank.schema + "create index by_source on audit (source)"

    replica = await cluster.launch_one(Bank)
    await replica.submit(Bank.transfer, "ann", "bob", 5)
    await close_without_snapshot(replica)
    with pytest.raises(oarlock.IncompatibleCode, match="schema was edited"):
        await cluster.launch_one(Edited)
    with pytest.raises(oarlock.IncompatibleCode, match="schema was edited"):
        oarlock.replay(Edited(), tmp_path / "a")
    assert await (await cluster.launch_one(Bank)).query(Bank.last_id) == 1


async def test_a_replay_that_another_sqlite_changes_is_refused(cluster: Members, monkeypatch: Any) -> None:
    class Rounding(Script):
        @oarlock.command
        def store(self) -> None:
            self.db.execute("insert into notes values ('day', date(2460000))")

    monkeypatch.setattr("oarlock.library.member.snapshot_timing.PAUSE_SECONDS", PATIENCE)
    replica = await cluster.launch_one(Rounding)
    await replica.submit(Rounding.store)
    check = replica._access._components.safeguards._check
    await until(lambda: not check._is_unrecorded)
    await close_without_snapshot(replica)
    monkeypatch.setattr(sqlite3, "sqlite_version", "3.99.0")
    monkeypatch.setattr("oarlock.sqlite.volatile.VolatileFunctions._native", lambda *_: "another day")
    with pytest.raises(oarlock.IncompatibleCode, match=r"in notes.*SQLite has changed"):
        await cluster.launch_one(Rounding)


async def test_an_earlier_state_names_the_sqlite_that_it_needs(
    cluster: Members, tmp_path: Path, monkeypatch: Any, caplog: pytest.LogCaptureFixture
) -> None:
    class Rounding(Script):
        @oarlock.command
        def store(self, name: str) -> None:
            self.db.execute("insert into notes values (?, date(2460000))", (name,))

    monkeypatch.setattr("oarlock.library.member.snapshot_timing.PAUSE_SECONDS", PATIENCE)
    replica = await cluster.launch_one(Rounding)
    for name in "ab":
        await replica.submit(Rounding.store, name)
    safeguards = replica._access._components.safeguards
    await until(lambda: not safeguards._check._is_unrecorded)
    await close_without_snapshot(replica)
    recorded = Past(tmp_path / "a").recorded
    first = next(each.index for each in Past(tmp_path / "a").entries() if b"notes" in each.data)
    advice = f"use a Python with SQLite {sqlite3.sqlite_version}"
    monkeypatch.setattr(sqlite3, "sqlite_version", "3.99.0")
    monkeypatch.setattr("oarlock.sqlite.volatile.VolatileFunctions._native", lambda *_: "another day")
    with pytest.raises(oarlock.IncompatibleCode, match=rf"in notes.*{advice}.*SQLite 3\.99\.0"):
        await asyncio.to_thread(oarlock.replay, Rounding(), tmp_path / "a", until=max(recorded.states))
    recorded.states.clear()
    monkeypatch.setattr("oarlock.library.past.past.read_all_checksums", lambda *_: recorded)
    await asyncio.to_thread(oarlock.replay, Rounding(), tmp_path / "a", until=first)
    assert advice in caplog.text


async def test_the_member_runs_on_with_the_old_tables_during_a_migration(cluster: Members) -> None:
    has_begun, may_end = threading.Event(), threading.Event()

    class Slow(Bank, version=3):
        @oarlock.upgrade(to=2)
        def pay(self) -> None:
            self.transfer("ann", "bob", 1, str(oarlock.now()))

        @oarlock.upgrade(to=3)
        def wait(self) -> None:
            has_begun.set()
            assert may_end.wait(PATIENCE)

    replica = await cluster.launch_one(Slow, auto_upgrade=False)
    await replica.submit(Bank.transfer, "ann", "bob", 5)
    upgrading = asyncio.ensure_future(replica.upgrade())
    await until(has_begun.is_set)
    seen = replica.peek(Bank.last_id)
    may_end.set()
    assert (seen, await upgrading, await replica.query(Bank.last_id)) == (1, 3, 2)


async def test_a_failed_upgrade_changes_nothing_and_stops_nobody(cluster: Members) -> None:
    class Faulty(Bank, version=2):
        @oarlock.upgrade(to=2)
        def add_index(self) -> None:
            self.db.execute("delete from audit")
            self.db.execute("create index by_source on audit (missing)")

    replica = await cluster.launch_one(Faulty, auto_upgrade=False)
    await replica.submit(Bank.transfer, "ann", "bob", 5)
    with pytest.raises(oarlock.WrongVersion, match="no such column"):
        await replica.upgrade()
    assert await replica.submit(Bank.transfer, "ann", "bob", 5) == 2
    assert "no such column" in "".join(replica.status().machine.warnings)
    await replica.close()
    corrected = await cluster.launch_one(IndexedBank)
    assert (await corrected.upgrade(), await corrected.submit(Bank.transfer, "ann", "bob", 5)) == (2, 3)


async def test_a_member_with_other_rows_is_repaired(cluster: Members, caplog: Any) -> None:
    first, _, wrong = await cluster.start_three(Bank)
    await wrong.submit(Bank.transfer, "ann", "bob", 5)
    wrong._adapter.backend.transact(
        wrong.machine.db.execute, "update accounts set cents = 7 where name = 'eve'"
    )
    await first.submit(Bank.transfer, "ann", "bob", 5)
    await until(
        lambda: wrong._adapter.backend.read(wrong.machine.balances) == {"ann": 990, "bob": 1010, "eve": 1000}
    )
    assert "in accounts" in caplog.text


async def test_a_new_build_takes_the_tables_over_and_migrates_them(cluster: Members) -> None:
    class Doubling(IndexedBank):
        @oarlock.command
        def transfer(self, source: str, target: str, cents: int, note: str = "", fails_at: int = 0) -> int:
            return super().transfer(source, target, 2 * cents, note, fails_at)

    async def deploy(place: int) -> None:
        await replicas[place].close()
        replicas[place] = await cluster.launch_one(Doubling, "abc"[place], "abc", build="new")
        await replicas[place].wait_for_leader()

    replicas = await cluster.start_three(Bank, build="old")
    await replicas[0].submit(Bank.transfer, "ann", "bob", 5)
    await deploy(0)
    await replicas[0].submit(Bank.transfer, "ann", "bob", 5)
    await deploy(1)
    await deploy(2)
    await until(lambda: all(each.status().machine.version == 2 for each in replicas))
    await replicas[2].submit(Bank.transfer, "ann", "bob", 5)
    for each in replicas:
        assert await each.query(Bank.last_id) == 3
        rows = each._adapter.backend.rows()["audit"]
        assert [(cents, version) for *_, cents, _, version in rows] == [(5, 1), (5, 1), (10, 2)]


@pytest.mark.real_time  # Virtual time stands still while a thread works.
async def test_a_starved_member_advises_a_process_of_its_own(
    cluster: Members, caplog: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    def compute() -> None:
        while not is_done.is_set():
            sum(range(1000))

    replica, is_done = await cluster.launch_one(Script), threading.Event()
    rows = """with n (i) as (select 1 union all select i + 1 from n limit 40000)
        select i from n where i % 1000 = 0"""
    await replica.submit(Script.run, [])
    # The waits for the GIL have to outweigh the command's own work, even on a slow and busy machine.
    monkeypatch.setattr("oarlock.host.contention._SHARE_MIN", 0.02)
    interval = sys.getswitchinterval()
    sys.setswitchinterval(0.03)
    computing = asyncio.ensure_future(asyncio.to_thread(compute))
    try:
        async with asyncio.timeout(PATIENCE):
            while "To separate the member from your own threads" not in caplog.text:
                await replica.submit(Script.run, [rows])
    finally:
        sys.setswitchinterval(interval)
        is_done.set()
        await computing


@pytest.mark.processes
async def test_a_member_works_until_the_process_exits_and_leaves_no_files(
    cluster: Members, tmp_path: Path
) -> None:
    program = f"""if True:
        import atexit
        from oarlock.sync import Replica
        from tests.sqlite.members import Bank
        atexit.register(lambda: print(replica.submit(Bank.transfer, "ann", "bob", 5)))
        peers = "a={cluster.url("a")}"
        replica = Replica(Bank(), name="a", data_dir=None, initial_cluster=peers, request_timeout=60)
        replica.start()
        (alone := Bank()).balances()
    """
    options: Any = {"cwd": ROOT, "env": os.environ | {"TMPDIR": str(tmp_path)}, "stderr": subprocess.STDOUT}
    output = await asyncio.to_thread(subprocess.check_output, [sys.executable, "-c", program], **options)
    assert output.splitlines()[-1] == b"1"
    assert not os.listdir(tmp_path)


@pytest.mark.peers
@not_on_windows("it mounts a small volume")
def test_a_bank_survives_kills_full_disks_and_a_migration(tmp_path: Path) -> None:
    program = [sys.executable, "-m", "tests.sqlite.bank_under_faults", tmp_path, str(seed_or(1)), "1"]
    subprocess.run(["unshare", "--mount", "--map-root-user", *program], cwd=ROOT, check=True, timeout=300)


async def test_a_member_replaces_a_deleted_snapshot_on_request_and_before_it_closes(
    cluster: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    replica = await cluster.launch_one(Bank, build="one")
    await replica.submit(Bank.transfer, "ann", "bob", 1)
    await replica.snapshot()
    full = shutil.disk_usage(tmp_path)._replace(free=0)
    for step in (replica.snapshot, replica.close):
        shutil.rmtree(tmp_path / "a/snapshots")
        with (
            monkeypatch.context() as patch
        ):  # The delay after this failure must not keep the step from writing.
            patch.setattr(shutil, "disk_usage", lambda path: full)
            with pytest.raises(oarlock.StorageError):
                await replica.snapshot()
        await step()
        assert [*(tmp_path / "a").glob("snapshots/*.snap")]
    assert await (await cluster.launch_one(Bank, build="two")).query(Bank.last_id) == 1


async def test_the_archive_only_makes_way_for_a_snapshot_that_then_fits(
    cluster: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def archived() -> int:
        return sum(each.stat().st_size for each in tmp_path.glob("a/archive/*"))

    def usage(*_: object) -> DiskUsage:
        return DiskUsage(1 << 30, room - archived())

    replica = await cluster.launch_one(Script)
    for sql in ("create table big (body)", "insert into big values (1)"):
        await replica.submit(Script.run, [sql])
        await replica.snapshot()
    await replica.submit(Script.run, ["insert into big values (zeroblob(1000000))"])
    before, room = archived(), 1_500_000
    monkeypatch.setattr(shutil, "disk_usage", usage)
    monkeypatch.setattr(RealFiles, "space", usage)
    with pytest.raises(oarlock.StorageError, match="twice the database's size"):
        await replica.snapshot()
    assert archived() == before > 0
    with closing(replica._access.frontend.machine.capture()) as capture:
        room = capture.disk_bytes + before // 2
    await replica.snapshot()


class CountingBank(Bank):
    @oarlock.command
    def count(self) -> int:
        return self.last_id()


async def test_two_members_with_new_code_recover_from_a_crash_without_the_third(
    cluster: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The leader may write no snapshot until its replay has ended, for which it needs the lagging member."""
    monkeypatch.setattr(snapshot_timing, "PAUSE_SECONDS", 3600)
    policy = oarlock.SnapshotPolicy(trailing_entries=2)
    a, b, c = await cluster.start_three(Bank, snapshots=policy)
    await a.submit(Bank.transfer, "ann", "bob", 1)
    await b.query(Bank.last_id)
    await close_without_snapshot(b)
    for _ in range(20):
        await a.submit(Bank.transfer, "ann", "bob", 1)
    # This copy has the last command and its checksum, but its log does not say that it is committed.
    copy_running(tmp_path / "a", crashed := tmp_path / "crashed")
    await asyncio.gather(close_without_snapshot(a), close_without_snapshot(c))
    shutil.copytree(tmp_path / "a/checksums", crashed / "checksums", dirs_exist_ok=True)

    members = await asyncio.gather(
        cluster.launch_one(CountingBank, "a", "abc", snapshots=policy, data_dir=crashed),
        cluster.launch_one(CountingBank, "b", "abc", snapshots=policy),
    )
    assert [await each.query(Bank.last_id) for each in members] == [21, 21]
