"""`DatabasePin`: the database at one log index, for a slow query that runs while commands continue."""

import sqlite3
import threading
from collections.abc import Callable
from contextlib import ExitStack, closing

from oarlock.host.concurrency.threads import unpatched
from oarlock.sqlite.connection import Connection, disk_failure
from oarlock.sqlite.store import Store

_STEPS = 5_000_000
"""SQLite forgets an interrupt that precedes its statement, so the query also asks whether to stop. It asks
rarely, because that needs the GIL."""


class DatabasePin:
    """Implements `Pin` with a read transaction on a connection of its own. Raises `DiskFailure`."""

    def __init__(self, store: Store) -> None:
        self._store, self._source = store, store.copy
        self._is_stopped = False
        self._closing = unpatched("_thread", "RLock")()
        """Keeps `stop` from interrupting a connection that is being freed."""
        source = self._source
        with ExitStack() as held:
            held.enter_context(source.write_back)
            try:
                self._reader = held.enter_context(closing(Connection(source.path, writes=False)))
            except sqlite3.Error as error:
                raise disk_failure(source.path, error) from error
            self._reader.freeze()
            source.slow_queries.add(self)
            held.callback(source.slow_queries.discard, self)
            self._held = held.pop_all()

    def read[T](self, query: Callable[[], T]) -> T:
        self._store.pinned[threading.get_ident()] = self._reader
        try:
            return self._reader.interruptibly(query, lambda: self._is_stopped, _STEPS)
        finally:
            del self._store.pinned[threading.get_ident()]
            self._source.end_query(self._reader)

    def stop(self) -> None:
        with self._closing:
            if not self._is_stopped:
                self._is_stopped = True
                self._reader.interrupt()

    def close(self) -> None:
        with self._closing:
            self._is_stopped = True
        self._held.close()
