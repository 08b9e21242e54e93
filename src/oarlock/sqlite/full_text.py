"""`FullText`: keeps the tables of FTS5 equal on all members.

FTS5 collects new terms in memory, and writes them to its shadow tables at the next savepoint or commit.
Members commit at different entries, so every command ends with a logged savepoint.
"""

from collections.abc import Callable
from functools import lru_cache
from itertools import pairwise
from typing import Any

from oarlock.errors import UsageError
from oarlock.sqlite.rules import PRIVATE
from oarlock.sqlite.schema import find_tokens, name_in, shadow_tables
from oarlock.sqlite.written_tables import CACHED_STATEMENTS

FLUSH = ("savepoint flush", "release flush")
TOUCH_SCHEMA = (f"create view {PRIVATE}.touched as select 1", f"drop view {PRIVATE}.touched")
"""FTS5 remembers an option after its rollback, unless that also undoes a change of some schema."""
_DEFINITIONS = "select sql from main.sqlite_schema where sql like 'create virtual %'"
_BEFORE_TABLES = {
    *("from", "join", "into", "update", "table", "exists", "on", "references"),
    *("abort", "fail", "ignore", "replace"),
}


class FullText:
    """The FTS5 tables of the connection that writes.

    Attributes:
        shadows: The names of their shadow tables, and of any that a rollback could bring back.
    """

    def __init__(self, run: Callable[[str], list[Any]]) -> None:
        self._run = run
        self.shadows: set[str] = set()

    def present_shadows(self) -> set[str]:
        return {name for (sql,) in self._run(_DEFINITIONS) for name in shadow_tables(sql)}

    def check(self, sql: str) -> None:
        """Refuse a write that names a shadow table."""
        if suspects := self.shadows & _tables_in(sql):
            for name in sorted(suspects & self.present_shadows()):
                raise UsageError(f"the table {name} belongs to FTS5: use {name.rpartition('_')[0]} instead")


@lru_cache(CACHED_STATEMENTS)
def sets_option(sql: str) -> bool:
    """Whether a statement has the form INSERT INTO t (t, rank)."""
    match _names_in(sql):
        case ["insert", "into", table, "(", first, ",", second, ")", *_]:
            return {first, second} == {table, "rank"}
    return False


@lru_cache(CACHED_STATEMENTS)
def _tables_in(sql: str) -> set[str]:
    return {name for before, name in pairwise(_names_in(sql)) if before in _BEFORE_TABLES}


def _names_in(sql: str) -> list[str]:
    return [name for each in find_tokens(sql) if (name := name_in(each[0])) not in ("main", ".")]
