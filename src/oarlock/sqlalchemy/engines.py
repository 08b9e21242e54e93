"""`engine`, and the dialect that connects it to a state machine."""

from collections.abc import Callable
from typing import Any, cast
from weakref import WeakKeyDictionary, WeakSet

from oarlock.errors import UsageError
from oarlock.host.extras import needs_extra
from oarlock.machine.encoding.table_models import related_row_finders
from oarlock.machine.versions import declared_by
from oarlock.sqlalchemy.dbapi import Connection
from oarlock.sqlite.calls import running_call
from oarlock.sqlite.machine import Database, SqliteMachine, behind
from oarlock.sqlite.other_databases import DRIVER

try:
    from sqlalchemy import Engine, NullPool, QueuePool, create_engine
    from sqlalchemy.dialects import registry
    from sqlalchemy.dialects.sqlite.base import SQLiteExecutionContext
    from sqlalchemy.dialects.sqlite.pysqlite import SQLiteDialect_pysqlite

    from oarlock.sqlalchemy.models import ModelCheck
    from oarlock.sqlalchemy.related_rows import has_related_rows
    from oarlock.sqlalchemy.sessions import note_engine, note_statement, watch_sessions
    from oarlock.sqlalchemy.skipped_listeners import warn_of_skipped_listeners
except ImportError as error:
    raise ImportError(needs_extra("oarlock.sqlalchemy", "sqlalchemy")) from error

URL = "sqlite+oarlock://"
NO_DATABASE = (
    "this URL names no database outside the methods of a state machine. Move this use of the database into a "
    "command or a query, and call that through the replica. Create tables in an upgrade, and give `flask db` "
    "the URL of a local file. Methods need a FlaskMachine, or oarlock.sqlalchemy.engine(self)"
)
_OTHER_ENGINE = (
    "this method or migration uses a second application, or an engine of its own, which is not connected to "
    "the state machine. In a FlaskMachine, use `current_app` and `db` as they are, without calling the "
    "factory. In another SqliteMachine, use oarlock.sqlalchemy.engine(self)"
)

_engines: WeakKeyDictionary[Database, Engine] = WeakKeyDictionary()
with_our_dialect: WeakSet[Engine] = WeakSet()
"""Includes those that the program has created: see `oarlock.library.context.listeners`."""


def engine(machine: SqliteMachine) -> Engine:
    """Return the SQLAlchemy engine for the database of a state machine.

    Commands and upgrades can write through it, and queries can read. Its transactions are
    savepoints, so an exception still undoes the whole command::

        @oarlock.command
        def post(self, title: str) -> int:
            with Session(engine(self)) as session:
                session.add(post := Post(title=title))
                session.commit()
                return post.id

    A session's pending changes and cached rows end with the call, so a global `scoped_session` works, too.

    Raises:
        UsageError: The argument is no `SqliteMachine`.
    """
    if not issubclass(type(machine), SqliteMachine):
        raise UsageError(
            f"engine() needs a SqliteMachine, not a {type(machine).__name__}: call engine(self) in one of "
            "its commands, queries or upgrades"
        )
    found = _engines.get(machine.db) or _engines.setdefault(machine.db, _create(machine))
    store, _ = behind(machine.db)
    if store.is_running_here:
        note_engine(store.label, found)
    return found


def _create(machine: SqliteMachine) -> Engine:
    if (own_engine := getattr(machine, "__oarlock_engine__", None)) is not None:
        return cast(Engine, own_engine())  # A `FlaskMachine` has that of its application.
    store, _ = behind(machine.db)
    # A reset would let the garbage collector roll back, in any thread and in the middle of any statement.
    created = create_engine(
        URL, creator=lambda: Connection(store), poolclass=NullPool, pool_reset_on_return=None
    )
    cast(Dialect, created.dialect).serve(machine)
    return created


class _ExecutionContext(SQLiteExecutionContext):
    def pre_exec(self) -> None:
        """Observe each statement. A listener on the engine would make a short command a tenth slower."""
        cast(Dialect, self.dialect).model_check.before_statement(self)
        note_statement(self.root_connection, self.statement)


class Dialect(SQLiteDialect_pysqlite):
    """SQLite's usual dialect, without the steps that would configure the connection.

    Attributes:
        open_connection: Takes the `connect_args` of an engine that the program has created. Without it, such
            an engine cannot connect.
    """

    driver = DRIVER
    supports_statement_cache = True
    execution_ctx_cls = _ExecutionContext
    model_check: ModelCheck
    warnings: dict[str, str]
    open_connection: Callable[..., Connection] | None = None

    @classmethod
    def get_pool_class(cls, url: Any) -> Any:
        return QueuePool  # It accepts all the pool options that a program may have set for a SQLite file.

    @classmethod
    def engine_created(cls, engine: Engine) -> None:
        with_our_dialect.add(engine)

    def serve(self, machine: SqliteMachine) -> None:
        """Prepare to check the models against a state machine's tables, and to warn its member."""
        store, self.warnings = behind(machine.db)
        self.model_check = ModelCheck(store, declared_by(type(machine)).version, self.warnings)

    def initialize(self, connection: Any) -> None:
        super().initialize(connection)
        warn_of_skipped_listeners(connection.engine, self.warnings)

    def connect(self, *arguments: Any, **options: Any) -> Any:
        if self.open_connection is None:
            raise UsageError(NO_DATABASE if running_call() is None else _OTHER_ENGINE)
        return self.open_connection(**options)

    def on_connect(self) -> Any:
        return None

    def get_schema_names(self, connection: Any, **options: Any) -> list[str]:
        return ["main"]

    def get_isolation_level(self, dbapi_connection: Any) -> Any:
        return "READ UNCOMMITTED" if dbapi_connection.reads_uncommitted else "SERIALIZABLE"

    def set_isolation_level(self, dbapi_connection: Any, level: str) -> None:
        dbapi_connection.isolation_level = None if level == "AUTOCOMMIT" else ""
        if level != "AUTOCOMMIT":
            dbapi_connection.reads_uncommitted = level == "READ UNCOMMITTED"


# The entry point is missing if Oarlock is not installed, but only on the path.
registry.register("sqlite.oarlock", __name__, "Dialect")
watch_sessions()
related_row_finders.append(has_related_rows)
