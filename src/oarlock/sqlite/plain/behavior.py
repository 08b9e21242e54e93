"""Says which statements of a program may behave differently once its file has moved in.

A file does not show how its program has configured the connection, so these are warnings.
"""

import logging
import sqlite3
from collections.abc import Iterable, Iterator
from pathlib import Path

from oarlock.sqlite.schema import find_tokens

_log = logging.getLogger("oarlock.library")

_SHOWN = 20
_KEYS = """
    select child.name, key."table", key.on_delete, key.on_update
    from sqlite_schema child, pragma_foreign_key_list(child.name) key where child.type = 'table'"""
_CHANGES_ROWS = ("CASCADE", "SET NULL", "SET DEFAULT")
_UPSERT = "write INSERT ... ON CONFLICT DO UPDATE instead of REPLACE"


def warn_of_changes(path: Path, source: sqlite3.Connection, *, is_export: bool) -> None:
    """Log each difference. The program of an export has already run with Oarlock's settings."""
    changes = [] if is_export else [*_of_foreign_keys(source), *_of_triggers(source)]
    for change in (*changes, *_of_statistics(source)):
        _log.warning("%s: %s", path, change)


def _of_foreign_keys(source: sqlite3.Connection) -> Iterator[str]:
    acting, checked = [], []
    for child, parent, on_delete, on_update in source.execute(_KEYS):
        events = {"delete": on_delete, "update": on_update}
        actions = [f"on {name} {each.lower()}" for name, each in events.items() if each in _CHANGES_ROWS]
        if actions:
            acting.append(f"{child} to {parent} ({', '.join(actions)})")
        if on_delete not in _CHANGES_ROWS:
            checked.append(f"{child} to {parent}")
    if acting:
        yield (
            "Oarlock enforces foreign keys, which Python leaves off. Unless your program has turned them on, "
            f"these references begin to delete or change rows: {_listed(acting)}. REPLACE and ON CONFLICT "
            f"REPLACE delete the old row, so they have that effect, too: {_UPSERT}"
        )
    if checked:
        yield (
            "Oarlock enforces foreign keys, which Python leaves off. Unless your program has turned them on, "
            f"a statement that breaks one of these references begins to fail: {_listed(checked)}. Insert a "
            "row before those that refer to it, and delete it after them"
        )


def _of_triggers(source: sqlite3.Connection) -> Iterator[str]:
    triggers = source.execute("select tbl_name, sql from sqlite_schema where type = 'trigger'")
    if tables := [table for table, sql in triggers if _event_of(sql) == "delete"]:
        yield (
            f"the delete triggers of {_listed(tables)} also run for rows that a foreign key deletes. They "
            "never run for a row that REPLACE removes, even if your program has turned recursive_triggers "
            f"on: {_UPSERT}"
        )


def _event_of(trigger: str) -> str | None:
    words = (each[0].lower() for each in find_tokens(trigger))
    return next((each for each in words if each in ("delete", "insert", "update")), None)


def _of_statistics(source: sqlite3.Connection) -> Iterator[str]:
    if not source.execute("select 1 from sqlite_schema where name = 'sqlite_stat1'").fetchall():
        return
    if tables := [str(table) for (table,) in source.execute("select tbl from sqlite_stat1")]:
        yield (
            f"the statistics of ANALYZE are not kept, so SQLite may choose a much slower index for "
            f"{_listed(tables)}. Where a statement compares several indexed columns, create one composite "
            "index on all of them, in an upgrade"
        )


def _listed(names: Iterable[str]) -> str:
    ordered = sorted(set(names))
    rest = f", and {len(ordered) - _SHOWN} more" if len(ordered) > _SHOWN else ""
    return ", ".join(ordered[:_SHOWN]) + rest
