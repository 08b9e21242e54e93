"""Reads a user's database file, checks it, and copies its rows.

SQLite never opens the file itself. Even a reader would create files beside it, or need to roll it back.
"""

import shutil
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from hashlib import blake2b
from pathlib import Path
from typing import Any

from oarlock.errors import StorageError, UsageError
from oarlock.host.files import remove
from oarlock.sqlite.connection import ROWID_LIMIT, ROWID_TOO_HIGH, connect
from oarlock.sqlite.plain.version_view import definitions_in
from oarlock.sqlite.schema import OWN_NUMBERS, Table, quoted, shadow_tables, tables_of

SUFFIXES = ("", "-wal", "-journal")
"""The files that make up a database."""
_COUNTERS = "sqlite_sequence"
_ORPHANS = 'select "table", parent, count(*) from pragma_foreign_key_check group by 1, 2'


@contextmanager
def private_copy(path: Path, directory: Path) -> Iterator[sqlite3.Connection]:
    """Open a copy of a database, with exactly its committed transactions."""
    real, copy = path.resolve(), directory / "source.db"
    before = _modifications(real)
    for suffix in before:
        shutil.copyfile(f"{real}{suffix}", f"{copy}{suffix}")
    if _modifications(real) != before:
        raise UsageError(f"{path} has changed while it was read: stop the program that writes to it")
    with closing(connect(copy)) as database:
        [(page_bytes,)] = database.execute("pragma page_size")
        if copy.stat().st_size % page_bytes:  # SQLite would read the missing bytes as zeros.
            raise StorageError(f"{path}: the database is damaged: its last page is incomplete")
        yield database
    remove(copy)


def _modifications(path: Path) -> dict[str, tuple[int, int]]:
    found = {suffix: file.stat() for suffix in SUFFIXES if (file := Path(f"{path}{suffix}")).exists()}
    return {suffix: (each.st_size, each.st_mtime_ns) for suffix, each in found.items()}


def check_rows(path: Path, source: sqlite3.Connection) -> None:
    """Refuse damage, and the rows that would make each later upgrade fail."""
    if (finding := source.execute("pragma integrity_check(1)").fetchone()[0]) != "ok":
        raise StorageError(f"{path}: the database is damaged: {' '.join(finding.split())}")
    for _, name, sql in definitions_in(source):
        if shadow_tables(sql):
            try:
                source.execute(f"insert into {quoted(name)} ({quoted(name)}) values ('integrity-check')")
            except sqlite3.DatabaseError as error:
                raise StorageError(f"{path}: the full-text index {name} is damaged: {error}") from None
    if orphans := [f"{count} from {child} to {parent}" for child, parent, count in source.execute(_ORPHANS)]:
        raise UsageError(
            f"{path} has references to missing rows ({', '.join(orphans)}), but Oarlock enforces foreign "
            "keys: correct or delete the rows that `pragma foreign_key_check` lists"
        )
    for name, _, rowid in tables_of(source.execute):
        key = "seq" if name == _COUNTERS else rowid
        if key and source.execute(f"select 1 from {quoted(name)} where {key} >= {ROWID_LIMIT}").fetchone():
            raise UsageError(f"{path}: in the table {name}, {ROWID_TOO_HIGH}")


def copy_database(source: sqlite3.Connection, path: Path) -> str:
    """Write the definitions and rows to a new file, and return their digest.

    Whatever the source is like, the result has UTF-8, the usual pages, and no statistics or free space.
    """
    definitions = definitions_in(source)
    digest = blake2b(ascii(definitions).encode())
    with closing(connect(path)) as target:
        target.executescript("pragma auto_vacuum = incremental; pragma foreign_keys = off")
        for pragma in OWN_NUMBERS:
            [(number,)] = source.execute(f"pragma {pragma}")
            target.execute(f"pragma {pragma} = {number}")
            digest.update(f"{pragma} {number}".encode())
        for kind, _, sql in definitions:
            if kind == "table":
                target.execute(sql)
        target.execute("begin")
        for table in _stored_tables(target):
            digest.update(ascii(table.name).encode())
            _copy_rows(table, source, target, digest.update)
        for kind, _, sql in definitions:
            if kind != "table":  # The triggers have already run for these rows.
                target.execute(sql)
        target.execute("commit")
    return digest.hexdigest()


def _stored_tables(database: sqlite3.Connection) -> list[Table]:
    """Return the tables with the indexes of FTS5. The counters are last, because inserting changes them."""
    tables = {each.name: each for each in tables_of(database.execute)}
    for (name,) in database.execute("select name from pragma_table_list where type = 'shadow' order by 1"):
        columns = [each for (each,) in database.execute("select name from pragma_table_info(?)", (name,))]
        tables.setdefault(name, Table(name, columns, None))
    return sorted(tables.values(), key=lambda each: each.name == _COUNTERS)


def _copy_rows(
    table: Table, source: sqlite3.Connection, target: sqlite3.Connection, digest: Callable[[bytes], None]
) -> None:
    name, columns = quoted(table.name), [*filter(None, [table.rowid]), *map(quoted, table.columns)]
    listed, marks = ", ".join(columns), ", ".join("?" * len(columns))

    def rows() -> Iterator[Any]:
        for row in source.execute(f"select {listed} from {name} not indexed"):
            digest(ascii(row).encode())
            yield row

    target.execute(f"delete from {name}")
    try:
        target.executemany(f"insert or abort into {name} ({listed}) values ({marks})", rows())
    except sqlite3.Error as error:
        raise sqlite3.DatabaseError(f"in the table {table.name}: {error!s:.300}") from None
