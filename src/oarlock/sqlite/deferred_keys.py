"""`DeferredKeys`: finds out whether a transaction could be committed, without committing it.

SQLite checks deferred foreign keys only in COMMIT, and `pragma foreign_key_check` reads whole tables. So the
transaction also writes to an empty attached file, on which another connection holds a shared lock. COMMIT
then checks the keys, fails with SQLITE_BUSY before it writes anything, and leaves the transaction open.

BEGIN IMMEDIATE includes that file in every transaction, so it is only locked while one must not be committed.
"""

import sqlite3
from pathlib import Path

from oarlock.errors import DiskFailure
from oarlock.sqlite.connection import Connection, connect, disk_failure
from oarlock.sqlite.rules import LOCKED
from oarlock.sqlite.schema import quoted

_NAME = quoted(LOCKED)


class DeferredKeys:
    """The locked file of one connection. Create it between transactions."""

    def __init__(self, writer: Connection, path: Path) -> None:
        self._writer, self._path = writer, path
        try:
            self._holder = connect(path)
            self._holder.executescript("pragma user_version = 1")
        except sqlite3.Error as error:
            raise disk_failure(path, error) from error
        writer.run(f"attach cast(x'{bytes(path).hex()}' as text) as {_NAME}")
        writer.run(f"pragma {_NAME}.journal_mode = memory")

    def check(self) -> None:
        """Raise `sqlite3.IntegrityError` if a deferred foreign key is violated. Call `unlock` afterwards."""
        writer = self._writer
        if not self._holder.in_transaction:
            self._hold("begin", "pragma user_version")
        writer.run(f"pragma {_NAME}.user_version = 2")
        [(patience,)] = writer.run("pragma busy_timeout")
        writer.run("pragma busy_timeout = 0")
        try:
            writer.run("commit", tolerates=sqlite3.SQLITE_BUSY)
        finally:
            writer.run(f"pragma busy_timeout = {patience}")
        if not writer.raw.in_transaction:
            writer.failure = DiskFailure(f"{self._path}: this file system does not support SQLite's locks")
            raise writer.failure

    def unlock(self) -> None:
        """Allow commits again, once the checked transaction has been rolled back."""
        if self._holder.in_transaction:
            self._hold("rollback")

    def _hold(self, *statements: str) -> None:
        try:
            for each in statements:
                self._holder.execute(each).fetchall()
        except sqlite3.Error as error:
            self._writer.failure = disk_failure(self._path, error)
            raise self._writer.failure from error

    def close(self) -> None:
        self._holder.close()
