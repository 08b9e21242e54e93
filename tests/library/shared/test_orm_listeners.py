"""A worker warns of the ORM's listeners that its shared member lacks."""

import asyncio
import logging
import subprocess
import sys

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

import oarlock.sqlalchemy  # noqa: F401
from oarlock.library.shared.orm_listeners import ListenerCheck, Listeners
from tests.library.fleet import fleet_in
from tests.polling import PATIENCE

NOTES = """
import oarlock, sqlalchemy as sa
from oarlock.sqlalchemy import engine
from sqlalchemy.orm import DeclarativeBase, Session, mapped_column, sessionmaker

class Base(DeclarativeBase): pass

class Note(Base):
    __tablename__ = "notes"
    id = mapped_column(sa.Integer, primary_key=True)

sessions = sessionmaker()

@sa.event.listens_for(Note, "after_insert")
def shared(mapper, connection, note): pass

class Notes(oarlock.SqliteMachine):
    schema = "create table notes (id integer not null primary key)"
"""
APP = """
import functools, logging, queue, logging.handlers, sqlalchemy as sa
from notes import Base, Note, Notes, sessions
from oarlock.sync import Replica

def audit(*arguments): pass

class Search:
    @classmethod
    def index(cls, session): pass

records = queue.Queue()
logging.getLogger("oarlock").addHandler(handler := logging.handlers.QueueHandler(records))
handler.addFilter(lambda record: "listeners" in record.msg)
sa.event.listen(Base, "before_update", audit, propagate=True)
sa.event.listen(Note.id, "set", functools.partial(audit, "id"))
sa.event.listen(sa.Engine, "before_cursor_execute", audit)
with Replica(Notes(), name="a", data_dir="a", initial_cluster="a={url}", shared=True):
    print(records.get().getMessage())
    sa.event.listen(sessions, "before_commit", Search.index)
    print(records.get().getMessage())
"""


@pytest.mark.processes
async def test_a_worker_names_the_listeners_that_only_it_has_even_after_its_start(tmp_path):
    async with fleet_in(tmp_path) as fleet:
        (tmp_path / "notes.py").write_text(NOTES)
        (tmp_path / "app.py").write_text(APP.format(url=fleet.url("a")))
        command = [sys.executable, "app.py"]
        ended = await asyncio.to_thread(
            subprocess.run, command, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE
        )
    assert ended.returncode == 0, ended.stderr
    first, second = ended.stdout.splitlines()
    assert "run them: __main__.audit on before_update, __main__.audit on set. If" in first
    assert "run them: __main__.Search.index on before_commit. If" in second
    assert second.endswith("register it when notes is imported")


@pytest.mark.parametrize(("member", "warns"), [(("2", 7), True), (("1", 7), False), (("2", 6), False)])
def test_the_member_of_the_previous_deployment_may_lack_a_listener(member, warns, caplog):
    def added(session):
        pass

    listeners = Listeners.of_member(*member)
    sa.event.listen(session := Session(), "before_commit", added)
    with session, caplog.at_level(logging.WARNING):
        ListenerCheck("2", 7, "notes").compare(listeners)
    assert ("added on before_commit" in caplog.text) == warns
