"""Tests that only Windows can run: what happens while a file is open elsewhere."""

import _winapi
import asyncio
import ctypes
import errno
import os
import sqlite3
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import pytest

import oarlock
from oarlock.errors import StorageError
from oarlock.host import files, windows_files
from oarlock.host.files import FileHeld
from oarlock.library.consistency.checksum_files import ChecksumFiles, read_checksums
from oarlock.machine.fingerprints import SUM_BYTES
from oarlock.node.node import Node
from oarlock.node.suspect_data import stored_peers
from oarlock.raft.types import Configuration, Entry, Snapshot
from oarlock.server.processes import PortReservation
from oarlock.sqlite.capture import DatabaseCapture
from oarlock.sqlite.connection import connect
from oarlock.sqlite.kept_copy import MARKER
from oarlock.sqlite.store import Store
from oarlock.sqlite.working_copy import DATABASE, WorkingCopy
from oarlock.storage import DataDir, DiskSnapshots, DiskSpace, DiskStorage, RealFiles
from oarlock.storage.archive import Archive, archived_files
from oarlock.storage.segment import segment_number
from tests.sleeping import replace_sleep

SHARE_READ, SHARE_WRITE, SHARE_DELETE = 1, 2, 4


def hold(path: Path, sharing: int) -> int:
    return _winapi.CreateFile(str(path), _winapi.GENERIC_READ, sharing, 0, _winapi.OPEN_EXISTING, 0, 0)


@contextmanager
def held(path: Path, sharing: int = SHARE_READ) -> Iterator[None]:
    handle = hold(path, sharing)
    try:
        yield
    finally:
        _winapi.CloseHandle(handle)


def newest(directory: Path, pattern: str) -> Path:
    return max(directory.glob(pattern))


async def until(condition) -> None:
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.02)


@pytest.fixture
def file(tmp_path: Path) -> Path:
    (tmp_path / "other").write_bytes(b"other")
    (tmp_path / "file").write_bytes(b"file")
    return tmp_path / "file"


CALLS = {
    "open": lambda path: RealFiles().open(path).close(),
    "create": lambda path: RealFiles().create(path).close(),
    "rename": lambda path: RealFiles().rename(path, path.with_name("new")),
    "replace": lambda path: RealFiles().rename(path.with_name("other"), path),
    "remove": lambda path: RealFiles().remove(path),
    "remove_tree": lambda path: files.remove_tree(path.parent),
}
each_call = pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)


@each_call
def test_a_call_waits_for_a_held_file(file: Path, call, monkeypatch: pytest.MonkeyPatch) -> None:
    handles = [hold(file, SHARE_READ)]
    replace_sleep(monkeypatch, lambda _: handles and _winapi.CloseHandle(handles.pop()))
    call(file)
    assert not handles


@each_call
def test_the_wait_is_bounded(file: Path, call, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(files, "HELD_SECONDS", 0.05)
    with held(file), pytest.raises(FileHeld, match="virus scanner"):
        call(file)
    assert file.read_bytes() == b"file"


@each_call
async def test_the_event_loop_never_waits(file: Path, call, monkeypatch: pytest.MonkeyPatch) -> None:
    replace_sleep(monkeypatch, lambda _: pytest.fail("it has slept"))
    with held(file), pytest.raises(FileHeld):
        call(file)


def test_a_deletion_is_repeated_while_access_is_denied(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A file that is mapped into memory gives this error too, but Wine only shows it for a read-only one."""
    file.chmod(0o400)
    replace_sleep(monkeypatch, lambda _: file.chmod(0o600))
    files.remove(file)
    assert not file.exists()


def test_a_deleted_file_stays_readable_and_frees_its_name(file: Path) -> None:
    real = RealFiles()
    with closing(real.open(file)) as old:
        real.remove(file)
        assert real.list_dir(file.parent) == ["other"]
        with closing(real.create(file)) as new:
            new.pwrite(b"new", 0)
        assert old.read(0, 9) == b"file"
    assert sorted(os.listdir(file.parent)) == ["file", "other"]
    assert file.read_bytes() == b"new"


def test_a_deleted_file_that_a_power_cut_has_left_is_cleared_away(tmp_path: Path) -> None:
    (tmp_path / f"1{windows_files.DELETED}").touch()
    assert RealFiles().list_dir(tmp_path) == os.listdir(tmp_path) == []


def test_nobody_can_keep_a_temporary_file_from_being_renamed(tmp_path: Path) -> None:
    with files.kept_renamable(tmp_path / "new"):
        with pytest.raises(PermissionError):
            hold(tmp_path / "new", SHARE_READ | SHARE_WRITE)
        files.replace(tmp_path / "new", tmp_path / "final")


def test_a_directory_is_flushed_and_a_failure_is_not_retried(tmp_path: Path, monkeypatch) -> None:
    results, flush = [], windows_files._flush_file_buffers

    def flush_once(handle: int) -> int:
        results.append(0 if results else flush(handle))
        ctypes.set_last_error(33)  # An open would be repeated after this error.
        return results[-1]

    monkeypatch.setattr(windows_files, "_flush_file_buffers", flush_once)
    RealFiles().sync_dir(tmp_path)
    with pytest.raises(OSError, match="Errno 5"):
        RealFiles().sync_dir(tmp_path)
    assert results == [1, 0]


@pytest.mark.parametrize("code", [21, 23, 27, 29, 30, 31, 1117])
def test_a_failing_disk_is_not_taken_for_a_lack_of_permission(file: Path, code: int, monkeypatch) -> None:
    monkeypatch.setattr(windows_files, "_flush_file_buffers", lambda _: ctypes.set_last_error(code) and 0)
    with closing(RealFiles().open(file)) as opened, pytest.raises(OSError, match=f"Error {code}") as caught:
        opened.fdatasync()
    assert (type(caught.value), caught.value.errno) == (OSError, errno.EIO)


def test_offsets_beyond_four_gigabytes_reach_the_system(file: Path) -> None:
    with closing(RealFiles().open(file)) as opened:
        assert opened.read(1 << 32, 4) == b""


def test_checksums_are_stored_unchanged_and_old_files_are_deleted(tmp_path: Path) -> None:
    sums = (b"\n\r\n\x1a" * SUM_BYTES)[:SUM_BYTES]
    stored = ChecksumFiles(tmp_path / "sums", 1, 0)
    for index in (1, 2):
        stored.add_results(index, sums)
        stored.close()
    stored.tidy(1)
    assert list(read_checksums(tmp_path / "sums", 1).results) == [(2, sums)]


async def test_appends_go_on_while_an_old_segment_is_held(tmp_path: Path) -> None:
    def segments() -> list[Path]:
        return sorted(path for path in tmp_path.iterdir() if segment_number(path.name) is not None)

    async def append(index: int) -> None:
        done = asyncio.get_running_loop().create_future()
        log.append(None, [Entry(index, 1, data=bytes(20_000))], done.set_result)
        assert await done is None

    log = DiskStorage(tmp_path, segment_bytes=64 << 10)
    log.load()
    for index in range(1, 20):
        await append(index)
    with held(oldest := segments()[0]):
        log.compact(15)
        for index in range(20, 24):
            await append(index)
        assert oldest.exists()
    await append(24)
    await until(lambda: not oldest.exists())
    await log.close()


@pytest.fixture
def archive(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Archive:
    """An archive for which nobody may wait, because the log's writer needs its lock, too."""
    replace_sleep(monkeypatch, lambda _: pytest.fail("it has slept"))
    return Archive(RealFiles(), tmp_path, 1, seconds=3600, bytes_max=1 << 20, date=time.time)


def test_a_held_snapshot_is_archived_later(tmp_path: Path, archive: Archive) -> None:
    (directory := tmp_path / "snapshots").mkdir()
    snapshots = DiskSnapshots(directory, space=DiskSpace(RealFiles(), directory, 4096, archive))
    snapshots.load()
    for index in (1, 2, 3):
        snapshots.write(Snapshot(index, 1, Configuration()), [b"state"])
    snapshots.keep([2])
    archive.want_snapshot(2)  # Otherwise, it would be too close to the previous one.
    with held(oldest := min(directory.glob("*.snap")), SHARE_READ | SHARE_WRITE):
        snapshots.keep([])
    snapshots.keep([])
    assert not oldest.exists()
    assert sorted(each.last_index for each in archived_files(RealFiles(), tmp_path)) == [1, 2]


def test_held_checksums_are_archived_later(tmp_path: Path, archive: Archive) -> None:
    stored = ChecksumFiles(tmp_path / "sums", 1, 0, archive=archive)
    for index in (1, 2):
        stored.add_results(index, bytes(SUM_BYTES))
        stored.close()
    with held(oldest := min((tmp_path / "sums").iterdir()), SHARE_READ | SHARE_WRITE):
        stored.tidy(1)
    stored.tidy(1)
    assert not oldest.exists()


class Tables(oarlock.SqliteMachine):
    schema = "create table items (key integer)"

    @oarlock.command
    def add(self) -> int:
        self.db.execute("insert into items values (1)")
        return self.db.execute("select count(*) from items").fetchone()[0]


def member_in(path: Path) -> oarlock.Replica:
    with closing(PortReservation()) as ports:
        url = f"http://127.0.0.1:{ports.take()}"
    return oarlock.Replica(Tables(), name="a", data_dir=path, initial_cluster={"a": url})


async def add(path: Path) -> int:
    async with member_in(path) as replica:
        return await replica.submit(Tables.add)


@pytest.mark.parametrize("name", ["LAST_USE", "LOCK", "wal/*.log"])
async def test_a_start_waits_without_blocking_the_event_loop(tmp_path: Path, name: str, monkeypatch) -> None:
    assert await add(tmp_path) == 1
    refusals, construct = [], FileHeld.__init__
    monkeypatch.setattr(FileHeld, "__init__", lambda *arguments: refusals.append(construct(*arguments)))
    with held(newest(tmp_path, name)):
        start = asyncio.create_task(add(tmp_path))
        await until(lambda: len(refusals) > 2 or start.done())
    assert await start == 2


async def test_a_start_gives_up_with_the_way_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    await add(tmp_path)
    monkeypatch.setattr(files, "HELD_SECONDS", 0.2)
    with held(tmp_path / "LAST_USE"), pytest.raises(StorageError, match=r"LAST_USE .* virus scanner"):
        await add(tmp_path)
    assert await add(tmp_path) == 2


async def test_a_stop_does_not_depend_on_a_held_file(tmp_path: Path) -> None:
    async with member_in(tmp_path) as replica:
        await replica.submit(Tables.add)
        handle = hold(tmp_path / "LAST_USE", SHARE_READ)
    _winapi.CloseHandle(handle)
    assert await add(tmp_path) == 2


def test_a_held_identity_can_be_read_on_the_event_loop(tmp_path: Path) -> None:
    DataDir.open(tmp_path, cluster_id=1, member_id=2).close(clean=True)
    with held(tmp_path / "IDENTITY"), files.without_waiting():
        assert DataDir.identity(tmp_path).ids == (1, 2)


async def test_a_file_that_cannot_even_be_read_does_not_count_as_missing(tmp_path: Path, monkeypatch) -> None:
    nodes, start = [], Node.start
    monkeypatch.setattr(Node, "start", lambda node: nodes.append(node) or start(node))
    await add(tmp_path)
    [node] = nodes
    assert node._stored_history(tmp_path) is not None
    (tmp_path / "PEERS").touch()
    with held(tmp_path / "IDENTITY", 0), held(tmp_path / "PEERS", 0):
        assert DataDir.in_use_before(tmp_path)
        with pytest.raises(StorageError, match="virus scanner"):
            node._stored_history(tmp_path)
        with pytest.raises(StorageError, match="virus scanner"):
            stored_peers(tmp_path, RealFiles())


def test_a_held_directory_is_discarded_in_the_background(file: Path) -> None:
    earlier = set(threading.enumerate())  # Another test may have left a directory that is still open.
    with held(file):
        files.discard_tree(file.parent)
        assert file.exists()
        [thread] = set(threading.enumerate()) - earlier
    thread.join()
    assert not file.parent.exists()


def test_a_held_journal_cannot_undo_a_commit(tmp_path: Path) -> None:
    """SQLite commits by deleting its journal. If the name lingers, the next connection rolls back."""
    with ExitStack() as scanner, closing(connect(tmp_path / "copy.db")) as first:
        first.executescript("begin; create table items (key)")
        for journal in tmp_path.glob("*-journal"):
            scanner.enter_context(held(journal, SHARE_READ | SHARE_WRITE | SHARE_DELETE))
        first.execute("commit")
        with closing(connect(tmp_path / "copy.db")) as second:
            assert second.execute("select name from sqlite_schema").fetchall() == [("items",)]


def test_a_copy_leaves_wal_mode_without_a_journal_file(tmp_path: Path) -> None:
    (tmp_path / "copy.db-journal").mkdir()  # SQLite cannot use this name.
    with closing(WorkingCopy(tmp_path, lambda _: None, has_member=False)) as source:
        DatabaseCapture(source).copy_to(tmp_path / "copy.db")
    assert (tmp_path / "copy.db").read_bytes()[18:20] == b"\1\1"


@pytest.fixture
def database(tmp_path: Path) -> Path:
    with closing(connect(tmp_path / "copy.db")) as connection:
        connection.executescript(f"pragma journal_mode = wal; {Tables.schema}")
    return tmp_path / "copy.db"


@pytest.mark.parametrize("suffix", ["", "-wal", "-shm"])
def test_a_connection_waits_until_it_can_write(database: Path, suffix: str, monkeypatch) -> None:
    (path := Path(f"{database}{suffix}")).touch()
    with ExitStack() as scanner:
        scanner.enter_context(held(path))
        replace_sleep(monkeypatch, lambda _: scanner.close())
        connection = connect(database)
    with closing(connection):
        connection.execute("insert into items values (1)")
    assert os.listdir(database.parent) == [database.name]


async def test_a_further_connection_never_has_to_wait(tmp_path: Path) -> None:
    """Captures and slow queries connect on the event loop."""
    with closing(WorkingCopy(tmp_path, lambda _: None, has_member=False)) as copy:
        for suffix in ("", "-wal", "-shm"):
            with pytest.raises(PermissionError):
                hold(Path(f"{copy.path}{suffix}"), SHARE_READ | SHARE_DELETE)
        connect(copy.path).close()


def test_a_read_only_database_can_be_read_and_gets_no_other_files(database: Path, monkeypatch) -> None:
    with closing(connect(database)) as connection:
        connection.execute("pragma journal_mode = memory")
    database.chmod(0o400)

    def deny(path: Path, flags: int) -> int:
        """Under Wine, root could still write to the file."""
        raise ctypes.WinError(5)

    for open_descriptor in (windows_files.open_descriptor, deny):
        monkeypatch.setattr(windows_files, "open_descriptor", open_descriptor)
        with closing(connect(database)) as connection:
            assert connection.execute("select * from items").fetchall() == []
            assert os.listdir(database.parent) == [database.name]


@pytest.fixture
def eager_scanner(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Holds each working copy, if it can, from just before its first connection until the end of the test."""

    def hold_and_connect(path: Path) -> sqlite3.Connection:
        with suppress(PermissionError):
            scanner.enter_context(held(path, SHARE_READ | SHARE_DELETE))
        return connect(path)

    with ExitStack() as scanner:
        monkeypatch.setattr("oarlock.sqlite.connection.connect", hold_and_connect)
        yield


@pytest.mark.usefixtures("eager_scanner")
async def test_nobody_can_hold_a_loaded_or_rebuilt_database(database: Path) -> None:
    with closing(Store("Tables", Tables.schema)) as store:
        store.open(database.parent, is_new=True)
        store.replace(loaded := store.load([files.read_bytes(database)]))
        store.replace(store.rebuilt(loaded))
        assert store.copy is not loaded
        store.copy.transact(store.copy.execute, ("insert into items values (1)", ()))


@pytest.mark.usefixtures("eager_scanner")
@pytest.mark.parametrize("is_kept", [True, False], ids=["kept", "from_snapshot"])
async def test_nobody_can_hold_the_database_of_a_start(tmp_path: Path, is_kept: bool, caplog) -> None:
    caplog.set_level("INFO", "oarlock.sqlite")
    assert await add(tmp_path) == 1
    if not is_kept:
        newest(tmp_path, f"sqlite/*/{MARKER}").unlink()
    assert await add(tmp_path) == 2
    assert ("continuing with the database" in caplog.text) == is_kept


@pytest.mark.parametrize("is_released", [True, False], ids=["for_a_moment", "for_ever"])
async def test_a_member_restarts_while_its_database_is_held(
    tmp_path: Path, is_released: bool, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "oarlock.sqlite")
    assert await add(tmp_path) == 1
    kept = newest(tmp_path, f"sqlite/*/{MARKER}").with_name(DATABASE)
    open_descriptor = windows_files.open_descriptor

    def open_or_release(path: Path, flags: int) -> int:
        try:
            return open_descriptor(path, flags)
        except PermissionError:
            if path == kept:
                scanner.close()
            raise

    if is_released:
        monkeypatch.setattr(windows_files, "open_descriptor", open_or_release)
    else:
        monkeypatch.setattr(files, "HELD_SECONDS", 0.2)
    with ExitStack() as scanner:
        scanner.enter_context(held(kept, SHARE_READ | SHARE_DELETE))
        assert await add(tmp_path) == 2
    assert ("continuing with the database" if is_released else "virus scanner") in caplog.text
