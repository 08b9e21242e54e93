"""`Rules`: refuses the SQL that would break a transaction, or make the members differ."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from functools import cache, partial
from typing import Any

from oarlock.errors import UsageError
from oarlock.sqlite.written_tables import WrittenTables

PRIVATE = "oarlock"
"""The name of an attached database that only Oarlock uses."""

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

_PASS_IT = "let the caller determine the value, and pass it as an argument"
_PASS_THE_TIME = "let the caller pass the time as an argument, or use oarlock.now() for timeouts"
_LOCAL_FUNCTIONS = {
    **dict.fromkeys(["random", "randomblob", "sqlite_version", "sqlite_source_id"], _PASS_IT),
    **dict.fromkeys(["sqlite_compileoption_get", "sqlite_compileoption_used", "sqlite_offset"], _PASS_IT),
    **dict.fromkeys(["fts3_tokenizer", "fts5_source_id"], _PASS_IT),
    **dict.fromkeys(["current_date", "current_time", "current_timestamp"], _PASS_THE_TIME),
    "total_changes": "use the `rowcount` of each statement",
}
"""The functions whose results differ between members, each with the way out."""
_DATE_FUNCTIONS = {
    **dict.fromkeys(["date", "time", "datetime", "julianday", "unixepoch"], slice(0, 1)),
    "strftime": slice(1, 2),
    "timediff": slice(0, 2),
}
"""Which arguments of each function are times. Modifiers follow them."""
_NOW = {"now", "subsec", "subsecond"}
_LOCAL_MODIFIERS = {"localtime", "utc"}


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
        self._calendar: sqlite3.Connection | None = None
        """A connection that still has SQLite's own date functions."""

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
        """Make the nondeterministic functions fail. The authorizer would miss those in a column's default."""
        for name in _LOCAL_FUNCTIONS:
            connection.create_function(name, -1, partial(self._call, name))
        for name in _DATE_FUNCTIONS.keys() & _built_in_functions():
            connection.create_function(name, -1, partial(self._call, name), deterministic=True)

    def _call(self, name: str, *arguments: Any) -> Any:
        try:
            _check_call(name, arguments)
            self._calendar = self._calendar or sqlite3.connect(":memory:", check_same_thread=False)
            marks = ", ".join("?" * len(arguments))
            return self._calendar.execute(f"select {name}({marks})", arguments).fetchone()[0]
        except BaseException as error:
            self.error = error
            raise

    def close(self) -> None:
        if self._calendar is not None:
            self._calendar.close()


def _objection(action: int, name: str, database: str | None) -> str:
    if action == sqlite3.SQLITE_PRAGMA and name == "quick_check":
        return ""  # ALTER TABLE runs it to test the constraints of a new column.
    # Whatever the syntax, a new temporary object is inserted into that database's schema.
    if action == sqlite3.SQLITE_INSERT and database == "temp":
        return _TEMPORARY
    if database == PRIVATE or (action == sqlite3.SQLITE_READ and name.lower() in _LOCAL_TABLES):
        return f"the table {name} is not allowed, because it differs between members: use your own tables"
    return _REFUSED_ACTIONS.get(action, "")


def _check_call(name: str, arguments: tuple[Any, ...]) -> None:
    """Raise `UsageError` unless this is a date function on given values."""
    if advice := _LOCAL_FUNCTIONS.get(name):
        raise UsageError(f"the SQL function {name} would differ between members: {advice}")
    times, words = _DATE_FUNCTIONS[name], [*map(_as_word, arguments)]
    if not words[times] or _NOW.intersection(words[times]):
        raise UsageError(f"the current time in {name}() would differ between members: {_PASS_THE_TIME}")
    if _LOCAL_MODIFIERS.intersection(words[times.stop :]):
        raise UsageError(
            f"the local time zone in {name}() may differ between members: convert the time with `zoneinfo`"
        )


def _as_word(value: object) -> str:
    """Return an argument as a date function compares it."""
    text = value.decode("latin-1") if isinstance(value, bytes) else str(value)
    return text.partition("\0")[0].lower()


@cache
def _built_in_functions() -> set[str]:
    with closing(sqlite3.connect(":memory:")) as connection:
        return {name for name, *_ in connection.execute("pragma function_list")}
