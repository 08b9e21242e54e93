"""Flask-SQLAlchemy in the commands, queries and upgrades of a `SqliteMachine`.

Reading order: `machine`, `application` (creates the application, and runs each call in its context),
`engines` (connects its engine to the state machine), `listeners` and `migrations`.
"""

try:
    import flask_sqlalchemy as _flask_sqlalchemy  # noqa: F401
except ImportError as error:
    raise ImportError('this needs Flask-SQLAlchemy: run pip install "oarlock[flask]"') from error

from oarlock.flask.machine import FlaskMachine

__all__ = ["FlaskMachine"]
