"""Keeps the tables sound across an upgrade of the class, or of SQLite."""

import logging
import sqlite3
from collections.abc import Callable

from oarlock.sqlite.calls import run_call
from oarlock.sqlite.connection import Connection
from oarlock.sqlite.schema import quoted
from oarlock.sqlite.writer import Writer

_log = logging.getLogger("oarlock.library")

_MISSING_PARENTS = """
    select child.name, key."table" from sqlite_schema child, pragma_foreign_key_list(child.name) key
    where key."table" collate nocase not in (select name from sqlite_schema)"""
_TRIGGERS_AND_INDEXES = """
    select type, name, tbl_name, sql like 'create index %' from sqlite_schema
    where type in ('trigger', 'index') and sql not null
        and tbl_name collate nocase in (select name from sqlite_schema where type = 'table')
    order by name"""
_INDEXED_COLUMNS = """
    select list.name, list."unique", lower(owner.name), lower(part.name), lower(part.coll)
    from sqlite_schema owner, pragma_index_list(owner.name) list, pragma_index_xinfo(list.name) part
    where not list.partial and part.key
        and not exists (select 1 from pragma_index_info(list.name) where cid < 0)"""
_COMPUTED_INDEXES = """
    select distinct list.name
    from sqlite_schema owner, pragma_index_list(owner.name) list, pragma_index_info(list.name) part
    where list.partial or part.cid < 0
        or part.cid in (select cid from pragma_table_xinfo(owner.name) where hidden)"""

_Key = set[tuple[str, str, str]]
"""The table, name and collation of each column of an index."""


def run_upgrade(writer: Writer, upgrade: Callable[[], object]) -> None:
    """Run an upgrade in a transaction that has foreign keys off, and check them afterwards."""
    counters, attached = _counters(writer), writer.run(_TRIGGERS_AND_INDEXES)
    keys = _keys(writer, only_unique=False)
    writer.dropped.clear()
    run_call(lambda: writer.call(upgrade))
    writer.check()
    # A table that replaces another would continue after its highest row, and so reuse deleted keys.
    present = _counters(writer)
    for name, sql in writer.run("select name, sql from sqlite_schema where type = 'table' order by name"):
        if present.get(name, 0) < counters.get(name, 0) and "autoincrement" in sql.lower():
            writer.execute("delete from sqlite_sequence where name = ?", (name,))
            writer.execute("insert into sqlite_sequence values (?, ?)", (name, counters[name]))
    for table, parent in writer.run(_MISSING_PARENTS):
        raise sqlite3.IntegrityError(
            f"{table} refers to the missing table {parent} (to replace a table, create the new one, drop the "
            "old one, rename the new one, and create its indexes and triggers again)"
        )
    for table, _, parent, _ in writer.run("select * from pragma_foreign_key_check limit 1"):
        raise sqlite3.IntegrityError(
            f"a row of {table} refers to a missing row of {parent} (ON DELETE and ON UPDATE do not run in an "
            "upgrade)"
        )
    _check_triggers_and_indexes(writer, attached, keys)


def _check_triggers_and_indexes(
    writer: Connection, attached: list[tuple[str, str, str, bool]], keys: dict[str, _Key]
) -> None:
    """Refuse a replaced table that lacks a trigger or a unique index, which DROP TABLE removes silently.

    Losing another index only costs time, and upgrades that have done so must keep working.
    """
    present = {(kind, name.lower()) for kind, name in writer.run("select type, name from sqlite_schema")}
    accounted_for = present | writer.dropped
    unique_keys, all_keys = (_keys(writer, only_unique=each).values() for each in (True, False))
    for kind, name, table, is_for_speed in attached:
        if kind == "index" and keys.get(name) in (all_keys if is_for_speed else unique_keys):
            continue  # A constraint, or an index with another name, may have taken its place.
        if ("table", table.lower()) in present and (kind, name.lower()) not in accounted_for:
            loss = (
                f"the table {table} was replaced and has lost the {kind} {name} (create it again, or remove "
                f"it with DROP {kind.upper()} before you drop the table)"
            )
            if not is_for_speed:
                raise sqlite3.IntegrityError(loss)
            _log.warning("%s", loss)


def _keys(writer: Connection, *, only_unique: bool) -> dict[str, _Key]:
    """Return the key of each index or constraint that has no expression and no WHERE."""
    keys: dict[str, _Key] = {}
    for index, is_unique, table, column, collation in writer.run(_INDEXED_COLUMNS):
        if is_unique or not only_unique:
            keys.setdefault(index, set()).add((table, column, collation))
    return keys


def _counters(writer: Connection) -> dict[str, int]:
    """Return the last key that AUTOINCREMENT has issued in each table."""
    has_counters = writer.run("select 1 from sqlite_schema where name = 'sqlite_sequence'")
    return dict(writer.run("select name, seq from sqlite_sequence")) if has_counters else {}


def rebuild_computed_indexes(writer: Connection) -> None:
    """Rebuild the indexes that depend on expressions, which another SQLite may have computed differently."""
    for (name,) in writer.run(_COMPUTED_INDEXES):
        writer.run(f"reindex main.{quoted(name)}")
