"""Warns of a method that commits to a database other than its own, which nothing replicates.

It is not refused, because a command may keep scratch data anywhere.
"""

from __future__ import annotations

import inspect
import logging
import re
from typing import Any
from weakref import WeakSet

from sqlalchemy import Connection, Dialect, event

from oarlock.machine.declare import kind_of
from oarlock.sqlalchemy.dbapi import DRIVER
from oarlock.sqlite.calls import running_call
from oarlock.sqlite.machine import SqliteMachine, behind

_log = logging.getLogger("oarlock.library")

_FIRST_WORD = re.compile(r"(?:[\s(]|--[^\n]*|/\*.*?\*/)*+(\w*)", re.DOTALL)
_READS = {"select", "values", "show", "describe"}
_DESCRIBING_PRAGMA = re.compile(
    r"""pragma \s+ ([^\s=(]+\.)? ( \w+ \s* ;? \s* \Z | \w+_(x?info|list|check) \s* \( )""",
    re.IGNORECASE | re.VERBOSE,
)
"""Matches a pragma without a value, and those with which SQLAlchemy inspects the tables of SQLite."""
_WRITE = re.compile(r"\b(insert|update|delete|replace|merge)\b", re.IGNORECASE)
_watched: WeakSet[Connection] = WeakSet()


def watch_other_engines() -> None:
    # A listener on `Engine` would slow down every connection of the process, because each would look up all
    # kinds of events.
    for name in ("do_execute", "do_executemany", "do_execute_no_params"):
        event.listen(Dialect, name, _on_statement)


def _on_statement(cursor: Any, sql: str, *others: Any) -> None:
    context = others[-1]
    if context is None or context.dialect.driver == DRIVER or running_call() is None:
        return
    if _only_reads(sql):
        return
    connection = context.root_connection
    # A write in autocommit mode needs no commit. No public method reports that mode without a statement.
    if connection._is_autocommit_isolation() and _WRITE.search(sql):
        _on_commit(connection)
    elif connection not in _watched:
        _watched.add(connection)
        event.listen(connection, "commit", _on_commit)


def _only_reads(sql: str) -> bool:
    """Whether a statement of any dialect is known to change no row."""
    found = _FIRST_WORD.match(sql)
    verb, rest = (found[1].lower(), sql[found.start(1) :]) if found else ("", sql)
    if verb in ("with", "explain"):  # EXPLAIN ANALYZE runs its statement.
        return not _WRITE.search(rest)
    return verb in _READS or bool(_DESCRIBING_PRAGMA.match(rest))


def _on_commit(connection: Connection) -> None:
    if running_call() is not None:
        url = connection.engine.url
        place = url.set(query={}).render_as_string(hide_password=True)  # A query can have a password, too.
        if (found := _running_method()) is not None:
            _warn_once(*found, place)


def _warn_once(machine: SqliteMachine, name: str, place: str) -> None:
    store, warnings = behind(machine.db)
    if (topic := f"engine of {name}") not in warnings:
        is_upgrade = kind_of(getattr(type(machine), name)) == "upgrade"
        warnings[topic] = text = (
            f"{store.label}.{name} has committed through another engine ({place}), whose rows are not "
            "replicated: bind its session to engine(self). With Flask-SQLAlchemy, use a FlaskMachine, "
            "and the URL sqlite+oarlock://"
        ) + (". Alembic's env.py has to use that engine, instead of creating one" if is_upgrade else "")
        _log.warning("%s", text)


def _running_method() -> tuple[SqliteMachine, str] | None:
    """Find the innermost command, query or upgrade on the stack. That spares all other calls any work."""
    frame = inspect.currentframe()
    while frame is not None:
        code = frame.f_code
        first: Any = frame.f_locals.get(code.co_varnames[0]) if code.co_argcount else None
        if issubclass(type(first), SqliteMachine) and kind_of(getattr(type(first), code.co_name, None)):
            return first, code.co_name
        frame = frame.f_back
    return None
