"""A database gives space back, and neither commands nor checksums can tell."""

import gzip
import os
import shutil
import sqlite3
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.machine import CaptureFailed
from oarlock.machine.versions import encode_switch
from oarlock.sqlite import rebuild, space
from tests.older_release import RELEASE_0_7, RELEASE_0_11, environment_of
from tests.platforms import not_on_windows
from tests.polling import PATIENCE
from tests.sqlite.members import Bank, IndexedBank, Member, Script
from tests.sqlite.test_backend import FORMAT_3
from tests.test_docs import ROOT

NUMBERS = "with n (i) as (select 1 union all select i + 1 from n limit 600)"
FILL = [
    "create view first as select 1",
    "create table gone (id integer primary key autoincrement)",
    "create table big (body)",  # Without a key or an index, VACUUM would renumber its rows.
    "create table days (day, twice as (day * 2) stored, unique (day))",
    "create index by_date on days (date(day)) where day > 3",
    "create table keyed (key primary key) without rowid",
    "drop table gone",
    f"{NUMBERS} insert into big select zeroblob(4000) from n",
    "insert into days (rowid, day) values (7, 2460000), (3, 2460001)",
    "insert into keyed values (1), ('a')",
    "alter table big add column later default 5",
]
DELETE = "delete from big where rowid % 100"
LOOK = [
    "select rowid, type, name, sql from sqlite_schema",
    "select rowid, later from big where rowid % 100 = 0",
    "select rowid, * from days",
    "select * from sqlite_sequence",
]
SMALL, LARGE = 300_000, 2_000_000


class ScriptedBank(IndexedBank, Script, version=2):
    schema = Bank.schema


def filled(directory: Path | None, *, is_old: bool) -> Member:
    member = Member(ScriptedBank(), directory)
    if is_old:
        member.load(gzip.decompress(FORMAT_3.read_bytes()))
    member.run(*FILL)
    return member


def size_of(directory: Path) -> int:
    return sum(each.stat().st_size for each in directory.rglob("state.db*"))


def leave_free(monkeypatch: pytest.MonkeyPatch, size: int) -> None:
    usage = shutil.disk_usage(".")._replace(free=size)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: usage)


@pytest.mark.parametrize("is_old", [False, True])
def test_deleted_rows_give_their_space_back_and_nothing_else_changes(tmp_path: Path, is_old: bool) -> None:
    member = filled(tmp_path, is_old=is_old)
    before = member.run(*LOOK)
    member.run(DELETE)
    assert size_of(tmp_path) < SMALL
    assert len(member.snapshot()) < SMALL
    assert member.run(*LOOK) == member.restarted().run(*LOOK) == before
    [path] = tmp_path.rglob("state.db")
    member.run(f"{NUMBERS} insert into big (body) select zeroblob(4000) from n", DELETE)
    assert path.stat().st_size <= size_of(tmp_path) < SMALL, "it shrinks in place from now on"


def test_a_replaced_table_does_not_double_the_file(tmp_path: Path) -> None:
    class Replacing(Script, version=2):
        @oarlock.upgrade(to=2)
        def replace(self) -> None:
            self.db.execute("create table next as select * from big")
            self.db.execute("drop table big")

    member = Member(Replacing(), tmp_path)
    member.run(*FILL)
    before = len(member.snapshot())
    member.apply(encode_switch(2))
    assert member.run("select count(*) from next") == [[600]]
    assert size_of(tmp_path) < 1.1 * before


@pytest.mark.parametrize("is_old", [False, True])
def test_a_capture_keeps_its_rows_and_the_next_one_is_small(is_old: bool) -> None:
    member = filled(None, is_old=is_old)
    with closing(member.adapter.capture()) as capture:
        member.run(DELETE)
        earlier = Member(ScriptedBank()).load(b"".join(capture.chunks()))
    assert earlier.run("select count(*) from big") == [[600]]
    assert len(member.snapshot()) < SMALL


@pytest.mark.parametrize("is_old", [False, True])
def test_only_an_old_database_waits_for_room(tmp_path: Path, is_old: bool) -> None:
    member = filled(tmp_path, is_old=is_old)
    with pytest.MonkeyPatch.context() as patch:
        leave_free(patch, 500_000)
        member.run(DELETE)
    assert size_of(tmp_path) > LARGE if is_old else size_of(tmp_path) < SMALL
    before = member.sums()
    member.run("select 1")
    assert size_of(tmp_path) < SMALL
    assert member.sums() == before


def test_a_snapshot_leaves_the_last_room_to_commands(monkeypatch: pytest.MonkeyPatch) -> None:
    with closing(filled(None, is_old=False).adapter.capture()) as capture:
        next(chunks := capture.chunks())
        leave_free(monkeypatch, 500_000)
        with pytest.raises(CaptureFailed, match="nearly full"):
            list(chunks)


def test_a_copy_with_other_rowids_is_not_used(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: Any
) -> None:
    restore_schema = rebuild._restore_schema

    def renumber(old: sqlite3.Connection, new: sqlite3.Connection) -> None:
        new.execute("vacuum")
        restore_schema(old, new)

    monkeypatch.setattr(rebuild, "_restore_schema", renumber)
    member = filled(tmp_path, is_old=True)
    assert member.run(*LOOK, DELETE) == member.run(*LOOK)
    assert caplog.text.count("would have other rowids") == 1
    assert len([*tmp_path.rglob("state.db")]) == 1
    for seconds, attempts in ((61, 2), (122, 2), (182, 3)):
        monkeypatch.setattr(space, "monotonic", lambda seconds=seconds: time.monotonic() + seconds)
        member.run("select 1")
        assert caplog.text.count("would have other rowids") == attempts


IN_THE_RELEASE = """
import sys
from pathlib import Path
from tests.sqlite.members import Member, Script

path, member = Path(sys.argv[1]), Member(Script())
if path.exists():
    member.load(path.read_bytes())
print(member.run(*sys.argv[2:]), member.sums())
path.write_bytes(member.snapshot())
"""


@pytest.mark.peers
def test_the_previous_release_has_the_same_results_checksums_and_snapshots(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    path, environment = tmp_path / "snapshot", os.environ | environment_of(RELEASE_0_11, tmp_path_factory)
    member = Member(Script())
    for statements in (FILL, [f"{NUMBERS} insert into big (body) select zeroblob(4000) from n"]):
        command = [sys.executable, "-c", IN_THE_RELEASE, path, *statements, DELETE, *LOOK]
        said = subprocess.check_output(command, env=environment, cwd=ROOT, text=True, timeout=PATIENCE)
        assert said == f"{member.run(*statements, DELETE, *LOOK)} {member.sums()}\n"
        loaded = Member(Script()).load(path.read_bytes())
        assert loaded.run(*LOOK) == member.run(*LOOK)
        assert loaded.sums() == member.sums()
        assert path.write_bytes(loaded.snapshot()) < SMALL


@pytest.mark.lengthy
@pytest.mark.peers
@pytest.mark.parametrize(
    ("is_old", "mebibytes", "sql"),
    [(False, 90, "delete from events where rowid > 0"), (True, 300, "delete from events")],
)
@not_on_windows("it mounts a small volume")
def test_a_database_that_took_a_third_of_its_volume_recovers(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, is_old: bool, mebibytes: int, sql: str
) -> None:
    source = environment_of(RELEASE_0_7, tmp_path_factory)["PYTHONPATH"] if is_old else ""
    program = [sys.executable, "-m", "tests.sqlite.small_volume", tmp_path, str(mebibytes), sql, source]
    subprocess.run(["unshare", "--mount", "--map-root-user", *program], cwd=ROOT, check=True, timeout=300)
