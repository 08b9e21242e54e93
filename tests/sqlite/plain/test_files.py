"""A plain file moves in with exactly its rows, or is refused, and it moves out again."""

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path
from tempfile import mkdtemp

import pytest

import oarlock
from oarlock.library.backup_file import read_backup
from oarlock.library.past.replay import newest_snapshot
from oarlock.machine.versions import encode_switch
from oarlock.sqlite.plain.exporting import export
from tests.platforms import WINDOWS
from tests.sqlite.members import Follower, Leader, Script

pytestmark = pytest.mark.slow


class Blog(Script):
    schema = """
        create table posts (id integer primary key autoincrement, title text unique, likes int default 0);
        create table tags (post references posts, tag check (tag != ''), size as (length(tag)) stored);
        create table settings (key primary key, value) without rowid;
        create index by_tag on tags (lower(tag));
        create virtual table search using fts5(title, content='');
        create trigger indexed after insert on posts begin
            insert into search (rowid, title) values (new.id, new.title);
        end;
        create view titles as select title from posts;
        insert into settings values ('initial', 1);
    """


class LaterBlog(Blog, version=3):
    @oarlock.upgrade(to=2)
    def add_drafts(self) -> None:
        self.db.execute("create table drafts (title)")

    @oarlock.upgrade(to=3)
    def double_likes(self) -> None:
        self.db.execute("update posts set likes = 2 * likes")


ROWS = """
    insert into posts (title, likes) values ('Grüße 🚣', 1), ('oars', 2), ('gone', 3);
    delete from posts where id = 3;
    insert into tags (rowid, post, tag) values (7, 1, x'00ff'), (9, 2, 0.1), (11, null, char(97, 0, 98));
    update settings set key = 'edited';
    pragma user_version = 12;
"""
QUERIES = [
    *(f"select rowid, * from {each}" for each in ("posts", "tags", "sqlite_sequence", "search('oars')")),
    *("select * from settings", "select * from titles order by 1", "pragma user_version"),
]
ODD_NAME = "blog#.db" if WINDOWS else "blog?#.db"
"""These characters would be special in a URI."""


@pytest.fixture(autouse=True)
def _in_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def write(script=Blog.schema + ROWS, name=ODD_NAME):
    with closing(sqlite3.connect(name)) as database:
        database.executescript(f"pragma synchronous = off; {script}")
    return Path(name)


def contents(path):
    with closing(sqlite3.connect(path)) as database:
        return [database.execute(each).fetchall() for each in QUERIES]


def restore(path, machine):
    data = Path(mkdtemp(dir="."))
    try:
        oarlock.restore(path, data, name="a", initial_cluster="a=http://127.0.0.1:1", machine=machine)
    except oarlock.OarlockError:
        assert not list(data.iterdir())
        raise
    return data


def move_in(path, cls=Blog):
    snapshot = b"".join(read_backup(newest_snapshot(restore(path, cls())))[1])
    return Leader(cls()).load(snapshot)


def move_out(member):
    export([member.snapshot()], path := Path(mkdtemp(dir="."), "out.db"))
    return path


@pytest.mark.parametrize(
    "script",
    [
        f"pragma encoding = 'utf-16be'; pragma page_size = 512; {Blog.schema}",
        f"pragma page_size = 65536; pragma auto_vacuum = full; pragma journal_mode = wal; {Blog.schema}",
        Blog.schema.replace("text unique, likes int default 0", "VARCHAR(80), UNIQUE ([title])")
        + 'alter table posts add "likes" INTEGER DEFAULT 0;',
    ],
    ids=["utf-16", "pages", "wording"],
)
def test_the_rows_move_in_and_out_unchanged(script):
    member = move_in(path := write(f"{script} {ROWS} analyze"))
    assert member.adapter.logs_statements
    assert "sqlite_stat1" not in member.rows()
    assert contents(move_out(member)) == contents(path)
    found = member.run("insert into posts (title) values ('more oars')", "select rowid from search('oars')")
    assert found == [[2], [4]]


@pytest.mark.parametrize(("mode", "suffix"), [("wal", "-wal"), ("delete", "-journal")])
def test_a_crashed_program_leaves_its_committed_rows_and_its_files_stay_untouched(mode, suffix):
    (crashed := Path("crashed")).mkdir()
    with closing(sqlite3.connect("live.db")) as live:
        live.executescript(f"""
            pragma journal_mode = {mode}; pragma cache_size = 1; begin; {Blog.schema} {ROWS} commit;
            begin; delete from tags; insert into settings values ('large', zeroblob(500000));""")
        for name in ("live.db", f"live.db{suffix}"):
            Path(shutil.copy(name, crashed)).chmod(0o400)
    crashed.chmod(0o500)
    source = crashed / "live.db"
    if not WINDOWS:
        Path("link").symlink_to(source)
        source = Path("link")
    before = {each: each.read_bytes() for each in crashed.iterdir()}
    assert contents(move_out(move_in(source))) == contents("live.db")
    assert {each: each.read_bytes() for each in crashed.iterdir()} == before
    crashed.chmod(0o700)


def test_only_the_same_rows_give_the_same_cluster():
    changes = [
        Blog.schema + ROWS,
        "pragma page_size = 1024; vacuum; analyze",
        "update posts set likes = 5 where id = 1",
        "update tags set rowid = 8 where rowid = 7",
        "update sqlite_sequence set seq = 9",
        "pragma user_version = 13",
    ]
    machine = Blog()
    first, *others = [(restore(write(each), machine) / "SOURCE").read_bytes() for each in changes]
    assert first == others[0]
    assert len(set(others)) == len(others)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("likes int", "likes text", "in the table posts, only the file has the column likes text"),
        (" unique", "", r"only the class has the unique index on \(title\)"),
        (" unique", " unique on conflict ignore", "on conflict ignore"),
        ("without rowid", "", "only the class has the option without rowid"),
        ("key primary key, value", "value, key primary key", r"the order \(value, key\)"),
        ("lower(tag)", "upper(tag)", "in the index by_tag"),
        ("new.title", "'x'", "in the trigger indexed"),
        ("pragma", "create table more (x); pragma", "only the file has the table more"),
        ("(9, 2,", "(9, 5,", "1 from tags to posts"),
        ("(9, 2,", f"({2**63 - 1}, 2,", "tags, an INTEGER PRIMARY KEY must be below"),
        ("'edited'", "cast(x'ff' as text)", "in the table settings: .*UTF-8"),
        ("pragma", "pragma ignore_check_constraints = 1; update tags set tag = ''; pragma", "CHECK"),
        ("pragma", "delete from search_data where id > 10; pragma", "damaged"),
        ("pragma", "create view oarlock_version as select 2; pragma", "but Blog has version 1"),
    ],
)
def test_a_file_that_does_not_fit_is_refused_with_the_difference(old, new, message):
    with pytest.raises((oarlock.UsageError, oarlock.StorageError), match=message):
        restore(write((Blog.schema + ROWS).replace(old, new)), Blog())


def test_a_damaged_file_is_refused():
    data = (path := write()).read_bytes()
    for damaged in (data[:-1], data[:-4096], data[:50], data.replace(b"oars", b"ears", 1)):
        path.write_bytes(damaged)
        with pytest.raises(oarlock.StorageError, match=r"damaged|malformed"):
            restore(path, Blog())


def test_a_file_that_is_being_written_is_refused(monkeypatch):
    path, copy = write(), shutil.copyfile
    growth = "insert into settings values ('large', zeroblob(50000))"
    monkeypatch.setattr(shutil, "copyfile", lambda *paths: (copy(*paths), write(growth)))
    with pytest.raises(oarlock.UsageError, match="stop the program"):
        restore(path, Blog())


@pytest.mark.parametrize("machine", [None, Blog])
def test_a_file_needs_an_instance(machine):
    with pytest.raises(oarlock.UsageError, match="machine=Blog"):
        restore(write(), machine)


def test_each_upgrade_runs_once_however_often_the_rows_move():
    path = write()
    for version in (1, 3):
        member = move_in(path, LaterBlog)
        assert (member.adapter.version, member.adapter.backend.surprises) == (version, {})
        member.apply(encode_switch(3))
        assert member.run("select likes from posts order by id") == [[2], [4]]
        path = move_out(member)
    with pytest.raises(oarlock.UsageError, match="fits the versions 2 and 3"):
        move_in(write("drop view oarlock_version", path), LaterBlog)
    assert move_in(write("create view oarlock_version as select 2", path), LaterBlog).adapter.version == 2


def test_the_revision_of_alembic_tells_versions_with_equal_tables_apart():
    first = "create table alembic_version (version_num); insert into alembic_version values ('1a6f')"

    class Migrated(Script, version=2):
        schema = first

        @oarlock.upgrade(to=2)
        def migrate(self) -> None:
            self.db.execute("update alembic_version set version_num = '2b7e'")

    assert move_in(write(first), Migrated).adapter.version == 1
    with pytest.raises(oarlock.UsageError, match="only the file has the revision 3c8d"):
        move_in(write("update alembic_version set version_num = '3c8d'"), Migrated)


def test_an_exported_file_needs_the_revision_of_its_version():
    def application(revision):
        class Migrated(oarlock.SqliteMachine, version=2):
            @oarlock.upgrade(to=2)
            def migrate(self) -> None:
                self.db.execute(f"create table alembic_version as select '{revision}' version_num")

        return Migrated

    (member := Leader(application("1a6f")())).apply(encode_switch(2))
    path = move_out(member)
    assert move_in(path, application("1a6f")).adapter.version == 2
    with pytest.raises(oarlock.UsageError, match="only the file has the revision 1a6f"):
        move_in(path, application("9e0d"))


def test_an_export_that_lacks_parts_of_the_class_moves_in_with_a_warning(caplog):
    def application(*tables):
        class Modelled(Script, version=2):
            schema = ""

            @oarlock.upgrade(to=2)
            def create_tables(self) -> None:
                for each in tables:
                    self.db.execute(f"create table {each}")

        return Modelled()

    (member := Leader(application("users (name)"))).apply(encode_switch(2))
    member.run("create table more (x)")
    restore(path := move_out(member), application("users (name)"))
    assert "another application" not in caplog.text
    restore(path, application("users (mail)"))
    assert "in the table users, only the class has the column mail" in caplog.text
    restore(path, application("users (name)", "orders (item)"))
    assert "only the class has the table orders" in caplog.text


def test_the_user_version_has_to_fit_a_class_that_sets_it():
    class Numbered(Blog):
        schema = f"{Blog.schema} pragma user_version = 13"

    with pytest.raises(oarlock.UsageError, match=r"user_version, only the file has the value 12"):
        restore(write(), Numbered())
    restore(write("pragma user_version = 13"), Numbered())


def test_the_upgrades_see_the_settings_of_the_instance():
    class Configured(oarlock.SqliteMachine, version=2):
        def __init__(self, sql):
            self.sql = sql

        @oarlock.upgrade(to=2)
        def create_tables(self) -> None:
            self.db.execute(self.sql)

    restore(path := write("create table pairs (b, a)"), Configured("create table pairs (a, b)"))
    with pytest.raises(oarlock.UsageError, match=r"cannot create its tables.*syntax error"):
        restore(path, Configured("create nonsense"))


def test_a_table_from_a_command_moves_in_again_but_one_from_the_shell_does_not():
    (member := Leader(Blog())).run("create table more (x)")
    path = write("insert into more values (1)", move_out(member))
    assert move_in(path).rows()["more"] == [(1,)]
    with pytest.raises(oarlock.UsageError, match="only the file has the table other"):
        move_in(write("create table other (x)", path))


def test_an_unfinished_transaction_does_not_move_out():
    (leader := Leader(Blog())).run(f"insert into settings values ('large', '{'x' * 3_000_000}')")
    follower = Follower(Blog()).follow(leader, len(leader.log) - 1)
    assert follower.adapter.backend.statement_log.fragments
    with closing(follower.adapter.capture()) as capture:
        export(capture.chunks(), Path("out.db"))
    assert [("initial", 1)] in contents("out.db")


@pytest.mark.parametrize("name", ["out.db", "out.db-wal"])
def test_no_database_is_replaced(name):
    Path(name).touch()
    with pytest.raises(oarlock.StorageError, match=f"{name}: the file exists"):
        export([Leader(Blog()).snapshot()], Path("out.db"))
