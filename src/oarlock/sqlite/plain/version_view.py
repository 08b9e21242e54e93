"""The view in which a plain file names the version of its class.

An upgrade may change only rows, so the tables do not always tell. The application may use `user_version`.
"""

import sqlite3
from typing import NamedTuple
from zlib import crc32

from oarlock.sqlite.schema import find_tokens

VIEW = "oarlock_version"
_DEFINITIONS = f"""
    select type, name, sql from sqlite_schema
    where name not glob 'sqlite_*' and (type, name) != ('view', '{VIEW}')
        and name not in (select name from pragma_table_list where type = 'shadow')
    order by type != 'table', rowid"""


class VersionView(NamedTuple):
    """What the view says."""

    version: object
    is_intact: bool
    """Whether a cluster with this `schema` has written the file, and its definitions are unedited."""


def definitions_in(database: sqlite3.Connection) -> list[tuple[str, str, str]]:
    """Return the kind, name and SQL of everything that the application has created, tables first."""
    return database.execute(_DEFINITIONS).fetchall()


def write_version_view(database: sqlite3.Connection, version: int, schema: str) -> None:
    database.execute(f"create view {VIEW} (version, checksum) as select {version}, {_sum(database, schema)}")


def read_version_view(database: sqlite3.Connection, schema: str) -> VersionView | None:
    if not database.execute("select 1 from pragma_table_list(?) where type = 'view'", (VIEW,)).fetchall():
        return None
    version, *rest = database.execute(f"select * from {VIEW}").fetchone() or [None]
    return VersionView(version, rest == [_sum(database, schema)])


def _sum(database: sqlite3.Connection, schema: str) -> int:
    return crc32(
        ascii(([each[0] for each in find_tokens(schema)], sorted(definitions_in(database)))).encode()
    )
