"""`Rules`: refuses the SQL that would break a transaction, or make the members differ."""

from __future__ import annotations

import sqlite3
from functools import partial
from typing import Any

from oarlock.errors import UsageError
from oarlock.sqlite.chance import DATE_FUNCTIONS, LOCAL_FUNCTIONS, Chance, built_in_functions, dependency_of
from oarlock.sqlite.clock_guards import DEPENDENCY_OF, HAS_READ_CLOCK
from oarlock.sqlite.written_tables import WrittenTables

PRIVATE, LOCKED = "oarlock", "oarlock locked"
"""The names of the attached databases that only Oarlock uses."""

_ONE_TRANSACTION = (
    "each command is one transaction: return to commit it, and raise an exception to undo it. To undo only a "
    "part, call another command, and catch its exception"
)
_ONE_FILE = "a snapshot has only the main database: use ordinary tables"
_TEMPORARY = f"temporary tables, views and triggers are not allowed, because {_ONE_FILE}"
_REFUSED_ACTIONS = {
    sqlite3.SQLITE_TRANSACTION: f"BEGIN, COMMIT and ROLLBACK are not allowed, because {_ONE_TRANSACTION}",
    sqlite3.SQLITE_SAVEPOINT: f"savepoints are not allowed, because {_ONE_TRANSACTION}",
    sqlite3.SQLITE_ATTACH: f"ATTACH and VACUUM are not allowed, because {_ONE_FILE}",
    sqlite3.SQLITE_DETACH: f"DETACH is not allowed, because {_ONE_FILE}",
    sqlite3.SQLITE_PRAGMA: (
        "pragmas are not allowed, because a restart would forget them. Oarlock enables foreign keys itself, "
        "and the table sqlite_schema describes the database"
    ),
    sqlite3.SQLITE_ANALYZE: (
        "ANALYZE is not allowed, because its results differ between builds of SQLite: use INDEXED BY to "
        "choose an index"
    ),
    sqlite3.SQLITE_CREATE_VTABLE: (
        "virtual tables are not allowed, because what they store differs between builds of SQLite: use "
        "ordinary tables"
    ),
}
_LOCAL_TABLES = {"dbstat", "sqlite_dbpage", "sqlite_stmt", "sqlite_memstat"}


class Rules:
    """The callbacks of one connection.

    Attributes:
        is_suspended: Whether the statement that is being prepared is Oarlock's own.
        error: Why a callback has failed. `sqlite3` reports only that one has.
    """

    def __init__(self, written: WrittenTables | None) -> None:
        self._written = written
        self.is_suspended = False
        self.error: BaseException | None = None
        self.chance = Chance()

    def authorize(
        self, action: int, name: str | None, _: str | None, database: str | None, __: object
    ) -> int:
        if self.is_suspended:
            return sqlite3.SQLITE_OK
        if self._written is not None:
            self._written.note_action(action, name or "")
        if not (objection := _objection(action, name or "", database)):
            return sqlite3.SQLITE_OK
        self.error = self.error or UsageError(objection)
        return sqlite3.SQLITE_DENY

    def override_functions(self, connection: sqlite3.Connection) -> None:
        """Replace the nondeterministic functions, also where a column's default or a trigger calls them."""
        for name in LOCAL_FUNCTIONS:
            connection.create_function(name, -1, partial(self._call, name))
        for name in DATE_FUNCTIONS.keys() & built_in_functions():
            connection.create_function(name, -1, partial(self._call, name), deterministic=True)
        connection.create_function(HAS_READ_CLOCK, 0, lambda: self.chance.has_read_clock)
        connection.create_function(DEPENDENCY_OF, -1, dependency_of)

    def _call(self, name: str, *arguments: Any) -> Any:
        try:
            return self.chance.call(name, arguments)
        except BaseException as error:
            self.error = error
            raise

    def close(self) -> None:
        self.chance.close()


def _objection(action: int, name: str, database: str | None) -> str:
    if action == sqlite3.SQLITE_PRAGMA and name == "quick_check":
        return ""  # ALTER TABLE runs it to test the constraints of a new column.
    # Whatever the syntax, a new temporary object is inserted into that database's schema.
    if action == sqlite3.SQLITE_INSERT and database == "temp":
        return _TEMPORARY
    if database in (PRIVATE, LOCKED) or (action == sqlite3.SQLITE_READ and name.lower() in _LOCAL_TABLES):
        return f"the table {name} is not allowed, because it differs between members: use your own tables"
    return _REFUSED_ACTIONS.get(action, "")
