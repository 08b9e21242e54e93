"""`SqliteMachine`, the base class, and `Database`, which is its attribute `db`."""

import functools
import os
from collections.abc import (
    Callable,
    Iterable,
    Mapping,
    Sequence,
)
from contextlib import closing
from datetime import date, time, timedelta, tzinfo
from enum import Enum
from logging import Logger
from numbers import Number
from pathlib import Path, PurePath
from re import Pattern
from string.templatelib import Template
from types import MethodType, NoneType
from typing import TYPE_CHECKING, Any, ClassVar, Self, overload
from uuid import UUID

from oarlock.errors import StorageError, UsageError
from oarlock.host.durability import sync, sync_name
from oarlock.host.files import open_binary, replace
from oarlock.host.temporary import scratch_directory
from oarlock.machine.clock import CommandClock, running_extensions
from oarlock.machine.declare import StateMachine, hooks_of, kind_of, upgrades_of
from oarlock.machine.direct_calls import Transactional, nested_database_error
from oarlock.machine.encoding.graph import attributes
from oarlock.machine.encoding.mappings import FrozenDict
from oarlock.machine.ports import CaptureFailed
from oarlock.machine.versions import at_version, current_version, declared_by
from oarlock.sqlite.backend import SqliteBackend
from oarlock.sqlite.calls import run_call, run_nested
from oarlock.sqlite.capture import DatabaseCapture
from oarlock.sqlite.connection import Cursor
from oarlock.sqlite.store import Store
from oarlock.sqlite.templates import bind

Parameters = Sequence[Any] | Mapping[str, Any]

_ONLY_STATE = "because the database is the only state that is undone and stored"
_IMMUTABLE = (
    NoneType,
    Number,
    str,
    bytes,
    range,
    Enum,
    date,
    time,
    timedelta,
    tzinfo,
    UUID,
    PurePath,
    Pattern,
)


class Database:
    """The database of a `SqliteMachine`. Commands and upgrades can change it, and queries can read it."""

    __slots__ = ("__weakref__", "_store", "_warnings")

    def __init__(self, store: Store) -> None:
        self._store = store
        self._warnings: dict[str, str] = {}

    @overload
    def execute(self, sql: Template, /) -> Cursor: ...
    @overload
    def execute(self, sql: str, parameters: Parameters = (), /) -> Cursor: ...
    def execute(self, sql: str | Template, parameters: Parameters = (), /) -> Cursor:
        """Run one statement, as `sqlite3.Connection.execute` does.

        The interpolations of a t-string are bound as parameters, and never become SQL text:
        ``self.db.execute(t"select * from seats where code = {code}")``.

        Raises:
            sqlite3.Error: The statement has failed, for example because it violates a constraint.
            UsageError: The statement would end the transaction, or could differ between members. On a member,
                it is also raised in a thread that runs no command, query or upgrade.
        """
        if isinstance(sql, Template):
            if parameters != ():
                raise UsageError("a t-string takes no separate parameters: interpolate each value")
            sql, parameters = bind(sql)
        return self._store.for_this_thread(sql).execute(sql, parameters)

    def executemany(self, sql: str, rows: Iterable[Parameters], /) -> Cursor:
        """Run an INSERT, UPDATE or DELETE once for each set of parameters."""
        if isinstance(sql, Template):
            raise UsageError(
                "a t-string has the values of only one row: call `execute` for each row, or give "
                "`executemany` a string with placeholders"
            )
        return self._store.for_this_thread(sql).executemany(sql, rows)

    if not TYPE_CHECKING:

        def __getattr__(self, name):
            raise AttributeError(
                f"self.db has no {name!r}, only `execute` and `executemany`: each command is one "
                "transaction, which Oarlock begins and commits"
            )


def behind(database: Database) -> tuple[Store, dict[str, str]]:
    """Return the store of `db`, and the warnings that its member shows, for Oarlock's adapters."""
    return database._store, database._warnings


class SqliteMachine(StateMachine, Transactional):
    """Base class of state machines whose state is a SQLite database, which may be larger than memory.

    Each command is a transaction, and an exception undoes it::

        class Stock(oarlock.SqliteMachine):
            schema = "create table stock (item text primary key, count integer check (count >= 0))"

            @oarlock.command
            def take(self, items: list[str]) -> None:
                for item in items:
                    self.db.execute(t"update stock set count = count - 1 where item = {item}")

    Without a replica, as in a unit test, an instance has a temporary database with all upgrades applied.

    Attributes:
        schema: The statements that create the database at version 1, separated by semicolons. Once there is
            data, change the tables in methods with `oarlock.upgrade` instead.
    """

    schema: ClassVar[str] = ""
    __slots__ = ("__database", "__is_prepared", "__store")

    if TYPE_CHECKING:
        __store: Store
        __database: Database
        __is_prepared: bool

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        _check_class(cls)

    def __new__(cls, *args: Any, **kwargs: Any) -> Self:
        if (args or kwargs) and cls.__init__ is object.__init__:
            raise TypeError(f"{cls.__name__}() takes no arguments")
        self = super().__new__(cls)
        self.__store = Store(cls.__name__, cls.schema)
        self.__database = Database(self.__store)
        self.__is_prepared = False
        return self

    @property
    def db(self) -> Database:
        """The database, with the methods `execute` and `executemany`."""
        if not self.__is_prepared:
            self.__prepare_for_unit_test()
        return self.__database

    def write_sqlite(self, path: Path | str) -> None:
        """Write the state to a plain SQLite file, for example after `oarlock.replay`. This call blocks.

        Raises:
            StorageError: The file exists already, or cannot be written.
        """
        path = Path(path)
        self.__prepare_for_unit_test()
        if os.path.lexists(path):
            raise StorageError(f"{path}: the file exists already: remove it, or choose another name")
        try:
            with scratch_directory(path.parent, f".{path.name}.") as directory:
                (temporary := directory / "copy.db").touch(mode=0o600)
                with closing(DatabaseCapture(self.__store.copy)) as capture:
                    capture.copy_to(temporary)
                self.__store.copy.check_write_back()
                with open_binary(temporary, "r+b") as file:
                    sync(file.fileno())
                replace(temporary, path)
            sync_name(path)
        except (OSError, CaptureFailed) as error:
            raise StorageError(f"{path}: cannot write the database: {error}") from None

    if not TYPE_CHECKING:  # A type checker would otherwise accept an assignment to any name.

        def __setattr__(self, name, value):
            if not name.startswith(("_SqliteMachine__", "__")):
                self.__check_assignment(name)
                _check_attribute(type(self), name, value)
            super().__setattr__(name, value)

    def __delattr__(self, name: str) -> None:
        self.__check_assignment(name)
        super().__delattr__(name)

    def __check_assignment(self, name: str) -> None:
        label = f"{type(self).__name__}.{name}"
        if name in ("db", "schema"):
            raise UsageError(f"{label} cannot be assigned: Oarlock creates `db` from the class's `schema`")
        if self.__store.is_running_here:
            raise UsageError(f"a method cannot change {label}, {_ONLY_STATE}: keep the value in a table")

    def __prepare_for_unit_test(self) -> None:
        """Run the upgrades, as a new cluster would. Inside `at_version`, stop at that version."""
        if self.__is_prepared:
            return
        self.__is_prepared, wanted = True, current_version.get()
        try:
            for version, function in sorted(upgrades_of(type(self)), key=lambda each: each[0]):
                if wanted is None or version <= wanted.number:
                    with at_version(version), CommandClock(0):
                        self.__store.copy.migrate(MethodType(function, self))
        except BaseException:
            self.__is_prepared = False
            self.__store.replace(None)
            raise

    def __oarlock_backend__(self) -> SqliteBackend:
        backend = SqliteBackend(self, self.__store)
        backend.reset()  # A query may have run the upgrades, which the log decides from now on.
        self.__is_prepared = True
        backend.surprises = self.__database._warnings
        return backend

    def __oarlock_start__(self, *, is_member: bool) -> None:
        self.__store.is_on_member |= is_member

    def __oarlock_in_transaction__(self) -> bool:
        return self.__store.existing is not None and self.__store.existing.is_writing

    def __oarlock_call__(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        call, store = functools.partial(function, self, *args, **kwargs), self.__store
        if self.__oarlock_in_transaction__():
            return run_nested(lambda: store.copy.transact(call))
        if running_extensions() is not None:
            raise nested_database_error(type(self))
        self.__prepare_for_unit_test()
        store.mark_used()
        if kind_of(function) == "upgrade":
            return store.copy.migrate(call)
        return run_call(lambda: store.copy.transact(call))


def _check_class(cls: type[SqliteMachine]) -> None:
    """Raise `UsageError` if a class declares any state beside its database."""
    schema: object = cls.schema
    if not isinstance(schema, str):
        raise UsageError(f"{cls.__name__}.schema must be one string, with semicolons between its statements")
    has_methods = all(
        hasattr(cls, name) and not kind_of(getattr(cls, name)) for name in ("snapshot", "restore")
    )
    if has_methods or hooks_of(cls) or declared_by(cls).caches:
        raise UsageError(
            f"{cls.__name__} cannot have `snapshot`, `restore`, caches or @oarlock.after_restore, "
            f"{_ONLY_STATE}: keep all data in tables"
        )
    for base in cls.__mro__:
        for name, value in vars(base).items():
            if not name.startswith(("__", "_abc_")):
                _check_attribute(cls, name, value)


def _check_attribute(cls: type, name: str, value: object) -> None:
    """Raise `UsageError` for a value that a command could change without assigning the attribute."""
    kind = type(value)  # `isinstance` would wake a lazy proxy.
    refusal = f"{cls.__name__}.{name} cannot be a {kind.__name__}, {_ONLY_STATE}: keep the data in a table"
    if issubclass(kind, StateMachine):
        raise UsageError(refusal)
    if not (name.isupper() or _is_stateless(value)):
        raise UsageError(f"{refusal}. If it is a constant, name it {name.upper()}")


def _is_stateless(value: Any) -> bool:
    kind = type(value)
    if issubclass(kind, (*_IMMUTABLE, type, Logger)):
        return True
    if issubclass(kind, tuple | frozenset):
        return all(map(_is_stateless, value))
    if kind is FrozenDict:
        return all(map(_is_stateless, value.items()))
    if options := getattr(kind, "__dataclass_params__", None) or getattr(kind, "__struct_config__", None):
        return options.frozen and all(map(_is_stateless, attributes(value).values()))
    is_cache = kind is functools.cached_property or hasattr(kind, "cache_clear")
    return hasattr(kind, "__get__") and not is_cache  # Methods and properties are descriptors.
