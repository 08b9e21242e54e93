"""`Writer`: the connection of commands, which records their statements and replays those of the log.

The log has a command's SQL, and not the rows that it has changed. That only works if each statement does the
same on every member. The members have equal rows before it, but SQL can also ask for the time or a random
number, and a statement can fail halfway because of a full disk.

So the leader *records* each statement that may write, with its parameters, the values that it has *drawn*
from the clock or from chance (see `volatile`), and its *outcome*: the number of changed rows, the last rowid,
and a checksum of the rows that it returns. A member *replays* it with those values, and reports any other
outcome. Both take the same way through `_perform`. A statement that fails is recorded too, if its error
depends only on the rows: the command may catch the error and go on, and the statement may have left changes.

The invariant is that a command which succeeds has made no change that its recording would not repeat.
`abort_reason` guards it. It is set before each write, and is only cleared once the write has been recorded,
or is known not to have run. While it is set, the command cannot succeed. So whatever could make a replay
differ fails the command on the leader, even if the command catches the error.
"""

import sqlite3
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NoReturn

from oarlock.errors import UsageError
from oarlock.sqlite.clock_guards import remove_guards, renew_guards
from oarlock.sqlite.connection import (
    ROWID_LIMIT,
    ROWID_TOO_HIGH,
    STALE_FULL_TEXT,
    Connection,
    Cursor,
    code_of,
)
from oarlock.sqlite.full_text import FLUSH, TOUCH_SCHEMA, FullText, sets_option
from oarlock.sqlite.portability import marker_for
from oarlock.sqlite.recording import Logged, Outcome, Recording, checksum_of_rows
from oarlock.sqlite.returned_rows import may_have_checksum
from oarlock.sqlite.rules import PRIVATE
from oarlock.sqlite.savepoints import Savepoints
from oarlock.sqlite.schema import quoted, tables_of
from oarlock.sqlite.statements import Statement, examine, plain_parameters

_UNRECORDED = "the command cannot continue after this error in a statement"
_NO_OUTCOME = (0, 0, 0)
_RANDOM_ROWID_MIN = 2**32
"""Of the rowids that SQLite chooses at random, one in a billion is lower."""
_CAUSED_BY_COMMANDS = {
    sqlite3.SQLITE_ERROR,
    sqlite3.SQLITE_AUTH,
    sqlite3.SQLITE_FULL,
    sqlite3.SQLITE_INTERRUPT,
    sqlite3.SQLITE_NOMEM,
    sqlite3.SQLITE_SCHEMA,  # SQLite reports this if it is interrupted twice while it reads the schema.
}
"""A command can use up the stack, the memory or the disk. It would do so on the next leader, too."""
_LOCAL_ERRORS = {
    *(_CAUSED_BY_COMMANDS - {sqlite3.SQLITE_ERROR}),
    sqlite3.SQLITE_LOCKED,
    sqlite3.SQLITE_ABORT,
    sqlite3.SQLITE_MISUSE,
    sqlite3.SQLITE_CORRUPT,
}


class Writer(Connection):
    """A connection that writes.

    Attributes:
        recording: Takes the statements of the running command, on the leader.
        is_exhausted: Whether that command has made the transaction useless for later ones: it has run out of
            stack, memory or disk, was interrupted, or has searched a stale FTS5 index.
        reverses_rows: Whether logged statements get rows in the opposite order where SQL promises none.
        savepoints: Those of the innermost running command.
    """

    def __init__(self, path: Path) -> None:
        super().__init__(path, writes=True)
        self.volatile = self._rules.volatile
        self.recording: Recording | None = None
        self.reverses_rows = self.is_exhausted = False
        self.savepoints: Savepoints | None = None
        self.full_text = FullText(self.run)
        self._idle_cursor: sqlite3.Cursor | None = None
        """The cursor for the next logged statement, because a new one costs as much as a small insert."""

    def allow_volatile(self, is_allowed: bool) -> None:
        """Choose between today's rules, and those for commands that run on every member."""
        if is_allowed != self.volatile.is_allowed:
            (renew_guards if is_allowed else remove_guards)(self.run)
            self.volatile.is_allowed = is_allowed
            self.raw.set_authorizer(self._rules.authorize)  # Cached statements have to ask again.

    def call[T](self, method: Callable[..., T], arguments: Sequence[Any] = ()) -> T:
        """Call a command or an upgrade, with savepoints of its own. After an exception, undo it."""
        outer = self.savepoints
        self.savepoints = own = Savepoints(self._run_checked)
        try:
            result = method(*arguments)
        finally:
            self.savepoints = outer
        if own.open:
            self.check()
            own.finish()
        if self.full_text.shadows and outer is None:
            self._run_checked(*FLUSH)
        return result

    def roll_back(self) -> None:
        """Undo the open transaction, if there is one, even after `interrupt`. Close all cursors first."""
        if self.raw.in_transaction:
            self.run("rollback", tolerates=sqlite3.SQLITE_INTERRUPT)
        if self.raw.in_transaction:
            # An interrupt lasts while any statement is active, and older versions of FTS5 keep one of their
            # own until the transaction ends. No SQL can be compiled then. But SQLite rolls the transaction
            # back if it interrupts a write, and opening a blob is a write that needs no SQL.
            with suppress(sqlite3.Error):
                self.raw.blobopen("oarlock_reset", "id", 0, name=PRIVATE).close()
        if self.raw.in_transaction:
            self.run("rollback")

    def _run_checked(self, *statements: str) -> None:
        self.check()
        for each in statements:
            self.run_logged(each)

    def execute(self, sql: str, parameters: Any, *, at_once: bool = False) -> Cursor:
        statement = examine(sql)
        if not (statement.may_write and self.volatile.is_allowed):
            is_savepoint = statement.verb in ("savepoint", "release", "rollback") and self.volatile.is_allowed
            if is_savepoint and self.savepoints is not None and self.savepoints.execute(sql):
                return Cursor((), None)
            self.volatile.begin()
            return super().execute(sql, parameters, at_once=at_once)
        parameters = plain_parameters(parameters, statement.keys)
        self._prepare(statement, parameters)
        if self.full_text.shadows:
            self.full_text.check(statement.sql)
            if sets_option(statement.sql):
                self.may_have_new_schema = True
                self._run_checked(*TOUCH_SCHEMA)
        drawn: list[Any] = []
        self.volatile.begin(drawn, None, statement.evaluates_definitions)
        self.abort_reason = _UNRECORDED  # Even a stack overflow must not come between a write and its record.
        try:
            rows, columns, count, outcome = self._perform(statement, parameters)
        except (sqlite3.Error, MemoryError) as error:
            if isinstance(error, sqlite3.ProgrammingError):  # Python has refused to run it.
                self.abort_reason = ""
            elif self._rules.error is None and _is_repeatable(error):
                self._record(statement.sql, parameters, _outcome_of(error), drawn)
            else:
                self.abort_reason = f"{_UNRECORDED}: {self._rules.error or error}"
            self._note_rollback(error, on_conflict=statement.rolls_back)
            self._examine(error, (statement.sql, parameters))
            if not self.abort_reason and self._has_high_rowid():  # OR FAIL keeps the earlier rows.
                self.abort_reason = ROWID_TOO_HIGH
            raise
        self._record(statement.sql, parameters, outcome, drawn)
        if outcome[1] >= ROWID_LIMIT or (outcome[1] >= _RANDOM_ROWID_MIN and self._has_high_rowid()):
            self.abort_reason = ROWID_TOO_HIGH
            self.check()
        return self._result(rows, columns, count, outcome[1] if count else None)

    def _fail(self, cause: BaseException) -> NoReturn:
        """Fail only the running command, if its transaction is going to be rolled back anyway."""
        if self.recording is None or code_of(cause) not in _CAUSED_BY_COMMANDS:
            super()._fail(cause)
        self.is_exhausted, self.abort_reason = True, f"{_UNRECORDED}: {cause}"
        raise cause from None

    def _fail_search(self, cause: BaseException) -> NoReturn:
        """End the transaction, in which SQLite would report every further write as corruption, too."""
        self.is_exhausted, self.abort_reason = True, STALE_FULL_TEXT
        super()._fail_search(cause)

    def _has_high_rowid(self) -> bool:
        """Whether SQLite may have chosen a rowid at random, beside a key that the command will yet lower."""
        names = self.written.names
        for name in [each.name for each in tables_of(self.run)] if names is None else names:
            probe = f"select 1 from {quoted(name)} where _rowid_ >= {ROWID_LIMIT} limit 1"
            # The table may be gone, or have no rowid.
            if self.run(probe, tolerates=sqlite3.SQLITE_ERROR):
                return True
        return False

    def run_logged(self, sql: str) -> None:
        """Run a statement of Oarlock's own that belongs to the command, such as a savepoint."""
        abort_reason, self.abort_reason = self.abort_reason, self.abort_reason or _UNRECORDED
        self.run(sql)
        self._record(sql, None, _NO_OUTCOME, [])
        self.abort_reason = abort_reason

    def _record(self, sql: str, parameters: Any, outcome: Outcome, drawn: list[Any]) -> None:
        if self.recording is not None:
            if self.volatile.differing_date:
                self.recording.add_text(marker_for(self.volatile.differing_date))
            self.recording.add(sql, parameters, outcome, drawn)
        self.volatile.begin()  # An unfinished SELECT may go on drawing.
        self.abort_reason = ""

    def replay(self, sql: str, logged: Logged) -> str:
        """Run a logged statement. Return how its outcome differs, or "". Raises `DiskFailure`."""
        # Rows get their random values in the order of the scan, which an UPDATE cannot specify.
        if not self.reverses_rows or any(type(each) is bytes for each in logged.drawn):
            return self._replay(sql, logged)
        self.run("pragma reverse_unordered_selects = on")
        try:
            return self._replay(sql, logged)
        finally:
            self.run("pragma reverse_unordered_selects = off")

    def _replay(self, sql: str, logged: Logged) -> str:
        if logged.parameters is None:
            try:
                self.run(sql)
            except (sqlite3.Error, UsageError) as error:
                return f"it fails: {error}"
            return ""
        statement = examine(sql)
        self.may_have_new_schema |= statement.changes_schema
        self.volatile.begin(None, iter(logged.drawn), statement.evaluates_definitions)
        self._rules.error = None
        try:
            rows, _, _, outcome = self._perform(statement, logged.parameters)
        except (sqlite3.Error, MemoryError) as error:
            try:
                self._examine(error)
            except UsageError as refusal:
                return f"it fails: {refusal}"
            is_same = _outcome_of(error) == logged.outcome and self.raw.in_transaction
            return "" if is_same else f"it fails: {error}"
        if outcome == logged.outcome:
            return ""
        if outcome[:2] == logged.outcome[:2] and may_have_checksum(rows, logged.outcome[2]):
            return ""
        if logged.outcome[0] < 0:
            return "it succeeds"
        if outcome[0] != logged.outcome[0]:
            return f"it changes {outcome[0]} rows instead of {logged.outcome[0]}"
        return "it changes other rows"

    def _perform(self, statement: Statement, parameters: Any) -> tuple[list[Any], Any, int, Outcome]:
        """Return a statement's rows, their description, its `rowcount`, and its outcome for the log."""
        if statement.verb == "alter":
            remove_guards(self.run)  # They would keep a column from being dropped.
        cursor, rows = self._idle_cursor or self.raw.cursor(), []
        self._idle_cursor = None
        try:
            self._rules.is_logged = True
            if cursor.execute(statement.sql, parameters).description is not None:
                rows = cursor.fetchall()
        except BaseException:
            cursor.close()  # The exception's traceback would keep the statement running.
            raise
        finally:
            self._rules.is_logged = False
            self.written.note_statement(statement.sql)
            # If SQLite has rolled the transaction back, nothing would undo a renewal that fails halfway.
            if statement.changes_schema and self.raw.in_transaction:
                renew_guards(self.run)
                self.full_text.shadows |= self.full_text.present_shadows()
        count, rowid, self._idle_cursor = cursor.rowcount, cursor.lastrowid or 0, cursor
        if count < 0 and not statement.changes_schema and statement.verb != "pragma":
            [(count,)] = self.run("select changes()")  # `sqlite3` only knows the usual first words.
        return rows, cursor.description, count, (max(count, 0), rowid, checksum_of_rows(rows))


def _outcome_of(error: BaseException) -> Outcome:
    return -code_of(error), 0, 0


def _is_repeatable(error: BaseException) -> bool:
    """Whether an error depends only on the rows, and neither on unfinished cursors nor on Python's stack."""
    is_local = code_of(error) in _LOCAL_ERRORS or isinstance(error, MemoryError)
    return not (is_local or str(error).startswith(("user-defined function raised", "not authorized")))
