"""The import says what will behave differently, and its advice works."""

import sqlite3
from contextlib import closing

import pytest

from oarlock import CommandFailed
from tests.sqlite.members import Script
from tests.sqlite.plain.test_files import move_in, move_out, write
from tests.test_docs import ROOT, blocks

pytestmark = pytest.mark.slow


class Notes(Script):
    schema = """
        create table notes (title text primary key, body text);
        create table comments (note references notes on delete cascade);
        create table links (note references notes);
        create table gone (note);
        create trigger bury after delete on comments begin insert into gone values (old.note); end;
        create trigger "delete" after insert on links begin delete from gone; end;
        create table orders (status, customer);
        create index by_customer on orders (customer);
        create index by_status on orders (status);
    """


ROWS = "insert into notes values ('boat', 'old'); insert into comments values ('boat');"
UPSERT, COMPOSITE_INDEX = blocks(ROOT / "docs/guide/library/sqlite-files.md", "sql")
REPLACE = "replace into notes values ('boat', 'new')"


@pytest.fixture(autouse=True)
def _in_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def warnings_in(caplog):
    return [each.getMessage() for each in caplog.records if each.getMessage().startswith("notes.db: ")]


def test_the_warnings_name_the_tables_that_replace_now_changes(caplog):
    leader = move_in(path := write(Notes.schema + ROWS, "notes.db"), Notes)
    acting, checked, triggers = warnings_in(caplog)
    assert "rows: comments to notes (on delete cascade). " in acting
    assert "ON CONFLICT DO UPDATE" in acting
    assert "fail: links to notes. " in checked
    assert "the delete triggers of comments also" in triggers
    with closing(sqlite3.connect(path)) as plain:
        plain.execute(REPLACE)
        assert plain.execute("select count(*) from comments").fetchall() == [(1,)]
    leader.run(UPSERT)
    assert leader.rows() == {"comments": [("boat",)], "notes": [("boat", "painted")]}
    leader.run(REPLACE)
    assert leader.rows() == {"gone": [("boat",)], "notes": [("boat", "new")]}


def test_a_composite_index_takes_the_place_of_statistics(caplog):
    orders = "".join(f"insert into orders values ('open', {each});" for each in range(50))
    leader = move_in(write(f"{Notes.schema} {orders} analyze", "notes.db"), Notes)
    assert "slower index for orders. " in warnings_in(caplog)[-1]
    with pytest.raises(CommandFailed, match="an index on all columns"):
        leader.run("analyze")
    leader.run(COMPOSITE_INDEX)
    assert leader.machine.select("select count(*) from orders") == [[50]]  # EXPLAIN rereads no schema.
    plan = leader.machine.select("explain query plan select * from orders where status = 1 and customer = 2")
    assert "by_status_and_customer" in str(plan)


def test_neither_a_simple_file_nor_an_export_gets_a_warning(caplog):
    class Simple(Script):
        schema = "create table notes (title text primary key);"

    exported = move_out(move_in(write(Notes.schema + ROWS), Notes))
    caplog.clear()
    move_in(exported.rename("notes.db"), Notes)
    move_in(write(f"{Simple.schema} analyze", "simple.db"), Simple)
    assert [each for each in caplog.records if each.levelname == "WARNING"] == []
