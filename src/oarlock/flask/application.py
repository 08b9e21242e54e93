"""`Application`: the Flask application of one state machine, in whose context its methods run."""

import inspect
import logging
import threading
from collections.abc import Callable
from contextlib import ExitStack
from contextvars import Context, copy_context
from functools import partial
from typing import Any, Protocol, cast
from weakref import WeakKeyDictionary

from flask import Flask, current_app, has_app_context, has_request_context
from flask_sqlalchemy import SQLAlchemy

from oarlock.errors import UsageError
from oarlock.flask.engines import check_tables, connect_engines
from oarlock.flask.listeners import FactoryListeners
from oarlock.sqlalchemy.sessions import end_with_call
from oarlock.sqlite.calls import Call, outside_calls, run_call, running_call
from oarlock.sqlite.machine import Database, SqliteMachine

_log = logging.getLogger("oarlock.library")


class _HasFactory(Protocol):
    def create_app(self) -> Flask: ...


class _Thread(threading.local):
    creating = ""
    """The name of the class whose factory this thread is running."""


class _Entered(threading.local):
    call: Call | None = None
    """The latest call for which this thread has pushed a context."""


_thread = _Thread()
_applications: WeakKeyDictionary[Database, Application] = WeakKeyDictionary()


class Application:
    """Calls a state machine's factory, and connects the application's engine to its database.

    Raises:
        UsageError: The factory has failed, or its application does not suit a state machine.
    """

    def __init__(self, machine: SqliteMachine) -> None:
        self._listeners = FactoryListeners()
        self.app = _call_factory(machine, self._listeners)
        self._db: SQLAlchemy = self.app.extensions["sqlalchemy"]
        self._entered = _Entered()
        with self.app.app_context():
            self.engine = connect_engines(cast("dict[str | None, Any]", self._db.engines), machine)
            check_tables(self._db)

    def run[T](self, method: Callable[[], T]) -> T:
        """Run a method in a new application context, or in its caller's if another method has called it."""
        if (call := running_call()) is None:  # This is a direct call of a query.
            return run_call(partial(self.run, method))
        # Only reuse a context that this call has pushed. A query can also inherit one from its caller.
        if self._entered.call is call and has_app_context() and current_app == self.app:
            return method()
        self._entered.call = call
        self._listeners.skip_copies(self.app)
        return _outside_request(partial(self._run_in_new_context, method))

    def _run_in_new_context[T](self, method: Callable[[], T]) -> T:
        with ExitStack() as after_teardown, self.app.app_context():
            # With a `scopefunc` of the program's own, this scope can already have the caller's session.
            sessions, scope = _session_slot(self._db)
            if scope in sessions:
                after_teardown.callback(sessions.__setitem__, scope, sessions.pop(scope))
            after_teardown.callback(sessions.pop, scope, None)  # A teardown function may raise.
            try:
                return method()
            finally:
                if (session := sessions.get(scope)) is not None:
                    # Teardown functions may commit the session, but must not close it, which would silently
                    # undo flushed changes. So `close` does nothing until they have run.
                    end_with_call(session)
                    session.close = _stay_open
                    after_teardown.callback(delattr, session, "close")


def _stay_open() -> None:
    """Stand in for `Session.close` while the teardown functions run."""


def _session_slot(db: SQLAlchemy) -> tuple[dict[Any, Any], Any]:
    """Return the dictionary in which `db.session` keeps the session of the current scope, and its key."""
    registry: Any = db.session.registry
    if not hasattr(registry, "scopefunc"):  # Its sessions are in a `threading.local`.
        return vars(registry.registry), "value"
    return registry.registry, registry.scopefunc()


def _outside_request[T](function: Callable[[], T]) -> T:
    """Call a function without the caller's request, which a member in another process would not see."""
    if not has_request_context():
        return function()
    context = Context()
    for variable, value in copy_context().items():
        if type(value).__module__ != "flask.ctx":
            context.run(variable.set, value)
    return context.run(function)


def application_of(machine: SqliteMachine) -> Application:
    """Return the application of a `FlaskMachine`, which is created on first use."""
    database = machine.db  # In a unit test, this runs the upgrades, which may create the application.
    if (found := _applications.get(database)) is None:
        if _thread.creating:
            raise UsageError(
                f"{_thread.creating}.create_app uses a state machine, but its methods cannot run before the "
                "application exists: move that call into a command or an upgrade"
            )
        # A member does this before it starts any thread. If a test's threads race, all use the same result.
        found = _applications.setdefault(database, _outside_request(partial(Application, machine)))
    return found


def check_outside_factory() -> None:
    """Raise `UsageError` if a state machine's factory is about to start a replica."""
    if _thread.creating:
        raise UsageError(
            f"{_thread.creating}.create_app starts a replica, or imports a module that does, but the member "
            "calls that factory itself: start the replica in a module that only the server imports, such as "
            "wsgi.py"
        )


def _call_factory(machine: SqliteMachine, listeners: FactoryListeners) -> Flask:
    label = type(machine).__name__
    try:
        _thread.creating = label
        with outside_calls(), listeners.recording():  # In a unit test, the first method gets here.
            app: object = cast(_HasFactory, machine).create_app()
    except UsageError:
        raise
    except (Exception, SystemExit) as error:
        # Log the traceback here, because the workers of a shared member only get the error's text.
        _log.warning("%s.create_app has failed", label, exc_info=error)
        raise UsageError(f"{label}.create_app has failed: {type(error).__name__}: {error}") from error
    finally:
        _thread.creating = ""
    if not isinstance(app, Flask):
        raise UsageError(f"{label}.create_app has to return a Flask application, not {type(app).__name__}")
    if "sqlalchemy" not in app.extensions:
        raise UsageError(
            f"the application of {label}.create_app lacks Flask-SQLAlchemy: call `db.init_app(app)` in the "
            "factory"
        )
    if not isinstance(app.extensions["sqlalchemy"], SQLAlchemy):
        raise UsageError(
            f"{label} is a FlaskMachine, which only supports Flask-SQLAlchemy itself. With another "
            "extension, such as Flask-SQLAlchemy-Lite, derive the class from SqliteMachine, and open "
            "`Session(oarlock.sqlalchemy.engine(self))` in its methods"
        )
    for function in filter(inspect.iscoroutinefunction, app.teardown_appcontext_funcs):
        raise UsageError(
            f"the teardown function {getattr(function, '__qualname__', function)} is `async def`, but it "
            f"runs after each method of {label}, where a member cannot await it: use a plain `def`"
        )
    return app
