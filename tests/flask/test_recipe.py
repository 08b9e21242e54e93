"""The recipe of 0.9, which needs no `FlaskMachine`, keeps working."""

from __future__ import annotations

import importlib
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import flask
import flask_migrate
import pytest

import oarlock
from oarlock.machine.versions import encode_switch
from oarlock.sqlalchemy import engine
from tests.flask.recipe import RECIPE
from tests.sqlite.members import Leader
from tests.sqlite.test_statement_log import assert_replays

# Flask-Migrate's own template calls it.
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:'get_engine' is deprecated")]


@pytest.fixture
def old_app(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[flask.Flask]:
    """Write the recipe's files, and let the application as it was create `notes.db` with one row."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    for name, code in RECIPE.items():
        Path(name).write_text(code)
        monkeypatch.delitem(sys.modules, Path(name).stem, raising=False)
    models, app = importlib.import_module("models"), flask.Flask("old")
    app.config["SQLALCHEMY_DATABASE_URI"] = f"sqlite:///{tmp_path}/notes.db"
    models.db.init_app(app)
    flask_migrate.Migrate(app, models.db)
    with app.app_context():
        flask_migrate.init()
        line = "fileConfig(config.config_file_name)"
        template = Path("migrations/env.py").read_text()
        assert line in template
        Path("migrations/env.py").write_text(template.replace(line, ""))
        flask_migrate.migrate(rev_id="1a6f")
        flask_migrate.upgrade()
        models.db.session.add(models.Note(title="old"))
        models.db.session.commit()
        pool = models.db.engine.pool
    yield app
    pool.dispose()
    for name in RECIPE:
        sys.modules.pop(Path(name).stem, None)


def titles_in(path: str) -> list[str]:
    with closing(sqlite3.connect(path)) as database:
        return [title for (title,) in database.execute("select title from note")]


def test_each_instance_has_its_own_rows_and_a_nested_command_shares_the_session(old_app: Any) -> None:
    notes = importlib.import_module("notes")

    class Notes(notes.Notes, version=2):
        @oarlock.command
        @notes.in_app
        def rename_and_save(self, title: str) -> int:
            notes.Note.query.one().title = "renamed"
            return self.save(title)

    (leader := Leader(Notes())).apply(encode_switch(2))
    with old_app.app_context():
        assert (leader.submit(Notes.save, "a"), Notes().save("other")) == (1, 1)
        assert leader.submit(Notes.rename_and_save, "a") == 2
        assert (leader.machine.titles(), titles_in("notes.db")) == (["renamed", "a"], ["old"])
    assert not leader.adapter.backend.surprises
    assert_replays(leader)


def test_a_command_that_flushes_without_a_commit_fails_and_leaves_no_session(old_app: Any) -> None:
    notes = importlib.import_module("notes")

    class Notes(notes.Notes, version=2):
        @oarlock.command
        @notes.in_app
        def forget(self) -> None:
            notes.db.session.add(notes.Note(title="a"))
            notes.db.session.flush()

    (leader := Leader(Notes())).apply(encode_switch(2))
    with pytest.raises(oarlock.CommandFailed, match="neither committed nor closed"):
        leader.submit(Notes.forget)
    assert (leader.submit(Notes.save, "b"), leader.machine.titles()) == (1, ["b"])
    assert not notes.db.session.registry.registry


def test_a_helpers_own_context_closes_its_session(old_app: Any) -> None:
    notes = importlib.import_module("notes")

    class Notes(notes.Notes, version=2):
        @oarlock.command
        @notes.in_app
        def save_after_failure(self) -> int:
            with suppress(LookupError), flask.current_app.app_context():
                notes.db.session.add(notes.Note(title="given up"))
                notes.db.session.flush()
                raise LookupError
            return self.save("kept")

    (machine := Notes()).save_after_failure()
    assert machine.titles() == ["kept"]


def test_an_edit_of_an_object_that_a_query_has_cached_gets_a_warning(old_app: Any, caplog: Any) -> None:
    notes, cached = importlib.import_module("notes"), []

    class Notes(notes.Notes, version=2):
        @oarlock.query
        @notes.in_app
        def cache(self) -> None:
            cached.append(notes.Note.query.one())

        @oarlock.command
        @notes.in_app
        def rename(self) -> None:
            cached[0].title = "b"
            notes.db.session.commit()

    (leader := Leader(Notes())).apply(encode_switch(2))
    leader.submit(Notes.save, "a")
    leader.adapter.backend.read(leader.machine.cache)
    leader.submit(Notes.rename)
    assert "an edit of a Note cannot be stored" in caplog.text


def test_an_older_environment_fails_until_it_uses_the_applications_engine(old_app: Any) -> None:
    notes, path = importlib.import_module("notes"), Path("migrations/env.py")
    template, usual = path.read_text(), "    connectable = get_engine()"
    corrected = '    engine = current_app.extensions["migrate"].db.engine'
    older = "    engine = __import__('sqlalchemy').engine_from_config(config.get_section('alembic'))"
    path.write_text(template.replace(usual, f"{older}\n    connectable = engine"))
    with pytest.raises(oarlock.UsageError, match="this URL names no database"):
        notes.Notes().save("a")
    path.write_text(template.replace(usual, f"{corrected}\n    connectable = engine"))
    assert notes.Notes().save("a") == 1


def test_a_command_that_only_configures_the_session_gets_one_warning(old_app: Any, caplog: Any) -> None:
    notes = importlib.import_module("notes")

    class Notes(notes.Notes, version=2):
        @oarlock.command
        def stray(self, title: str) -> None:
            with old_app.app_context():
                notes.db.session.configure(bind=engine(self))
                notes.db.session.add(notes.Note(title=title))
                notes.db.session.commit()

    (leader := Leader(Notes())).apply(encode_switch(2))
    for title in "ab":
        leader.submit(Notes.stray, title)
    [warning] = leader.adapter.backend.surprises.values()
    assert warning.startswith("Notes.stray has committed through another engine (sqlite:///")
    assert (caplog.messages.count(warning), titles_in("notes.db")) == (1, ["old", "a", "b"])
