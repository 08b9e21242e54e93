"""`WrittenTables`: finds the tables in which a command may have stored a new rowid.

The authorizer hears of each table that a statement inserts into or updates, also through triggers and foreign
keys. It only does so while the statement is compiled, so the names are remembered for cached statements. Too
many names only cost time, which is why the members' caches may differ.
"""

import sqlite3
from collections import OrderedDict

CACHED_STATEMENTS = 256
"""How many compiled statements a connection keeps."""


class WrittenTables:
    """Follows the application's statements on one connection.

    Attributes:
        names: The tables since the last `reset`; None if any table may have been written.
    """

    def __init__(self) -> None:
        self.names: frozenset[str] | None = frozenset()
        self._compiled: set[str] | None = None
        self._by_statement: OrderedDict[str, frozenset[str]] = OrderedDict()

    def reset(self) -> None:
        self.names = frozenset()

    def note_action(self, action: int, table: str) -> None:
        if action in (sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE):
            self._compiled = {table, *(self._compiled or ())}
        elif action in (sqlite3.SQLITE_DELETE, sqlite3.SQLITE_SELECT):
            self._compiled = self._compiled or set()

    def note_statement(self, sql: str) -> None:
        """Add the tables of a statement that has just run, even if it has failed."""
        tables = self._by_statement.pop(sql, None)
        if self._compiled is not None:
            tables, self._compiled = frozenset(self._compiled).union(tables or ()), None
            while len(self._by_statement) >= CACHED_STATEMENTS:
                self._by_statement.popitem(last=False)
        if tables is None:
            self.names = None
            return
        self._by_statement[sql] = tables
        if self.names is not None:
            self.names = self.names | tables if self.names else tables
