"""`WorkingCopy`: the database that commands change, and its transactions.

Commands and queries have a connection each. The database is in WAL mode, so queries can see the old state
while a thread migrates it, and a capture can keep one state while commands continue.

A commit costs as much as the rest of a small command, so a batch is one transaction. Members have different
batches, which makes no difference to logged statements. In the entries that every member runs by itself, each
command is a savepoint. That differs from a transaction in three ways, each excluded:

- It checks no deferred foreign keys. A schema with the word DEFERRED gets a transaction for each command.
- ROLLBACK goes beyond it. The same holds for a schema with that word, and `statements` rewrites OR ROLLBACK.
  A command cannot add either word to the schema.
- After a change of the schema, undoing a savepoint aborts open cursors. So a commit follows such a command.
"""

import sqlite3
import tempfile
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Protocol

from oarlock.errors import DiskFailure, UsageError
from oarlock.host.files import discard_tree, kept_writable, replace
from oarlock.sqlite.commands import RunningCommand, this_thread
from oarlock.sqlite.connection import ROWID_TOO_HIGH, Connection, Cursor, code_of, disk_failure
from oarlock.sqlite.deferred_keys import DeferredKeys
from oarlock.sqlite.epilogues import RESET, Epilogues
from oarlock.sqlite.file_check import Extent, FileCheck
from oarlock.sqlite.migrations import rebuild_computed_indexes, run_upgrade
from oarlock.sqlite.other_databases import watch_frameworks
from oarlock.sqlite.resources import Resources
from oarlock.sqlite.rules import PRIVATE
from oarlock.sqlite.schema import tables_of
from oarlock.sqlite.space import WAL_BYTES, Space
from oarlock.sqlite.statements import examine
from oarlock.sqlite.write_back import WriteBack
from oarlock.sqlite.writer import Writer

PREFIX = "oarlock-sqlite-"
"""How the name of each directory with a disposable database begins."""
DATABASE = "state.db"
_CHECKPOINT_PAGES = 8000
"""A checkpoint copies each changed page only once, so rare checkpoints do less work."""
_QUERY_STEPS = 2000
"""After how many of SQLite's instructions a query on the event loop looks at the clock: about 30 µs."""
_LOCK_MILLISECONDS, _READER_MILLISECONDS = 5000, 200
"""How long a transaction waits for the write lock, and for an outside reader to release it."""


class Stoppable(Protocol):
    def stop(self) -> None:
        """Let go of the database soon. Any thread may call this."""


class WorkingCopy:
    """A database in a directory of its own, which is deleted when this object is closed or collected.

    Args:
        parent: Where to create that directory; None for the system's temporary directory.
        fill: Writes the database into the empty file.
        has_member: Whether a member will close it. Otherwise, it is also deleted when the process exits.
        existing: A database in the same file system, which is moved into the place of the empty file.

    Attributes:
        writing: The lock that the user of `writer` holds.
        holds: The connections of captures, which keep an old state.
        slow_queries: The queries in threads and in other processes, which do the same.
        outside_readers: The member's other processes that have the database open.
        failure: The local error after which the rows cannot be trusted.
        is_written: Is set by whatever may commit a change of the rows.

    Raises:
        OSError, sqlite3.Error, DiskFailure: The database cannot be created.
    """

    def __init__(
        self,
        parent: Path | None,
        fill: Callable[[Path], None],
        *,
        has_member: bool,
        existing: Path | None = None,
    ) -> None:
        self.is_written = self._is_in_doubt = False
        self.holds: set[object] = set()
        self.slow_queries: set[Stoppable] = set()
        self.outside_readers: set[Stoppable] = set()
        self._has_checkpoints: bool | None = None
        self._patience = _LOCK_MILLISECONDS  # the default of `sqlite3`
        self.writing, self._reading = threading.Lock(), threading.RLock()
        self._writing_thread: int | None = None
        self.refused_thread: str | None = None
        """The name of a thread outside the methods that has tried to write since the latest command began."""
        self._reading_thread: int | None = None
        self._is_batch = self._may_share = self._is_reset = self._is_abandoned = False
        self._epilogues = Epilogues([])
        self._deferred_keys: DeferredKeys | None = None
        self._file_check: FileCheck | None = None
        with ExitStack() as opened:
            self.path = Path(tempfile.mkdtemp(prefix=PREFIX, dir=parent), DATABASE)
            self.directory = self.path.parent
            self._deletion = opened.enter_context(ExitStack())
            self._deletion.callback(discard_tree, self.directory)
            self._opened_later = opened.enter_context(ExitStack())
            self.write_back = opened.enter_context(WriteBack())
            # The event loop could not wait for a held file, so it stays open until the writer has it.
            with kept_writable(existing or self.path, create=existing is None):
                if existing is None:
                    self.path.touch()
                else:
                    replace(existing, self.path)
                self.write_back.watch(self.path)
                fill(self.path)
                self.writer = writer = Writer(self.path)
                opened.callback(writer.close)
            writer.run("pragma auto_vacuum = incremental")  # An existing file without it ignores this.
            if writer.run("pragma journal_mode = wal") != [("wal",)]:
                raise OSError("this file system does not support SQLite's WAL mode")
            writer.run(f"pragma journal_size_limit = {WAL_BYTES}")
            writer.run("pragma foreign_keys = on")
            writer.run(f"attach ':memory:' as {PRIVATE}")
            writer.run(f"pragma {PRIVATE}.page_size = 512")  # Each savepoint copies this page.
            writer.run(f"create table {PRIVATE}.oarlock_reset (id integer primary key)")
            self._reader = Connection(self.path, writes=False)
            opened.callback(self._reader.close)
            writer.run("pragma schema_version")  # The first read creates the WAL's files.
            self.write_back.watch(Path(f"{self.path}-wal"))
            self.write_back.watch(Path(f"{self.path}-shm"))
            self.space = Space(self.path, writer)
            self.space.adapt_to_disk()
            self._resources = Resources(opened.pop_all(), at_exit=not has_member)

    @property
    def failure(self) -> DiskFailure | None:
        return self.writer.failure

    @property
    def is_closed(self) -> bool:
        return not self._resources.are_held

    @property
    def is_in_doubt(self) -> bool:
        """Whether anything has hinted at damage, so that the next start has to rebuild the database."""
        return self._is_in_doubt or self.writer.has_seen_corruption or self.space.has_seen_damage

    def doubt(self) -> None:
        self._is_in_doubt = True

    @property
    def is_writing(self) -> bool:
        """Whether the calling thread is inside a transaction."""
        return self._writing_thread == threading.get_ident()

    @property
    def is_reading(self) -> bool:
        """Whether the calling thread is inside a query."""
        return self._reading_thread == threading.get_ident()

    @property
    def runs_command_of_0_7(self) -> bool:  # compat-data: 0.7
        """Whether any thread runs a command that every member runs, and that has to do what it did then."""
        return self._writing_thread is not None and not self.writer.volatile.is_allowed

    @property
    def is_held(self) -> bool:
        """Whether an old state is being read, so that a checkpoint would only waste time."""
        return bool(self.holds or self.slow_queries)

    def reverse_unordered_rows(self) -> None:
        self.writer.reverses_rows = True

    def abandon(self, why: str) -> None:
        """Leave this copy to a thread that keeps the writer. It is deleted once that thread has ended."""
        self.writer.failure, self._is_abandoned = self.failure or DiskFailure(why), True

    def close(self, *, deletes: bool = True) -> None:
        if not deletes:
            self._deletion.pop_all()
        _stop(self.slow_queries | self.outside_readers)
        if self._is_abandoned:
            return
        if self._writing_thread is not None:
            self.writer.failure = DiskFailure(f"{self.path}: the database was closed during a migration")
            self.writer.raw.interrupt()
        with self.writing, self._reading:
            self._resources.release()

    def begin_file_check(self, extent: Extent) -> None:
        """Keep a part of the file unchanged for `finish_file_check`. Raises `sqlite3.Error`."""
        self._file_check = FileCheck(self.path, self.write_back, self.holds, extent)
        self._opened_later.callback(self._file_check.close)

    def finish_file_check(self) -> None:
        """Raise `OSError`, and stop the member, if it has started with a damaged file. Blocks.

        Whatever copies or keeps the database calls this first.
        """
        if self._file_check is not None:
            self._fail_unless(self._file_check.finish)

    def check_write_back(self) -> None:
        """Raise `OSError`, and stop the member, if the disk has lost a write. Blocks."""
        self._fail_unless(self.write_back.check)

    def _fail_unless(self, check: Callable[[], None]) -> None:
        try:
            check()
        except OSError as error:
            self.writer.failure = self.failure or disk_failure(self.path, error)
            raise

    def give_space_back(self) -> None:
        """Shrink the files, unless something still reads an old state. Blocks."""
        with self._unless_writing() as is_idle:
            if is_idle:
                if not self.is_held:
                    self.space.give_back()
                elif self.space.is_wal_filling_disk():
                    _stop(self.slow_queries)
                self.space.adapt_to_disk()

    @contextmanager
    def _unless_writing(self) -> Iterator[bool]:
        """Yield whether the writer can be used between transactions. A slow command may have it for long."""
        if not self.writing.acquire(blocking=False):
            yield False
            return
        try:
            yield self.failure is None and not self.writer.raw.in_transaction
        finally:
            self.writing.release()

    # ---- Statements and queries

    def execute(self, sql: str, parameters: Any) -> Cursor:
        if self._writing_thread == (thread := threading.get_ident()):
            return self.writer.execute(sql, parameters)
        if self._reading_thread == thread:
            return self._reader.execute(sql, parameters)
        return self.read(lambda: self._reader.execute(sql, parameters, at_once=True))

    def executemany(self, sql: str, rows: Iterable[Any]) -> Cursor:
        if self.is_writing:
            return self.writer.executemany(sql, rows)
        return self.read(lambda: self._reader.executemany(sql, rows))

    def read[T](self, query: Callable[[], T]) -> T:
        """Run a query. Raises `DiskFailure`, even if the query has caught it."""
        if self._reading_thread == (thread := threading.get_ident()):
            return query()
        with self._reading:
            self._reading_thread = thread
            try:
                return query()
            finally:
                self._reading_thread = None
                self.end_query(self._reader)

    def interruptibly[T](self, query: Callable[[], T], is_late: Callable[[], bool]) -> T:
        return self._reader.interruptibly(query, is_late, _QUERY_STEPS)

    def make_room_for_slow_query(self) -> bool:
        """Return whether another one may begin. If they always overlapped, the WAL would grow for ever."""
        if self.slow_queries:
            return not self.space.is_wal_long()
        with self._unless_writing() as is_idle:
            if is_idle and not self.holds:
                self.space.give_back()
        return True

    def end_query(self, reader: Connection) -> None:
        reader.close_cursors()
        failure, reader.failure = reader.failure, None
        if reader.has_seen_corruption:
            self.doubt()
        if failure is not None:
            # A query that only lacks the room for a sort must not stop each member on which it is retried.
            if code_of(failure.__cause__ or failure) in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_IOERR):
                self.writer.failure = failure
            raise failure

    # ---- Transactions

    def begin(self) -> None:
        """Begin a transaction with SQLite's write lock.

        A reader that races with a commit takes that lock for a moment. A transaction that has already read
        would not wait for it, but fail with SQLITE_BUSY, which stops the member.
        """
        writer = self.writer
        if self.outside_readers:
            self._set_patience(_READER_MILLISECONDS)
            writer.run("begin immediate", tolerates=sqlite3.SQLITE_BUSY)
            if writer.raw.in_transaction:
                return
            _stop(self.outside_readers)
        self._set_patience(_LOCK_MILLISECONDS)
        writer.run("begin immediate")

    def _set_patience(self, milliseconds: int) -> None:
        if milliseconds != self._patience:
            self.writer.run(f"pragma busy_timeout = {milliseconds}")
            self._patience = milliseconds

    @contextmanager
    def batch(self) -> Iterator[None]:
        """Let commands share a commit where that makes no difference. Queries see them only afterwards."""
        self._is_batch = True
        try:
            yield
        finally:
            self._is_batch = False
            if self.failure is None and self.writer.raw.in_transaction:
                self.writer.run("commit")
        if self.failure is not None:  # Another thread has found it, and the batch may lack its commit.
            raise self.failure

    def transact[T](self, method: Callable[..., T], arguments: Sequence[Any] = ()) -> T:
        """Call a command. An exception undoes it, and no other command."""
        if self.is_writing:
            return self._in_savepoint("nested", lambda: self.writer.call(method, arguments), ())
        writer, self.is_written = self.writer, True
        with self.writing:
            if writer.may_have_new_schema or not (self._is_batch and writer.raw.in_transaction):
                self.prepare_for_transaction(allows_checkpoints=not self.is_held)
                if not (self._is_batch and self._may_share):
                    return self._in_transaction(method, arguments)
                self.begin()
            return self._in_shared_transaction(method, arguments)

    def replay[T](self, statements: Callable[[], T], *, migrates: bool) -> T:
        """Run the logged statements of one transaction. After an exception, the state is undefined."""
        writer = self.writer
        with self.writing:
            writer.allow_volatile(True)
            if not writer.raw.in_transaction:
                self.prepare_for_transaction(allows_checkpoints=not (self.is_held or migrates))
                if migrates:
                    self.set_migrating(True)
                self.begin()
            try:
                if not self._is_reset:
                    writer.run(RESET)
                self._is_reset = False
                result = statements()
                if not (self._is_batch and self._may_share):
                    writer.run("commit")
                return result
            except BaseException:
                if writer.raw.in_transaction:
                    writer.run("rollback")
                raise
            finally:
                if migrates:
                    self.set_migrating(False)

    def deferred_keys(self) -> DeferredKeys | None:
        """Return what checks the deferred foreign keys, if the schema may have any."""
        if self._may_share:
            return None
        if self._deferred_keys is None:
            self._deferred_keys = DeferredKeys(self.writer, self.directory / "locked.db")
            self._opened_later.callback(self._deferred_keys.close)
        return self._deferred_keys

    def prepare_for_transaction(self, *, allows_checkpoints: bool) -> None:
        writer = self.writer
        writer.abort_reason = ""
        writer.check()
        if allows_checkpoints != self._has_checkpoints:
            writer.run(f"pragma wal_autocheckpoint = {_CHECKPOINT_PAGES if allows_checkpoints else 0}")
            self._has_checkpoints = allows_checkpoints
        if writer.may_have_new_schema:
            if writer.raw.in_transaction:
                writer.run("commit")
            definitions = writer.run("select sql from sqlite_schema where sql not null")
            self._may_share = not any(examine(sql).needs_own_transactions for (sql,) in definitions)
            self._epilogues = Epilogues(tables_of(writer.run))
            writer.full_text.shadows = writer.full_text.present_shadows()
            writer.may_have_new_schema = False

    def _in_transaction[T](self, method: Callable[..., T], arguments: Sequence[Any]) -> T:
        writer = self.writer
        self.begin()
        try:
            result = self.run_command(method, arguments)
            writer.run("commit")
            return result
        finally:
            if writer.raw.in_transaction:
                writer.run("rollback")

    def _in_shared_transaction[T](self, method: Callable[..., T], arguments: Sequence[Any]) -> T:
        writer = self.writer
        writer.abort_reason = ""
        try:
            return self._in_savepoint("command", lambda: self.run_command(method, arguments), ())
        except BaseException as error:
            if not writer.raw.in_transaction:  # SQLite has undone the earlier commands, too.
                writer.failure = writer.failure or disk_failure(self.path, error)
            raise

    def run_command[T](self, method: Callable[..., T], arguments: Sequence[Any]) -> T:
        writer = self.writer
        if not self._is_reset:
            writer.run(RESET)
        writer.written.reset()
        self._is_reset, self.refused_thread = False, None
        watch_frameworks()
        command, outer = RunningCommand(writer), this_thread.command
        try:
            self._writing_thread = threading.get_ident()
            this_thread.command = command if writer.volatile.is_allowed else None  # compat-data: 0.7
            result = writer.call(method, arguments)
            for check in command.last_checks:
                check()
            # A thread pool swallows the error, and the command would be acknowledged without those rows.
            if self.refused_thread is not None and this_thread.command is command:
                command.fail(
                    f"the thread {self.refused_thread!r} has tried to write to the database while this "
                    "command ran, and was refused: only the thread of a command can write"
                )
        finally:
            self._writing_thread, this_thread.command = None, outer
            writer.close_cursors()
        writer.check()
        if writer.may_have_new_schema:
            epilogue = Epilogues(tables_of(writer.run)).after(None)
        else:
            epilogue = self._epilogues.after(writer.written.names)
        try:
            writer.run(epilogue)
        except sqlite3.IntegrityError:
            raise UsageError(ROWID_TOO_HIGH) from None
        self._is_reset = True
        return result

    def _in_savepoint[T](self, name: str, method: Callable[..., T], arguments: Sequence[Any]) -> T:
        writer = self.writer
        writer.check()
        writer.run_logged(f"savepoint {name}")
        try:
            return method(*arguments)
        except BaseException:
            if writer.raw.in_transaction:
                writer.run_logged(f"rollback to {name}")
            raise
        finally:
            if writer.raw.in_transaction:
                writer.run_logged(f"release {name}")

    # ---- Migrations

    @contextmanager
    def frozen_for_queries(self) -> Iterator[None]:
        """Let queries see the present state, whatever is committed meanwhile."""
        with self._reading:
            self._reader.freeze()
        try:
            yield
        finally:
            with self._reading:
                if self._resources.are_held and self._reader.raw.in_transaction:
                    self._reader.run("rollback")

    def migrate(self, upgrade: Callable[[], object]) -> None:
        """Run an upgrade in a transaction, at whose end the foreign keys are checked. Blocks."""
        self.is_written = True
        with self.writing:
            self.prepare_for_transaction(allows_checkpoints=False)
            self.set_migrating(True)
            try:
                self._in_transaction(run_upgrade, (self.writer, upgrade))
            finally:
                self.set_migrating(False)

    def set_migrating(self, is_migrating: bool) -> None:
        """Begin or end an upgrade, between transactions.

        Most changes of a column need a new table. If foreign keys were on, dropping the old table would
        silently delete all rows that refer to it with ON DELETE CASCADE.
        """
        self.writer.is_migrating = is_migrating
        self.writer.run(f"pragma foreign_keys = {'off' if is_migrating else 'on'}")

    def adopt_from_other_sqlite(self) -> None:
        """Prepare a database that another version has written. Blocks. Raises `sqlite3.Error`."""
        rebuild_computed_indexes(self.writer)

    def checkpoint(self) -> None:
        """Move the changes from SQLite's WAL into the database, so that no command has to. Blocks."""
        with self.writing:
            self.writer.run("pragma main.wal_checkpoint(passive)")
        self.give_space_back()


def _stop(readers: set[Stoppable]) -> None:
    for each in readers.copy():
        each.stop()
