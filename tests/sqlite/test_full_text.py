"""A stale FTS5 index fails the calls that meet it, and any other corruption stops the member."""

import sqlite3
from contextlib import closing, suppress
from typing import Any

import pytest

import oarlock
from oarlock.errors import DiskFailure, UsageError
from tests.sqlite.members import Follower, Leader, Script

ADD = "insert into words (rowid, body) values (new.id, new.body);"
REMOVE = "insert into words (words, rowid, body) values ('delete', old.id, old.body);"
STALE = "an FTS5 index does not match its content"
SEARCH = "select rowid from words where words match 'paint' order by rank"
SEARCHES = [
    SEARCH,
    "select id from main.WORDS('paint') join notes on id = words.rowid order by rank",
    "select * from painted",
    f"select 1 union all select * from ({SEARCH} limit 5) union all select 2",
    f"select 1 union all select 2 union all select 3 union all select ({SEARCH})",
]
WRITES = [f"insert into found {SEARCH}", "insert into wishes values ('paint')"]


class Notes(Script):
    schema = f"""
        create table notes (id integer primary key, body text);
        create index by_body on notes (body);
        create virtual table Words using fts5 (body, content = notes, content_rowid = id);
        create trigger added after insert on notes begin {ADD} end;
        create trigger removed after delete on notes begin {REMOVE} end;
        create view painted as {SEARCH} limit 5;
        create table found (id);
        create table wishes (word);
        create trigger wished after insert on wishes begin insert into found select * from painted; end;
    """

    @oarlock.command
    def run_nested(self, statements: list[str]) -> None:
        self.db.execute("insert into notes (body) values ('outer')")
        with suppress(UsageError):
            self.run(statements)

    @oarlock.query
    def search_each(self, word: str) -> list[Any]:
        found = []
        for (key,) in self.db.execute("select 1 union all select 2 union all select 3"):
            with suppress(UsageError):
                self.db.execute("select rowid from words(?) order by rank", (word,)).fetchall()
            found.append(key)
        return found


@pytest.fixture
def leader() -> Leader:
    """REPLACE runs no delete trigger, so the index keeps the first text of a note that is gone."""
    leader = Leader(Notes())
    leader.run("insert into notes values (5, 'new oars'), (2, 'needs paint')")
    leader.run("replace into notes values (2, 'is done')", "delete from notes where id = 2")
    return leader


@pytest.mark.parametrize("sql", SEARCHES)
def test_a_query_that_meets_a_stale_index_fails_alone(leader, sql):
    backend = leader.adapter.backend
    for _ in range(2):  # The second time, the statement is in the cache.
        with pytest.raises(UsageError, match=STALE):
            backend.read(lambda: leader.machine.select(sql))
    with closing(backend.pin()) as pin, pytest.raises(UsageError, match=STALE):
        pin.read(lambda: leader.machine.select(sql))
    backend.check_storage()
    leader.run("insert into words (words) values ('rebuild')")
    backend.read(lambda: leader.machine.select(sql))


def test_a_query_can_catch_the_error_and_keeps_its_cursors_and_its_rules(leader):
    assert leader.adapter.backend.read(lambda: leader.machine.search_each("paint")) == [1, 2, 3]
    with pytest.raises(UsageError, match="ATTACH"):
        leader.machine.select("attach ':memory:' as other")


@pytest.mark.slow
@pytest.mark.parametrize("sql", SEARCHES + WRITES)
@pytest.mark.parametrize("how", ["raises", "catches", "nests"])
def test_a_command_that_meets_a_stale_index_fails_alone_in_its_batch(leader, sql, how):
    def add(body):
        return leader.encode(Script.run, [f"insert into notes (body) values ('{body}')"])

    statements = ["insert into notes (body) values ('undone')", sql, "insert into found values (0)"]
    call = (Notes.run_nested, statements) if how == "nests" else (Script.run, statements, how == "catches")
    before, failed, after = leader.apply(add("before"), leader.encode(*call), add("after"))
    assert (before, after) == ([], [])
    assert STALE in str(failed)
    assert leader.rows()["notes"] == [(5, "new oars"), (6, "before"), (7, "after")]
    assert Follower(Notes()).follow(leader).rows() == leader.rows()


def damage(leader: Leader, name: str) -> Leader:
    """Return a member in whose database the first page of a table or an index is overwritten."""
    [(page,)] = leader.machine.select(f"select rootpage from sqlite_schema where name = '{name}'")
    snapshot = bytearray(leader.snapshot())
    start = snapshot.index(b"SQLite format 3") + (page - 1) * 4096
    snapshot[start : start + 4096] = b"\xff" * 4096
    return Leader(Notes()).load(bytes(snapshot))


def test_other_corruption_in_a_query_stops_the_member(leader):
    member = damage(leader, "by_body")
    with pytest.raises(DiskFailure, match="malformed") as raised:
        member.machine.select("select id as words from notes where body = 'words'")
    assert raised.value.__cause__.sqlite_errorcode == sqlite3.SQLITE_CORRUPT
    with pytest.raises(DiskFailure):
        member.adapter.backend.check_storage()


def test_other_corruption_in_a_command_stops_the_member_although_a_trigger_fills_the_index(leader):
    with pytest.raises(DiskFailure, match="malformed"):
        damage(leader, "by_body").run("insert into notes (body) values ('rope')")
