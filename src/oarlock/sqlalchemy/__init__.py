"""SQLAlchemy in the commands, queries and upgrades of a `SqliteMachine`.

Reading order: `engines`, `dbapi` (transactions as savepoints), and `models` (notices an edited model).
"""

from __future__ import annotations

from oarlock.sqlalchemy.engines import engine

__all__ = ["engine"]
