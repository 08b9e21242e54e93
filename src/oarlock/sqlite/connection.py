"""`Connection`: runs the application's statements, and tells their errors from those of this member.

An error of the statement, such as a violated constraint, happens on every member, and the application may
catch it. An error of the disk does not. It is remembered, so that catching it changes nothing.
"""

import os
import sqlite3
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any, NoReturn, Self
from weakref import ref

from oarlock.errors import DiskFailure, UsageError
from oarlock.host.files import kept_writable
from oarlock.machine.backends.base import QueryInterrupted
from oarlock.machine.encoding.rows import row_class
from oarlock.sqlite.rules import Rules
from oarlock.sqlite.statements import Statement, dropped_by, examine, plain_parameters
from oarlock.sqlite.written_tables import CACHED_STATEMENTS, WrittenTables

_Source = tuple[str, Any]
"""The text and the parameters of a statement."""

_ERRORS_OF_STATEMENTS = {
    sqlite3.SQLITE_ERROR,
    sqlite3.SQLITE_ABORT,
    sqlite3.SQLITE_LOCKED,
    sqlite3.SQLITE_TOOBIG,
    sqlite3.SQLITE_CONSTRAINT,
    sqlite3.SQLITE_MISMATCH,
    sqlite3.SQLITE_MISUSE,
    sqlite3.SQLITE_RANGE,
}
_CONFLICTS = {
    sqlite3.SQLITE_CONSTRAINT_CHECK,
    sqlite3.SQLITE_CONSTRAINT_NOTNULL,
    sqlite3.SQLITE_CONSTRAINT_PRIMARYKEY,
    sqlite3.SQLITE_CONSTRAINT_ROWID,
    sqlite3.SQLITE_CONSTRAINT_UNIQUE,
}
"""The errors to which OR ROLLBACK applies."""
ROWID_LIMIT = 2**63 - 2**32
"""After the highest rowid, SQLite chooses one at random, or reports a full disk. This leaves a margin."""
ROWID_TOO_HIGH = (
    f"an INTEGER PRIMARY KEY must be below {ROWID_LIMIT}, because SQLite would soon choose keys at random: "
    "use a lower key, or a table WITHOUT ROWID"
)
STALE_FULL_TEXT = (
    "an FTS5 index does not match its content: correct the triggers that maintain it, and run "
    "INSERT INTO name (name) VALUES ('rebuild') in a command"
)
_FULL_TEXT_TABLES = "select name from main.sqlite_schema where sql like 'create virtual %'"
_LIMITS = {
    sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER: 32766,
    sqlite3.SQLITE_LIMIT_EXPR_DEPTH: 1000,
    sqlite3.SQLITE_LIMIT_FUNCTION_ARG: 127,
    sqlite3.SQLITE_LIMIT_COLUMN: 2000,
    sqlite3.SQLITE_LIMIT_COMPOUND_SELECT: 500,
}
"""The defaults of the oldest supported SQLite. Some builds allow more, so a command would fail on others."""
_CACHE_KIB = 16 << 10
"""The page cache of a connection, and the memory in which it sorts."""
_BATCH_ROWS = 1000
"""How many rows `fetchall` takes at a time. An interruption of Python code has to wait for that."""
MODE_WITHOUT_WAL = "memory" if sys.platform == "win32" else "delete"
"""The journal mode for a database that leaves WAL mode, which is itself a transaction.

In the mode "delete", SQLite commits by deleting its journal. On Windows, that file can linger while a virus
scanner has it open, and the next connection would then roll the transaction back.
"""


def connect(path: Path, *, is_outside: bool = False) -> sqlite3.Connection:
    """Open a database that SQLite never syncs, with the same settings on every build of SQLite.

    Raises `FileHeld` if another program prevents writes. It cannot while a connection has the files open.

    Args:
        is_outside: Whether the database belongs to another process, so that it is never created or changed.
    """
    # On Windows, SQLite would silently open a held file read-only. It opens the WAL's files at its first
    # read, which the pragmas cause. If it has to create a file, nobody can get there before it.
    with kept_writable(path, Path(f"{path}-wal"), Path(f"{path}-shm")):
        connection = sqlite3.connect(
            f"{path.as_uri()}?mode=ro" if is_outside else path,
            isolation_level=None,
            check_same_thread=False,
            cached_statements=CACHED_STATEMENTS,
            uri=is_outside,
        )
        try:
            _configure(connection)
        except BaseException:
            connection.close()
            raise
    return connection


def _configure(connection: sqlite3.Connection) -> None:
    connection.executescript(f"""
        pragma synchronous = off;
        pragma mmap_size = 0;
        pragma secure_delete = on;
        pragma trusted_schema = on;
        pragma recursive_triggers = off;
        pragma temp_store = {"file" if _has_temporary_directory() else "memory"};
    """)
    if sys.platform == "win32" and connection.execute("pragma journal_mode").fetchall() == [("delete",)]:
        connection.execute(f"pragma journal_mode = {MODE_WITHOUT_WAL}").fetchall()


def _has_temporary_directory() -> bool:
    """Whether SQLite finds a place for large sorts, which a container with a read-only root may lack."""
    places = [os.environ.get(name, "") for name in ("SQLITE_TMPDIR", "TMPDIR")] + ["/var/tmp", "/tmp", "."]
    return any(os.access(place, os.W_OK | os.X_OK) for place in places)


def code_of(error: BaseException) -> int:
    """Return SQLite's primary result code. The errors that `sqlite3` raises by itself count as generic."""
    return getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR) & 0xFF


def disk_failure(path: Path, error: BaseException) -> DiskFailure:
    """Describe a local error. It is never `DiskFull`, after which the runtime would repeat a whole batch."""
    failure = DiskFailure(
        f"{path}: the SQLite database has failed: {str(error) or type(error).__name__}. Check this disk, and "
        "that of TMPDIR, for free space and for errors. A restart rebuilds the database from the log"
    )
    failure.__cause__ = error
    return failure


class _Interrupt(BaseException):
    """Ends a query. It is no `Exception`, so that the query does not take it for an error of its SQL."""


class Connection:
    """A connection with `Rules`, either for commands or for queries. One thread at a time may use it.

    Attributes:
        failure: The local error after which every statement fails.
        has_seen_corruption: Whether SQLite has reported any, even if that has only failed a call.
        abort_reason: Why the running command fails whatever it catches, as after INSERT OR ROLLBACK; or "".
        may_have_new_schema: Is set by each CREATE, ALTER and DROP.
        dropped: The kinds and names of what an upgrade has dropped explicitly, in lower case.
        written: The tables that the running command has written.
    """

    def __init__(self, path: Path, *, writes: bool, is_outside: bool = False) -> None:
        self._path, self._writes = path, writes
        self.failure: DiskFailure | None = None
        self.has_seen_corruption = False
        self.abort_reason = ""
        self.may_have_new_schema = True
        self.dropped: set[tuple[str, str]] = set()
        self._cursors: set[ref[sqlite3.Cursor]] = set()
        """The unfinished statements. A `WeakSet` would slow down a small query."""
        self.written = WrittenTables()
        self._rules = Rules(self.written if writes else None)
        self._should_stop: Callable[[], bool] | None = None
        self._is_interrupted = False
        self.raw = connect(path, is_outside=is_outside)
        self._own_cursor = self.raw.cursor()
        self.raw.set_authorizer(self._rules.authorize)
        self.run(f"pragma cache_size = -{_CACHE_KIB}")
        for category, limit in _LIMITS.items():
            self.raw.setlimit(category, limit)
        if writes:
            self._rules.override_functions(self.raw)
        else:
            self.run("pragma query_only = on")

    @property
    def is_migrating(self) -> bool:
        """Whether the statements are those of the schema or of an upgrade."""
        return self._rules.is_migrating

    @is_migrating.setter
    def is_migrating(self, is_migrating: bool) -> None:
        self._rules.is_migrating = is_migrating

    def run(self, sql: str, tolerates: int = sqlite3.SQLITE_OK) -> list[Any]:
        """Run a statement of Oarlock's own, and return its rows; none after an error that it `tolerates`."""
        self._rules.is_suspended = True
        try:
            # The authorizer does not see cached statements. The comment keeps the application's own COMMIT
            # from finding this one in the cache.
            return self._own_cursor.execute(f"{sql} -- oarlock").fetchall()
        except (sqlite3.Error, MemoryError) as error:
            if code_of(error) == tolerates:
                return []
            self._examine(error)
            raise
        finally:
            self._rules.is_suspended = False

    def freeze(self) -> None:
        """Keep seeing the present state, whatever is committed meanwhile."""
        self.run("begin")
        self.run("pragma schema_version")  # A transaction only begins with its first read.

    def interruptibly[T](self, query: Callable[[], T], should_stop: Callable[[], bool], steps: int) -> T:
        """Run a query. If it is interrupted, raise `QueryInterrupted`, whatever it catches or returns.

        Args:
            should_stop: Is asked before each statement, and after every `steps` instructions of SQLite.
        """
        self._should_stop = should_stop
        self.raw.set_progress_handler(should_stop, steps)
        try:
            return query()
        finally:
            self.raw.set_progress_handler(None, 0)
            self._should_stop = None
            if self._is_interrupted:
                self._is_interrupted = False
                raise QueryInterrupted from None

    def interrupt(self) -> None:
        """End `interruptibly` from another thread."""
        self._is_interrupted = True
        self.raw.interrupt()

    def execute(self, sql: str, parameters: Any, *, at_once: bool = False) -> Cursor:
        """Run a statement of the application. Its rows are read on demand, unless `at_once` is true."""
        statement = examine(sql)
        parameters = plain_parameters(parameters, None if self._rules.runs_everywhere else statement.keys)
        cursor, source = self._start(statement, parameters), (statement.sql, parameters)
        if cursor.description is not None and not statement.has_returning:
            if at_once:
                return self._result(self._fetch_all(cursor, source), cursor.description)
            each_row = iter(partial(self._fetch, cursor.fetchone, source), None)
            result = self._result(each_row, cursor.description)
            result._batches = partial(self._batches, cursor, source)
            return result
        # An unfinished write would prevent the savepoint of a nested command.
        rows = self._fetch_all(cursor, source) if statement.has_returning else ()
        count = self.run("select changes()")[0][0] if statement.verb == "with" else cursor.rowcount
        return self._result(rows, cursor.description, count, cursor.lastrowid if count else None)

    def _result(self, rows: Iterable[Any], columns: Any, count: int = -1, rowid: int | None = None) -> Cursor:
        return Cursor(self._named(rows, columns), columns, count, rowid)

    def _named(self, rows: Iterable[Any], columns: Any) -> Iterable[Any]:
        return rows if columns is None or self._rules.runs_everywhere else map(row_class(columns), rows)

    def _batches(self, cursor: sqlite3.Cursor, source: _Source) -> Iterator[Iterable[Any]]:
        while rows := self._fetch(partial(cursor.fetchmany, _BATCH_ROWS), source):
            yield self._named(rows, cursor.description)

    def _fetch_all(self, cursor: sqlite3.Cursor, source: _Source) -> list[Any]:
        with closing(cursor):  # After an error, its traceback would keep the statement running.
            return self._fetch(cursor.fetchall, source)

    def _prepare(self, statement: Statement, parameters: Any) -> None:
        if statement.has_named_parameters and not isinstance(parameters, dict):
            raise UsageError("give named parameters as a dict, or write ? for each of them")
        if statement.changes_schema:
            self._prepare_for_new_schema(statement)
        if self._should_stop is not None and self._should_stop():
            self._is_interrupted = True
        self.check()
        self._rules.error = None

    def _start(self, statement: Statement, parameters: Any) -> sqlite3.Cursor:
        self._prepare(statement, parameters)
        cursor = self.raw.cursor()
        # This comes first, so that no asynchronous exception can leave an unknown statement running.
        self._cursors.add(ref(cursor, self._cursors.discard))
        try:
            cursor.execute(statement.sql, parameters)
        except (sqlite3.Error, MemoryError) as error:
            self._note_rollback(error, on_conflict=statement.rolls_back)
            self._examine(error, (statement.sql, parameters))
            raise
        finally:
            if self._writes:
                self.written.note_statement(statement.sql)
        if (cursor.lastrowid or 0) >= ROWID_LIMIT:
            self.abort_reason = ROWID_TOO_HIGH
            self.check()
        return cursor

    def _prepare_for_new_schema(self, statement: Statement) -> None:
        if statement.needs_own_transactions and not self.is_migrating:
            raise UsageError("only `schema` and upgrades can define anything with DEFERRED or ROLLBACK")
        if statement.verb == "drop":
            self.close_cursors()  # Otherwise, it would matter whether an unfinished one has been collected.
            if self.is_migrating:
                self.dropped.add(dropped_by(statement.sql))
        self.may_have_new_schema = True

    def executemany(self, sql: str, rows: Iterable[Any]) -> Cursor:
        return Cursor((), None, sum(max(self.execute(sql, row).rowcount, 0) for row in rows))

    def check(self) -> None:
        """Raise if the application has caught an error from which it cannot recover."""
        if self.failure is not None:
            raise self.failure
        if self._is_interrupted:
            raise _Interrupt
        if self.abort_reason:
            raise UsageError(self.abort_reason)

    def _fetch[T](self, fetch: Callable[[], T], source: _Source) -> T:
        self.check()
        self._rules.error = None
        try:
            return fetch()
        except (sqlite3.Error, MemoryError) as error:
            self._note_rollback(error)
            self._examine(error, source)
            raise

    def _note_rollback(self, error: Exception, *, on_conflict: bool = False) -> None:
        """Doom the command if an error has ended the transaction, or if OR ROLLBACK would have."""
        is_conflict = getattr(error, "sqlite_errorcode", None) in _CONFLICTS
        if (on_conflict and is_conflict) or (self._writes and not self.raw.in_transaction):
            self.abort_reason = (
                f"an error has rolled the whole command back ({error}): to continue after this error, use "
                "ABORT instead of ROLLBACK"
            )

    def _examine(self, error: Exception, source: _Source | None = None) -> None:
        """Raise another exception if an error is a refusal, or is local to this member.

        Args:
            source: The statement that has failed, unless it is Oarlock's own or comes from the log.
        """
        cause, self._rules.error = self._rules.error or error, None
        self.has_seen_corruption |= code_of(error) == sqlite3.SQLITE_CORRUPT
        if code_of(error) == sqlite3.SQLITE_INTERRUPT and not self._writes:
            self._is_interrupted = True
            raise _Interrupt from None
        if isinstance(cause, UsageError):
            raise cause from None
        if code_of(cause) == sqlite3.SQLITE_READONLY and not self._writes:
            raise UsageError(
                "only a command can change the database: mark the method with @oarlock.command, or put "
                "initial rows into `schema`"
            ) from None
        # The application can make an FTS5 index stale, so that would stop one member after the other.
        code = getattr(cause, "sqlite_errorcode", None)
        if code == sqlite3.SQLITE_CORRUPT_VTAB:
            raise UsageError(STALE_FULL_TEXT) from cause
        if code == sqlite3.SQLITE_CORRUPT and source is not None and self._reads_full_text(*source):
            self._fail_search(cause)  # FTS5 sorts by rank in an inner statement, which loses the exact code.
        if not isinstance(cause, sqlite3.Error) or code_of(cause) not in _ERRORS_OF_STATEMENTS:
            self._fail(cause)

    def _reads_full_text(self, sql: str, parameters: Any) -> bool:
        """Whether a statement reads an FTS5 table, also through views and triggers."""
        tables = {name.lower() for (name,) in self.run(_FULL_TEXT_TABLES)}
        if not tables or self._rules.runs_everywhere:
            return False
        read: set[str] = set()

        def note(action: int, table: str | None, *_: object) -> int:
            if action == sqlite3.SQLITE_READ and table is not None:
                read.add(table.lower())
            return sqlite3.SQLITE_OK

        try:
            self.raw.set_authorizer(note)  # This also makes SQLite compile a cached statement again.
            self.raw.execute(f"explain {sql}", parameters).close()
        except (sqlite3.Error, MemoryError) as error:
            self._examine(error)
        finally:
            self.raw.set_authorizer(self._rules.authorize)
        return not tables.isdisjoint(read)

    def _fail_search(self, cause: BaseException) -> NoReturn:
        raise UsageError(STALE_FULL_TEXT) from cause

    def _fail(self, cause: BaseException) -> NoReturn:
        self.failure = self.failure or disk_failure(self._path, cause)
        raise self.failure

    def close_cursors(self) -> None:
        """End the unfinished statements, which would keep this connection at an old state."""
        if self._cursors:
            for each in self._cursors.copy():
                if (cursor := each()) is not None:
                    cursor.close()
            self._cursors.clear()

    def close(self) -> None:
        self.raw.close()
        self._rules.close()


class Cursor:
    """The result of a statement. Its rows are tuples, and can be read until the command or query ends.

    A row also has its values by name: `row["title"]`, `row.keys()` and `dict(row)` work.

    Attributes:
        rowcount: How many rows an INSERT, UPDATE or DELETE has changed; otherwise -1.
        lastrowid: The rowid of the last row that this command has inserted, or 0. It is None if the statement
            has changed nothing, like an ignored insert. For an upsert, use RETURNING.
        description: The columns, as in `sqlite3`.
    """

    __slots__ = ("_batches", "_rows", "description", "lastrowid", "rowcount")

    def __init__(
        self, rows: Iterable[Any], description: Any, rowcount: int = -1, lastrowid: int | None = None
    ) -> None:
        self._rows = iter(rows)
        self._batches: Callable[[], Iterable[Iterable[Any]]] = tuple
        """Takes the same rows from SQLite, without running Python code for each."""
        self.description, self.rowcount, self.lastrowid = description, rowcount, lastrowid

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        return next(self._rows)

    def fetchone(self) -> Any:
        """Return the next row, or None."""
        return next(self._rows, None)

    def fetchmany(self, size: int = 1) -> list[Any]:
        """Return up to `size` further rows."""
        return list(islice(self._rows, size))

    def fetchall(self) -> list[Any]:
        """Return the remaining rows."""
        rows = self.fetchmany(2)  # Batches are not worth it for one row, and need an unfinished statement.
        if len(rows) == 2:
            for batch in self._batches():
                rows += batch
            rows += self._rows
        return rows
