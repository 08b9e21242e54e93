"""`FlaskMachine`: the base class for state machines that use Flask-SQLAlchemy."""

import functools
from collections.abc import Callable
from typing import Any

from flask import Flask
from sqlalchemy import Engine

from oarlock.errors import UsageError
from oarlock.flask.application import application_of, check_outside_factory
from oarlock.machine.declare import kind_of
from oarlock.machine.direct_calls import original_function, transparent_wrappers
from oarlock.sqlite.machine import SqliteMachine, behind


class FlaskMachine(SqliteMachine):
    """A `SqliteMachine` whose commands, queries and upgrades use Flask-SQLAlchemy's `db.session`.

    Each call runs in a context of the application that `create_app` returns. That application has
    ``SQLALCHEMY_DATABASE_URI = "sqlite+oarlock://"``::

        class Notes(FlaskMachine, version=2):
            def create_app(self) -> Flask:
                return create_app()

            @oarlock.upgrade(to=2)
            def create_tables(self) -> None:
                self.migrate("1a6f")

            @oarlock.command
            def save(self, title: str) -> None:
                db.session.add(Note(title=title))
                db.session.commit()
    """

    __oarlock_prepares__ = ("create_app",)

    def __init_subclass__(cls, **options: Any) -> None:
        # A mixin's methods are replaced where they are. A copy in `cls` would hide later overrides.
        wrap = functools.cache(_in_application)  # A query can have two names.
        for base in cls.__mro__:
            for name, value in list(vars(base).items()):
                method = original_function(value)
                if kind_of(method) in ("command", "query", "upgrade") and method not in transparent_wrappers:
                    setattr(base, name, wrap(method))
        super().__init_subclass__(**options)

    def create_app(self) -> Flask:
        """Return a new application from your factory. Every subclass has to define this method.

        Oarlock calls it once for each instance: when its member starts, or else before its first method. It
        must not use the database, or start the replica.
        """
        raise UsageError(
            f"{type(self).__name__} needs a method `create_app`, which returns a new application from your "
            "factory"
        )

    def migrate(self, revision: str) -> None:
        """Run Flask-Migrate's migrations up to a revision, in an upgrade. This does not run `env.py`.

        Raises:
            UsageError: No upgrade is running, the revision is "head", or the application has no migrations.
        """
        copy = behind(self.db)[0].copy
        if not (copy.is_writing and copy.writer.is_migrating):
            raise UsageError(
                f"{type(self).__name__}.migrate only works in an upgrade: call it in a method with "
                "@oarlock.upgrade"
            )
        app = application_of(self).app
        if "migrate" not in app.extensions:
            raise UsageError(
                f"{type(self).__name__}.migrate needs Flask-Migrate: call `Migrate(app, db)` in the factory, "
                "or let the upgrade call `db.create_all()` instead"
            )
        from oarlock.flask.migrations import run_migrations  # Only such an application has Alembic.

        run_migrations(self, app, self.__oarlock_engine__(), revision)

    def __oarlock_start__(self, *, is_member: bool) -> None:
        check_outside_factory()
        super().__oarlock_start__(is_member=is_member)
        # Call the factory now, so that a wrong setting fails the start, and no query has to wait for it.
        if is_member:
            application_of(self)

    def __oarlock_engine__(self) -> Engine:
        return application_of(self).engine


def _in_application(method: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(method)
    def call(self: object, /, *args: Any, **kwargs: Any) -> Any:
        bound = functools.partial(method, self, *args, **kwargs)
        # Another kind of class may share a mixin.
        return application_of(self).run(bound) if isinstance(self, FlaskMachine) else bound()

    transparent_wrappers.add(call)
    return call
