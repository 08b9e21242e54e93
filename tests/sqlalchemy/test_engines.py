"""Sessions and connections behave as on plain SQLite, inside a command that is all or nothing."""

import gc
import sqlite3
from collections.abc import Callable
from contextlib import closing, suppress
from datetime import date
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship

import oarlock
from oarlock import CommandFailed, UsageError
from oarlock.machine.backends.base import QueryInterrupted
from oarlock.machine.versions import encode_switch
from oarlock.sqlalchemy import engine
from tests.sqlite.members import Leader, Member, Script
from tests.sqlite.test_statement_log import ANN, assert_replays


class Base(DeclarativeBase):
    pass


LINKS = sa.Table(
    "links",
    Base.metadata,
    sa.Column("post", sa.ForeignKey("posts.id")),
    sa.Column("tag", sa.ForeignKey("tags.id")),
)


class Tag(Base):
    __tablename__ = "tags"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(unique=True)


class Post(Base):
    __tablename__ = "posts"
    id: Mapped[UUID] = mapped_column(primary_key=True, default=uuid4)
    data: Mapped[bytes] = mapped_column(default=b"\xff")
    tags: Mapped[list[Tag]] = relationship(secondary=LINKS)


def leader_for(work: Callable[[sa.Engine], Any]) -> Leader:
    class Blog(oarlock.SqliteMachine, version=2):
        @oarlock.upgrade(to=2)
        def create(self) -> None:
            Base.metadata.create_all(engine(self))

        @oarlock.command
        def run(self) -> Any:
            return work(engine(self))

    (leader := Leader(Blog())).apply(encode_switch(2))
    return leader


def run(leader: Leader) -> Any:
    return leader.submit(type(leader.machine).run)


def names(bind: sa.Engine) -> list[str]:
    with Session(bind) as session:
        return sorted(session.scalars(sa.select(Tag.name)))


def relate(bind: sa.Engine) -> Any:
    with Session(bind) as session:
        tags = [Tag(name=each) for each in "abc"]
        session.add_all([first := Post(tags=tags), second := Post(tags=tags[1:])])
        session.commit()
        session.delete(first)
        session.commit()
        return [second.data, len(second.tags), session.query(LINKS).count()]


def undo_parts(bind: sa.Engine) -> None:
    with Session(bind) as session:
        for name in "aab":
            with suppress(sa.exc.IntegrityError), session.begin_nested():
                session.add(Tag(name=name))
        session.commit()
        session.add_all([Tag(name="c"), Tag(name="a")])
        with pytest.raises(sa.exc.IntegrityError):
            session.commit()
        session.rollback()
        session.add(Tag(name="never committed"))
        session.flush()


def overlap(bind: sa.Engine) -> None:
    with Session(bind) as reader, bind.connect() as first, bind.connect() as second:
        reader.get(Tag, 1)
        first.execute(sa.insert(Tag), {"name": "a"})
        with pytest.raises(sa.exc.OperationalError, match="database is locked"):
            second.execute(sa.insert(Tag), {"name": "b"})
        first.commit()


def autocommit(bind: sa.Engine) -> Any:
    with bind.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        return connection.execute(sa.insert(Tag), [{"name": "a"}, {"name": "b"}]).rowcount


def nest_in_autocommit(bind: sa.Engine) -> None:
    with bind.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        with connection.begin_nested(), connection.begin_nested():
            connection.execute(sa.insert(Tag), {"name": "released"})
        connection.execute(sa.insert(Tag), {"name": "by itself"})
        connection.begin_nested()
        connection.execute(sa.insert(Tag), {"name": "never released"})


def report_levels(bind: sa.Engine) -> Any:
    levels = ["READ UNCOMMITTED", "AUTOCOMMIT", "SERIALIZABLE"]
    with bind.connect() as connection:
        return [connection.execution_options(isolation_level=each).get_isolation_level() for each in levels]


def use_after_closing(bind: sa.Engine) -> None:
    with bind.connect() as connection:
        raw = connection.connection.dbapi_connection
        first, second = raw.execute("select 1"), raw.execute("select 1")
        first.setinputsizes([None])
        first.setoutputsize(1, 0)
        first.close()
        assert_is_closed(first, "closed cursor")
    assert_is_closed(second, "closed database")
    for use in (raw.cursor, raw.commit, raw.rollback):
        with pytest.raises(sqlite3.ProgrammingError, match="closed database"):
            use()


def assert_is_closed(cursor: Any, text: str) -> None:
    writes = lambda: cursor.execute("begin"), lambda: cursor.executemany("delete from tags", [()])
    for use in (*writes, cursor.fetchone, cursor.fetchmany, cursor.fetchall, lambda: list(cursor)):
        with pytest.raises(sqlite3.ProgrammingError, match=text):
            use()


def begin_explicitly(bind: sa.Engine) -> Any:
    """SQLAlchemy recommends these listeners, so that a rollback also undoes definitions."""
    sa.event.listen(bind, "connect", lambda raw, _: setattr(raw, "isolation_level", None))
    sa.event.listen(bind, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    undo_parts(bind)
    with bind.connect() as connection:
        LINKS.drop(connection)
    return sa.inspect(bind).get_table_names()


def end_in_sql(bind: sa.Engine) -> None:
    with bind.connect() as connection:
        for end in ("COMMIT;", "rollback transaction", "end"):
            connection.exec_driver_sql("begin immediate")
            connection.execute(sa.insert(Tag), {"name": end})
            with pytest.raises(sa.exc.OperationalError, match="within a transaction"):
                connection.exec_driver_sql("begin")
            connection.exec_driver_sql(end)


def run_scripts(bind: sa.Engine) -> None:
    with bind.connect() as connection:
        raw = connection.connection.dbapi_connection
        raw.executescript("PRAGMA journal_mode=WAL; PRAGMA foreign_keys=ON;")
        raw.execute("insert into tags (name) values ('before')")
        raw.cursor().executescript("insert into tags (name) values ('a;'); begin; delete from tags")
        raw.rollback()
        raw.execute("insert into tags (name) values ('never committed')")
        raw.rollback()


def set_version(bind: sa.Engine) -> Any:
    with bind.connect() as connection:
        connection.exec_driver_sql("pragma user_version = 3")
        connection.rollback()
        return connection.exec_driver_sql("pragma user_version").scalar()


def reflect(bind: sa.Engine) -> Any:
    assert sa.inspect(bind).get_schema_names() == ["main"]
    (metadata := sa.MetaData()).reflect(bind)
    return [[each.name.encode(), len(each.c), len(each.constraints)] for each in metadata.sorted_tables]


@pytest.mark.slow
@pytest.mark.parametrize(
    "work",
    [
        relate,
        undo_parts,
        overlap,
        autocommit,
        nest_in_autocommit,
        report_levels,
        use_after_closing,
        begin_explicitly,
        end_in_sql,
        run_scripts,
        set_version,
        reflect,
    ],
)
def test_a_program_does_what_it_does_on_a_plain_file(work: Any, tmp_path: Any) -> None:
    plain = sa.create_engine(f"sqlite:///{tmp_path}/plain.db?timeout=0", poolclass=sa.NullPool)
    Base.metadata.create_all(plain)
    leader = leader_for(work)
    assert (run(leader), names(engine(leader.machine))) == (work(plain), names(plain))
    assert not leader.adapter.backend.surprises
    assert_replays(leader)


def fail_after_commit(bind: sa.Engine) -> None:
    relate(bind)
    raise LookupError("too late")


def abandon(bind: sa.Engine) -> None:
    Session(bind).execute(sa.insert(Tag), {"name": "a"})
    gc.collect(1)


@pytest.mark.slow
def test_the_database_ends_with_its_instance_and_its_engine() -> None:
    run(leader := leader_for(relate))  # After a flush, the model keeps the dialect in its cache.
    bind, file = engine(leader.machine), Path(leader.machine.db._store.copy.path)
    expected = names(bind)
    del leader
    gc.collect()
    assert names(bind) == expected != []
    del bind
    gc.collect()
    assert not file.exists()


@pytest.mark.parametrize(("work", "text"), [(fail_after_commit, "too late"), (abandon, "neither committed")])
def test_a_failed_command_leaves_nothing(work: Any, text: str) -> None:
    with pytest.raises(CommandFailed, match=text):
        run(leader := leader_for(work))
    assert leader.rows() == {}


def test_a_transaction_cannot_continue_in_a_later_command() -> None:
    leader = leader_for(lambda _: kept.execute(sa.insert(Tag), {"name": "a"}).rowcount)
    with engine(leader.machine).connect() as kept:
        for text in ("neither committed", "belongs to another command"):
            with pytest.raises(CommandFailed, match=text):
                run(leader)


def test_only_a_command_on_the_leader_can_write() -> None:
    class Old(Script):
        @oarlock.command
        def add(self) -> None:
            with engine(self).begin() as connection:
                connection.exec_driver_sql(ANN)

    with pytest.raises(CommandFailed, match=r"cannot write yet.*converts by itself"):
        Member(Old()).submit(Old.add)
    with pytest.raises(UsageError, match="only a command can change"):
        relate(engine(leader_for(relate).machine))
    with pytest.raises(UsageError, match="needs a SqliteMachine"):
        engine(Old)


def test_a_slow_query_is_interrupted_and_then_sees_one_state() -> None:
    leader = leader_for(relate)
    backend, bind = leader.adapter.backend, engine(leader.machine)
    with pytest.raises(QueryInterrupted):
        backend.read(lambda: backend.interruptibly(lambda: names(bind), lambda: True))
    with closing(backend.pin()) as pin:
        run(leader)
        assert (pin.read(lambda: names(bind)), names(bind)) == ([], ["a", "b", "c"])


@pytest.mark.parametrize("mode", ["journal_mode=WAL", "main.journal_mode = 'off';", "JOURNAL_MODE(delete)"])
def test_the_usual_listener_changes_no_setting(mode: str) -> None:
    def configure(raw: Any, _: Any) -> None:
        assert raw.cursor().execute(f"PRAGMA {mode}").fetchone() == ("wal",)
        for each in ("foreign_keys=ON", "synchronous=FULL", "busy_timeout=1", "cache_size=-2", "mmap_size=9"):
            raw.cursor().execute(f"PRAGMA {each}")

    def settings(bind: sa.Engine) -> Any:
        with bind.connect() as connection:
            pragmas = ("journal_mode", "synchronous", "busy_timeout", "cache_size")
            return [str(connection.exec_driver_sql(f"pragma {each}").scalar()) for each in pragmas]

    leader = leader_for(lambda bind: [relate(bind)[1:], settings(bind)])
    before = settings(bind := engine(leader.machine))
    sa.event.listen(bind, "connect", configure)
    assert (run(leader), settings(bind), names(bind)) == ([[2, 2], before], before, ["a", "b", "c"])
    assert_replays(leader)


@pytest.mark.parametrize("pragma", ["foreign_keys=OFF", "recursive_triggers=ON", "case_sensitive_like=ON"])
def test_a_listener_that_would_change_results_is_refused(pragma: str) -> None:
    bind = engine(Script())
    sa.event.listen(bind, "connect", lambda raw, _: raw.execute(f"PRAGMA {pragma}"))
    with pytest.raises(UsageError, match="is not allowed"):
        bind.connect()


def test_untyped_dates_work() -> None:
    with engine(Script()).connect() as connection:
        assert connection.scalar(sa.text("select :day"), {"day": date(2020, 1, 2)}) == "2020-01-02"


@pytest.mark.parametrize(("attribute", "value"), [("autocommit", True), ("isolation_level", None)])
def test_the_drivers_autocommit_mode_keeps_earlier_and_later_rows(attribute: str, value: Any) -> None:
    def work(bind: sa.Engine) -> Any:
        with bind.connect() as connection:
            connection.execute(sa.insert(Tag), {"name": "a"})
            setattr(connection.connection.dbapi_connection, attribute, value)
            connection.execute(sa.insert(Tag), {"name": "b"})
        with bind.connect() as connection:
            return connection.scalar(sa.func.count(Tag.id).select())

    assert run(leader_for(work)) == 2


def test_without_autocommit_a_rollback_also_undoes_definitions() -> None:
    def work(bind: sa.Engine) -> Any:
        sa.event.listen(bind, "connect", lambda raw, _: setattr(raw, "autocommit", False))
        with bind.connect() as connection:
            LINKS.drop(connection)
        return sa.inspect(bind).get_table_names()

    assert "links" in run(leader_for(work))


@pytest.mark.parametrize(("attribute", "value"), [("autocommit", 1), ("isolation_level", "AUTOCOMMIT")])
def test_a_mode_that_would_not_commit_as_it_suggests_is_refused(attribute: str, value: Any) -> None:
    with engine(Script()).connect() as connection, pytest.raises(ValueError, match=f"{attribute} cannot be"):
        setattr(connection.connection.dbapi_connection, attribute, value)
