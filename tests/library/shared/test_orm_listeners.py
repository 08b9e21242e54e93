"""A worker refuses commands if its shared member lacks a listener on the replicated models."""

import asyncio
import subprocess
import sys
from contextlib import nullcontext

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, mapped_column

import oarlock
import oarlock.sqlalchemy
from oarlock.library.shared.orm_listeners import ListenerCheck, MemberListeners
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

class Visit(Base):
    __tablename__ = "visits"
    id = mapped_column(sa.Integer, primary_key=True)

sessions = sessionmaker()

@sa.event.listens_for(Note, "after_insert")
def shared(mapper, connection, note): pass

class Notes(oarlock.SqliteMachine):
    schema = "create table notes (id integer not null primary key)"

    @oarlock.command
    def add(self) -> int:
        import late
        return self.db.execute("insert into notes default values").lastrowid
"""
LATE = """
import notes, sqlalchemy as sa
sa.event.listen(notes.Note, "after_update", lambda *arguments: None)
"""
APP = """
import functools, sys, oarlock, sqlalchemy as sa
sys.path.append("site-packages")
import late, monitor
from notes import Base, Note, Notes, Visit, sessions
from oarlock.sync import Replica

def audit(*arguments): pass

class Search:
    @classmethod
    def index(cls, session): return [each for each in session.new if isinstance(each, Note)]

sa.event.listen(Visit, "after_insert", audit)
sa.event.listen(sessions, "before_flush", audit)
sa.event.listen(sa.Engine, "before_cursor_execute", audit)
sa.event.listen(Note, "after_insert", monitor.count)
with Replica(Notes(), name="a", data_dir="a", initial_cluster="a={url}", shared=True) as replica:
    print(replica.submit(Notes.add))
    for target, event, listener, options in [
        (Base, "before_update", audit, dict(propagate=True)),
        (Note.id, "set", functools.partial(audit, "id"), dict()),
        (sessions, "before_commit", Search.index, dict()),
    ]:
        sa.event.listen(target, event, listener, **options)
        try: replica.submit(Notes.add)
        except oarlock.UsageError as error: print(error)
        sa.event.remove(target, event, listener)
    print(replica.submit(Notes.add))
"""


@pytest.mark.processes
async def test_only_the_applications_listeners_on_replicated_models_refuse_commands(tmp_path):
    async with fleet_in(tmp_path) as fleet:
        (tmp_path / "notes.py").write_text(NOTES)
        (tmp_path / "app.py").write_text(APP.format(url=fleet.url("a")))
        (tmp_path / "late.py").write_text(LATE)
        (tmp_path / "site-packages").mkdir()
        (tmp_path / "site-packages/monitor.py").write_text("def count(*arguments): pass")
        command = [sys.executable, "app.py"]
        ended = await asyncio.to_thread(
            subprocess.run, command, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE
        )
    assert ended.returncode == 0, ended.stderr
    first, *refusals, last = ended.stdout.splitlines()
    assert (first, last) == ("1", "2")
    assert [each.partition("models: __main__.")[2] for each in refusals] == [
        f"{name}. Register them when notes is imported"
        for name in ("audit on before_update", "audit on set", "Search.index on before_commit")
    ]


class Notes(oarlock.SqliteMachine):
    schema = "create table memos (id integer not null primary key)"


@pytest.mark.parametrize(("member", "refuses"), [(("2", 7), True), (("1", 7), False), (("2", 6), False)])
def test_the_member_of_the_previous_deployment_may_lack_a_listener(member, refuses):
    class Base(DeclarativeBase):
        pass

    class Memo(Base):
        __tablename__ = "memos"
        id = mapped_column(sa.Integer, primary_key=True)

    def added(*arguments):
        pass

    sa.orm.configure_mappers()
    listeners = MemberListeners(*member, Notes()).describe(1)
    sa.event.listen(Memo, "after_insert", added)
    with pytest.raises(oarlock.UsageError, match="added on after_insert") if refuses else nullcontext():
        ListenerCheck("2", 7, Notes).check(listeners)
    sa.event.remove(Memo, "after_insert", added)
