"""`Epilogues`: the statements that end a command.

An epilogue sets last_insert_rowid() and changes(), which a restarted member would not remember. It fails if a
table has reached `ROWID_LIMIT`. One statement does both, because starting one costs about as much as either.
No table has reached the limit before a command, so it is enough to probe those that the command has written.
"""

from collections.abc import Iterable
from functools import lru_cache, partial

from oarlock.sqlite.connection import ROWID_LIMIT
from oarlock.sqlite.rules import PRIVATE
from oarlock.sqlite.schema import Table, quoted
from oarlock.sqlite.written_tables import CACHED_STATEMENTS

_REPLACE = f"replace into {PRIVATE}.oarlock_reset values ({{}})"
RESET = _REPLACE.format(0)
_COUNTERS = "sqlite_sequence"
"""AUTOINCREMENT writes this table without telling the authorizer."""


class Epilogues:
    """The epilogues for one schema.

    Attributes:
        after: Returns the epilogue for the names of the written tables, or for all tables if given None.
    """

    def __init__(self, tables: Iterable[Table]) -> None:
        keys = {name: "seq" if name == _COUNTERS else rowid for name, _, rowid in tables}
        self.after = lru_cache(CACHED_STATEMENTS)(partial(_build, keys))


def _build(keys: dict[str, str | None], written: frozenset[str] | None) -> str:
    if written is not None:  # FTS5 keeps its own statements, of which the authorizer hears only once.
        written |= {f"{name}_{part}" for name in written for part in ("content", "docsize")}
    cases = [
        f"when exists (select 1 from {quoted(name)} where {key} >= {ROWID_LIMIT}) then 'not a rowid'"
        for name in sorted(keys if written is None else {*written, _COUNTERS})
        if (key := keys.get(name))
    ]
    return _REPLACE.format(f"case {' '.join(cases)} else 0 end") if cases else RESET
