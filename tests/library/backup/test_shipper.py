"""Members ship their log, and a restore from the location goes as far as the pieces do."""

import asyncio
import os
import shutil
import threading
import time
from datetime import UTC, datetime
from itertools import count

import pytest
from msgspec.structs import replace

import oarlock
from oarlock.cli import run
from oarlock.library.backup import log_tail, places, schedule, shipper
from oarlock.library.backup.pieces import encode_piece
from oarlock.library.backup.store import BackupStore
from oarlock.library.named.state.structures import Structures
from oarlock.library.past.replay import newest_snapshot
from oarlock.machine.versions import mark_of
from oarlock.node import backup_lobby
from oarlock.runtime.proposals import TAG_BYTES
from tests.library.fleet import Counter, fleet_in
from tests.polling import until

pytestmark = pytest.mark.slow
OUTSIDE = "OARLOCK_TEST_OUTSIDE"


class Edited(oarlock.StateMachine):
    value: int = 0

    @oarlock.command
    def add(self, amount: int) -> int:
        self.value += 2 * amount
        return self.value

    @oarlock.query
    def read(self) -> int:
        return self.value


class Rows(oarlock.SqliteMachine):
    schema = "create table rows (amount)"

    @oarlock.command
    def add(self, amount: int) -> int:
        self.db.execute("insert into rows (amount) values (round(?))", (amount,))
        return self.read()

    @oarlock.query
    def read(self) -> int:
        return int(self.db.execute("select total(amount) from rows").fetchone()[0])


class MoreRows(Rows, version=2):
    @oarlock.upgrade(to=2)
    def add_a_hundred(self) -> None:
        self.db.execute("alter table rows add column note")
        self.db.execute("insert into rows values (100, 'upgrade')")


class Moody(oarlock.StateMachine):
    """Its commands depend on something that no build covers."""

    value: int = 0

    @oarlock.command
    def add(self, amount: int) -> int:
        self.value += amount + (amount == 10 and OUTSIDE in os.environ)
        return self.value

    @oarlock.command
    def add_silently(self) -> None:
        self.value += threading.get_native_id() if OUTSIDE in os.environ else 1

    @oarlock.query
    def read(self) -> int:
        return self.value


def schedule_of(member):
    return member._access._components._backups


def shipper_of(member):
    """A file appears a moment before its writer knows that, and a stop would then write it again."""
    return schedule_of(member)._shipper


class Shelf:
    """A directory with backups and pieces."""

    def __init__(self, path):
        self.path, self._numbers = path, count()

    def __call__(self, **options):
        return oarlock.Backups(self.path, **{"log_every": 0.1, "restore": True} | options)

    def backups(self):
        return sorted(self.path.glob("*.backup"))

    def pieces(self):
        return sorted(self.path.glob("*.pieces/*.piece"), key=lambda each: each.name)

    async def add(self, member, machine, amount=1):
        """Run a command, and wait until the location has it."""
        before = member.status().applied_index
        value = await member.submit(machine.add, amount)
        await until(lambda: shipper_of(member)._reach.index > before)
        return value

    def restore(self, machine, **options):
        """Restore the location by hand, and return the value."""
        target = self.path.parent / f"restored-{next(self._numbers)}"
        arguments = {"name": "x", "initial_cluster": "x=http://127.0.0.1:1", "machine": machine()}
        oarlock.restore(self.path, target, **arguments | options)
        oarlock.replay(state := machine(), newest_snapshot(target))
        return state.read()


@pytest.fixture
def shelf(tmp_path, monkeypatch):
    monkeypatch.setattr(backup_lobby, "LINGER_SECONDS", 0.0)
    return Shelf(tmp_path / "backups")


@pytest.fixture
async def fleet(tmp_path):
    async with fleet_in(tmp_path / "disks") as fleet:
        yield fleet


async def lose(fleet):
    await fleet.stop("".join(fleet.running))
    shutil.rmtree(fleet.directory)


async def leave_pieces(fleet, shelf, machine=Counter, amounts=(1, 10, 100, 1000), **options):
    """Leave a backup with the first amount, and a piece for each further one."""
    fleet.machine = machine
    await fleet.start("a", backups=shelf(), **options)
    for each in amounts:
        await shelf.add(fleet["a"], machine, each)
    await lose(fleet)
    assert (len(shelf.backups()), len(shelf.pieces())) == (1, len(amounts) - 1)


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("machine", "listed"), [(Counter, ""), (Rows, ""), (Counter, "abc")])
async def test_a_cluster_that_was_stopped_cleanly_comes_back_with_every_write(fleet, shelf, machine, listed):
    fleet.machine, fleet.initial, fleet.listed = machine, "abc", listed
    await fleet.start("abc", backups=shelf(log_every=3600))
    await shelf.add(fleet["a"], machine)
    for name in "abc":
        async with await fleet[name].session() as session:
            await session.submit(machine.add, 10)
    await lose(fleet)
    await fleet.start("abc", backups=shelf())
    assert [await fleet[name].query(machine.read) for name in "abc"] == [31, 31, 31]
    assert not list(fleet.directory.glob("*/.oarlock-*"))


async def test_a_stop_writes_the_first_backup_if_there_is_none_yet(fleet, shelf, monkeypatch):
    monkeypatch.setattr(schedule.BackupSchedule, "_has_turn", lambda self: False)
    await fleet.start("a", backups=shelf())
    await fleet["a"].submit(Counter.add, 3)
    await lose(fleet)
    assert shelf.restore(Counter) == 3


async def test_one_member_writes_and_another_takes_over(fleet, shelf, monkeypatch):
    listed, files_in = [], BackupStore._files_in
    monkeypatch.setattr(BackupStore, "_files_in", lambda *them: listed.append(1) or files_in(*them))
    fleet.initial = "abc"
    await fleet.start("abc", backups=shelf(log_every=0.3))
    await shelf.add(fleet["a"], Counter)
    await until(lambda: all(fleet[name].status().machine.backups.newest for name in "abc"))
    for name in "abc":
        await fleet.stop(name)
        await shelf.add(fleet["b" if name == "a" else "a"], Counter)
        await fleet.start(name, backups=shelf(log_every=0.3))
    assert shelf.restore(Counter) == 4
    assert len(listed) <= 3 + 3 + 1  # Each start lists the one folder, and so does the restore.


async def test_neither_sessions_nor_a_restart_cause_a_piece_or_a_backup(fleet, shelf):
    await fleet.start("a", backups=shelf())
    await shelf.add(fleet["a"], Counter)
    await shelf.add(fleet["a"], Counter)
    async with await fleet["a"].session():
        pass
    await fleet.stop("a")
    await fleet.start("a", backups=shelf())
    await shelf.add(fleet["a"], Counter)
    await lose(fleet)
    assert (len(shelf.backups()), len(shelf.pieces()), shelf.restore(Counter)) == (1, 2, 3)


async def test_a_repeated_command_of_a_session_is_restored_once(fleet, shelf):
    await fleet.start("a", backups=shelf())
    await shelf.add(fleet["a"], Counter)
    session = await fleet["a"].session()
    await session.submit(Counter.add, 10)
    runtime = fleet["a"]._access.started()
    await runtime.submit(runtime.raft.log.entry(runtime.applied_index).data[TAG_BYTES:])
    await lose(fleet)
    assert shelf.restore(Counter) == 11


@pytest.mark.parametrize("machine", [Counter, Rows])
async def test_a_restore_stops_at_each_missing_or_damaged_piece(fleet, shelf, machine):
    await leave_pieces(fleet, shelf, machine)
    for piece, before in zip(shelf.pieces(), (1, 11, 111), strict=True):
        data = piece.read_bytes()
        for damaged in (None, data[:-9], data[:30] + bytes([data[30] ^ 1]) + data[31:]):
            piece.unlink() if damaged is None else piece.write_bytes(damaged)
            if before != 111:
                with pytest.raises(oarlock.UsageError, match=r"can only be restored up to.*--accept-loss"):
                    shelf.restore(machine)
            assert shelf.restore(machine, accept_loss=before != 111) == before
        piece.write_bytes(data)
    assert shelf.restore(machine) == 1111


async def test_members_refuse_to_restore_up_to_a_gap_by_themselves(fleet, shelf):
    await leave_pieces(fleet, shelf)
    shelf.pieces()[1].unlink()
    with pytest.raises(oarlock.DataDirError, match=f"replica restore {shelf.path} --accept-loss"):
        await fleet.start("a", backups=shelf())
    [left] = fleet.directory.iterdir()  # The advice has to work in the directory that the member has left.
    arguments = {"name": "a", "initial_cluster": "a=http://127.0.0.1:1", "machine": Counter()}
    oarlock.restore(shelf.path, left, **arguments, accept_loss=True)
    oarlock.replay(restored := Counter(), newest_snapshot(left))
    assert restored.value == 11


@pytest.mark.real_time  # It waits for the time of day.
async def test_the_command_line_restores_a_location_up_to_a_time_or_only_a_file(fleet, shelf, capsys):
    await fleet.start("a", backups=shelf())
    await shelf.add(fleet["a"], Counter)
    await until(lambda: time.time() > shelf.backups()[0].stat().st_mtime + 1)  # Its name has whole seconds.
    await shelf.add(fleet["a"], Counter, 10)
    moment, index = datetime.now(UTC), fleet["a"].status().applied_index
    await until(lambda: time.time() > moment.timestamp() + 0.01)
    await shelf.add(fleet["a"], Counter, 100)
    await lose(fleet)

    def restore(what, *options):
        target = shelf.path.parent / "restored"
        shutil.rmtree(target, ignore_errors=True)
        if run(
            [
                "replica",
                "restore",
                str(what),
                str(target),
                "--name=x",
                "--initial-cluster=x=http://x:1",
                *options,
            ]
        ):
            return capsys.readouterr().err
        oarlock.replay(state := Counter(), newest_snapshot(target))
        return state.value

    machine = "--machine=tests.library.fleet:Counter"
    assert restore(shelf.path, machine, f"--until={moment.isoformat()}") == 11
    assert f"has the state up to index {index}, of {moment:%Y-}" in capsys.readouterr().out
    assert restore(shelf.path, machine, f"--until={index}") == 11
    assert (restore(shelf.path, machine), restore(shelf.backups()[0])) == (111, 1)
    assert "only the class Counter can run" in restore(shelf.path)
    assert "not that at index 999" in restore(shelf.path, machine, "--until=999")
    assert "no backup that is old enough" in restore(shelf.path, machine, "--until=2020-01-01T00:00Z")
    assert "a file only has one state" in restore(shelf.backups()[0], "--until=9")


async def test_named_structures_need_no_class(fleet, shelf):
    fleet.machine = Structures
    await fleet.start("a", backups=shelf(log_every=3600))
    await fleet["a"].submit(Structures.dict_set, "prices", "tea", b"\x01")
    await until(shelf.backups)
    await fleet["a"].submit(Structures.dict_set, "prices", "tea", b"\x02")
    await lose(fleet)
    target, cluster = str(fleet.directory / "a"), f"--initial-cluster=a={fleet.url('a')}"
    assert run(["replica", "restore", str(shelf.path), target, "--name=a", cluster]) == 0
    await fleet.start("a")
    assert await fleet["a"].query(Structures.dict_get, "prices", "tea") == b"\x02"


@pytest.mark.parametrize("build", [{}, {"build": False}, {"build": "1"}])
async def test_objects_are_only_replayed_by_the_code_that_ran_them(fleet, shelf, build):
    await leave_pieces(fleet, shelf, amounts=(1, 0), **build)  # No result shows the edit.
    with pytest.raises(oarlock.IncompatibleCode, match=r"add at index \d+ ran with other code.*--until \d+"):
        shelf.restore(Edited, accept_loss=True)
    assert shelf.restore(Counter) == 1
    fleet.machine = Edited
    with pytest.raises(oarlock.DataDirError, match="ran with other code"):
        await fleet.start("a", backups=shelf(), **build)


async def test_a_switch_of_builds_begins_with_a_new_backup(fleet, shelf):
    await fleet.start("a", backups=shelf())
    await shelf.add(fleet["a"], Counter)
    await shelf.add(fleet["a"], Counter)
    await fleet.stop("a")
    fleet.machine = Edited
    await fleet.start("a", backups=shelf())
    await until(lambda: len(shelf.backups()) == 2)
    await fleet["a"].submit(Edited.add, 10)
    await lose(fleet)
    assert shelf.restore(Edited) == 22


async def test_an_upgrade_of_a_database_is_replayed_without_its_class(fleet, shelf):
    fleet.machine = Rows
    await fleet.start("a", backups=shelf())
    await shelf.add(fleet["a"], Rows)
    await shelf.add(fleet["a"], Rows)
    await fleet.stop("a")
    fleet.machine = MoreRows
    await fleet.start("a", backups=shelf())
    await fleet["a"].upgrade()
    await fleet["a"].submit(MoreRows.add, 10)
    await lose(fleet)
    assert len(shelf.backups()) == 1
    await fleet.start("a", backups=shelf())
    assert (await fleet["a"].query(MoreRows.read), fleet["a"].status().machine.version) == (112, 2)


def read_last_piece(shelf):
    store = BackupStore(str(shelf.path))
    listed = store.pieces_after(newest := store.catalog().newest())[-1]
    return store.read_piece(newest.history, listed)


async def test_statements_that_another_sqlite_may_compute_otherwise_are_refused(fleet, shelf):
    await leave_pieces(fleet, shelf, Rows, (1, 10))
    piece = read_last_piece(shelf)
    shelf.pieces()[0].write_bytes(
        encode_piece(replace(piece, writer=replace(piece.writer, engine="SQLite 3.1")))
    )
    with pytest.raises(oarlock.IncompatibleCode, match=r"a Python that has SQLite 3\.1"):
        shelf.restore(Rows)


async def test_a_restore_stops_before_a_differing_result(fleet, shelf, monkeypatch):
    await leave_pieces(fleet, shelf, Moody, (1, 100, 10))
    monkeypatch.setenv(OUTSIDE, "")
    with pytest.raises(oarlock.UsageError, match=r"add at index \d+ has another result"):
        shelf.restore(Moody)
    assert shelf.restore(Moody, accept_loss=True) == 101


async def test_a_restore_skips_what_the_class_skips(fleet, shelf):
    await leave_pieces(fleet, shelf, amounts=(1, 10, 100))
    entry = read_last_piece(shelf).entries[-1]

    class Skipping(Counter, skip=[mark_of(entry.index, entry.data[TAG_BYTES:])]):
        pass

    fleet.machine = Skipping
    await fleet.start("a", backups=shelf())
    assert await fleet["a"].query(Counter.read) == 11


async def test_members_that_replay_to_different_states_restore_nothing(fleet, shelf, monkeypatch, caplog):
    fleet.machine = Moody
    await fleet.start("a", backups=shelf())
    await shelf.add(fleet["a"], Moody)
    await fleet["a"].submit(Moody.add_silently)
    await lose(fleet)
    monkeypatch.setenv(OUTSIDE, "")
    fleet.initial = "abc"
    starting = asyncio.create_task(fleet.start("abc", backups=shelf()))
    await until(lambda: caplog.text.count("to replay the log to the same state") >= 3 or starting.done())
    await fleet.stop("abc")
    await asyncio.gather(starting, return_exceptions=True)
    assert not list(fleet.directory.glob("*/IDENTITY"))


async def test_members_that_list_different_pieces_wait_until_they_agree(fleet, shelf, caplog):
    await leave_pieces(fleet, shelf)
    late = Shelf(shutil.copytree(shelf.path, shelf.path.with_name("late")))
    (missing := late.pieces()[-1]).unlink()
    fleet.initial = "abc"
    starting = asyncio.gather(fleet.start("ab", backups=shelf()), fleet.start("c", backups=late()))
    await until(lambda: "waiting for c to replay the log to the same state" in caplog.text)
    assert not list(fleet.directory.glob("*/IDENTITY"))
    shutil.copy(shelf.pieces()[-1], missing.with_name("copy")).rename(missing)
    await starting
    assert [await fleet[name].query(Counter.read) for name in "abc"] == [1111] * 3


async def go_back_to_older_disks(fleet, shelf):
    """Ship the values 2, 12 and 22, and leave disks with the first. Return the pieces that those lack."""
    await fleet.start("a", backups=shelf())
    await shelf.add(fleet["a"], Counter)
    await shelf.add(fleet["a"], Counter)
    await fleet.stop("a")
    copy = shutil.copytree(fleet.directory, fleet.directory.with_name("copy"))
    await fleet.start("a", backups=shelf())
    for _ in range(2):
        await shelf.add(fleet["a"], Counter, 10)
    await lose(fleet)
    copy.rename(fleet.directory)
    return shelf.pieces()[1:]


async def test_a_copy_of_the_disks_is_reported_and_never_spliced(fleet, shelf):
    first_of_original, _ = await go_back_to_older_disks(fleet, shelf)
    await fleet.start("a", backups=shelf())
    await until(lambda: "has entries that this cluster lacks" in fleet["a"].status().machine.backups.conflict)
    assert fleet["a"].status().machine.backups.overdue
    await fleet["a"].submit(Counter.add, 100)
    await lose(fleet)
    with pytest.raises(oarlock.UsageError, match="two copies of the cluster"):
        shelf.restore(Counter)
    assert shelf.restore(Counter, accept_loss=True) == 2
    first_of_original.unlink()
    assert shelf.restore(Counter, accept_loss=True) == 102


async def test_a_backup_of_a_copy_neither_hides_nor_prunes_the_log_of_the_original(fleet, shelf, monkeypatch):
    monkeypatch.setattr(shipper, "_RELIST_SECONDS", 0.0)
    originals = await go_back_to_older_disks(fleet, shelf)
    await fleet.start("a", backups=shelf())
    await until(lambda: fleet["a"].status().machine.backups.conflict)
    for _ in range(5):  # The copy's log gets longer than the original's.
        await shelf.add(a := fleet["a"], Counter, 100)
    schedule_of(a)._settings = shelf(every=0.1, keep=1)
    await until(lambda: "are not pruned" in a.status().machine.backups.problem)
    for _ in range(2):  # The first of these listings may have begun before the backup.
        listed_at = shipper_of(a)._listed_at
        await until(lambda: shipper_of(a)._listed_at > listed_at)  # noqa: B023
    assert originals[0].name in a.status().machine.backups.conflict
    await lose(fleet)
    with pytest.raises(oarlock.DataDirError, match="only has the writes of one"):
        await fleet.start("a", backups=shelf())
    with pytest.raises(oarlock.UsageError, match="only has the writes of one"):
        shelf.restore(Counter)
    assert shelf.restore(Counter, accept_loss=True) == 502
    for each in (shelf.backups()[-1], *set(shelf.pieces()[1:]).difference(originals)):
        each.unlink()
    assert shelf.restore(Counter) == 22


async def test_a_folder_is_pruned_with_its_backup_but_for_what_continues_the_next(fleet, shelf, monkeypatch):
    uploading, released, add = threading.Event(), threading.Event(), BackupStore.add

    def add_slowly(*arguments):
        if shelf.pieces():
            uploading.set()
            released.wait()
        return add(*arguments)

    monkeypatch.setattr(BackupStore, "add", add_slowly)
    await fleet.start("a", backups=shelf(every=1, keep=1))
    try:
        while not uploading.is_set():
            await shelf.add(fleet["a"], Counter)
        [first] = shelf.backups()
        value = await shelf.add(fleet["a"], Counter)
        needed, oldest = shelf.pieces()[-1], shelf.pieces()[0]
    finally:
        released.set()
    await until(lambda: not (first.exists() or oldest.exists()))
    await fleet.stop("a")
    assert shelf.restore(Counter) == value
    await fleet.start("a", backups=shelf(every=1, keep=1))
    await until(lambda: not needed.parent.exists())


async def test_a_hanging_store_is_overdue_delays_no_call_and_bounds_memory_and_the_stop(
    fleet, shelf, monkeypatch, caplog
):
    released, put = threading.Event(), places._Directory.put
    monkeypatch.setattr(places._Directory, "put", lambda *them: released.wait() and put(*them))
    monkeypatch.setattr(shipper, "GRACE_SECONDS_MIN", 0.0)
    monkeypatch.setattr(log_tail, "BYTES_MAX", 2000)
    await fleet.start("a", backups=shelf())
    await shelf.add(a := fleet["a"], Counter)
    try:
        await a.submit(Counter.add, 1)
        await until(lambda: a.status().machine.backups.overdue)
        assert "the log is not being shipped" in a.status().machine.backups.problem
        for _ in range(20):
            await a.submit(Counter.add, 1)
        assert shipper_of(a)._tail.size <= 2000
        released.set()
        await until(lambda: len(shelf.backups()) == 2 and not a.status().machine.backups.overdue)
        assert shelf.restore(Counter) == 22  # The backup stands in for the entries that were dropped.
        released.clear()
        monkeypatch.setattr(schedule, "STOP_SECONDS", 0.1)
        await a.submit(Counter.add, 1)
        await fleet.stop("a")
        assert "may lack the latest writes" in caplog.text
    finally:
        released.set()


@pytest.mark.parametrize("seconds", [0, -1, float("inf"), "10", True])
def test_the_interval_has_to_be_a_positive_number(seconds):
    with pytest.raises(oarlock.UsageError, match="log_every must be a positive number"):
        oarlock.Backups("backups", log_every=seconds)
