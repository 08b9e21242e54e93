"""The statements that a leader logs give every member the rows that plain `sqlite3` would have."""

import gc
import random
import sqlite3
import sys
import uuid
from contextlib import closing, suppress
from datetime import UTC, datetime
from typing import Any

import pytest

import oarlock
from oarlock import Busy, CommandFailed, SessionExpired, UsageError, WrongVersion
from oarlock.machine import Command
from oarlock.machine.built_in import sessions
from oarlock.machine.built_in.extensions import encode_enable
from oarlock.machine.built_in.sessions import encode_close
from oarlock.machine.levels import LEVEL
from oarlock.machine.ports import Diverged
from oarlock.machine.values.calls import encode_call
from oarlock.machine.versions import encode_switch
from oarlock.sqlite import recording
from tests.settings import seed_or
from tests.sqlite.members import Follower, Leader, Member, RollingScript, Script, SharingScript

ANN, BOB = "insert into parents values (1, 'ann')", "insert into parents values (2, 'bob')"


def assert_replays(leader: Leader) -> None:
    """A class without any command gets the same rows."""
    cls = type(leader.machine)

    class Bare(oarlock.SqliteMachine, version=leader.adapter.code_version):
        schema = cls.schema

    follower = Follower(Bare()).follow(leader)
    assert (follower.rows(), follower.sums()) == (leader.rows(), leader.sums())


# ---- The same rows as plain SQLite


SAVEPOINTS = ["command", "nested", "s0"]
"""Oarlock uses these names, too."""
SEARCH = """;
    create virtual table texts using fts5(body);
    create virtual table names using fts5(name, content='');
    create trigger named after insert on parents begin
        insert into names (rowid, name) values (new.id, new.name);
    end;
"""


def draw_statement(dice: random.Random) -> str:
    a, b, name = dice.randrange(8), dice.randrange(8), dice.choice("abcdef")
    how = dice.choice(["", "", "or fail", "or ignore", "or replace", "or rollback"])
    return dice.choice(
        [
            f"insert {how} into parents values ({a}, '{name}'), ({b}, '{name}{b}')",
            f"insert {how} into parents (name) values ('{name}') returning id",
            f"insert {how} into children (parent, age) values ({a}, 1), ({a}, {b - 2})",
            f"insert into children (parent, age) select id, {b} from parents limit 2",
            f"insert into parents values ({a + 8}, null), ('no number', null)",
            f"update {how} parents set id = id + 1 where id >= {a}",
            f"update {how} children set age = age - {a} returning id, age",
            f"delete from parents where id in (select id from parents where name >= '{name}' limit 1)",
            f"with t (n) as (values ({a})) delete from children where age in t",
            f"replace into notes values ('{name}', last_insert_rowid() || ' ' || changes())",
            f"insert into notes values ('{name}', 1) on conflict do update set value = value || 'x'",
            f"/* first */ insert into extra (n) values ({a})",
            dice.choice(["create table extra (n check (date(n) not null))", "drop table extra"]),
            dice.choice(["alter table extra add more", "create unique index one on extra (n)"]),
            "select last_insert_rowid(), changes(), count(*) from children",
            *[f"savepoint {dice.choice(SAVEPOINTS)}"] * 2,
            f"{dice.choice(['release', 'rollback to'])} {dice.choice(SAVEPOINTS)}",
        ]
    )


def draw_search(dice: random.Random) -> str:
    key, word = dice.randrange(1, 12), dice.choice("abcdef")
    return dice.choice(
        [
            f"insert into texts values ('{word} {word}{key}')",
            f"insert into texts (rowid, body) values ({key}, '{word}')",
            f"insert into texts (rowid, body) values (null, 'a'), ({key}, '{word}')",
            f"update texts set body = body || ' {word}' where rowid = {key}",
            f"delete from texts where rowid in (select rowid from texts('{word}') order by rank, 1 limit 1)",
            f"select rowid, rank from texts('{word}*')",
            f"select rowid from names('{word}')",
            "insert into texts (texts) values ('optimize')",
        ]
    )


def draw_steps(dice: random.Random, draws: list[Any], depth: int = 0) -> list[Any]:
    """Each step is a statement or a nested command, and says whether its error is caught."""
    steps = []
    for catches in dice.choices([True, False], [4, 1], k=dice.randint(1, 4)):
        is_nested = dice.random() < 0.25 > depth / 8
        steps.append([draw_steps(dice, draws, depth + 1) if is_nested else dice.choice(draws)(dice), catches])
    if dice.random() < 0.3:
        name = dice.choice(SAVEPOINTS)
        steps.insert(dice.randint(1, len(steps)), [f"rollback to {name}", True])
        steps.insert(0, [f"savepoint {name}", True])
    return steps


def run_steps(execute: Any, nested: Any, steps: list[Any]) -> list[Any]:
    seen: list[Any] = []
    for step, catches in steps:
        try:
            seen.append([*map(list, execute(step))] if isinstance(step, str) else nested(step))
        except sqlite3.Error as error:
            if not catches:
                raise
            seen.append(str(error).rstrip("_"))
    return seen


class Plain:
    """Runs commands on plain SQLite. A command that has lost its transaction fails."""

    def __init__(self, schema: str) -> None:
        self.depth = 0
        self.db = sqlite3.connect(":memory:", isolation_level=None)
        self.db.executescript(f"pragma foreign_keys = on; create temp table reset (n); {schema}")

    def execute(self, sql: str) -> Any:
        if not self.db.in_transaction:
            raise LookupError
        if sql.split()[-1] in SAVEPOINTS:  # A nested command has names of its own.
            sql += "_" * self.depth
        return self.db.execute(sql).fetchall()

    def nested(self, steps: list[Any]) -> list[Any]:
        self.execute("savepoint s")
        self.depth += 1
        try:
            return run_steps(self.execute, self.nested, steps)
        except sqlite3.Error:
            self.execute("rollback to s")
            raise
        finally:
            self.depth -= 1
            self.execute("release s")

    def command(self, steps: list[Any]) -> list[Any] | None:
        self.db.executescript("replace into reset (rowid) values (0); begin")
        with suppress(sqlite3.Error, LookupError):
            seen = run_steps(self.execute, self.nested, steps)
            self.execute("commit")
            return seen
        self.db.rollback()
        return None

    def rows(self) -> dict[str, list[Any]]:
        names = self.db.execute("select name from sqlite_schema where type = 'table'").fetchall()
        tables = {name: sorted(self.db.execute(f"select * from {name}"), key=repr) for (name,) in names}
        return {name: rows for name, rows in tables.items() if rows}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("base", [Script, SharingScript, RollingScript])
def test_all_members_and_a_replay_get_the_rows_of_plain_sqlite(
    base: Any, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    searches = seed >= 2
    draws = [draw_statement, *[draw_search] * searches]

    class Steps(base):
        schema = base.schema + SEARCH * searches

        @oarlock.command
        def take(self, steps: list[Any]) -> list[Any]:
            return run_steps(self.db.execute, self.take, steps)

    dice, plain = random.Random(seed_or(0) * 4 + seed), Plain(Steps.schema)
    monkeypatch.setattr(recording, "FRAGMENT_BYTES", 300 if seed % 2 else 1 << 20)
    leader, follower, outcomes = Leader(Steps()), Follower(Steps()), []
    with closing(plain.db):
        for _ in range(40):
            batch = [draw_steps(dice, draws) for _ in range(dice.randint(1, 5))]
            results = leader.apply(*(leader.encode(Steps.take, each) for each in batch))
            for steps, result in zip(batch, results, strict=True):
                outcomes.append(plain.command(steps))
                assert (None if isinstance(result, CommandFailed) else result) == outcomes[-1], steps
            assert leader.rows() == plain.rows()
            follower.follow(leader, dice.randint(5, 9))
            if dice.random() < 0.1:
                follower = follower.restarted()
        assert follower.follow(leader).rows() == plain.rows()
    assert 0 < outcomes.count(None) < len(outcomes) * 0.8
    assert_replays(leader)


# ---- Ordinary Python


class Wild(SharingScript):
    schema = f"""{SharingScript.schema};
        create table events (id default (hex(randomblob(8))), at default current_timestamp, note);
        insert into events (note) values (random());
    """

    @oarlock.command
    def note(self) -> str:
        self.db.execute("insert into events (note) values (?)", (note := str(uuid.uuid4()),))
        return note

    @oarlock.command
    def fail(self, how: str) -> bool:
        self.note()
        if how == "exit":
            sys.exit(3)
        if how == "memory":
            raise MemoryError
        return self.fail(how) if how == "stack" else 1

    @oarlock.command
    def dive(self) -> None:
        def write(number: int) -> None:
            with suppress(Exception):
                write(number + 1)
            with suppress(Exception):
                self.db.execute(f"insert into events (note) values ({number})")

        write(0)

    @oarlock.command
    def fill(self, rows: int, size: int) -> bytes:
        self.db.executemany("insert into events (note) values (?)", ((each,) for each in range(rows)))
        return bytes(size)


def test_the_clock_and_random_values_are_the_leaders_on_every_member() -> None:
    began, leader = datetime.now(UTC).replace(microsecond=0), Leader(Wild())
    note = leader.submit(Wild.note)
    values = "(datetime('now', 'localtime')), (julianday()), (strftime('%f')), (sqlite_version()), (random())"
    leader.run(f"insert into events (note) values {values}")
    rows = leader.rows()["events"]
    assert note in [row[2] for row in rows]
    assert len({row[0] for row in rows}) == len({row[2] for row in rows}) == 7
    assert all(began <= datetime.fromisoformat(f"{row[1]}Z") <= datetime.now(UTC) for row in rows)
    assert_replays(leader)


def test_an_instance_without_a_replica_may_read_the_clock() -> None:
    (wild := Wild()).note()
    assert wild.select("select count(at) from events") == [[2]]


@pytest.fixture
def no_collections():
    """At the end of the stack, the finalizers of earlier tests' databases would overflow it, too."""
    was_enabled = gc.isenabled()
    gc.disable()
    yield
    if was_enabled:
        gc.enable()


@pytest.mark.parametrize(
    ("how", "text"),
    [("exit", "SystemExit: 3"), ("stack", "RecursionError"), ("memory", "MemoryError"), ("", "was undone")],
)
@pytest.mark.usefixtures("no_collections")
def test_whatever_ends_a_command_fails_only_that_call(how: str, text: str) -> None:
    leader = Leader(Wild())
    note = leader.encode(Wild.note)
    _, failure, _ = leader.apply(note, leader.encode(Wild.fail, how), note)
    assert type(failure) is (CommandFailed if how else UsageError)
    assert text in str(failure) or how == "stack"
    assert len(leader.rows()["events"]) == 3
    assert_replays(leader)


@pytest.mark.usefixtures("no_collections")
def test_a_caught_stack_overflow_hides_no_write_from_the_log() -> None:
    leader = Leader(Wild())
    _, [[seen]] = leader.apply(
        leader.encode(Wild.dive), leader.encode(Script.run, ["select count(*) from events"])
    )
    assert seen == len(leader.rows()["events"])
    assert_replays(leader)


@pytest.mark.usefixtures("no_collections")
def test_a_snapshot_does_not_blame_the_disk_for_a_running_command() -> None:
    class Watched(Wild):
        @oarlock.command
        def overflow(self) -> None:
            with suppress(Exception):
                self.db.execute("insert into events (note) values (zeroblob(1000000))")
            snapshots.append(leader.snapshot())

    leader, snapshots = Leader(Watched()), []
    leader.adapter.backend.store.copy.writer.run("pragma max_page_count = 50")
    with pytest.raises(CommandFailed, match="full"):
        leader.submit(Watched.overflow)
    assert len(Follower(Watched()).load(*snapshots).rows()["events"]) == 1


def test_the_log_has_long_arguments_only_once() -> None:
    class Storing(Wild):
        @oarlock.command
        def store(self, text: str, blobs: list[bytes]) -> None:
            self.db.execute("insert into notes values (:key, :text)", {"key": "k" * 99, "text": text})
            self.db.executemany("insert into events (note) values (?)", [(each,) for each in blobs])

    leader, text, blobs = Leader(Storing()), "ü" * 5000, [bytes([each]) * 5000 for each in range(4)]
    leader.submit(Storing.store, text, blobs)
    assert len(leader.log[-1].data) < 31_000
    assert leader.run("select value from notes", "select note from events where rowid > 1") == [
        [each] for each in (text, *blobs)
    ]


def test_a_rowid_that_sqlite_has_chosen_at_random_is_not_logged() -> None:
    leader, highest = Leader(SharingScript()), 2**63 - 1
    leader.run("replace into notes values (1, 1)", f"insert into parents values ({2**60}, 'ann')")
    with pytest.raises(CommandFailed, match="at random"):
        leader.run(
            f"update parents set id = {highest}",
            "insert into parents (name) values ('bob')",
            f"update parents set id = 1 where id = {highest}",
        )
    fails = f"insert or fail into parents values ({highest}, 'bob'), (null, 'eve'), (null, 'eve')"
    for _ in range(20):  # Half of the random rowids are refused for their size alone.
        with pytest.raises(CommandFailed, match="at random"):
            leader.run(fails, "delete from parents", catches=True)


def test_a_command_that_fills_the_disk_fails_alone() -> None:
    leader = Leader(Wild())
    leader.adapter.backend.store.copy.writer.run("pragma max_page_count = 50")
    batch = [[ANN], ["insert into events (note) values (zeroblob(1000000))"], [BOB]]
    _, failure, _ = leader.apply(*(leader.encode(Script.run, each, True) for each in batch))
    assert "full" in str(failure)
    assert len(leader.rows()["parents"]) == 2


@pytest.mark.parametrize("cls", [Script, SharingScript])
def test_running_commands_never_commits(cls: Any) -> None:
    leader = Leader(cls())
    calls = [leader.encode(Script.run, [each]) for each in (ANN, "create table t (a)", BOB)]
    before = leader.sums()
    assert len(leader.adapter.executor.execute(calls, 0).commands) == 2
    assert leader.sums() == before


def test_a_deferred_key_is_checked_before_its_command_is_logged() -> None:
    leader, child = Leader(Script()), "insert into children values (null, 1, 1)"
    results = leader.apply(*(leader.encode(Script.run, each) for each in ([child], [child, ANN], [BOB])))
    assert ("FOREIGN KEY" in str(results[0]), results[1:]) == (True, [[], []])
    assert_replays(leader)


@pytest.mark.slow
@pytest.mark.parametrize(
    "definitions",
    [
        ["create table t (a, b default (date('now')))", "create index i on t (date(a))"],
        ["create table t (a, b default (date('now')))", "create index i on t (b) where \"DATE\"(a) > '1'"],
        ["create table t (a datetime(6) check (date(main.t.a) not null), b default (date()))"],
        ["create table t (a, b default (date('now')), c as (strftime('%Y', a)) stored)"],
        [
            "create table date (z primary key, y, b default (date('now'))) without rowid",
            "create index i on date (time(z))",
            *("alter table date rename z to a", "alter table date drop y", "alter table date rename to t"),
        ],
    ],
)
def test_the_current_time_stays_out_of_definitions_even_as_a_stored_value(definitions: list[str]) -> None:
    leader = Leader(SharingScript())
    leader.run(*definitions, "insert into t (a) values ('2020-01-01')")
    for each in (leader, leader.restarted()):
        for sql in ("insert or ignore into t (a) values ('n' || 'ow')", "update t set a = 'NOW'"):
            with pytest.raises(CommandFailed, match="cannot depend on the current time"):
                each.run(sql)
            each.run(sql, catches=True)
        assert each.run("select a from t") == [["2020-01-01"]]
        with pytest.raises(CommandFailed, match="cannot depend on the current time"):
            each.run("create index j on t (date(a, 'localtime'))")
    assert_replays(leader)


# ---- Sessions


def in_session(leader: Leader, session: int, serial: int, method: Any, *arguments: Any) -> bytes:
    return encode_call(method, arguments, {}, leader.machine, session=session, serial=serial, lowest=1)


def test_a_session_decides_before_a_command_runs() -> None:
    leader = Leader(Wild())
    [id_], count = leader.apply(sessions.encode_open(1000)), ["select count(*) from events"]
    first, retry, _, _, refused, _, expired, seen = leader.apply(
        *[in_session(leader, id_, 1, Wild.note)] * 2,
        in_session(leader, id_, 2, Wild.fill, 0, sessions.OUTCOME_BYTES_MAX - 1000),
        in_session(leader, id_, 3, Wild.fill, 0, 1000),
        in_session(leader, id_, 4, Wild.note),
        encode_close(id_),
        in_session(leader, id_, 5, Wild.note),
        leader.encode(Script.run, count),
    )
    assert (first, type(refused), type(expired)) == (retry, sessions.Refused, SessionExpired)
    assert seen == leader.run(*count) == [[2]]


def test_a_session_expires_at_the_time_of_the_entry_but_not_while_its_command_runs() -> None:
    leader = Leader(Wild())
    [id_], execute = leader.apply(sessions.encode_open(10)), leader.adapter.executor.execute
    call = in_session(leader, id_, 1, Wild.note)
    assert execute([call], 100).commands == [call]
    [entry] = execute([call], 5).commands
    [note] = leader.adapter.apply([Command(3, 1, entry, True, 100)], 3)
    assert note in str(leader.rows())


# ---- Upgrades, large transactions, and members that differ


class Replacing(SharingScript, version=3):
    @oarlock.upgrade(to=2)
    def replace_parents(self) -> None:
        self.db.execute("create table new (id integer primary key, name, token default (random()))")
        self.db.execute("insert into new (id, name) select * from parents")
        self.run(["drop trigger noted", "drop table parents", "alter table new rename to parents"])

    @oarlock.upgrade(to=3)
    def index_ages(self) -> None:
        self.db.execute("create unique index ages on children (age)")


def test_upgrades_take_effect_together_and_replay_as_they_ran() -> None:
    leader = Leader(Replacing())
    leader.run(ANN, "insert into children values (1, 1, 5), (2, 1, 5)")
    before = leader.sums()
    [failure] = leader.apply(encode_switch(3))
    assert (type(failure), "index_ages has failed" in str(failure)) == (WrongVersion, True)
    assert (leader.adapter.version, leader.sums()) == (1, before)
    leader.run("delete from children where id = 2")
    assert leader.apply(encode_switch(3), encode_switch(3)) == [3, 3]
    assert leader.rows()["children"] == [(1, 1, 5)]
    assert_replays(leader)
    assert not leader.restarted().adapter.backend.surprises
    assert leader.run("delete from parents", "select * from children") == []


def test_a_large_transaction_takes_effect_at_once_across_any_snapshot(monkeypatch: Any) -> None:
    monkeypatch.setattr(recording, "FRAGMENT_BYTES", 2000)
    leader = Leader(Wild())
    follower = Follower(Wild()).follow(leader)
    assert leader.submit(Wild.fill, 100, 5000) == bytes(5000)
    assert len(leader.log) > 7
    assert max(len(each.data) for each in leader.log) < 2100
    while follower.adapter.applied_index < leader.adapter.applied_index:
        assert len(follower.rows()["events"]) == 1
        follower = follower.follow(leader, 1).restarted()
    assert follower.rows() == leader.rows()


def test_the_fragments_of_a_deposed_leader_are_dropped() -> None:
    leader = Leader(Wild())
    size = len(leader.snapshot())
    fragment, *_ = leader.adapter.executor.execute([leader.encode(Wild.fill, 1, 1 << 20)], 0).fragments
    leader.adapter.apply([Command(2, 0, fragment)], 2)
    assert len(leader.snapshot()) > size + 100_000
    leader.submit(Wild.note)
    assert (len(leader.snapshot()) < size + 100, len(leader.rows()["events"])) == (True, 2)


@pytest.mark.parametrize(
    ("sql", "difference"),
    [
        ("delete from parents where name = 'bob'", "0 rows instead of 1"),
        ("delete from parents where id = 2 returning name", "other rows"),
        ("insert into parents values (3, 'eve')", "it fails: UNIQUE"),
        ("insert into parents values (3, 'bob')", "it succeeds"),
    ],
)
def test_a_member_halts_at_a_statement_with_another_outcome(sql: str, difference: str) -> None:
    leader = Leader(SharingScript())
    leader.run(ANN, BOB)
    follower = Follower(SharingScript()).follow(leader)
    follower.adapter.backend.store.copy.writer.run("update parents set name = 'eve' where id = 2")
    leader.run(sql, catches=True)
    with pytest.raises(Diverged, match=f"{difference}.*previous SQLite.*backup --until 2`, which loses"):
        follower.follow(leader)


def test_an_old_entry_keeps_its_refusal_and_a_bare_call_never_runs_after_it() -> None:
    member = Member(Script())
    clock = member.encode(Script.run, ["insert into notes values ('at', current_timestamp)"])
    refused, _, void = member.apply(clock, encode_enable(LEVEL), member.encode(Script.run, [ANN]))
    assert (type(refused), type(void), member.rows()) == (CommandFailed, Busy, {})


def test_no_client_can_submit_statements() -> None:
    leader = Leader(Script())
    leader.run(ANN)
    with pytest.raises(UsageError, match="no command"):
        leader.adapter.commands.admit(leader.log[-1].data, 1)
