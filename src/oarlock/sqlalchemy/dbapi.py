"""The part of PEP 249 that SQLAlchemy uses, on whichever command or query the calling thread runs.

A transaction is a savepoint. As in `sqlite3`, it begins with the first change of rows. So a connection that
only reads adds nothing to the log, and closing it undoes nothing that others have written meanwhile.
"""

import re
import sqlite3
from collections.abc import Iterable, Mapping
from datetime import date
from typing import Any, NoReturn, Self

from oarlock.errors import UsageError
from oarlock.sqlite.calls import Call, running_call
from oarlock.sqlite.connection import Cursor as Result
from oarlock.sqlite.machine import Database, Parameters
from oarlock.sqlite.savepoints import Savepoint, Savepoints
from oarlock.sqlite.schema import find_tokens, statements_in
from oarlock.sqlite.statements import dropped_by, examine, looked_up
from oarlock.sqlite.store import Store
from oarlock.sqlite.volatile import NEEDS_UPGRADE

_NO_RESULT = Result((), None)
_CONTROL = re.compile(r"(begin( deferred| immediate| exclusive)?|commit|end|rollback)( transaction)?")
_SEEN_BY_ALEMBIC = """
    select lower(name) from pragma_index_list(:table) list
    where exists (select 1 from sqlite_schema where lower(name) = substr('_alembic_tmp_' || :table, 1, 50))
        and not exists (select 1 from pragma_index_info(list.name) where cid < 0)"""
"""When Alembic replaces a table, it creates these indexes again, unless the migration has dropped them."""


class Connection:
    """One user of a state machine's database.

    Attributes:
        reads_uncommitted: Only what the dialect reports. All users in one command see each other's changes.
    """

    def __init__(self, store: Store) -> None:
        self._store, self._database = store, Database(store)
        self._transaction: Savepoint | None = None
        self._call: Call | None = None
        """The call that has begun the transaction."""
        self._changes_before: int | None = None
        """SQLite's count of changed rows when the transaction began; None once that has a definition."""
        self._is_closed = self._has_begun = self.reads_uncommitted = False
        self._ends_with_release = False
        self._isolation_level: str | None = ""
        self._autocommit = sqlite3.LEGACY_TRANSACTION_CONTROL

    @property
    def isolation_level(self) -> str | None:
        """None if each statement commits by itself. As in `sqlite3`, setting that commits."""
        return self._isolation_level

    @isolation_level.setter
    def isolation_level(self, level: str | None) -> None:
        if level is None:
            self.commit()
        elif str(level).upper() not in ("", "DEFERRED", "IMMEDIATE", "EXCLUSIVE"):
            raise ValueError(f"isolation_level cannot be {level!r}: use None for autocommit, or 'DEFERRED'")
        self._isolation_level = level

    @property
    def autocommit(self) -> int:
        """True and False override `isolation_level`, as in `sqlite3`."""
        return self._autocommit

    @autocommit.setter
    def autocommit(self, mode: int) -> None:
        if mode is True:
            self.commit()
        elif mode is not False and mode != sqlite3.LEGACY_TRANSACTION_CONTROL:
            raise ValueError(f"autocommit cannot be {mode!r}: use True or False")
        self._autocommit = mode

    @property
    def can_write(self) -> bool:
        """Whether the calling thread runs a command or an upgrade."""
        return self._savepoints() is not None

    def cursor(self) -> Cursor:
        self.check_open()
        return Cursor(self)

    def execute(self, sql: str, parameters: Parameters = ()) -> Cursor:
        return self.cursor().execute(sql, parameters)

    def executescript(self, script: str) -> Cursor:
        """As in `sqlite3`, commit first, and begin no transaction that the script does not ask for."""
        if not isinstance(self._autocommit, bool):
            self.commit()
        cursor, level = self.cursor(), self._isolation_level
        self._isolation_level = None
        try:
            for statement in statements_in(script):
                cursor.execute(statement)
        finally:
            self._isolation_level = level
        return cursor

    def create_function(self, name: str, *arguments: Any, **options: Any) -> NoReturn:
        raise UsageError(
            f"SQL cannot call the Python function {name}, because members apply statements without your "
            "code: compute the value in the command"
        )

    def control(self, sql: str) -> bool:
        """Run a BEGIN, COMMIT or ROLLBACK. Return False for any other statement."""
        if (verb := examine(sql).verb) not in ("begin", "commit", "end", "rollback"):
            return False
        if not _CONTROL.fullmatch(" ".join(each[0].lower() for each in find_tokens(sql))):
            # Closing a session rolls back to its savepoints, which have been undone with their command.
            return verb == "rollback" and bool(self._transaction and self._call and self._call.is_over)
        if verb == "rollback":
            self.rollback()
        elif verb != "begin":
            self.commit()
        elif self._has_begun or self._transaction is not None:
            raise sqlite3.OperationalError("cannot start a transaction within a transaction")
        else:
            self._has_begun = True  # The savepoint waits for a write, so queries can begin, too.
        return True

    def database_for(self, sql: str) -> Database:
        """Begin a transaction if a statement needs one, and return where to run the statement."""
        statement = examine(sql)
        if (statement.may_write or statement.verb == "savepoint") and (savepoints := self._savepoints()):
            if not self._store.copy.writer.volatile.is_allowed:  # compat-data: 0.7
                raise UsageError(f"SQLAlchemy cannot write yet, because {NEEDS_UPGRADE}")
            is_definition = statement.changes_schema or statement.verb == "pragma"
            if self._transaction is not None:
                self._owner()
            elif savepoints.has_transaction:  # Its rollback would undo what this connection commits.
                raise sqlite3.OperationalError(
                    "database is locked: another session or connection of this command has uncommitted "
                    "changes. Commit those first, or use one session"
                )
            elif self._has_begun or self._begins_implicitly(is_definition):
                self._begin(savepoints, ends_with_release=False)
            elif statement.verb == "savepoint":
                self._begin(savepoints, ends_with_release=True)
            if is_definition:
                self._changes_before = None
            if statement.verb == "drop":
                indexes = self._database.execute(_SEEN_BY_ALEMBIC, {"table": dropped_by(sql)[1]})
                self._store.copy.writer.dropped.update(("index", name) for (name,) in indexes)
        return self._database

    def _begin(self, savepoints: Savepoints, *, ends_with_release: bool) -> None:
        self._transaction = savepoints.begin(None, self._end_if_empty)
        self._call, self._ends_with_release = running_call(), ends_with_release
        self._changes_before = self._store.copy.writer.raw.total_changes

    def _end_if_empty(self) -> bool:
        if self._store.copy.writer.raw.total_changes != self._changes_before:
            return False
        self._transaction = None
        return True

    def commit_if_released(self) -> None:
        """In autocommit mode, the outermost savepoint is a transaction, which its RELEASE commits."""
        if self._ends_with_release and self._transaction and self._owner().open[-1] is self._transaction:
            self.commit()

    def _begins_implicitly(self, is_definition: bool) -> bool:
        if isinstance(self._autocommit, bool):
            return not self._autocommit
        return self._isolation_level is not None and not is_definition

    def check_open(self) -> None:
        if self._is_closed:
            raise sqlite3.ProgrammingError("Cannot operate on a closed database.")

    def commit(self) -> None:
        self.check_open()
        if self._transaction is not None:
            self._owner().release(self._transaction)
        self._transaction, self._has_begun = None, False

    def rollback(self) -> None:
        self.check_open()
        transaction = self._transaction
        self._transaction, self._has_begun = None, False
        if transaction and (savepoints := self._savepoints()) and transaction in savepoints.open:
            writer = self._store.copy.writer
            if not (writer.abort_reason or writer.failure):  # Otherwise, the whole command is undone anyway.
                savepoints.roll_back(transaction)
                savepoints.release(transaction)

    def close(self) -> None:
        """Run no SQL, because the garbage collector calls this. An open transaction fails its command."""
        self._is_closed = True

    def _savepoints(self) -> Savepoints | None:
        copy = self._store.existing
        return copy.writer.savepoints if copy is not None and copy.is_writing else None

    def _owner(self) -> Savepoints:
        savepoints = self._savepoints()
        if savepoints is None or self._transaction not in savepoints.open:
            raise UsageError(
                "this transaction belongs to another command: open a connection in each command. If commands "
                "share a session, commit before one calls another, and roll back if that one fails"
            )
        return savepoints


class Cursor:
    """Runs statements, and has the result of the latest one."""

    def __init__(self, connection: Connection) -> None:
        self.connection, self.arraysize = connection, 1
        self._is_closed = False
        self._show(_NO_RESULT)

    def execute(self, sql: str, parameters: Parameters = ()) -> Self:
        self._check_open()
        self._show(_NO_RESULT)
        if self.connection.control(sql):
            return self
        try:
            return self._show(self.connection.database_for(sql).execute(sql, _adapted(sql, parameters)))
        finally:  # A SAVEPOINT that fails must not leave its transaction open either.
            self.connection.commit_if_released()

    def executemany(self, sql: str, rows: Iterable[Parameters]) -> Self:
        self._check_open()
        self._show(_NO_RESULT)
        adapted = (_adapted(sql, each) for each in rows)
        return self._show(self.connection.database_for(sql).executemany(sql, adapted))

    def executescript(self, script: str) -> Self:
        self._check_open()
        self.connection.executescript(script)
        return self._show(_NO_RESULT)

    def _show(self, result: Result) -> Self:
        self._result = result
        self.description = result.description
        self.rowcount, self.lastrowid = result.rowcount, result.lastrowid
        return self

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        self._check_open()
        return tuple(next(self._result))  # SQLAlchemy names the columns itself.

    def fetchone(self) -> Any:
        return next(self, None)

    def fetchmany(self, size: int | None = None) -> list[Any]:
        self._check_open()
        return [*map(tuple, self._result.fetchmany(self.arraysize if size is None else size))]

    def fetchall(self) -> list[Any]:
        self._check_open()
        return [*map(tuple, self._result.fetchall())]

    def setinputsizes(self, sizes: Any) -> None:
        """Do nothing, as PEP 249 allows."""

    def setoutputsize(self, size: int, column: int | None = None) -> None:
        """Do nothing, as PEP 249 allows."""

    def close(self) -> None:
        self._result, self._is_closed = _NO_RESULT, True

    def _check_open(self) -> None:
        if self._is_closed:
            raise sqlite3.ProgrammingError("Cannot operate on a closed cursor.")
        self.connection.check_open()


def _adapted(sql: str, parameters: Parameters) -> Parameters:
    """Convert dates as `sqlite3` does by default. SQLAlchemy relies on that for untyped parameters."""
    if isinstance(parameters, Mapping):
        used = looked_up(parameters, examine(sql).keys)
        return dict(zip(used, _adapted(sql, [*used.values()]), strict=True))
    return tuple([str(each) if isinstance(each, date) else each for each in parameters])
