"""The files that the guide of 0.9 had its readers copy. Programs still have them."""

_MODELS = """\
# models.py
from flask_sqlalchemy import SQLAlchemy

db = SQLAlchemy()


class Note(db.Model):
    id = db.Column(db.Integer, primary_key=True)
    title = db.Column(db.String(80), unique=True, nullable=False)
"""

_CONTEXT = """\
# context.py
from functools import lru_cache, wraps

from flask import Flask, current_app, has_app_context
from flask_migrate import Migrate
from models import db

from oarlock.sqlalchemy import engine


@lru_cache(maxsize=8)
def app_of(machine):
    app = Flask(__name__)  # Load your settings here, such as SQLALCHEMY_TRACK_MODIFICATIONS.
    app.config["SQLALCHEMY_DATABASE_URI"] = "sqlite+oarlock://"  # a placeholder that cannot connect
    db.init_app(app)
    Migrate(app, db)
    with app.app_context():
        db.engines[None] = engine(machine)
    return app


def in_app(method):
    @wraps(method)
    def call(self, *args, **kwargs):
        if has_app_context() and current_app == app_of(self):  # A nested command shares the session.
            return method(self, *args, **kwargs)
        with app_of(self).app_context():
            try:
                return method(self, *args, **kwargs)
            finally:
                # Oarlock ends the transaction, and fails a command that has flushed without a commit.
                db.session.registry.clear()

    return call
"""

_NOTES = """\
# notes.py
from pathlib import Path

from alembic import command
from context import in_app
from flask import current_app
from models import Note, db

import oarlock


class Notes(oarlock.SqliteMachine, version=2):
    @oarlock.upgrade(to=2)
    @in_app
    def create_tables(self) -> None:
        migrate = current_app.extensions["migrate"].migrate
        command.upgrade(migrate.get_config(Path(__file__).with_name("migrations")), "1a6f")

    @oarlock.command
    @in_app
    def save(self, title: str) -> int:
        db.session.add(note := Note(title=title))
        db.session.commit()
        return note.id

    @oarlock.query
    @in_app
    def titles(self) -> list[str]:
        return [note.title for note in Note.query.order_by(Note.id)]
"""

RECIPE = {"models.py": _MODELS, "context.py": _CONTEXT, "notes.py": _NOTES}
