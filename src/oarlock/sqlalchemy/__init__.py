"""SQLAlchemy in the commands, queries and upgrades of a `SqliteMachine`.

Reading order: `engines`, `dbapi` (transactions as savepoints), `sessions` (ends them with their call),
`edits` (notices what a nested command changes), `models` (notices an edited model), and
`other_engines` (notices rows that go elsewhere).
"""

from __future__ import annotations

from oarlock.sqlalchemy.engines import engine

__all__ = ["engine"]
