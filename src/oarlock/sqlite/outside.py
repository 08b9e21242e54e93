"""`OutsideView`: a member's working copy, as another process reads it."""

import sqlite3
import threading
from collections.abc import Callable
from pathlib import Path

from oarlock.errors import DiskFailure
from oarlock.sqlite.connection import Connection
from oarlock.sqlite.store import NeedsMember, Store


class OutsideView:
    """Gives the queries of a store that has no database a read-only connection to that of its member."""

    def __init__(self, store: Store) -> None:
        self._store = store
        store.is_outside = True
        self._path: Path | None = None
        self._connection: Connection | None = None

    def read[T](self, path: Path, query: Callable[[], T]) -> T:
        """Run a query in one transaction, because the member commits between any two statements.

        Raises:
            NeedsMember: SQLite has failed, whatever the query has caught. Only the member can judge that.
        """
        try:
            connection = self._connection_to(path)
            connection.freeze()
        except (sqlite3.Error, DiskFailure) as error:
            raise self._give_up(error) from None
        self._store.pinned[threading.get_ident()] = connection
        try:
            return query()
        finally:
            self._store.pinned.clear()
            self._end(connection)

    def _connection_to(self, path: Path) -> Connection:
        if self._connection is None or path != self._path:
            self._close()
            self._path, self._connection = path, Connection(path, writes=False, is_outside=True)
        return self._connection

    def _end(self, connection: Connection) -> None:
        connection.close_cursors()
        if connection.failure is not None or connection.has_seen_corruption:
            raise self._give_up(connection.failure or sqlite3.DatabaseError("it may be damaged"))
        connection.run("rollback", tolerates=sqlite3.SQLITE_ERROR)  # An error may have ended the transaction.

    def _give_up(self, error: Exception) -> NeedsMember:
        self._close()
        return NeedsMember(f"it cannot read the database: {error.__cause__ or error}")

    def _close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None
