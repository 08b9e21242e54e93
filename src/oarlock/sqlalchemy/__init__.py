"""SQLAlchemy in the commands, queries and upgrades of a `SqliteMachine`.

Reading order: `engines`, `dbapi` (transactions as savepoints), `sessions` (ends them with their call),
and `edits` (notices what a nested command changes). `kept_objects`, `related_rows`, `models` and
`skipped_listeners` each report one kind of mistake.
"""

from oarlock.sqlalchemy.engines import engine

__all__ = ["engine"]
