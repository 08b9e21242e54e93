"""`Store`: creates and replaces the working copy of one `SqliteMachine`.

A member keeps it in `sqlite/` of its data directory. The file `schema.sql` there says with which schema the
log was applied, even if there is no snapshot yet. Without a data directory, the working copy is temporary. It
is created on first use, so a client's instance has none.
"""

import sqlite3
import threading
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path

from oarlock.errors import Stopped, UsageError
from oarlock.host.durability import sync, sync_directory
from oarlock.host.files import discard_tree, kept_renamable, open_binary, read_bytes, remove, replace
from oarlock.sqlite.connection import Connection, disk_failure
from oarlock.sqlite.rebuild import rebuild
from oarlock.sqlite.schema import check_unedited, has_transaction, statements_in
from oarlock.sqlite.statements import examine
from oarlock.sqlite.working_copy import PREFIX, WorkingCopy

DIRECTORY, _SCHEMA = "sqlite", "schema.sql"
_IS_DUMP = (
    "it must not have BEGIN or COMMIT. If it is the output of `.dump`, use that of `.schema` instead, and "
    "move the rows in with `oarlock replica restore`, which takes the SQLite file"
)
_OLDEST_SQLITE = (3, 37)
"""The first release with `pragma table_list`."""


class NeedsMember(BaseException):
    """Ends a query that only the member can run. It is no `Exception`, so that the query lets it pass."""


class Store:
    """Holds the current working copy. Its methods can raise `DiskFailure`.

    Attributes:
        existing: The working copy, if it has been created.
        pinned: The connections of slow queries, by their thread.
        is_on_member: Whether a replica has started with it, so that only its methods may use it.
        is_outside: Whether the database is that of another process: see `OutsideView`.
        is_used: Whether a command, an upgrade or a snapshot may have changed the initial state.
        is_provisional: Whether the initial rows have times or random values, which the leader's will replace.
        reverses_rows: Whether commands get rows in the opposite order where SQL promises none.
    """

    def __init__(self, label: str, schema: str) -> None:
        self.label, self.schema = label, schema
        self.existing: WorkingCopy | None = None
        self.pinned: dict[int, Connection] = {}
        self.is_used = self.reverses_rows = self._is_closed = self._has_member = self.is_provisional = False
        self.is_on_member = self.is_outside = False
        self.directory: Path | None = None

    @property
    def copy(self) -> WorkingCopy:
        """The working copy. Raises `UsageError` if the schema is invalid."""
        if self.existing is None:
            self.existing = self._create_initial()
        return self.existing

    def has_provisional_rows(self) -> bool:
        """Return `is_provisional`, which is only known once the working copy exists."""
        if self.existing is None:
            self.existing = self._create_initial()
        return self.is_provisional

    def pinned_here(self) -> Connection | None:
        """Return the connection of the slow query that the calling thread runs, if it runs one."""
        return self.pinned.get(threading.get_ident()) if self.pinned else None

    def for_this_thread(self, sql: str) -> Connection | WorkingCopy:
        """Return where a statement runs. Raises `UsageError` outside a member's methods."""
        if (pinned := self.pinned_here()) is not None:
            return pinned
        if self.is_outside:
            raise self._outside_methods()
        copy = self.copy
        if self.is_on_member and not (copy.is_writing or copy.is_reading or copy.runs_command_of_0_7):
            if examine(sql).may_write:
                copy.refused_thread = threading.current_thread().name
            raise self._outside_methods()
        return copy

    def _outside_methods(self) -> UsageError:
        return UsageError(
            f"this thread runs no command, query or upgrade of {self.label}, so it cannot use the "
            "database, where it would miss the changes of other calls. Let the method itself read the "
            "rows, and pass them to its threads. Outside the methods, use the replica's `query` or `peek`"
        )

    @property
    def is_running_here(self) -> bool:
        """Whether the calling thread is inside a command, an upgrade or a query of this database."""
        copy = self.existing
        return bool(self.pinned_here() or (copy is not None and (copy.is_writing or copy.is_reading)))

    def tables(self) -> set[str]:
        """Return the names of the committed tables, in lower case."""
        rows = self.copy.execute("select name from sqlite_schema where type = 'table'", ())
        return {name.lower() for (name,) in rows}

    def check_directory(self, data_dir: Path) -> None:
        """Raise `IncompatibleCode` if a member has applied its log with another schema."""
        path = data_dir / DIRECTORY / _SCHEMA
        try:
            if path.exists():
                check_unedited(self.label, self.schema, read_bytes(path).decode(errors="replace"))
        except OSError as error:
            raise disk_failure(path, error) from error

    def open(self, data_dir: Path | None, *, is_new: bool, spares: Path | None = None) -> None:
        """Begin with the initial state, in a data directory that the caller has locked.

        Args:
            spares: The directory of the one earlier working copy that is not deleted.
        """
        self._has_member = True
        self.replace(None)
        if data_dir is not None:
            self.directory = directory = data_dir / DIRECTORY
            try:
                directory.mkdir(exist_ok=True)
                for abandoned in {*directory.glob(f"{PREFIX}*")} - {spares}:
                    discard_tree(abandoned)
                if is_new:
                    remove(directory / _SCHEMA, missing_ok=True)
            except OSError as error:
                raise disk_failure(directory, error) from error
            self.check_directory(data_dir)
        self.is_used = False
        self.existing = self._create_initial()

    def mark_used(self) -> None:
        """Record the schema, which can be corrected until data depends on it."""
        if self.directory is not None and not self.is_used:
            path = self.directory / _SCHEMA
            try:
                if not path.exists():
                    _write_durably(path, self.schema.encode())
            except OSError as error:
                raise disk_failure(path, error) from error
        self.is_used = True

    def load(self, chunks: Iterable[bytes]) -> WorkingCopy:
        """Create a working copy from the bytes of a database, in any thread."""

        def fill(path: Path) -> None:
            with open_binary(path, "wb") as file:
                file.writelines(chunks)

        return self._create(fill)

    def adopt(self, database: Path) -> WorkingCopy:
        """Make a file in `directory` a working copy, in any thread."""
        return self._create(lambda path: None, database)

    def rebuilt(self, source: WorkingCopy) -> WorkingCopy:  # compat-data: 0.7
        """Return an equal working copy that can shrink, or else `source` itself. Blocks."""
        with source.space.attempt():
            return self._create(partial(rebuild, source))
        return source

    def _create(self, fill: Callable[[Path], None], existing: Path | None = None) -> WorkingCopy:
        if self.is_outside:
            raise NeedsMember("the query needs a database of its own")
        if self._is_closed:
            raise Stopped(f"the database of this {self.label} was closed with its replica")
        if sqlite3.sqlite_version_info < _OLDEST_SQLITE:
            raise UsageError(
                f"{self.label} needs SQLite 3.37 or later, but this Python has {sqlite3.sqlite_version}"
            )
        try:
            copy = WorkingCopy(self.directory, fill, has_member=self._has_member, existing=existing)
        except (OSError, sqlite3.Error) as error:
            raise disk_failure(self.directory or Path("TMPDIR"), error) from error
        if self.reverses_rows:
            copy.reverse_unordered_rows()
        return copy

    def _create_initial(self) -> WorkingCopy:
        copy = self.load(())
        try:
            copy.writer.allow_volatile(True)
            copy.migrate(partial(self.run_schema, copy))
        except (sqlite3.Error, UsageError) as error:
            copy.close()
            problem = _IS_DUMP if has_transaction(self.schema) else error
            raise UsageError(f"{self.label}.schema is invalid: {problem}") from None
        self.is_provisional = copy.writer.volatile.has_drawn
        return copy

    def run_schema(self, copy: WorkingCopy) -> None:
        for statement in statements_in(self.schema):
            copy.execute(statement, ())

    def replace(self, copy: WorkingCopy | None) -> None:
        """Delete the working copy, and continue with another one, or with the initial state."""
        if self.existing is not None and self.existing is not copy:
            self.existing.close()
        self.existing, self.is_provisional = copy, False

    def give_up(self) -> WorkingCopy:
        """Close this store, and return its working copy, which the caller has to close."""
        copy = self.copy
        self._is_closed, self.existing = True, None
        return copy

    def close(self) -> None:
        self._is_closed = True
        self.replace(None)


def _write_durably(path: Path, content: bytes) -> None:
    temporary = path.with_suffix(".tmp")
    with kept_renamable(temporary):
        with open_binary(temporary, "wb") as file:
            file.write(content)
            file.flush()
            sync(file.fileno())
        replace(temporary, path)
    sync_directory(path.parent)
    sync_directory(path.parent.parent)
