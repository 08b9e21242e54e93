"""Runs Flask-Migrate's revisions without `env.py`, whose `fileConfig` would close the log's handlers."""

from __future__ import annotations

import inspect
import threading
from pathlib import Path
from typing import Any

from alembic.runtime.environment import EnvironmentContext
from alembic.script import ScriptDirectory
from flask import Flask
from sqlalchemy import Engine

from oarlock.errors import UsageError

_alembic = threading.RLock()
"""Alembic's `op` and `context` are global, but each replica of a process upgrades in a thread of its own."""


def run_migrations(app: Flask, engine: Engine, revision: str) -> None:
    """Migrate to a revision, as the `env.py` of `flask db init` does. Needs the application's context."""
    extension = app.extensions["migrate"]
    config = extension.migrate.get_config(str(_find_directory(app, extension.directory)))
    script = ScriptDirectory.from_config(config)
    if revision.rpartition("@")[2] in ("head", "heads"):
        raise UsageError(
            f"an upgrade runs only once, so migrate({revision!r}) would miss later migrations: name the "
            f"revision, which is now {' or '.join(script.get_heads()) or 'missing'}"
        )

    def steps(current: Any, _: object) -> list[Any]:
        found = script._upgrade_revs(revision, current)  # Alembic's own `upgrade` command calls this.
        if any("engine_name" in inspect.signature(each.migration_fn).parameters for each in found):
            raise UsageError(
                "these migrations are for several databases, of which Oarlock replicates only one: give that "
                "one a directory of its own, from `flask db init` without --multidb"
            )
        return found

    with (
        _alembic,
        engine.connect() as connection,
        EnvironmentContext(config, script, fn=steps, destination_rev=revision) as context,
    ):
        options = {"target_metadata": app.extensions["sqlalchemy"].metadata, **extension.configure_args}
        context.configure(connection=connection, **options)
        with context.begin_transaction():
            context.run_migrations()


def _find_directory(app: Flask, name: str) -> Path:
    """Look beside the code first, because a server or a test may have any working directory."""
    root = Path(app.root_path)
    places = [root, *root.parents[: app.import_name.count(".") + 1], Path.cwd()]
    candidates = dict.fromkeys(each / name for each in places)
    for directory in candidates:
        if (directory / "env.py").is_file():
            return directory
    raise UsageError(
        f"there are no migrations in {' or '.join(map(str, candidates))}: deploy them with your code, or "
        "pass their path as `Migrate(app, db, directory=…)`"
    )
