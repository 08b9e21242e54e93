"""Copies a database without auto-vacuum into one that has it, and no free pages. (compat-data: 0.7)

Other members continue with the old file, so neither commands nor checksums may see a difference. A plain
VACUUM renumbers rowids. VACUUM INTO keeps them, but does not promise to, so the result is checked.
"""

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

from oarlock.sqlite.capture import check_pages
from oarlock.sqlite.connection import connect
from oarlock.sqlite.schema import quoted, tables_of
from oarlock.sqlite.working_copy import WorkingCopy

_DEFINITIONS = "select rowid, type, name, tbl_name, sql from sqlite_schema order by rowid"
_HAS_COUNTERS = "select 1 from sqlite_schema where name = 'sqlite_sequence'"
_SCRATCH = '"oarlock scratch"'


def rebuild(source: WorkingCopy, target: Path) -> None:
    """Fill an empty file, while no command runs. Blocks. Raises `OSError` or `sqlite3.Error`."""
    source.finish_file_check()
    with source.write_back, closing(connect(source.path)) as old:
        check_pages(source.path)  # The new file would hide any damage from the check before a snapshot.
        old.execute("pragma auto_vacuum = incremental")
        old.execute("vacuum into cast(? as text)", (bytes(target.absolute()),))
        with closing(connect(target)) as new:
            _restore_schema(old, new)
        with closing(connect(target)) as new:
            if _outline(new) != _outline(old):
                raise sqlite3.DatabaseError("a smaller copy would have other rowids or definitions")
        source.check_write_back()


def _restore_schema(old: sqlite3.Connection, new: sqlite3.Connection) -> None:
    """Undo what VACUUM does to sqlite_schema: it omits an unused sqlite_sequence, and sorts the rows."""
    if old.execute(_HAS_COUNTERS).fetchall() and not new.execute(_HAS_COUNTERS).fetchall():
        new.execute(f"create table {_SCRATCH} (id integer primary key autoincrement)")
        new.execute(f"drop table {_SCRATCH}")
    new.executescript("pragma writable_schema = on; begin; update sqlite_schema set rowid = -rowid")
    new.executemany(
        "update sqlite_schema set rowid = ? where type = ? and name = ?",
        old.execute("select rowid, type, name from sqlite_schema"),
    )
    new.execute("commit")


def _outline(database: sqlite3.Connection) -> list[Any]:
    """Return the definitions, and each table's size and range of rowids, which any renumbering changes."""
    outline = database.execute(_DEFINITIONS).fetchall()
    for name, _, rowid in tables_of(database.execute):
        for measure in ["count(*)", f"min({rowid})", f"max({rowid})"] if rowid else ["count(*)"]:
            outline += database.execute(f"select {measure} from {quoted(name)}")
    return outline
