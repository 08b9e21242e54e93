"""Refuses a command that writes to another database through SQLAlchemy or Django.

Nothing replicates such a write, and nothing undoes it if the command fails or runs again. Only statements
that are known to write are refused, because a command may read any database. A framework is only watched
once the program has imported it.
"""

import re
import sqlite3
import sys
import threading
from collections.abc import Callable
from contextlib import closing
from functools import cache
from typing import Any

from oarlock.sqlite.commands import RunningCommand, running_command
from oarlock.sqlite.schema import OWN_NUMBERS, find_tokens, name_in

DRIVER = "oarlock"
"""The name of the driver with which SQLAlchemy reaches the replicated database."""

_NAME = r"(?:\S+ \. )?(\S+)"
_CHANGES_ROWS = (
    rf"(?:insert|replace|merge)(?: \w+){{0,2}}? into {_NAME}|delete from {_NAME}"
    rf"|update(?: or \w+)? {_NAME}(?: \w+){{0,2}}? set\b"
)
_WRITE = re.compile(
    rf"(?:with .*? )?(?:{_CHANGES_ROWS})|(?:insert|replace|merge|update|delete|truncate|alter)\b"
    rf"|(?:create|drop) (?!(?:\w+ ){{1,2}}if )(?:.*?index \S+ on |\w+ ){_NAME}"
    rf"|pragma (?:\S+ \. )?(?:{'|'.join(OWN_NUMBERS)}) [=(]"
)
"""Matches the words of a statement that writes, and captures its table. With IF EXISTS, it may do nothing."""
_TEMPORARY = re.compile(rf"create temp(?:orary)? \w+ (?:if not exists )?{_NAME}")


class _Thread(threading.local):
    watches_django = False


_thread = _Thread()


def watch_frameworks() -> None:
    """Make sure that the statements of the calling thread's command are examined."""
    if "sqlalchemy" in sys.modules:
        _watch_sqlalchemy()
    if "django.db" in sys.modules and not _thread.watches_django:
        _watch_django()


@cache
def _watch_sqlalchemy() -> None:
    from sqlalchemy import event
    from sqlalchemy.engine import Dialect

    # A listener on `Engine` would slow down every connection of the process, because each would look up all
    # kinds of events.
    for name in ("do_execute", "do_executemany", "do_execute_no_params"):
        event.listen(Dialect, name, _on_statement_of_sqlalchemy)


def _on_statement_of_sqlalchemy(cursor: Any, sql: str, *others: Any) -> None:
    context = others[-1]
    if context is None or context.dialect.driver == DRIVER:
        return
    if (command := running_command()) is not None and _is_write(command, sql):
        url = context.root_connection.engine.url
        is_memory = "memory" in (url.query.get("mode"), *(url.database or "").split(":"))
        is_memory |= context.dialect.name == "sqlite" and not url.database
        if not _is_in_memory(getattr(cursor, "connection", None), is_memory):
            place = url.set(query={}).render_as_string(hide_password=True)  # A query can have a password.
            advice = (
                "To replicate the rows, bind the session to oarlock.sqlalchemy.engine(self), also in "
                "Alembic's env.py, or give a FlaskMachine's bind the URL sqlite+oarlock://"
            )
            _refuse(command, place, advice)


def _watch_django() -> None:
    from django.conf import settings
    from django.db import connections
    from django.db.backends.signals import connection_created

    _thread.watches_django = True
    connection_created.connect(_wrap_connection)
    # Each thread has its own connections. That of a unit test may have opened some already.
    for each in connections.all(initialized_only=True) if settings.configured else ():
        _wrap_connection(each)


def _wrap_connection(connection: Any, **_: Any) -> None:
    """Leave the connections of threads that run no commands alone, such as those of a web server."""
    if _thread.watches_django and _on_statement_of_django not in connection.execute_wrappers:
        # The program's `execute_wrapper` may be open, and removes the last wrapper when it ends.
        connection.execute_wrappers.insert(0, _on_statement_of_django)


def _on_statement_of_django(
    execute: Callable[..., Any], sql: Any, parameters: Any, many: bool, context: dict[str, Any]
) -> Any:
    if (command := running_command()) is not None and _is_write(command, str(sql)):
        connection = context["connection"]
        is_memory = connection.vendor == "sqlite" and connection.is_in_memory_db()
        if not _is_in_memory(connection.connection, is_memory):
            advice = "Django's ORM is not supported: to replicate the rows, use self.db or SQLAlchemy"
            _refuse(command, f"Django's database {connection.alias!r}", advice)
    return execute(sql, parameters, many, context)


def _is_write(command: RunningCommand, sql: str) -> bool:
    """Whether a statement is known to write, other than to a temporary table of this command."""
    words = _words_of(sql)
    if temporary := _TEMPORARY.match(words):
        command.temporary_tables.add(temporary[1])
        return False
    write = _WRITE.match(words)
    return write is not None and command.temporary_tables.isdisjoint(write.groups())


def _words_of(sql: str) -> str:
    tokens = (each[0] for each in find_tokens(sql))
    return " ".join("''" if each[0] == "'" else name_in(each).replace(" ", "_") or "_" for each in tokens)


def _is_in_memory(connection: Any, says_url: bool) -> bool:
    """Ask SQLite itself if possible, because a `creator` or a URI can open any database."""
    if not issubclass(type(connection), sqlite3.Connection):
        return says_url
    with closing(sqlite3.Cursor(connection)) as cursor:  # This one ignores the program's `row_factory`.
        return not cursor.execute("pragma database_list").fetchall()[0][2]


def _refuse(command: RunningCommand, place: str, advice: str) -> None:
    command.fail(
        f"a command or an upgrade cannot write to {place}, which is not replicated. {advice}. A write to "
        "another database belongs in the caller, after the command has returned, or in a worker that follows "
        "a table of pending writes"
    )
