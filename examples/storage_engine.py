"""A storage engine of your own: a low-level `Machine` that keeps its state on disk.

SQLite only stands in for that engine. For an application on `oarlock.SqliteMachine`, see `examples/orders`.

A command is a transaction: a JSON list of statements with their parameters. Run one member with::

    python examples/storage_engine.py
"""

import asyncio
import json
import re
import shutil
import sqlite3
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from functools import reduce
from pathlib import Path
from typing import Any
from zlib import crc32

import oarlock
from oarlock.machine import Command

NOT_DETERMINISTIC = {"random", "randomblob", "changes", "total_changes", "last_insert_rowid"}
NOT_DETERMINISTIC |= {"date", "time", "datetime", "julianday", "strftime", "unixepoch", "timediff"}
NOT_DETERMINISTIC |= {"current_date", "current_time", "current_timestamp", "sqlite_version"}
FORBIDDEN = {sqlite3.SQLITE_ATTACH, sqlite3.SQLITE_PRAGMA, sqlite3.SQLITE_TRANSACTION}
FORBIDDEN |= {sqlite3.SQLITE_CREATE_TEMP_TABLE, sqlite3.SQLITE_CREATE_TEMP_TRIGGER, sqlite3.SQLITE_SAVEPOINT}
LOCAL_FAILURES = {sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR, sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_CANTOPEN}
DEFAULTS = """select t.name, c.name, c.dflt_value from sqlite_master t, pragma_table_info(t.name) c
    where t.type = 'table' and c.dflt_value is not null"""
READING = {sqlite3.SQLITE_SELECT, sqlite3.SQLITE_READ, sqlite3.SQLITE_FUNCTION, sqlite3.SQLITE_RECURSIVE}


def transaction(*statements: Sequence[Any]) -> bytes:
    """Encode a command: ``transaction(("insert into t values (?)", 5), …)``."""
    return json.dumps(statements).encode()


def connect(path: Path) -> sqlite3.Connection:
    database = sqlite3.connect(path, isolation_level=None, check_same_thread=False, cached_statements=0)
    database.execute("pragma synchronous = off")  # the log and the snapshots are durable
    database.execute("pragma journal_mode = wal")  # so that a snapshot does not block commands
    return database


def authorize(action: int, _: str | None, function: str | None, *more: object) -> int:
    """Reject SQL that is not deterministic, or whose effects a snapshot would not capture."""
    local = action == sqlite3.SQLITE_FUNCTION and function in NOT_DETERMINISTIC
    return sqlite3.SQLITE_DENY if local or action in FORBIDDEN else sqlite3.SQLITE_OK


class Copy:
    """A point-in-time view of the database, held by an open read transaction."""

    def __init__(self, path: Path) -> None:
        self.directory = path.parent
        self.reader = connect(path)
        self.reader.execute("begin")
        self.reader.execute("select count(*) from sqlite_master").fetchall()

    def chunks(self) -> Iterator[bytes]:
        with tempfile.TemporaryDirectory(dir=self.directory) as directory:
            with closing(sqlite3.connect(path := Path(directory, "copy"))) as copy:
                copy.execute("pragma synchronous = off")
                self.reader.backup(copy)
            with path.open("rb") as file:
                yield from iter(lambda: file.read(1 << 20), b"")

    def close(self) -> None:
        self.reader.close()


class Database:
    """Implements `oarlock.machine.Machine`.

    Args:
        directory: Holds the working copy, which is rebuilt at every start. Defaults to a temporary directory.
    """

    can_snapshot = batches = True

    def __init__(self, directory: Path | None = None) -> None:
        self.temporary = None if directory else tempfile.TemporaryDirectory()
        self.directory = Path(self.temporary.name if self.temporary else str(directory), "working-copy")
        shutil.rmtree(self.directory, ignore_errors=True)
        self.directory.mkdir(parents=True)
        self.path = self.directory / "first"
        self.database = connect(self.path)
        self.applied_index = 0

    def apply(self, commands: Sequence[Command], applied_index: int) -> list[Any]:
        results = [self.run(command.data) for command in commands]
        self.applied_index = applied_index
        return results

    def run(self, data: bytes) -> Any:
        """Return the rows of the last statement, or the exception that rolled the transaction back."""
        with self.database as database:
            database.execute("begin")
            try:
                return [self.execute(sql, values) for sql, *values in json.loads(data)][-1]
            except (sqlite3.Error, ValueError, TypeError, LookupError, OverflowError) as error:
                if getattr(error, "sqlite_errorcode", 0) & 0xFF in LOCAL_FAILURES:
                    raise  # other members may succeed, so this one must stop
                database.set_authorizer(None)
                database.rollback()
                return error
            finally:
                database.set_authorizer(None)

    def execute(self, sql: str, values: list[Any]) -> list[Any]:
        database = self.database
        schema = database.execute("pragma schema_version").fetchone()
        database.set_authorizer(authorize)
        rows = database.execute(sql, values).fetchall()
        database.set_authorizer(None)
        if schema != database.execute("pragma schema_version").fetchone():
            # SQLite does not ask the authorizer about the functions in a column's default.
            for table, column, default in database.execute(DEFAULTS).fetchall():
                if NOT_DETERMINISTIC.intersection(re.findall(r"'[^']*'|\w+", default.lower())):
                    raise ValueError(f"the default of {table}.{column} is not deterministic: pass the value")
        return rows

    @oarlock.query
    def select(self, sql: str, values: tuple[Any, ...] = ()) -> list[tuple[Any, ...]]:
        self.database.set_authorizer(lambda action, *_: sqlite3.SQLITE_DENY * (action not in READING))
        try:
            return self.database.execute(sql, values).fetchall()
        finally:
            self.database.set_authorizer(None)

    @oarlock.query
    def dump(self) -> list[str]:
        return list(self.database.iterdump())

    def capture(self) -> Copy:
        return Copy(self.path)

    def checksum(self, capture: Copy) -> int:
        """Let the members compare their rows. The files may differ even if the rows are equal."""
        return reduce(lambda total, line: crc32(line.encode(), total), capture.reader.iterdump(), 0)

    def prepare(self, chunks: Iterable[bytes]) -> Path:
        with tempfile.NamedTemporaryFile(dir=self.directory, delete=False) as file:
            file.writelines(chunks)
        return Path(file.name)

    def install(self, prepared: Path, applied_index: int) -> None:
        self.database.close()
        self.path.unlink()
        self.path, self.database, self.applied_index = prepared, connect(prepared), applied_index

    def close(self) -> None:
        self.database.close()
        if self.temporary:
            self.temporary.cleanup()


async def main() -> None:
    peers = {"a": "http://127.0.0.1:7001"}
    async with oarlock.Replica(
        Database(Path("sql")), name="a", data_dir="sql/a", initial_cluster=peers
    ) as replica:
        await replica.submit(transaction(["create table if not exists starts (who text)"]))
        async with await replica.session() as session:
            await session.submit(transaction(("insert into starts values (?)", "ann")))
        print(await replica.query(Database.select, "select count(*) from starts"))


if __name__ == "__main__":
    asyncio.run(main())
