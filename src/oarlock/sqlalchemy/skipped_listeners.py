"""Warns of a listener on `connect` that would change results, but skips our connection.

Many listeners only act on a `sqlite3.Connection`. Ours cannot pass for one, because it would then have to
refuse programs that never use what their listener sets up. So each listener gets a scratch database once.
"""

import logging
import sqlite3
from contextlib import closing, suppress
from types import SimpleNamespace

from sqlalchemy import Engine

_log = logging.getLogger("oarlock.library")

_SETTINGS = (
    # `case_sensitive_like` also replaces the function `like`, but not with one that knows Unicode.
    "select 'the function ' || name from pragma_function_list where not builtin"
    " and (name != 'like' or 'ä' like 'Ä')",
    "select 'the collation ' || name from pragma_collation_list",
    "select 'the attached database ' || name from pragma_database_list where seq > 1",
    "select 'case_sensitive_like' where 'a' not like 'A'",
    "select 'recursive_triggers' from pragma_recursive_triggers where recursive_triggers",
)


def warn_of_skipped_listeners(engine: Engine, warnings: dict[str, str]) -> None:
    """Call this after the first connection, which has failed if a listener has tried the same on it."""
    for listener in list(engine.pool.dispatch.connect):
        module = getattr(listener, "__module__", None) or ""
        if module.startswith("sqlalchemy."):
            continue
        with closing(sqlite3.connect(":memory:")) as scratch, suppress(Exception):
            before = _settings(scratch)
            listener(scratch, SimpleNamespace(info={}))
            if added := _settings(scratch) - before:
                name = f"{module}.{getattr(listener, '__qualname__', 'a listener')}"
                warnings[f"listener {name}"] = text = (
                    f"the listener {name} skips Oarlock's connection, so SQL lacks "
                    f"{', '.join(sorted(added))}, and may find other rows. Oarlock does not support that: "
                    "change the statements that rely on it, and remove it from the listener"
                )
                _log.warning("%s", text)


def _settings(connection: sqlite3.Connection) -> set[str]:
    connection.row_factory, connection.text_factory = None, str
    return {name for sql in _SETTINGS for (name,) in connection.execute(sql)}
