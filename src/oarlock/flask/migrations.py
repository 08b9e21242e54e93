"""Runs Flask-Migrate's revisions without `env.py`, whose `fileConfig` would close the log's handlers."""

import inspect
import threading
from argparse import Namespace
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import Any, cast

from alembic.config import Config
from alembic.runtime.environment import EnvironmentContext
from alembic.script import ScriptDirectory
from flask import Flask
from sqlalchemy import URL, CreateEnginePlugin, Engine, make_url
from sqlalchemy.dialects import plugins

from oarlock.errors import UsageError
from oarlock.flask.engines import connect_engine
from oarlock.sqlite.machine import SqliteMachine
from oarlock.sqlite.other_databases import DRIVER

_alembic = threading.RLock()
"""Alembic's `op` and `context` are global, but each replica of a process upgrades in a thread of its own."""
_URL = "sqlite://?plugin=oarlock"
"""The URL that revisions see. Many test for the driver "sqlite", and some create an engine from it."""
_migrating: ContextVar[SqliteMachine] = ContextVar("migrating")


class Plugin(CreateEnginePlugin):
    """Connects an engine with `_URL` to the state machine whose migration has created it."""

    def update_url(self, url: URL) -> URL:
        return url.set(drivername=f"sqlite+{DRIVER}")

    def engine_created(self, engine: Engine) -> None:
        if (machine := _migrating.get(None)) is not None:
            connect_engine(engine, machine)


plugins.register("oarlock", __name__, "Plugin")


def run_migrations(machine: SqliteMachine, app: Flask, engine: Engine, revision: str) -> None:
    """Migrate to a revision, as the `env.py` of `flask db init` does. Needs the application's context."""
    extension = app.extensions["migrate"]
    config = _config_of(extension.migrate, _find_directory(app, extension.directory))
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
        _as_plain_sqlite(machine, engine),
        engine.connect() as connection,
        EnvironmentContext(config, script, fn=steps, destination_rev=revision) as context,
    ):
        options = {"target_metadata": app.extensions["sqlalchemy"].metadata, **extension.configure_args}
        context.configure(connection=connection, **options)
        with context.begin_transaction():
            context.run_migrations()


def _config_of(migrate: Any, directory: Path) -> Config:
    """Return what `Migrate.get_config` does, which fails for a path with "%", and what `env.py` adds."""
    config = Config(str(directory / "alembic.ini"), cmd_opts=Namespace(x=[]))
    config.set_main_option("script_location", str(directory).replace("%", "%%"))
    config = cast(Config, migrate.call_configure_callbacks(config))
    config.set_main_option("sqlalchemy.url", _URL)
    return config


@contextmanager
def _as_plain_sqlite(machine: SqliteMachine, engine: Engine) -> Iterator[None]:
    url, token = engine.url, _migrating.set(machine)
    try:
        engine.url = make_url(_URL)
        yield
    finally:
        engine.url = url
        _migrating.reset(token)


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
