"""Savepoints, pragmas, FTS5 and the output of `.schema` work as users of `sqlite3` expect."""

import sqlite3
from contextlib import closing
from typing import Any

import pytest

import oarlock
from oarlock import CommandFailed, UsageError
from oarlock.machine.versions import encode_switch
from tests.sqlite.members import Follower, Leader, Member, Script, SharingScript
from tests.sqlite.test_statement_log import ANN, BOB, assert_replays


class Search(SharingScript):
    schema = f"""{SharingScript.schema};
        create virtual table texts using fts5(title, body);
        create virtual table names using fts5(name, content=parents);
        insert into texts values ('oar', 'boat boat'), ('boat', 'oar oar');
    """


@pytest.mark.parametrize(
    "sql",
    [
        "savepoint a",
        "pragma table_info(parents)",
        "pragma foreign_keys = on",
        "pragma user_version = 1",
        "select * from pragma_index_list('parents')",
        "create virtual table t using fts5(a)",
    ],
)
def test_an_old_entry_is_refused_what_is_allowed_today(sql: str) -> None:
    class Cached(Script):
        schema = f"{Script.schema};{sql.replace(' t ', ' other ')}"

    Leader(Script()).run(sql)
    with pytest.raises(CommandFailed, match="are not allowed"):
        Member(Cached()).run(sql)


@pytest.mark.parametrize("name", ["user_version", 'main."APPLICATION_ID"'])
def test_the_numbers_of_the_application_are_a_part_of_the_state(name: str) -> None:
    leader = Leader(SharingScript())
    before = leader.sums()
    leader.run(f"pragma {name} = 4", f"pragma {name}(5);")
    with pytest.raises(CommandFailed):
        leader.run(f"pragma {name} = 6", "fail")
    with pytest.raises(UsageError, match="only a command"):
        leader.machine.select(f"pragma {name} = 7")
    follower = Follower(SharingScript()).follow(leader)
    for each in (leader, follower, Leader(SharingScript()).load(leader.snapshot())):
        assert each.machine.select(f"pragma {name}") == [[5]]
        assert each.sums() == leader.sums() != before


def test_savepoints_have_the_syntax_of_sqlite() -> None:
    leader = Leader(Script())
    leader.run(
        'SAVEPOINT "a b";', ANN, "rollback transaction to savepoint [A B]", BOB, "release 'a b' -- end"
    )
    assert leader.rows() == {"parents": [(2, "bob")]}
    with pytest.raises(UsageError, match="only a command"):
        leader.machine.select("savepoint a")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sql", "reason"),
    [
        ("release command", "no such savepoint"),
        ("release command -- oarlock", "no such savepoint"),
        ("rollback transaction named to command", "plain name"),
        ("insert into notes select name, 1 from pragma_table_list", "read them first"),
        ("insert into notes select 'a', data_version from pragma_data_version", "differs between members"),
        ("pragma temp.user_version = 1", "not allowed"),
        ("delete from main.texts_data", "belongs to FTS5"),
        ("create view v as select * from texts_idx", "belongs to FTS5"),
        ("create virtual table oarlock.t using fts5(a)", "your own tables"),
        (f"update texts set rowid = {2**63 - 1} where rowid = 1", "must be below"),
        ("insert into names (names, rowid, name) values ('delete', 1, 'ann')", "rebuild"),
    ],
)
def test_what_could_make_members_differ_fails_only_its_command(sql: str, reason: str) -> None:
    leader = Leader(Search())
    leader.run("update texts set body = 'b'")
    with pytest.raises(CommandFailed, match=reason):
        leader.run(sql)
    leader.apply(leader.encode(Script.run, [sql], True), leader.encode(Script.run, [ANN]))
    assert leader.rows()["parents"] == [(1, "ann")]
    assert_replays(leader)


def test_the_checksums_cover_the_content_of_fts5_but_not_the_layout_of_its_index() -> None:
    leader = Leader(Search())
    leader.run("insert into texts values ('a', 'b')")
    rows, sums = leader.rows(), leader.sums()
    leader.run("insert into texts (texts) values ('optimize')")
    assert (leader.rows() != rows, leader.sums()) == (True, sums)
    leader.run("update texts set body = 'c' where body = 'b'")
    assert leader.sums() != sums


def test_an_option_of_fts5_is_undone_with_its_command() -> None:
    leader, best = Leader(Search()), "select rowid from texts('oar') order by rank limit 1"
    with pytest.raises(CommandFailed):
        leader.run("insert into texts (texts, rank) values ('rank', 'bm25(100, 1)')", "fail")
    assert leader.run(f"delete from texts where rowid = ({best})", best) == [[1]]
    assert_replays(leader)


def test_a_rebuilt_database_keeps_its_search() -> None:
    leader = Leader(Search())
    follower = Follower(Search()).follow(leader)
    store = follower.adapter.backend.store
    store.replace(store.rebuilt(old := store.copy))
    leader.run("delete from texts where title match 'oar'", "alter table texts rename to pages")
    assert (store.copy is old, follower.follow(leader).sums()) == (False, leader.sums())
    assert follower.machine.select("select highlight(pages, 0, '<', '>') from pages('boat')") == [["<boat>"]]


@pytest.mark.parametrize("step", ["analyze", "vacuum"])
def test_the_definitions_that_the_shell_lists_are_a_schema(step: str) -> None:
    own = "create table own_content (a); create virtual table own using fts5(a, content=own_content)"
    names = "select name from sqlite_schema where name not like 'sqlite_stat%' order by name"
    with closing(sqlite3.connect(":memory:")) as plain:
        plain.executescript(f"{Search.schema}; {own}; {step}")
        listed = "".join(f"{sql};\n" for (sql,) in plain.execute("select sql from sqlite_schema") if sql)

        class Pasted(Script):
            schema = listed.replace("CREATE TABLE '", "CREATE TABLE IF NOT EXISTS '")

        assert Pasted().db.execute(names).fetchall() == plain.execute(names).fetchall()


def test_a_lost_index_is_reported(caplog: Any) -> None:
    class Replaced(Script, version=2):
        schema = "create table t (a, b, c);" + "".join(f"create index by_{x} on t ({x});" for x in "abc")

        @oarlock.upgrade(to=2)
        def replace(self) -> None:
            self.run(["drop index by_a", "drop table t", "create table t (a, b unique, c)"])

    assert Leader(Replaced()).apply(encode_switch(2)) == [2]
    assert [f"lost the index by_{x}" in caplog.text for x in "abc"] == [False, False, True]
