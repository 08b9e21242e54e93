"""State machines for the tests, and a member without a cluster around it."""

import sqlite3
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import oarlock
from oarlock.library.consistency.replay_check import state_sums
from oarlock.machine import Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.backends.bytes import apply_inline
from oarlock.machine.built_in.extensions import encode_enable
from oarlock.machine.levels import LEVEL, Since
from oarlock.machine.values.calls import encode_call


class Script(oarlock.SqliteMachine):
    """Runs any SQL."""

    schema = """
        create table parents (id integer primary key, name text unique);
        create table children (
            id integer primary key autoincrement,
            parent references parents on delete cascade deferrable initially deferred,
            age check (age >= 0)
        );
        create table notes (key text primary key, value) without rowid;
        create trigger noted after delete on parents begin
            replace into notes values ('deleted; last', old.id); -- This semicolon ends no statement.
        end;
    """

    @oarlock.command
    def run(self, statements: list[str], catches: bool = False) -> list[list[Any]]:
        rows = []
        for sql in statements:
            with suppress(*[Exception] * catches):
                rows += map(list, self.db.execute(sql))
        return rows

    @oarlock.command
    def run_each(self, commands: list[list[str]]) -> None:
        for statements in commands:
            with suppress(sqlite3.IntegrityError):
                self.run(statements)

    @oarlock.command
    def insert(self, sql: str) -> int | None:
        return self.db.execute(sql).lastrowid

    @oarlock.query
    def select(self, sql: str) -> list[list[Any]]:
        return [*map(list, self.db.execute(sql))]


class SharingScript(Script):
    """Its schema lets a batch share one transaction."""

    schema = Script.schema.replace("deferrable initially deferred", "")


class RollingScript(Script):
    schema = SharingScript.schema.replace("unique", "unique on conflict ROLLBACK")


class Bank(oarlock.SqliteMachine):
    schema = """
        create table accounts (name text primary key, cents integer check (cents >= 0));
        create table audit (id integer primary key, source references accounts, target references accounts,
                            cents integer, note text);
        insert into accounts values ('ann', 1000), ('bob', 1000), ('eve', 1000);
    """

    @oarlock.command
    def transfer(self, source: str, target: str, cents: int, note: str = "", fails_at: int = 0) -> int:
        steps = [
            ("update accounts set cents = cents + ? where name = ?", (cents, target)),
            (
                "insert into audit (source, target, cents, note) values (?, ?, ?, ?)",
                (source, target, cents, note),
            ),
            ("update accounts set cents = cents - ? where name = ?", (cents, source)),
        ]
        for number, step in enumerate(steps, 1):
            with suppress(sqlite3.OperationalError, oarlock.DiskFailure):  # This must not hide a full disk.
                self.db.execute(*step)
            if number == fails_at:
                raise LookupError("halfway")
        return self.last_id()

    @oarlock.query
    def last_id(self) -> int:
        return self.db.execute("select max(id) from audit").fetchone()[0] or 0

    @oarlock.query
    def balances(self) -> dict[str, int]:
        return dict(self.db.execute("select name, cents from accounts order by name"))

    @oarlock.query
    def audit(self, after: int) -> list[tuple[int, str, str, int, str]]:
        sql = "select id, source, target, cents, note from audit where id > ? order by id limit 100"
        return self.db.execute(sql, (after,)).fetchall()


class IndexedBank(Bank, version=2):
    @oarlock.upgrade(to=2)
    def add_index(self) -> None:
        self.db.execute("alter table audit add column version integer not null default 2 check (version > 0)")
        self.db.execute("update audit set version = ?", (oarlock.machine_version() - 1,))
        self.db.execute("create index by_source on audit (source)")


class Member:
    """Applies entries to a state machine, as a member does while all of them run the commands."""

    level = Since.EXACT_STATES

    def __init__(self, machine: Any, data_dir: Path | None = None) -> None:
        self.machine, self.adapter = machine, MachineAdapter(machine)
        if data_dir is not None:
            self.adapter.backend.open(str(data_dir), is_new=False)
        self.apply(encode_enable(self.level))

    def entries(self, *calls: bytes) -> tuple[list[Command], int]:
        first = self.adapter.applied_index + 1
        commands = [Command(index, 1, data, True, index) for index, data in enumerate(calls, first)]
        return commands, commands[-1].index

    def apply(self, *calls: bytes) -> list[Any]:
        return apply_inline(self.adapter, *self.entries(*calls))

    def encode(self, method: Any, *arguments: Any) -> bytes:
        return encode_call(method, arguments, {}, self.machine)

    def submit(self, method: Any, *arguments: Any) -> Any:
        [result] = self.apply(self.encode(method, *arguments))
        if isinstance(result, Exception):
            raise result
        return result

    def run(self, *statements: str, catches: bool = False) -> Any:
        return self.submit(Script.run, list(statements), catches)

    def snapshot(self) -> bytes:
        with closing(self.adapter.capture()) as capture:
            return b"".join(capture.chunks())

    def load(self, snapshot: bytes, index: int = 100) -> Member:
        self.adapter.install(self.adapter.prepare([snapshot[:1], snapshot[1:9], snapshot[9:]]), index)
        return self

    def restarted(self) -> Member:
        return type(self)(type(self.machine)()).load(self.snapshot(), self.adapter.applied_index)

    def rows(self) -> dict[str, list[Any]]:
        return {name: rows for name, rows in self.adapter.backend.rows().items() if rows}

    def sums(self) -> dict[str, int]:
        return state_sums(self.adapter)


class Leader(Member):
    """Runs calls, and applies the entries that it has made of them."""

    level = LEVEL

    def __init__(self, machine: Any, data_dir: Path | None = None) -> None:
        self.log: list[Command] = []
        super().__init__(machine, data_dir)

    def apply(self, *calls: bytes) -> list[Any]:
        results: list[Any] = []
        while rest := calls[len(results) :]:
            batch = self.adapter.executor.execute(rest, self.adapter.applied_index + 1)
            commands, index = self.entries(*batch.fragments, *batch.commands)
            self.log += commands
            results += apply_inline(self.adapter, commands, index)[-len(batch.commands) :]
        return results


class Follower(Member):
    """Applies the entries of a `Leader`."""

    def __init__(self, machine: Any) -> None:
        self.machine, self.adapter = machine, MachineAdapter(machine)

    def follow(self, leader: Leader, count: int | None = None) -> Follower:
        missing = [each for each in leader.log if each.index > self.adapter.applied_index][:count]
        if commands := [Command(each.index, each.term, each.data, None, each.time) for each in missing]:
            apply_inline(self.adapter, commands, commands[-1].index)
        return self
