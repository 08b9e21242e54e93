"""Each command is one transaction, whose effect is the same on every member."""

import random
import sqlite3
from collections.abc import Callable
from contextlib import closing
from datetime import date
from http import HTTPMethod, HTTPStatus
from typing import Any, NamedTuple

import pytest

import oarlock
from oarlock import CommandFailed, DiskFailure, UsageError
from oarlock.machine.clock import QueryClock
from oarlock.sqlite import working_copy, written_tables
from oarlock.sqlite.machine import behind
from tests.settings import seed_or
from tests.sqlite.members import Leader, Member, RollingScript, Script, SharingScript

ANN, BOB = "insert into parents values (1, 'ann')", "insert into parents values (2, 'bob')"


@pytest.fixture(params=[Member, Leader])
def kind(request: pytest.FixtureRequest) -> type[Member]:
    return request.param


@pytest.fixture(params=[Script, SharingScript])
def member(request: pytest.FixtureRequest, kind: type[Member]) -> Member:
    return kind(request.param())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sql", "reason"),
    [
        *((each, "one transaction") for each in ("commit", "END", "begin", "rollback")),
        ("attach ':memory:' as other", "only the main database"),
        ("detach oarlock", "only the main database"),
        ("vacuum", "VACUUM"),
        ("pragma foreign_keys = off", "pragmas"),
        ("select * from pragma_page_count", "pragmas"),
        ("create temp table t (a)", "temporary"),
        ("create table TEMP.t (a)", "temporary"),
        ("create temp view v as select 1", "temporary"),
        ("create temp trigger t after insert on parents begin select 1; end", "temporary"),
        ("create trigger temp.t after insert on parents begin select 1; end", "temporary"),
        ("create table oarlock.t (a)", "your own tables"),
        ("drop table oarlock_reset", "your own tables"),
        ("analyze", "INDEXED BY"),
        ("create virtual table t using fts4(a)", "virtual tables"),
        ("select count(*) from dbstat", "dbstat"),
        ("select random()", "converts by itself"),
        ("select RandomBlob(4)", "converts by itself"),
        ("select sqlite_version()", "converts by itself"),
        ("select total_changes()", "rowcount"),
        *(
            (f"select {each}", "converts by itself")
            for each in ("current_timestamp", "date()", "time('NOW')", "strftime('%s')", "date(x'6e6f7700')")
        ),
        ("select datetime('2020-01-01', 'localtime')", "time zone"),
        (f"update parents set id = {2**63 - 1}", "at random"),
        ("insert or rollback into parents values (2, 'ann')", "UNIQUE"),
        ("insert into children values (1, 99, 5)", "FOREIGN KEY"),
        (f"insert into children values ({2**63 - 2}, 1, 1)", "at random"),
        ("; /**/ create table t (a unique on conflict rollback)", "only `schema` and upgrades"),
        ("alter table notes add p references parents deferrable initially deferred", "only `schema`"),
        ("with t as (select 1) INSERT/**/Or -- \n RollBack into parents values (2, 'ann')", "UNIQUE"),
        ("insert into notes values ('b', cast(x'ff' as text)) returning value", "Could not decode"),
        ("alter table notes add column done varchar(5) default FALSE", "integer column"),
        ("select :name", "as a dict"),
        ("select ?32767", "32766"),
        ("select 1; select 2", "one statement"),
    ],
)
def test_a_refused_statement_undoes_its_command_and_no_other(member: Member, sql: str, reason: str) -> None:
    batch = [["insert into notes values ('a', 1)"], [ANN, sql], [BOB]]
    before, failure, after = member.apply(*(member.encode(Script.run, each) for each in batch))
    assert before == after == []
    if isinstance(member, Leader) and reason in ("converts by itself", "time zone"):
        assert len(member.rows()["parents"]) == 2
        return
    assert isinstance(failure, CommandFailed)
    assert reason in str(failure)
    assert member.rows() == {"notes": [("a", 1)], "parents": [(2, "bob")]}


@pytest.mark.parametrize("name", ["executescript", "commit", "cursor"])
def test_the_database_only_executes(name: str) -> None:
    with pytest.raises(AttributeError, match="only `execute` and `executemany`"):
        getattr(Script().db, name)


@pytest.mark.parametrize("later", [[], [BOB]])
def test_a_caught_rollback_still_fails_the_command(member: Member, later: list[str]) -> None:
    with pytest.raises(CommandFailed, match="rolled the whole command back"):
        member.run(ANN, "insert or rollback into parents values (3, 'ann')", *later, catches=True)
    assert member.rows() == {}


def test_a_command_continues_after_a_caught_constraint(member: Member) -> None:
    member.run(ANN, ANN, BOB, catches=True)
    assert len(member.rows()["parents"]) == 2


def test_a_nested_command_is_undone_alone(member: Member) -> None:
    member.submit(Script.run_each, [[ANN], [BOB, ANN]])
    assert member.rows() == {"parents": [(1, "ann")]}


@pytest.mark.parametrize("default", ["current_timestamp", "(random())", "(datetime('now'))"])
@pytest.mark.parametrize("kind", [Member])
def test_the_default_of_a_column_is_deterministic(member: Member, default: str) -> None:
    member.run(f"create table t (a, b default {default})")
    for each in (member, member.restarted()):
        with pytest.raises(CommandFailed, match="would differ between members"):
            each.run("insert into t (a) values (1)")


def test_functions_work_on_given_values(member: Member) -> None:
    member.run("create table t (at check (date(at) not null))", "create index by_day on t (date(at))")
    member.run("insert into t values ('2024-02-28 10:00')", "alter table t rename to times")
    sql = "select date(at, '+2 days'), strftime('now', at) from times where date(at) = '2024-02-28'"
    assert member.restarted().run(sql) == member.machine.select(sql) == [["2024-03-01", "now"]]
    sql = "select value from json_each('[4]')"
    assert member.run(sql) == member.machine.select(sql) == [[4]]


def test_the_last_rowid_does_not_depend_on_earlier_commands(member: Member) -> None:
    assert member.submit(Script.insert, BOB) == 2
    for each in (member.restarted(), member):
        assert each.run("select last_insert_rowid(), changes()") == [[0, 1]]
        assert each.submit(Script.insert, "insert or ignore into parents values (7, 'bob')") is None
        assert each.submit(Script.insert, f"with t as (select 1) {BOB} on conflict do nothing") is None
        assert each.submit(Script.insert, f"{BOB} on conflict do update set name = 'rob'") == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    "last",
    ["select 1", ANN, "drop table notes", f"update parents set id = {2**63 - 1} - id", "delete from parents"],
)
def test_a_command_sees_no_counters_of_its_predecessor(member: Member, last: str) -> None:
    batch = [[ANN, BOB, last], ["select last_insert_rowid(), changes()"]]
    assert member.apply(*(member.encode(Script.run, each) for each in batch))[1] == [[0, 1]]


def test_a_caught_type_error_keeps_the_rows_that_plain_sqlite_keeps(member: Member, tmp_path: Any) -> None:
    create = "create table t (a integer) strict"
    statements = ["insert into t values (1), ('text')", "select a from t"]
    expected = run_plainly(tmp_path / "plain.db", [create, *statements], catches=True)
    member.run(create)
    assert member.restarted().run(*statements, catches=True) == expected
    batch = [member.encode(Script.run, each, True) for each in ([ANN], statements)]
    assert member.apply(*batch) == [[], expected]


@pytest.mark.slow
@pytest.mark.parametrize("sql", [ANN, "drop table notes", "begin", "pragma query_only = off", "vacuum"])
def test_a_query_cannot_write(member: Member, sql: str) -> None:
    with pytest.raises(UsageError):
        member.adapter.read(lambda: member.machine.select(sql), QueryClock(0))


def test_an_unfinished_cursor_keeps_no_query_at_an_old_state(member: Member) -> None:
    member.run(ANN, BOB)
    kept = member.adapter.read(lambda: member.machine.db.execute("select * from parents"), QueryClock(0))
    direct = member.machine.db.execute("select id from parents")
    member.run("delete from parents")
    assert member.machine.select("select * from parents") == []
    assert direct.fetchmany(5) == [(1,), (2,)]
    with pytest.raises(sqlite3.ProgrammingError, match="closed cursor"):
        kept.fetchone()


def test_rows_are_read_on_demand_and_beside_nested_commands() -> None:
    class Moving(Script):
        @oarlock.command
        def move(self) -> int:
            for (name,) in self.db.execute("delete from parents returning name"):
                self.run([f"insert into notes values ('{name}', 0)"])
            endless = self.db.execute(
                "with n (is_returning) as (select 7 union all select 7 from n) select * from n"
            )
            return endless.fetchone()[0]

    machine = Moving()
    machine.run([ANN, BOB])
    assert machine.move() == 7
    assert machine.select("select key from notes where value = 0") == [["ann"], ["bob"]]


@pytest.mark.parametrize(("cls", "commits"), [(SharingScript, 2), (Script, 4), (RollingScript, 4)])
def test_commands_share_a_commit_only_where_that_makes_no_difference(cls: Any, commits: int) -> None:
    member, seen = Member(cls()), list[str]()
    member.adapter.backend.store.copy.writer.raw.set_trace_callback(seen.append)
    member.apply(*(member.encode(Script.run, [sql]) for sql in (ANN, "drop table notes", BOB, "select 1")))
    assert sum(each.startswith("commit") for each in seen) == commits


@pytest.mark.parametrize("catches", [False, True])
def test_a_batch_that_sqlite_has_rolled_back_stops_the_member(catches: bool) -> None:
    """Otherwise, the earlier commands of the batch would be acknowledged without their rows."""
    member = Member(RollingScript())
    member.run(BOB)
    member.adapter.backend.store.copy._may_share = (
        True  # As if the check of the schema had missed a ROLLBACK.
    )
    with pytest.raises(DiskFailure, match="UNIQUE"):
        member.apply(
            member.encode(Script.run, [ANN]),
            member.encode(Script.run, ["insert into parents values (3, 'bob')"], catches),
        )


def test_a_failed_read_keeps_no_query_at_an_old_state(member: Member) -> None:
    member.run(ANN)
    with pytest.raises(sqlite3.OperationalError, match="decode") as _kept:
        member.machine.select("select cast(x'ff' as text) from parents")
    member.run(BOB, "alter table notes add column has_text integer default false")
    assert member.machine.select("select count(*) as a$b from parents") == [[2]]


def test_a_drop_does_not_depend_on_unfinished_cursors() -> None:
    class Dropping(Script):
        @oarlock.command
        def drop(self) -> None:
            _kept = self.db.execute("select * from sqlite_schema")
            self.db.execute("drop table notes")

    (machine := Dropping()).drop()
    assert machine.select("select 1 from sqlite_schema where name = 'notes'") == []


@pytest.mark.parametrize("is_forgotten", [False, True])
@pytest.mark.parametrize(
    "sql",
    [
        "update LOW set id = (select n from wanted)",
        "update or fail low set id = (select n from wanted)",
        "insert into low values (1) on conflict do update set id = (select n from wanted)",
        "insert into entrance select n from wanted",
        "delete from entrance",
        "update keys set key = (select n from wanted)",
        "update entrance set n = (select n from wanted)",
    ],
)
def test_a_high_rowid_is_found_however_a_cached_statement_stores_it(
    sql: str, is_forgotten: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = Member(SharingScript())
    if is_forgotten:
        monkeypatch.setattr(written_tables, "CACHED_STATEMENTS", 1)
    member.run(
        "create table wanted as select 1 as n",
        "create table Low (id integer primary key)",
        "create table keys (key primary key) without rowid",
        "create table follower (id integer primary key references keys on update cascade)",
        "create view entrance as select 1 as n",
        "create trigger a instead of insert on entrance begin replace into low values (new.n); end",
        "create trigger b instead of delete on entrance begin replace into low select n from wanted; end",
        "create trigger c instead of update on entrance begin "
        "insert into children (id) values (new.n); delete from children; end",
        *(f"insert into {name} values (1)" for name in ("low", "keys", "follower")),
    )
    member.run(sql)
    if "or fail" in sql:
        member.run("insert into low values (2)")
    member.run(f"update wanted set n = {2**63 - 2}")
    with pytest.raises(CommandFailed, match="at random"):
        member.run(sql, catches=True)


def test_a_command_probes_only_the_tables_that_it_writes(member: Member) -> None:
    member.run("create table untouched (a)")
    member.run(ANN)
    seen: list[str] = []
    member.adapter.backend.store.copy.writer.raw.set_trace_callback(seen.append)
    for _ in range(2):
        member.run("select 1", "update parents set name = 'x'")
    assert '"parents"' in "".join(seen)
    assert "untouched" not in "".join(seen)


def test_an_exhausted_counter_is_no_full_disk(member: Member) -> None:
    with pytest.raises(CommandFailed, match="at random"):
        member.run(
            *(f"insert into children (id) values ({key})" for key in (2**63 - 1, "null")), catches=True
        )


@pytest.mark.parametrize(
    ("value", "error"),
    [
        (2**63, "OverflowError"),
        ("\ud800", "UnicodeEncodeError"),
        (date.min, "UsageError"),
        ([], "UsageError"),
    ],
)
def test_a_bad_parameter_fails_alike_whatever_is_cached(value: Any, error: str) -> None:
    class Binding(Script):
        @oarlock.command
        def bind(self) -> None:
            self.db.execute("select ?", (1,))
            for _ in self.db.execute("values (1), (2), (3)"):
                self.db.execute("select ?", (value,))

    with pytest.raises(CommandFailed, match=error):
        Member(Binding()).submit(Binding.bind)


def test_enums_and_booleans_are_bound_as_their_values() -> None:
    values = {"a": HTTPStatus.OK, "b": HTTPMethod.GET, "c": True, "d": bytearray(b"x"), "e": None, "f": 0.5}
    row = Script().db.execute("select :a, :b, :c, :d, :e, :f", values).fetchone()
    assert row == (200, "GET", 1, b"x", None, 0.5)


def random_statement(dice: random.Random) -> str:
    number, name = dice.randint(-1, 6), dice.choice("abcde")
    conflict = dice.choice(["abort", "fail", "ignore", "replace", "rollback"])
    return dice.choice(
        [
            *[f"insert or {conflict} into parents (name) values ('{name}'), ('{number}')"] * 2,
            f"insert or {conflict} into children values (null, {number}, {dice.randint(-1, 9)}) returning id",
            f"insert into parents (name) values ('{name}')",
            f"insert into parents (id) values ({number}), ('no integer')",
            "insert into children select null, max(id), 3 from parents",
            f"update or {conflict} children set age = age - 1 where id % 7 = {number}",
            f"delete from parents where name = '{name}' or id = {number}",
            f"replace into notes values ('{name}', {dice.random()} * last_insert_rowid())",
            f"replace into notes values ('{number}', date('2020-01-31', '{number} months'))",
            f"create table {name} as select * from parents order by id",
            f"drop table if exists {name}",
            "select count(*), total(age) from children",
        ]
    )


def run_plainly(path: Any, statements: list[str], catches: bool) -> list[Any] | None:
    """Run one transaction with `sqlite3` alone, and return its rows, or None if it fails."""
    with closing(sqlite3.connect(path, isolation_level=None)) as plain:
        plain.executescript("pragma synchronous = off; pragma foreign_keys = on; begin")
        rows = []
        for sql in [*statements, "commit"]:
            try:
                rows += map(list, plain.execute(sql))
            except sqlite3.Error:
                if not catches or sql == "commit" or not plain.in_transaction:
                    return None
        return rows


@pytest.mark.sampled(3)
@pytest.mark.parametrize("seed", range(seed_or(1), seed_or(1) + 4))
@pytest.mark.parametrize("cls", [Script, SharingScript, RollingScript])
@pytest.mark.slow
def test_the_rows_are_those_of_plain_sqlite_across_snapshots_and_restarts(
    tmp_path: Any, seed: int, cls: Any
) -> None:
    dice, path = random.Random(seed), tmp_path / "plain.db"
    with closing(sqlite3.connect(path)) as plain:
        plain.executescript(f"pragma synchronous = off; {cls.schema}")
    member, steady = Member(cls(), tmp_path), Member(cls())
    snapshot, log, outcomes = member.snapshot(), [], set()
    for _ in range(30):
        batch = [
            ([random_statement(dice) for _ in range(dice.randint(1, 4))], dice.random() < 0.4)
            for _ in range(dice.randint(1, 5))
        ]
        calls = [member.encode(Script.run, *each) for each in batch]
        log += calls
        for call in calls:
            steady.apply(call)
        results = [None if isinstance(each, CommandFailed) else each for each in member.apply(*calls)]
        assert results == [run_plainly(path, *each) for each in batch]
        outcomes.update(map(type, results))
        if dice.random() < 0.25:
            member = Member(cls(), tmp_path).load(snapshot)
            member.apply(*log)
        if dice.random() < 0.25:
            snapshot, log = member.snapshot(), []
    member.machine.write_sqlite(tmp_path / "ours.db")
    with closing(sqlite3.connect(path)) as plain, closing(sqlite3.connect(tmp_path / "ours.db")) as ours:
        assert list(ours.iterdump()) == list(plain.iterdump())
    assert member.sums() == steady.sums()
    assert outcomes == {list, type(None)}


class OutsideReader(NamedTuple):
    stop: Callable[[], None]


def test_a_command_that_reads_first_stops_a_reader_that_keeps_the_write_lock(
    kind: type[Member], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(working_copy, "_READER_MILLISECONDS", 1)
    for member in (kind(Script()), kind(SharingScript())):
        member.apply(member.encode(Script.run, [ANN], False))
        copy = behind(member.machine.db)[0].copy
        with closing(sqlite3.connect(copy.path, isolation_level=None)) as other:
            other.execute("begin immediate")
            copy.outside_readers.add(OutsideReader(other.rollback))
            [result] = member.apply(member.encode(Script.run, ["select * from parents", BOB], False))
            copy.outside_readers.clear()
            assert not isinstance(result, Exception)
            assert other.execute("select count(*) from parents").fetchall() == [(2,)]
