"""A clean stop writes a snapshot, and the next start keeps the database only if it equals that snapshot."""

import asyncio
import os
import shutil
import sqlite3
import threading
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.library.member import snapshot_timing
from oarlock.sqlite import capture, kept_copy, statement_log
from oarlock.sqlite.keeper import SqliteKeeper
from oarlock.sqlite.kept_copy import MARKER
from oarlock.sqlite.store import Store
from oarlock.storage import DiskSnapshots
from tests.harness.members import Members
from tests.platforms import not_on_windows
from tests.polling import PATIENCE, until
from tests.sqlite.cluster import close_without_snapshot
from tests.sqlite.members import Bank, Script

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def only_last_snapshots(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_timing, "PAUSE_SECONDS", 3600)


@pytest.fixture
def no_checksums(monkeypatch: pytest.MonkeyPatch) -> None:
    """Their thread holds the database while it copies it into `sqlite/`, and a stop does not wait for it."""
    monkeypatch.setattr("oarlock.library.consistency.replica_check.INTERVAL", 3600)


@pytest.fixture
def loads(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """Has an item for each database that is written from a snapshot."""
    found, load = [], Store.load

    def counting(store: Store, chunks: Any) -> Any:
        if chunks != ():
            found.append(chunks)
        return load(store, chunks)

    monkeypatch.setattr(Store, "load", counting)
    return found


def snapshots(tmp_path: Path) -> list[Path]:
    return sorted(tmp_path.glob("a/snapshots/*.snap"))


def kept(tmp_path: Path, name: str = "a") -> Path | None:
    return next((each.with_name("state.db") for each in tmp_path.glob(f"{name}/sqlite/*/{MARKER}")), None)


async def stopped_bank(cluster: Members, note: str = "") -> None:
    replica = await cluster.launch_one(Bank)
    await replica.submit(Bank.transfer, "ann", "bob", 5, note)
    await replica.close()


async def check_bank(replica: Any) -> None:
    assert await replica.query(Bank.balances) == {"ann": 995, "bob": 1005, "eve": 1000}
    assert await replica.query(Bank.last_id) == 1


@pytest.mark.usefixtures("no_checksums")
async def test_a_restart_copies_nothing_and_runs_no_statement(
    cluster: Members, tmp_path: Path, loads: list[object], monkeypatch: pytest.MonkeyPatch
) -> None:
    replica = await cluster.launch_one(Bank)
    for _ in range(5):
        await replica.submit(Bank.transfer, "ann", "bob", 1, "x" * 1_000_000)
    await replica.snapshot()
    await replica.submit(Bank.transfer, "bob", "eve", 1)
    copying = capture.DatabaseCapture._chunks_of_copy
    monkeypatch.setattr(capture.DatabaseCapture, "_chunks_of_copy", None)
    await replica.close()
    monkeypatch.setattr(capture.DatabaseCapture, "_chunks_of_copy", copying)
    monkeypatch.setattr("oarlock.sqlite.writer.Writer.replay", None)

    for rebuilds in (0, 1):
        replica = await cluster.launch_one(Bank)
        assert kept(tmp_path) is None
        assert await replica.query(Bank.balances) == {"ann": 995, "bob": 1004, "eve": 1001}
        assert len(loads) == rebuilds
        await replica.close()
        kept(tmp_path).unlink()  # The snapshot has the same rows.


async def test_entries_without_statements_need_no_snapshot_and_are_not_lost(
    cluster: Members, tmp_path: Path, loads: list[object]
) -> None:
    await stopped_bank(cluster)
    before, tokens = snapshots(tmp_path), []
    for _ in range(3):
        replica = await cluster.launch_one(Bank)
        async with replica.lock("books") as held:
            tokens.append(held.token)
        with pytest.raises(oarlock.CommandFailed):
            await replica.submit(Bank.transfer, "ann", "bob", 5000)
        await check_bank(replica)
        await replica.close()
    assert (snapshots(tmp_path), loads) == (before, [])
    assert tokens[0] < tokens[1] < tokens[2]


def edit(path: Path) -> None:
    with closing(sqlite3.connect(path)) as database, database:
        database.execute("update accounts set cents = 996 where name = 'ann'")


def edit_and_hide(path: Path) -> None:
    before = path.stat()
    edit(path)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def overwrite(path: Path) -> None:
    path.write_bytes(path.read_bytes().replace(b"ann", b"amy"))


def truncate(path: Path) -> None:
    before = path.stat()
    os.truncate(path, before.st_size - 4096)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


CHANGES = {
    "edited": edit,
    "edited with its old time": edit_and_hide,
    "overwritten": overwrite,
    "truncated": truncate,
    "deleted": Path.unlink,
    "journal": lambda path: Path(f"{path}-journal").touch(),
    "torn marker": lambda path: os.truncate(path.with_name(MARKER), 20),
    "two copies": lambda path: shutil.copytree(path.parent, f"{path.parent}-2"),
}


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.usefixtures("no_checksums")
async def test_a_changed_copy_is_rebuilt(
    cluster: Members, tmp_path: Path, loads: list[object], change: str
) -> None:
    await stopped_bank(cluster)
    CHANGES[change](kept(tmp_path))
    await check_bank(await cluster.launch_one(Bank))
    assert len(loads) == 1
    assert len(os.listdir(tmp_path / "a/sqlite")) == len(["schema.sql", "the working copy"])


async def test_the_copy_of_an_earlier_snapshot_is_rebuilt(cluster: Members, tmp_path: Path) -> None:
    await stopped_bank(cluster)
    earlier = shutil.copytree(tmp_path / "a/sqlite", tmp_path / "earlier")
    replica = await cluster.launch_one(Bank)
    await replica.submit(Bank.transfer, "ann", "bob", 5)
    await replica.close()
    shutil.rmtree(tmp_path / "a/sqlite")
    earlier.rename(tmp_path / "a/sqlite")
    assert await (await cluster.launch_one(Bank)).query(Bank.last_id) == 2
    assert kept(tmp_path) is None


class SkippingBank(Bank, skip=["999:0badc0de"]):
    pass


@pytest.mark.parametrize("cause", ["recovery", "skip", "another SQLite"])
async def test_an_unusual_start_ignores_the_copy(
    cluster: Members, tmp_path: Path, loads: list[object], monkeypatch: pytest.MonkeyPatch, cause: str
) -> None:
    await stopped_bank(cluster)
    if cause == "recovery":
        oarlock.recover(tmp_path / "a", force=True)
    elif cause == "another SQLite":
        monkeypatch.setattr(sqlite3, "sqlite_version", "3.99.0")
    await check_bank(await cluster.launch_one(SkippingBank if cause == "skip" else Bank))
    assert len(loads) == 1


async def test_a_refused_start_leaves_the_copy(cluster: Members, loads: list[object]) -> None:
    class Edited(Bank):
        schema = Bank.schema + "create index by_source on audit (source)"

    await stopped_bank(cluster)
    with pytest.raises(oarlock.IncompatibleCode):
        await cluster.launch_one(Edited)
    await check_bank(await cluster.launch_one(Bank))
    assert not loads


@pytest.mark.parametrize("trouble", ["failure", "halt", "difference", "lost write", "no snapshot"])
@pytest.mark.usefixtures("no_checksums")
async def test_a_member_in_trouble_keeps_nothing(
    cluster: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, trouble: str
) -> None:
    def fail() -> None:
        raise OSError("a write was lost")

    await stopped_bank(cluster)
    replica = await cluster.launch_one(Bank)
    await check_bank(replica)
    runtime = replica._access.running()
    if trouble == "failure":
        runtime.fail(oarlock.DiskFailure("the disk has failed"))
    elif trouble == "halt":
        runtime.halt(oarlock.OarlockError("its state differs"))
    elif trouble == "difference":
        runtime.set_difference(
            oarlock.runtime.status.Difference(
                command="", index=1, state=True, members=(("a",), ("b",)), wrong=False
            )
        )
    elif trouble == "lost write":
        monkeypatch.setattr(replica._adapter.backend.store.copy.write_back, "check", fail)
    else:
        await replica.submit(Bank.transfer, "ann", "bob", 0)
        monkeypatch.setattr(capture, "check_pages", lambda path: fail())
    await replica.close()
    assert os.listdir(tmp_path / "a/sqlite") == ["schema.sql"]


def flip(path: Path, offset: int) -> None:
    """Damage a file as a disk does, which leaves its time as it is."""
    before = path.stat()
    with path.open("r+b") as file:
        file.seek(offset)
        [byte] = file.read(1)
        file.seek(offset)
        file.write(bytes([byte ^ 0x55]))
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def flip_in_row(path: Path) -> None:
    flip(path, path.read_bytes().index(b"eve" + (1000).to_bytes(2)) + 4)


async def test_a_copy_with_a_flipped_bit_is_rebuilt(cluster: Members, tmp_path: Path) -> None:
    await stopped_bank(cluster)
    flip_in_row(kept(tmp_path))
    await check_bank(await cluster.launch_one(Bank))


@pytest.fixture
def may_verify(monkeypatch: pytest.MonkeyPatch) -> Iterator[threading.Event]:
    """Makes each database count as large, and holds its check in the background back."""

    def verify_late(keeper: SqliteKeeper) -> None:
        assert event.wait(PATIENCE)
        verify(keeper)

    verify, event = SqliteKeeper.verify, threading.Event()
    monkeypatch.setattr("oarlock.sqlite.kept_copy._FRONT_BYTES", 4096)
    monkeypatch.setattr("oarlock.library.consistency.replica_check.ReplicaCheck._add_state", lambda *_: None)
    monkeypatch.setattr(SqliteKeeper, "verify", verify_late)
    yield event
    event.set()


@pytest.mark.parametrize("first", ["check", "snapshot", "last snapshot", "idle stop"])
async def test_a_flipped_bit_in_a_large_copy_does_not_outlast_the_next_start(
    cluster: Members, tmp_path: Path, may_verify: threading.Event, first: str
) -> None:
    await stopped_bank(cluster)
    flip_in_row(kept(tmp_path))
    before, replica = snapshots(tmp_path), await cluster.launch_one(Bank)
    cents = 0 if first == "idle stop" else 1
    if cents:
        await replica.submit(Bank.transfer, "ann", "bob", cents)
    if first == "check":
        runtime = replica._access.running()
        may_verify.set()
        await until(runtime.failed.done)
    elif first == "snapshot":
        with pytest.raises(oarlock.OarlockError):
            await replica.snapshot()
    await replica.close()
    may_verify.set()
    assert (snapshots(tmp_path), kept(tmp_path)) == (before, None)
    replica = await cluster.launch_one(Bank)
    assert await replica.query(Bank.balances) == {"ann": 995 - cents, "bob": 1005 + cents, "eve": 1000}


async def test_commands_do_not_disturb_the_check_of_a_large_copy(
    cluster: Members, tmp_path: Path, may_verify: threading.Event
) -> None:
    await stopped_bank(cluster)
    replica = await cluster.launch_one(Bank)
    await replica.submit(Bank.transfer, "ann", "bob", 1, "x" * 100_000)
    copy = replica._adapter.backend.store.copy
    copy.checkpoint()
    may_verify.set()
    await until(lambda: not copy.holds)
    await replica.close()
    assert kept(tmp_path) is not None


async def test_a_large_copy_that_is_replaced_before_its_check_stops_no_member(
    cluster: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oarlock.sqlite.kept_copy._FRONT_BYTES", 4096)
    monkeypatch.setattr("oarlock.runtime.last_snapshot.LastSnapshot.verify_state", lambda *_: None)
    await stopped_bank(cluster)
    backend = (await cluster.launch_one(Bank))._adapter.backend
    assert backend.keeper.is_unverified
    backend.store.replace(None)
    backend.keeper.verify()


async def test_a_restart_rebuilds_a_copy_in_which_damage_was_seen(cluster: Members, tmp_path: Path) -> None:
    await stopped_bank(cluster)
    with closing(sqlite3.connect(f"file:{kept(tmp_path)}?immutable=1", uri=True)) as database:
        [(page,)] = database.execute("select rootpage from sqlite_schema where name = 'audit'")
    replica = await cluster.launch_one(Bank)
    flip(replica._adapter.backend.store.copy.path, (page - 1) * 4096)
    await replica.query(Bank.balances)
    with pytest.raises(oarlock.StorageError):
        await replica.snapshot()
    await replica.close()
    await check_bank(await cluster.launch_one(Bank))


async def test_rows_that_the_others_contradict_enter_no_last_snapshot(
    cluster: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oarlock.library.consistency.replica_check.INTERVAL", 3600)
    monkeypatch.setattr("oarlock.library.consistency.replica_check.ReplicaCheck._add_state", lambda *_: None)
    wrong, *_ = await cluster.start_three(Bank)
    await wrong.submit(Bank.transfer, "ann", "bob", 5)
    wrong._adapter.backend.store.copy.writer.run("update accounts set cents = 7 where name = 'eve'")
    with pytest.raises(oarlock.StorageError, match="restart this one"):
        await wrong._access._row_check.run(PATIENCE)
    await wrong.close()
    await check_bank(await cluster.launch_one(Bank, "a", "abc"))


@pytest.mark.parametrize("stops_at_once", [False, True])
async def test_a_start_does_not_wait_for_a_damaged_snapshot_but_replaces_it(
    cluster: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: Any, stops_at_once: bool
) -> None:
    def check_late(*arguments: Any) -> None:
        assert may_check.wait(PATIENCE)
        check(*arguments)

    check, may_check = DiskSnapshots.check, threading.Event()
    monkeypatch.setattr(DiskSnapshots, "check", check_late)
    await stopped_bank(cluster, "x" * 1_900_000)
    flip(snapshots(tmp_path)[-1], 1_500_000)
    replica = await cluster.launch_one(Bank)
    await check_bank(replica)
    runtime = replica._access.running()
    if stops_at_once:
        closing_ = asyncio.ensure_future(replica.close())
        await until(lambda: runtime._snapshots.is_hurried)
        may_check.set()
        await closing_
    else:
        may_check.set()
        await until(lambda: "wrong checksum" in caplog.text and runtime.raft.snapshots.intact)
        await close_without_snapshot(replica)
    assert "wrong checksum; writing a new snapshot" in caplog.text
    assert "restore a backup" not in caplog.text
    shutil.rmtree(tmp_path / "a/sqlite")
    await check_bank(await cluster.launch_one(Bank))


@pytest.mark.parametrize("groups", [(("a",), ("b",)), (("a", "c"), ("b",))])
async def test_only_rows_that_another_member_shares_enter_the_last_snapshot_of_a_dispute(
    cluster: Members, tmp_path: Path, caplog: Any, groups: Any
) -> None:
    replica = await cluster.launch_one(Bank)
    await replica.submit(Bank.transfer, "ann", "bob", 5)
    replica._access.running().set_difference(
        oarlock.runtime.status.Difference(command="", index=1, state=True, members=groups, wrong=False)
    )
    await replica.close()
    is_shared = len(groups[0]) > 1
    assert (len(snapshots(tmp_path)), kept(tmp_path)) == (is_shared, None)
    assert ("no snapshot covers" in caplog.text) != is_shared


async def test_a_stop_that_is_cancelled_while_it_drains_still_ends_raft(
    cluster: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def for_ever(*_: object) -> None:
        has_begun.set()
        await asyncio.Event().wait()

    has_begun, replica = asyncio.Event(), await cluster.launch_one(Bank)
    await replica.submit(Bank.transfer, "ann", "bob", 5)
    runtime = replica._access.running()
    monkeypatch.setattr(runtime.sequencer._drain, "learn_commits", for_ever)
    stopping = asyncio.ensure_future(runtime.close())
    await has_begun.wait()
    stopping.cancel()
    await asyncio.wait([stopping])
    assert (runtime.is_running, runtime._ready_loop._stopped) == (False, True)
    await runtime._snapshots.close()
    await runtime._storage.close()


async def test_a_stop_waits_for_a_capture_that_is_about_to_end(
    cluster: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def try_and_then_end_capture(path: Path) -> None:
        with closing(late):
            make_plain(path)

    await stopped_bank(cluster)
    replica, make_plain = await cluster.launch_one(Bank), kept_copy._make_plain
    late = capture.DatabaseCapture(replica._adapter.backend.store.copy)
    monkeypatch.setattr(kept_copy, "_make_plain", try_and_then_end_capture)
    await replica.close()
    assert kept(tmp_path) is not None


async def test_an_older_reader_makes_the_last_snapshot_use_a_copy(
    cluster: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kept_copy, "_RETRIES", 1)
    replica = await cluster.launch_one(Bank)
    await replica.submit(Bank.transfer, "ann", "bob", 0, "", 0)
    with closing(sqlite3.connect(replica._adapter.backend.store.copy.path, isolation_level=None)) as reader:
        reader.executescript("begin; select * from audit")
        await replica.submit(Bank.transfer, "ann", "bob", 5)
        await replica.close()
    assert (len(snapshots(tmp_path)), kept(tmp_path)) == (1, None)
    assert (await (await cluster.launch_one(Bank)).query(Bank.balances))["ann"] == 995


async def test_a_stop_during_a_long_entry_applies_it_once(
    cluster: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    def run_late(*arguments: Any) -> bytes:
        has_begun.set()
        assert may_end.wait(PATIENCE)
        return run(*arguments)

    run, has_begun, may_end = statement_log.SqliteLog._run, threading.Event(), threading.Event()
    replica = await cluster.launch_one(Script)
    await replica.submit(Script.run, ["create table lines (text)"])
    runtime = replica._access.running()
    monkeypatch.setattr("oarlock.library.sequencing.drain._APPLY_SECONDS", 0)
    monkeypatch.setattr(statement_log.SqliteLog, "_run", run_late)
    long = f"insert into lines values ('{'x' * 600_000}')"
    submitting = asyncio.ensure_future(replica.submit(Script.run, [long]))
    await until(has_begun.is_set)
    stopping = asyncio.ensure_future(replica.close())
    await until(lambda: runtime._applier._stopped)
    may_end.set()
    await asyncio.gather(stopping, submitting, return_exceptions=True)
    assert await (await cluster.launch_one(Script)).query(Script.select, "select count(*) from lines") == [
        [1]
    ]


async def test_members_that_stop_under_load_have_applied_all_their_statements(cluster: Members) -> None:
    async def pay(replica: Any) -> None:
        while True:
            await replica.submit(Bank.transfer, "ann", "bob", 0)

    replicas = sorted(await cluster.start_three(Bank), key=lambda each: each.is_leader)
    runtimes = [each._access.running() for each in replicas]
    callers = asyncio.gather(*(pay(replicas[-1]) for _ in range(8)), return_exceptions=True)
    for replica in replicas[:2]:
        await until(lambda goal=runtimes[-1].applied_index + 50: runtimes[-1].applied_index > goal)
        await replica.close()
    await replicas[-1].close()
    await callers
    for each in runtimes:
        assert not each.sequencer._drain._has_statements(
            each.raft.snapshots.newest.snapshot.index, each.raft.log.last_index
        )


@pytest.mark.parametrize("has_records", [True, False])
@pytest.mark.parametrize("is_clean", [True, False])
async def test_another_sqlite_warns_only_if_it_runs_a_statement_again(
    cluster: Members,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: Any,
    is_clean: bool,
    has_records: bool,
) -> None:
    monkeypatch.setattr("oarlock.library.consistency.replica_check.INTERVAL", 3600)
    await stopped_bank(cluster)
    replica = await cluster.launch_one(Bank)
    with pytest.raises(oarlock.CommandFailed):
        await replica.submit(Bank.transfer, "ann", "bob", 5000)
    if is_clean:
        await replica.close()
    else:
        await replica.submit(Bank.transfer, "ann", "bob", 0)
        await close_without_snapshot(replica)
    if not has_records:  # A power failure can lose them.
        shutil.rmtree(tmp_path / "a/checksums")
    monkeypatch.setattr(sqlite3, "sqlite_version", "3.99.0")
    await (await cluster.launch_one(Bank)).submit(Bank.transfer, "ann", "bob", 0)
    assert caplog.text.count("logged with another SQLite") == (0 if is_clean else 1)


@pytest.mark.processes
@not_on_windows("shared=True is refused there")
async def test_the_last_worker_says_that_it_waits_for_the_snapshot(
    cluster: Members, tmp_path: Path, caplog: Any
) -> None:
    caplog.set_level("INFO", "oarlock.library")
    replica = await cluster.launch_one(Bank, shared=True)
    await replica.submit(Bank.transfer, "ann", "bob", 5)
    await replica.close()
    assert kept(tmp_path) is not None
    assert "waits for the shared member" in caplog.text


async def test_initial_rows_stay_provisional_through_a_stop(
    cluster: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Seeded(Script):
        schema = "create table seeds (text); insert into seeds values (hex(randomblob(8)))"

    with monkeypatch.context() as founding:
        founding.setattr("oarlock.library.versions.rollout.LEVEL", 0)  # No member announces its level.
        for _ in range(2):
            # With a build, a new cluster writes no snapshot this early.
            replicas = [await cluster.launch_one(Seeded, each, "abc", build=False) for each in "abc"]
            for each in replicas:
                await until(lambda replica=each: replica._access.running().applied_index > 1)
            assert all(each._adapter.backend.store.is_provisional for each in replicas)
            for each in replicas:
                await each.close()
            assert snapshots(tmp_path)
    a, b, c = [
        await each.query(Script.select, "select * from seeds") for each in await cluster.start_three(Seeded)
    ]
    assert len(a) == 1
    assert a == b == c
