"""Readers inherit a member's Flask application, and compare its listeners with their own."""

import os
import sys

import pytest
import sqlalchemy as sa
from flask import Flask, current_app
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.orm import Mapped, mapped_column, with_loader_criteria

import oarlock
from oarlock.flask import FlaskMachine
from tests.library.shared.readers.archive import compute, until_in_reader
from tests.library.shared.test_shared import machine as machine
from tests.polling import PATIENCE
from tests.shared_member import member_in

db = SQLAlchemy()


class Note(db.Model):
    title: Mapped[str] = mapped_column(primary_key=True)


def hide_drafts(state: sa.orm.ORMExecuteState) -> None:
    state.statement = state.statement.options(with_loader_criteria(Note, Note.title != "draft"))


class Notes(FlaskMachine):
    schema = """
        create table note (title varchar not null primary key);
        insert into note values ('draft'), ('final')"""

    def create_app(self) -> Flask:
        app = Flask(__name__)
        app.config.update(SQLALCHEMY_DATABASE_URI="sqlite+oarlock://", CREATOR=os.getpid())
        db.init_app(app)
        return app

    @oarlock.query
    def titles(self) -> tuple[list[str], int, int]:
        compute()
        titles = sorted(each.title for each in db.session.scalars(sa.select(Note)))
        return titles, current_app.config["CREATOR"], os.getpid()

    @oarlock.query
    def add_filter(self) -> None:
        sa.event.listen(sa.orm.Session, "do_orm_execute", hide_drafts)


@pytest.mark.processes
@pytest.mark.skipif(sys.platform != "linux", reason="readers need Linux")
async def test_a_reader_has_the_application_of_its_member_and_misses_no_listener(machine, capfd) -> None:
    settings = {"data_dir": machine.directory, "initial_cluster": machine.peers, "request_timeout": PATIENCE}
    async with oarlock.Replica(Notes(), name="a", shared=True, **settings) as replica:
        member = member_in(machine.directory)
        await until_in_reader(replica, machine.directory, Notes.titles)
        assert (await replica.query(Notes.titles))[:2] == (["draft", "final"], member)
        await replica.query(Notes.add_filter)
        assert await replica.query(Notes.titles) == (["final"], member, member)
        assert "it lacks the listener hide_drafts" in capfd.readouterr().err
