"""`Rules`: refuses the SQL that would break a transaction, or make the members differ."""

import sqlite3
from functools import partial

from oarlock.errors import UsageError
from oarlock.sqlite.clock_guards import DEPENDENCY_OF, HAS_READ_CLOCK
from oarlock.sqlite.schema import OWN_NUMBERS
from oarlock.sqlite.volatile import (
    DATE_FUNCTIONS,
    LOCAL_FUNCTIONS,
    VolatileFunctions,
    built_in_functions,
    dependency_of,
)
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
_DESCRIBING_PRAGMAS = {
    *("table_info", "table_xinfo", "table_list", "index_list", "index_info", "index_xinfo"),
    *("foreign_key_list", "foreign_key_check"),
}
_READABLE_SETTINGS = {"foreign_keys", "journal_mode", "synchronous", "busy_timeout", "cache_size"}
_TUNING_PRAGMAS = {
    *("journal_mode", "synchronous", "busy_timeout", "cache_size"),
    *("temp_store", "mmap_size", "wal_autocheckpoint", "journal_size_limit"),
}
"""Programs set these for each connection. They decide how a file is stored, and change no result."""
_NO_STATISTICS = (
    "ANALYZE is not allowed, because members with different statistics would write rows in different orders: "
    "create an index on all columns that a slow statement compares, or choose one with INDEXED BY"
)
_ON = {"on", "1", "true", "yes"}


class Rules:
    """The callbacks of one connection.

    Attributes:
        is_suspended: Whether the statement that is being prepared is Oarlock's own.
        is_logged: Whether every member runs the present statement.
        is_migrating: Whether the statements are those of the schema or of an upgrade.
        error: Why a callback has failed. `sqlite3` reports only that one has.
    """

    def __init__(self, written: WrittenTables | None) -> None:
        self._written = written
        self.is_suspended = self.is_logged = self.is_migrating = False
        self.error: BaseException | None = None
        self.volatile = VolatileFunctions()

    @property
    def runs_everywhere(self) -> bool:  # compat-data: 0.7
        """Whether every member runs the present command, which then has to do what it did on 0.7."""
        return self._written is not None and not self.volatile.is_allowed

    def authorize(
        self, action: int, name: str | None, detail: str | None, database: str | None, _: object
    ) -> int:
        if self.is_suspended:
            return sqlite3.SQLITE_OK
        if self._written is not None:
            self._written.note_action(action, name or "")
        if self.runs_everywhere:
            objection = _basic_objection(action, name or "", database)
        elif action == sqlite3.SQLITE_PRAGMA and self._is_needless((name or "").lower(), detail):
            return sqlite3.SQLITE_IGNORE
        else:
            objection = self._objection(action, name or "", (detail or "").lower(), database)
        if not objection:
            return sqlite3.SQLITE_OK
        self.error = self.error or UsageError(objection)
        return sqlite3.SQLITE_DENY

    def _is_needless(self, pragma: str, value: str | None) -> bool:
        """Whether a pragma only tunes the file, or sets foreign keys as Oarlock does anyway."""
        if value is None:
            return False
        if pragma == "foreign_keys":  # They are on, except during an upgrade.
            return self.is_migrating or value.lower() in _ON
        return pragma in _TUNING_PRAGMAS

    def _objection(self, action: int, name: str, detail: str, database: str | None) -> str:
        match action:
            case sqlite3.SQLITE_PRAGMA if name.lower() in OWN_NUMBERS and database in (None, "main"):
                return ""
            case sqlite3.SQLITE_PRAGMA if database not in (PRIVATE, LOCKED):
                return self._objection_to_pragma(name.lower(), detail)
            case sqlite3.SQLITE_ANALYZE:
                return _NO_STATISTICS
            case sqlite3.SQLITE_READ if name.lower() == "pragma_data_version":
                return "data_version differs between members: count the changes in a table"
            case sqlite3.SQLITE_CREATE_VTABLE if database == "main":
                return "" if detail == "fts5" else f"virtual tables can only use fts5, not {detail}"
            case sqlite3.SQLITE_SAVEPOINT:  # Those that `Savepoints` accepts do not get here.
                return "only a command can use a savepoint, in a statement of its own and with a plain name"
        return _basic_objection(action, name, database)

    def _objection_to_pragma(self, name: str, value: str) -> str:
        if name in ("quick_check", "data_version"):
            return ""  # ALTER TABLE and FTS5 run these.
        if name not in _DESCRIBING_PRAGMAS and (value or name not in _READABLE_SETTINGS):
            return (
                f"the pragma {name} is not allowed, because Oarlock configures the database itself: use only "
                "user_version, and the pragmas that describe tables, such as table_info"
            )
        if self.is_logged:
            return f"a write cannot use pragma_{name}, whose rows may differ between members: read them first"
        return ""

    def override_functions(self, connection: sqlite3.Connection) -> None:
        """Replace the nondeterministic functions, also where a column's default or a trigger calls them."""
        function = partial(self.volatile.function, on_error=self._note_error)
        for name in LOCAL_FUNCTIONS:
            connection.create_function(name, -1, function(name))
        for name in DATE_FUNCTIONS.keys() & built_in_functions():
            connection.create_function(name, -1, function(name), deterministic=True)
        connection.create_function(HAS_READ_CLOCK, 0, lambda: self.volatile.has_read_clock)
        connection.create_function(DEPENDENCY_OF, -1, dependency_of)

    def _note_error(self, error: BaseException) -> None:
        self.error = error

    def close(self) -> None:
        self.volatile.close()


def _basic_objection(action: int, name: str, database: str | None) -> str:
    """Return why a command that runs on every member may not do something. Old entries depend on this."""
    if action == sqlite3.SQLITE_PRAGMA and name == "quick_check":
        return ""  # ALTER TABLE runs it to test the constraints of a new column.
    # Whatever the syntax, a new temporary object is inserted into that database's schema.
    if action == sqlite3.SQLITE_INSERT and database == "temp":
        return _TEMPORARY
    if database in (PRIVATE, LOCKED) or (action == sqlite3.SQLITE_READ and name.lower() in _LOCAL_TABLES):
        return f"the table {name} is not allowed, because it differs between members: use your own tables"
    return _REFUSED_ACTIONS.get(action, "")
