"""Computes the checksums of a database's rows, which do not depend on its pages or on SQLite's version.

`sqlite3` gives up the GIL for each row that it fetches, so a thread that read rows would keep taking it from
the member. Instead, SQLite joins many values into one. Members store and exchange these checksums, so the
encoding must not change.
"""

import re
import sqlite3
from collections.abc import Iterator
from zlib import crc32

from oarlock.machine.snapshots.state_sums import StateSums
from oarlock.sqlite.schema import OWN_NUMBERS, Table, quoted, tables_of

_STEP_VALUES, _VALUE_BYTES = 10_000, 1000
"""How many values one step joins, and from which size a value is replaced by its checksum."""
_SCRATCH = '"oarlock scratch"'
_ROWID_MIN, _ROWID_MAX = -(2**63), 2**63 - 1


def add_checksums(copy: sqlite3.Connection, sums: StateSums) -> Iterator[None]:
    """Add a checksum of each table and one of the structure, in short steps. This changes the database."""
    copy.execute("pragma journal_mode = off")
    copy.create_function("oarlock_crc", 1, crc32)
    copy.create_function("oarlock_hex", 1, float.hex)
    tables = tables_of(copy.execute)
    objects = sorted(copy.execute("select type, name, tbl_name from sqlite_schema"))
    sums[":tables"] = crc32(ascii((objects, [each.columns for each in tables])).encode())
    for name in OWN_NUMBERS:
        if number := copy.execute(f"pragma {name}").fetchone()[0]:  # On 0.7, it is always zero.
            sums[":tables"] = crc32(f"{name} {number}".encode(), sums[":tables"])
    for table in tables:
        key = "|" + re.sub(r"[.#:|]", "_", table.name)  # These characters have a meaning in `StateSums`.
        sums.setdefault(key, 0)
        for columns in _encoded_rows(copy, table):
            for column in columns:
                sums[key] = crc32(column, sums[key])
            yield


def _encoded_rows(copy: sqlite3.Connection, table: Table) -> Iterator[list[bytes]]:
    """Yield the rowids and the columns of successive ranges of rows."""
    source, rowid, columns = quoted(table.name), table.rowid, [*map(quoted, table.columns)]
    if rowid is None:
        source, rowid, columns = _SCRATCH, "rowid", _copy_with_rowids(copy, table)
    joined = ", ".join(f"cast(group_concat({each}) as blob)" for each in (rowid, *map(_encoded, columns)))
    rows = f"from {source} not indexed where {rowid} between ? and ?"
    find_last = f"select {rowid} {rows} order by 1 limit 1 offset {_STEP_VALUES // len(columns)}"
    first = _ROWID_MIN
    while first <= _ROWID_MAX:
        [last] = copy.execute(find_last, (first, _ROWID_MAX)).fetchone() or [_ROWID_MAX]
        yield [each or b"" for each in copy.execute(f"select {joined} {rows}", (first, last)).fetchone()]
        first = last + 1


def _copy_with_rowids(copy: sqlite3.Connection, table: Table) -> list[str]:
    """Fill the scratch table with a table's rows, in the order of their keys. Return its columns."""
    keys = copy.execute("select name, coll, desc from pragma_index_xinfo(?) where key", (table.name,))
    order = [
        f"{quoted(name)} collate {quoted(rule)} {'desc' * is_reversed}" for name, rule, is_reversed in keys
    ]
    columns = [f"c{place}" for place in range(len(table.columns))]
    copy.execute(f"drop table if exists {_SCRATCH}")
    copy.execute(f"create table {_SCRATCH} ({', '.join(columns)})")
    copy.execute(
        f"insert into {_SCRATCH} select {', '.join(map(quoted, table.columns))} from {quoted(table.name)} "
        + (f"order by {', '.join(order)}" if order else "not indexed")
    )
    return columns


def _encoded(value: str) -> str:
    """Return an expression that encodes a value exactly, with its type.

    The versions of SQLite print floats differently. Most floats are exactly a whole part and a 62-bit
    fraction, and Python prints the others.
    """
    whole, data = f"cast({value} as integer)", f"cast({value} as blob)"
    return f"""case typeof({value})
        when 'integer' then {value}
        when 'null' then 'n'
        when 'real' then case when {value} = 0 or abs({value}) * 1024 >= 1 and abs({value}) < (1 << 62)
            then {whole} || '.' || cast(({value} - {whole}) * (1 << 62) as integer)
            else oarlock_hex({value}) end
        else typeof({value}) || length({data}) || ':' ||
            case when length({data}) < {_VALUE_BYTES} then {value} else oarlock_crc({data}) end
        end"""
