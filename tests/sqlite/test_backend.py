"""Snapshots, checksums, migrations and failing disks of a `SqliteMachine`."""

import errno
import gzip
import os
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock import DiskFailure, DiskFull, IncompatibleCode, StorageError
from oarlock.batteries import Counter
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.machine import CaptureFailed
from oarlock.machine.backends.bytes import apply_inline
from oarlock.machine.built_in.sessions import encode_open
from oarlock.machine.values.calls import encode_in_session
from oarlock.machine.versions import NewerVersion, encode_switch
from oarlock.sqlite.checksums import add_checksums
from tests.platforms import not_on_windows
from tests.polling import insist
from tests.sqlite.members import Bank, IndexedBank, Member, Script, SharingScript

FORMAT_3 = Path(__file__).with_name("format-3.snapshot.gz")
"""An `IndexedBank` at version 2, after one transfer in session 2. Never write it again."""
NUMBERS = "with n (i) as (select 1 union all select i + 1 from n limit 12000)"
VALUES = [
    *("null", "0", "0.0", "'0'", "x'30'", "''", "x''", "'n'", "0.5", "-0.5", "0.1 + 0.2", "0.3", "1e999"),
    *("1.0 / (1 << 62) / 8", "1.0 / (1 << 62) / 16", "-9223372036854775808", "(1 << 62) * 4.0"),
    *("'a' || char(0, 1)", "'a' || char(0, 2)", "cast(x'ff' as text)", "x'0001'", "x'0002'"),
    *("zeroblob(5000) || 'a'", "zeroblob(5000) || 'b'"),
]


def test_a_stored_snapshot_is_read_with_its_sessions() -> None:
    snapshot = gzip.decompress(FORMAT_3.read_bytes())
    member = Member(IndexedBank()).load(snapshot)
    retry = encode_in_session(member.encode(Bank.transfer, "ann", "bob", 5), 2, 1, 1)
    assert member.apply(retry) == [1]
    assert member.rows()["audit"] == [(1, "ann", "bob", 5, "", 1)]
    assert member.adapter.version == 2
    assert not member.adapter.backend.surprises
    assert member.snapshot()[:2] == snapshot[:2] == b"\xc1\x03"
    with pytest.raises(NewerVersion):
        Member(Bank()).load(snapshot)


def test_snapshots_of_objects_and_of_tables_are_not_confused() -> None:
    with pytest.raises(IncompatibleCode, match="no SqliteMachine"):
        Member(Bank()).load(Member(Counter()).snapshot())
    with pytest.raises(StorageError):
        Member(Counter()).load(Member(Bank()).snapshot())


def test_a_capture_keeps_its_state_while_the_member_moves_on(tmp_path: Path) -> None:
    member = Member(Bank(), tmp_path)
    member.submit(Bank.transfer, "ann", "bob", 1)
    with closing(member.adapter.capture()) as capture:
        member.submit(Bank.transfer, "ann", "bob", 1)
        member.load(member.snapshot())
        assert Member(Bank()).load(b"".join(capture.chunks())).machine.last_id() == 1
    member.adapter.prepare([member.snapshot()])
    (abandoned := member.adapter.capture()).close()
    with pytest.raises(CaptureFailed, match="abandoned"):
        next(abandoned.chunks())
    member.adapter.close()

    def is_tidy() -> None:
        assert [each.name for each in tmp_path.glob("sqlite/*")] == ["schema.sql"]

    insist(is_tidy)  # On Windows, a thread deletes the files that were still open.


def sums_of(script: str) -> dict[str, int]:
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as database:
        database.executescript(script)
        list(add_checksums(database, sums := dict[str, int]()))
        return sums


def test_checksums_tell_all_values_apart_in_every_version_of_sqlite() -> None:
    sums = {sums_of(f"create table t (a); insert into t values ({each})")["|t"] for each in VALUES}
    assert len(sums) == len(VALUES)
    assert sum(sums) == 56058676459  # Members store and exchange checksums, so they must never change.


@pytest.mark.parametrize(
    "table", ["(a integer primary key, b)", "(a, rowid, primary key (a desc)) without rowid"]
)
def test_checksums_cover_every_row_but_no_page(table: str) -> None:
    fill = f"create table t {table}; {NUMBERS} insert into t select i, 'x' from n"
    sums = sums_of(fill)
    assert sums == sums_of(f"pragma page_size = 512; {fill} order by i desc")
    for row in (1, 5001, 5002, 12000):
        assert sums != sums_of(f"{fill}; replace into t values ({row}, 'y')")


def test_checksums_take_the_gil_for_no_single_row() -> None:
    """Only a fetched row or a function in Python does."""
    calls = []

    class Counting(sqlite3.Connection):
        def create_function(self, name: str, count: int, function: Any) -> None:
            super().create_function(name, count, lambda value: calls.append(name) or function(value))

    with closing(sqlite3.connect(":memory:", factory=Counting)) as database:
        database.execute(f"create table t as {NUMBERS} select i, i / 7.0, 'name' || i from n")
        database.row_factory = lambda _, row: calls.append("row") or row
        list(add_checksums(database, {}))
    assert 0 < len(calls) < 30


def test_an_edited_schema_is_refused_but_a_reformatted_one_is_not(tmp_path: Path) -> None:
    class Edited(Bank):
        schema = Bank.schema.replace(">= 0", ">= 5")

    class Reformatted(Bank):
        schema = "\ufeff-- Ann's bank\n" + Bank.schema.replace(", ", " ,\r\n/* ; */").rstrip("; \n")

    snapshot = Member(Bank(), tmp_path).snapshot()
    for attempt in (lambda: Member(Edited(), tmp_path), lambda: Member(Edited()).load(snapshot)):
        with pytest.raises(IncompatibleCode, match=r"schema was edited.* 5 .* 0 .*@oarlock\.upgrade"):
            attempt()
    assert Member(Reformatted(), tmp_path).sums() == Member(Reformatted()).load(snapshot).sums()


def test_an_upgrade_runs_at_its_place_in_a_batch() -> None:
    member = Member(IndexedBank())
    call = member.encode(Bank.transfer, "ann", "bob", 1)
    assert member.apply(call, encode_switch(2), call, encode_switch(2), call) == [1, 2, 2, 2, 3]
    assert [row[-1] for row in member.rows()["audit"]] == [1, 2, 2]


def test_an_upgrade_that_comes_too_late_is_reported() -> None:
    class Early(Bank, version=2):
        pass

    class Edited(Bank, version=2):
        @oarlock.upgrade(to=2)
        def add_index(self) -> None:
            self.db.execute("create index by_source on audit (target)")

    def warnings_after(cls: Any) -> str:
        (member := Member(cls())).apply(encode_switch(2))
        later = Member(IndexedBank()).load(member.snapshot()).restarted()
        return "".join(later.adapter.backend.surprises.values())

    assert not warnings_after(IndexedBank)
    for cls in (Early, Edited):
        assert "move it into an upgrade to version 3" in warnings_after(cls)


def migrated_family(*statements: str, before: tuple[str, ...] = ()) -> Member:
    class Migrating(Script, version=2):
        @oarlock.upgrade(to=2)
        def migrate(self) -> None:
            self.run(list(statements))

    member = Member(Migrating())
    member.run("insert into parents values (1, 'ann')", "insert into children values (1, 1, 5)")
    member.run("create unique index by_value on notes (value)", "create index by_age on children (age)")
    for each in before:
        member.run(each)
    member.apply(encode_switch(2))
    return member


def test_an_upgrade_replaces_a_table_without_deleting_what_refers_to_it() -> None:
    member = migrated_family(
        "create table new (id integer primary key, name text not null)",
        "insert into new select * from parents",
        "drop trigger noted",
        "drop table parents",
        "alter table new rename to parents",
    )
    assert member.rows()["children"] == [(1, 1, 5)]
    assert member.run("delete from parents", "select * from children") == []


@pytest.mark.parametrize("copy", ["insert into new select id from children where age > 18", ""])
def test_a_replaced_table_issues_no_key_again(copy: str) -> None:
    member = migrated_family(
        "create table new (id integer primary key autoincrement)",
        copy,
        "drop table children",
        "alter table new rename to children",
    )
    assert member.submit(Script.insert, "insert into children default values") == 2


@pytest.mark.parametrize(
    ("table", "lost", "drop", "create"),
    [
        (
            "parents",
            "trigger noted",
            'DROP TRIGGER if exists main."Noted";',
            "create trigger NOTED after delete on parents begin select 1; end",
        ),
        ("notes", "index by_value", "drop index [by_value]", "create unique index by_value on notes (id)"),
    ],
)
def test_a_replaced_table_loses_no_rule_in_silence(table: str, lost: str, drop: str, create: str) -> None:
    replace = [
        "delete from children",
        f"drop table {table}",
        f"create table {table} (id integer primary key)",
    ]
    with pytest.raises(IncompatibleCode, match=f"{table} was replaced and has lost the {lost}"):
        migrated_family(*replace)
    migrated_family(drop, *replace)
    migrated_family(*replace, create)
    migrated_family("drop table children", f"drop table {table}")


@pytest.mark.parametrize(
    "create",
    [
        ["create table Notes (id, Value unique)"],
        ["create table notes (id, value primary key) without rowid"],
        ["create table notes (id, value)", "create unique index renamed on notes (value desc)"],
    ],
)
def test_an_equal_key_can_replace_a_unique_index(create: list[str]) -> None:
    member = migrated_family("drop table notes", *create)
    with pytest.raises(oarlock.CommandFailed, match="UNIQUE"):
        member.run("insert into notes values (1, 1), (2, 1)")


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("(a)", "(a, b)"),
        ("(a)", "(a) where b"),
        ("(a collate nocase)", "(a)"),
        ("(lower(a))", "(lower(b))"),
    ],
)
def test_another_key_cannot_replace_a_unique_index(old: str, new: str) -> None:
    create = "create table t (a, b)"
    before = (create, f"create unique index former on t {old}")
    with pytest.raises(IncompatibleCode, match="lost the index former"):
        migrated_family("drop table t", create, f"create unique index latter on t {new}", before=before)


def test_a_table_can_replace_a_view_with_a_trigger() -> None:
    view = ("create view v as select 1", "create trigger t instead of insert on v begin select 1; end")
    migrated_family("drop view v", "create table v (a)", before=view)


def test_an_upgrade_cannot_leave_a_reference_to_a_missing_table() -> None:
    with pytest.raises(IncompatibleCode, match="missing table former"):
        migrated_family("delete from children", "alter table parents rename to former", "drop table former")


def test_what_another_sqlite_has_computed_for_an_index_is_computed_again() -> None:
    other = Member(Script())
    other.adapter.backend.engine = "SQLite 3.99.0"
    other.adapter.backend.store.copy.writer.raw.create_function("round", 1, lambda _: 7, deterministic=True)
    other.run("create table t (a, b as (round(a + 1)))", "insert into t values (2.2)")
    other.run("create index rounded on t (round(a))", "create index generated on t (b)")
    rows = other.restarted().run("select a from t where round(a) = 2", "select a from t where b = 3")
    assert rows == [[2.2], [2.2]]


@pytest.mark.parametrize("column", ["blob as (name)", "text as (json_extract(name, '$.a'))"])
def test_a_column_that_sqlite_dislikes_prevents_no_snapshot(column: str) -> None:
    member = Member(Script())
    member.run(f"create table t (name text) {'strict' * (sqlite3.sqlite_version_info < (3, 41))}")
    member.run("insert into t values ('ann')", f"alter table t add more {column}")
    assert member.restarted().sums() == member.sums()


def test_an_upgrade_cannot_break_a_foreign_key() -> None:
    with pytest.raises(IncompatibleCode, match="children refers to a missing row of parents"):
        migrated_family("delete from parents")


@pytest.mark.parametrize("way", ["raises", "catches", "in a session", "in a batch", "upgrades"])
def test_a_full_database_is_never_a_result(way: str) -> None:
    member = Member(IndexedBank() if way == "upgrades" else SharingScript())
    [session] = member.apply(encode_open(60_000))
    member.adapter.backend.store.copy.writer.run("pragma max_page_count = 1")
    if way == "upgrades":
        call = encode_switch(2)
    else:
        call = member.encode(Script.run, ["insert into notes values ('a', zeroblob(99999))"], way != "raises")
    calls = {"in a session": [encode_in_session(call, session, 1, 1)], "in a batch": [call, call]}
    with pytest.raises(DiskFailure, match="disk is full") as caught:
        member.apply(*calls.get(way, [call]))
    assert way == "upgrades" or "skip=" in str(caught.value)
    assert not isinstance(caught.value, DiskFull)
    with pytest.raises(CaptureFailed):
        member.snapshot()


def test_a_damaged_page_gets_into_no_snapshot_and_stops_the_member(tmp_path: Path) -> None:
    member = Member(Bank(), tmp_path).load(Member(Bank()).snapshot())
    [(page,)] = member.machine.db.execute("select rootpage from sqlite_schema where name = 'accounts'")
    with next(tmp_path.glob("sqlite/*/state.db")).open("r+b") as file:
        file.seek((page - 1) * 4096)
        file.write(b"\xff" * 4096)
    with pytest.raises(CaptureFailed, match=r"damaged|malformed"):
        member.snapshot()
    with pytest.raises(DiskFailure, match="malformed"):
        member.machine.balances()
    with pytest.raises(DiskFailure, match="malformed"):
        member.apply(encode_open(1000))


def lose_a_write(monkeypatch: pytest.MonkeyPatch, data_dir: Path, name: str) -> None:
    """Let fsync fail for one file, and only once, as Linux does."""

    def fsync(fd: int) -> None:
        if any(os.path.samestat(os.fstat(fd), each.stat()) for each in data_dir.glob(f"sqlite/*/{name}")):
            monkeypatch.setattr(os, "fsync", original)
            raise OSError(errno.EIO, "lost write")

    original = os.fsync
    monkeypatch.setattr(os, "fsync", fsync)
    monkeypatch.setattr("oarlock.sqlite.write_back.sync", lambda fd: os.fsync(fd))  # for Windows


@pytest.mark.parametrize(
    "name",
    [
        "state.db",
        "state.db-wal",
        pytest.param("state.db-shm", marks=not_on_windows("Wine hides the inode of a mapped file")),
    ],
)
def test_a_lost_write_gets_into_no_snapshot_and_stops_the_member(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    member = Member(Bank(), tmp_path)
    lose_a_write(monkeypatch, tmp_path, name)
    for capture in [member.adapter.capture(), member.adapter.capture()]:
        with closing(capture), pytest.raises(CaptureFailed, match="lost write"):
            list(capture.chunks())
    with pytest.raises(DiskFailure, match="lost write"):
        member.submit(Bank.transfer, "ann", "bob", 1)


def test_a_lost_write_of_the_copy_fails_only_its_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = Member(Bank(), tmp_path)
    lose_a_write(monkeypatch, tmp_path, "copy.db")
    with pytest.raises(CaptureFailed, match="lost write"):
        member.snapshot()
    assert member.restarted().rows() == member.rows()


@pytest.mark.parametrize(
    ("free", "reason"),
    [([20_000], "twice the database's"), ([10**9, 10], "nearly full"), ([10**9, 10**9, 10], "nearly full")],
)
def test_checksums_do_not_fill_the_disk(
    monkeypatch: pytest.MonkeyPatch, free: list[int], reason: str
) -> None:
    usage, left = shutil.disk_usage("."), iter(free)
    with closing(Member(Bank()).adapter.backend.capture_state(0)) as capture:
        monkeypatch.setattr(shutil, "disk_usage", lambda path: usage._replace(free=next(left)))
        with pytest.raises(CaptureFailed, match=reason):
            list(capture.add_checksums({}))


def test_unchanged_code_can_give_a_follower_a_snapshot_before_its_replay_ends(tmp_path: Path) -> None:
    """A new leader may need that follower to commit the rest of its replay."""

    def after_transfers(cls: Any, count: int) -> CheckedMachine:
        member = Member(cls())
        with closing(CheckedMachine(member.adapter, tmp_path)) as checked:
            apply_inline(checked, *member.entries(*[member.encode(Bank.transfer, "ann", "bob", 1)] * count))
            return checked

    after_transfers(Bank, 3)
    with closing(after_transfers(Bank, 2).capture()) as capture:
        assert Member(Bank()).load(b"".join(capture.chunks())).machine.last_id() == 2
    with pytest.raises(oarlock.OarlockError, match="only verified"):
        after_transfers(IndexedBank, 2).capture()
