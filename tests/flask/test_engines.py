"""The options and listeners of the application's engine apply, are harmless, or are refused."""

import json
import sqlite3
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
import sqlalchemy as sa
from flask_sqlalchemy.record_queries import get_recorded_queries
from flask_sqlalchemy.track_modifications import models_committed
from sqlalchemy.orm import Session

import oarlock
from oarlock import UsageError
from oarlock.sqlalchemy import engine
from tests.flask.shop import URL, Booking, Price, Shop, db, leader_of, shop_with
from tests.sqlite.test_statement_log import assert_replays

KEEPS_UMLAUTS = {"json_serializer": partial(json.dumps, ensure_ascii=False)}


def test_the_json_options_apply_also_to_the_engine_of_the_state_machine() -> None:
    options = {**KEEPS_UMLAUTS, "json_deserializer": lambda text: json.loads(text).upper()}

    class Booker(shop_with(SQLALCHEMY_ENGINE_OPTIONS=options)):
        @oarlock.command
        def book_in_own_session(self, guest: str) -> None:
            with Session(engine(self)) as session, session.begin():
                session.add(Booking(guest=guest))

    (leader := leader_of(Booker)).submit(Shop.book, "Müller")
    leader.submit(Booker.book_in_own_session, "Müllerin")
    assert (leader.machine.search("Müller"), leader.machine.guests()) == (2, ["MÜLLER", "MÜLLERIN"])


@pytest.mark.parametrize(
    "options",
    [
        {"pool_size": 1, "max_overflow": 0, "pool_timeout": 1, "pool_recycle": 1, "pool_pre_ping": True},
        {"poolclass": sa.StaticPool, "pool_reset_on_return": "commit"},
        {"poolclass": sa.NullPool},
        {"connect_args": {"timeout": 30, "check_same_thread": False, "detect_types": 0}},
    ],
)
def test_the_options_of_the_pool_are_harmless(options: dict[str, Any]) -> None:
    class Reader(shop_with(SQLALCHEMY_ENGINE_OPTIONS=options)):
        @oarlock.command
        def read_beside_a_change(self) -> int:
            db.session.add(Booking(guest="undone"))
            db.session.flush()
            with db.engine.connect() as second:
                seen = second.scalar(sa.select(sa.func.count(Booking.id)))
            db.session.rollback()
            return seen

    (leader := leader_of(Reader)).submit(Shop.book, "ann")
    assert (leader.submit(Reader.read_beside_a_change), leader.machine.guests()) == (2, ["ann"])
    assert_replays(leader)


@pytest.mark.parametrize(
    "options",
    [
        {"isolation_level": "AUTOCOMMIT"},
        {"execution_options": {"isolation_level": "AUTOCOMMIT"}},
        {"connect_args": {"isolation_level": None}},
    ],
)
def test_the_isolation_level_applies(options: dict[str, Any]) -> None:
    class Undoing(shop_with(SQLALCHEMY_ENGINE_OPTIONS=options)):
        @oarlock.command
        def book_and_roll_back(self) -> None:
            db.session.add(Booking(guest="kept"))
            db.session.flush()
            db.session.rollback()

    (machine := Undoing()).book_and_roll_back()
    assert machine.guests() == ["kept"]


def test_listeners_on_the_engine_apply() -> None:
    seen = []

    def listen() -> None:
        @sa.event.listens_for(db.engine, "connect")
        def configure(connection: Any, record: object) -> None:
            connection.execute("pragma foreign_keys = on")
            seen.append("connect")

        @sa.event.listens_for(db.engine, "before_cursor_execute", retval=True)
        def rewrite(connection: Any, cursor: Any, sql: str, parameters: Any, *_: Any) -> tuple[str, Any]:
            return sql, tuple('"rewritten"' if each == '"ann"' else each for each in parameters)

        sa.event.listen(db.engine, "handle_error", lambda context: seen.append("error"))

    class Failing(shop_with(listen)):
        @oarlock.query
        def fail(self) -> None:
            db.session.execute(sa.text("select * from missing"))

    (machine := Failing()).book("ann")
    with pytest.raises(sa.exc.OperationalError):
        machine.fail()
    assert (machine.guests(), set(seen)) == (["rewritten"], {"connect", "error"})


def test_the_settings_of_flask_sqlalchemy_apply() -> None:
    class Recording(shop_with(SQLALCHEMY_RECORD_QUERIES=True, SQLALCHEMY_TRACK_MODIFICATIONS=True)):
        @oarlock.query
        def count_statements(self) -> int:
            self.guests()
            return len(get_recorded_queries())

    verbs: list[str] = []
    with models_committed.connected_to(lambda app, changes: verbs.extend(verb for _, verb in changes)):
        (machine := Recording()).book("ann")
    assert (verbs, machine.count_statements()) == (["insert"], 1)


def other_connection(*_: object) -> sqlite3.Connection:
    return sqlite3.connect(":memory:")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"creator": other_connection}, "the connection from `creator`"),
        ({"module": SimpleNamespace(**vars(sqlite3))}, "`module`"),
        ({"connect_args": {"detect_types": sqlite3.PARSE_DECLTYPES}}, "`detect_types`"),
        ({"connect_args": {"factory": sqlite3.Connection}}, "`factory`"),
    ],
)
def test_an_option_that_would_be_ignored_is_refused(options: dict[str, Any], message: str) -> None:
    with pytest.raises(UsageError, match=f"cannot use .*{message}"):
        shop_with(SQLALCHEMY_ENGINE_OPTIONS=options)().guests()


def test_a_file_name_and_a_listeners_own_connection_are_refused() -> None:
    with pytest.raises(UsageError, match="cannot use the file name"):
        shop_with(SQLALCHEMY_DATABASE_URI=f"{URL}/shop.db")().guests()
    with pytest.raises(UsageError, match="a listener on `do_connect`"):
        shop_with(lambda: sa.event.listen(db.engine, "do_connect", other_connection))().guests()


def test_a_bind_with_the_same_url_shares_the_transaction() -> None:
    class Both(shop_with(SQLALCHEMY_BINDS={"prices": URL}, SQLALCHEMY_RECORD_QUERIES=True)):
        @oarlock.command
        def add_both(self) -> tuple[int, int]:
            db.session.add_all([Booking(), Price()])
            db.session.commit()
            return Booking.query.count(), Price.query.count()

    leader = leader_of(Both)
    assert leader.submit(Both.add_both) == (1, 1)
    assert_replays(leader)


def test_such_a_bind_is_refused_if_its_options_or_listeners_would_be_lost() -> None:
    def listen() -> None:
        sa.event.listen(db.engines["prices"], "begin", print)

    with pytest.raises(UsageError, match=r"the bind 'prices' .* differs in `json_serializer`"):
        shop_with(SQLALCHEMY_BINDS={"prices": URL}, SQLALCHEMY_ENGINE_OPTIONS=KEEPS_UMLAUTS)().guests()
    with pytest.raises(UsageError, match="differs in a listener on `begin`"):
        shop_with(listen, SQLALCHEMY_BINDS={"prices": URL})().guests()
