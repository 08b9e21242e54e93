"""Flask-SQLAlchemy in the commands, queries and upgrades of a `SqliteMachine`.

Reading order: `machine`, `application` (creates the application, and runs each call in its context),
`engines` (connects its engine to the state machine), `listeners` and `migrations`.
"""

from oarlock.host.extras import needs_extra

try:
    import flask_sqlalchemy as _flask_sqlalchemy  # noqa: F401
except ImportError as error:
    raise ImportError(needs_extra("oarlock.flask", "flask")) from error

from oarlock.flask.machine import FlaskMachine

__all__ = ["FlaskMachine"]
