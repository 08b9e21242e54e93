"""Connects an application's own engine to a state machine, so that its options and listeners apply.

Only the pool is replaced. Whatever cannot take effect on the state machine's connection is refused.
"""

import sqlite3
from contextlib import closing
from functools import partial
from typing import Any, cast
from weakref import ref

from flask import has_request_context
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import Engine, NullPool
from sqlalchemy.event import registry

from oarlock.errors import UsageError
from oarlock.sqlalchemy.dbapi import Connection
from oarlock.sqlalchemy.engines import NO_DATABASE, URL, Dialect
from oarlock.sqlite.calls import running_call
from oarlock.sqlite.machine import SqliteMachine, behind
from oarlock.sqlite.other_databases import DRIVER
from oarlock.sqlite.store import Store

_NOT_NEEDED = frozenset({"timeout", "check_same_thread", "cached_statements"})
"""The arguments of `sqlite3.connect` that change no result. Nothing here waits for a lock."""
_ATTRIBUTES = frozenset({"isolation_level", "autocommit"})
"""The arguments of `sqlite3.connect` that our connection has as attributes."""


def connect_engines(engines: dict[str | None, Engine], machine: SqliteMachine) -> Engine:
    """Connect the default engine, and return it. It also replaces the binds that have the same URL."""
    label, default = type(machine).__name__, engines.get(None)
    if default is None or default.driver != DRIVER:
        # The URL's query string can contain a password, too.
        found = "none" if default is None else default.url.set(query={}).render_as_string(hide_password=True)
        raise UsageError(
            f"the default database of {label}.create_app is {found}, which would not be replicated: set "
            f'SQLALCHEMY_DATABASE_URI to "{URL}"'
        )
    if cast(Dialect, default.dialect).open_connection is not None:
        raise UsageError(
            f"{label}.create_app has returned the application of another instance, which has its own "
            "database: create a new application in each call"
        )
    own = {key: each for key, each in engines.items() if each.driver == DRIVER}
    for each in own.values():
        connect_engine(each, machine)
    # With two engines, a session that writes to both would wait for itself.
    for key, each in own.items():
        _check_alike(key, each, default)
        engines[key] = default
    return default


def check_tables(db: SQLAlchemy) -> None:
    """Refuse two binds that would share a table, because they share the database."""
    owners: dict[str, str | None] = {}
    for key, metadata in db.metadatas.items():
        for name in metadata.tables if db.engines.get(key) is db.engine else ():
            owner = owners.setdefault(name.lower(), key)
            if db.metadatas[owner] is not metadata:
                first, second = (
                    "the default bind" if each is None else f"the bind {each!r}" for each in (owner, key)
                )
                raise UsageError(
                    f"{first} and {second} both have a table {name}, but they are one database, and would "
                    "share its rows: give one of the models another `__tablename__`"
                )


def connect_engine(engine: Engine, machine: SqliteMachine) -> None:
    """Let an engine with Oarlock's URL use the database of a state machine."""
    store, dialect, pool = behind(machine.db)[0], cast(Dialect, engine.dialect), engine.pool
    if engine.url.database:
        raise _ignored(store, f"the file name in {engine.url}")
    if dialect.loaded_dbapi not in (sqlite3, sqlite3.dbapi2):
        raise _ignored(store, "the engine's option `module`")
    dialect.serve(machine)
    # The engine keeps the database open. Its dialect must not, because that stays in the models' caches.
    cast(Any, engine).oarlock_store = store
    dialect.open_connection = partial(_open_connection, ref(store))
    # SQLAlchemy has no public way to build another pool with the same listeners, so imitate `recreate`.
    create: Any = pool._invoke_creator
    with closing(create(None)) as trial:
        if type(trial) is not Connection:
            raise _ignored(store, "the connection from `creator` or a listener on `do_connect`")
    engine.pool = NullPool(create, reset_on_return=None, dialect=dialect, _dispatch=pool.dispatch)


def _open_connection(weak_store: ref[Store], **arguments: Any) -> Connection:
    if (store := weak_store()) is None:
        raise UsageError(NO_DATABASE)
    # An application that serves requests too would otherwise read this member's rows, however stale.
    if running_call() is None and has_request_context():
        raise UsageError(NO_DATABASE)
    connection = Connection(store)
    for name, value in arguments.items():
        if name in _ATTRIBUTES:
            setattr(connection, name, value)
        elif value and name not in _NOT_NEEDED:
            raise _ignored(store, f"the connection's argument `{name}`")
    return connection


def _ignored(store: Store, what: str) -> UsageError:
    return UsageError(
        f"Oarlock opens the database of {store.label} itself, so it cannot use {what}: remove that from the "
        "application"
    )


def _check_alike(key: str | None, bind: Engine, default: Engine) -> None:
    own, given = _options(bind), _options(default)
    differences = [f"`{name}`" for name in own if own[name] != given[name]]
    differences += [f"a listener on `{name}`" for name, _ in sorted(_listeners(bind) - _listeners(default))]
    if differences:
        raise UsageError(
            f"the bind {key!r} is the same database as the default, so it has to use that engine, but "
            f"differs in {', '.join(differences)}: give both the same, or remove the bind and its "
            "`__bind_key__`"
        )


def _options(engine: Engine) -> dict[str, object]:
    """Return the options that change what a statement stores, finds or reveals."""
    dialect, connection = cast(Dialect, engine.dialect), cast(Any, engine.pool)._invoke_creator(None)
    return {
        "json_serializer": dialect._json_serializer,
        "json_deserializer": dialect._json_deserializer,
        "native_datetime": dialect.native_datetime,
        "isolation_level": dialect._on_connect_isolation_level,
        "connect_args": (connection.isolation_level, connection.autocommit),
        "execution_options": engine.get_execution_options(),
        "hide_parameters": engine.hide_parameters,
    }


def _listeners(engine: Engine) -> set[tuple[str, object]]:
    """Return the event and the function's identity for each listener. SQLAlchemy has no public list."""
    return {(name, each) for target, name, each in [*registry._key_to_collection] if target == id(engine)}
