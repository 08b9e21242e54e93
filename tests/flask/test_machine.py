"""The methods of a `FlaskMachine` run in its application, whoever calls them."""

import gc
import subprocess
import sys
import threading
import weakref
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import flask
import pytest
import sqlalchemy as sa
from sqlalchemy.orm import scoped_session

import oarlock
from oarlock import UsageError, sync
from oarlock.flask import FlaskMachine
from oarlock.server.processes import HOST, PortReservation
from oarlock.sqlalchemy import engine
from tests.flask.shop import Booking, Price, Shop, create_app, db, leader_of, shop_with
from tests.polling import PATIENCE
from tests.sqlite.test_statement_log import assert_replays


def sole_member(machine: Any, **options: Any) -> sync.Replica[Any]:
    with closing(PortReservation()) as ports:
        cluster = f"a=http://{HOST}:{ports.take()}"
    options = {"data_dir": None, "request_timeout": PATIENCE, **options}
    return sync.Replica(machine, name="a", initial_cluster=cluster, **options)


def test_each_instance_has_its_own_application_and_rows() -> None:
    leader, other = leader_of(Shop), Shop()
    assert (leader.submit(Shop.book, "ann"), other.book("bob")) == (1, 1)
    assert (leader.machine.guests(), other.guests(), Shop().guests()) == (["ann"], ["bob"], [])
    assert not leader.adapter.backend.surprises
    assert not flask.has_app_context()
    assert_replays(leader)


def test_inherited_methods_run_in_the_application_and_can_be_overridden() -> None:
    class Counting:
        @oarlock.query
        def count(self) -> int:
            return Booking.query.count()

        @oarlock.command
        def book_two(self: Any) -> None:
            db.session.add_all([Booking(), Booking()])
            db.session.commit()

    class Doubling(Counting):
        @oarlock.query
        def count(self) -> int:
            return 2 * super().count()

    class First(Shop, Counting):
        pass

    class Second(First, Doubling):
        pass

    for cls, expected in (First, 2), (Second, 4):
        (leader := leader_of(cls)).submit(Counting.book_two)
        assert leader.machine.count() == expected


def test_a_mixin_still_works_in_a_class_without_flask() -> None:
    class Asking:
        @oarlock.query
        def has_context(self) -> bool:
            return flask.has_app_context()

    class Plain(Asking, oarlock.SqliteMachine):
        pass

    class WithFlask(Asking, Shop):
        pass

    assert (Plain().has_context(), WithFlask().has_context()) == (False, True)


def test_a_nested_method_shares_the_session_of_its_caller() -> None:
    class Renaming(Shop):
        @oarlock.command
        def rename_and_book(self) -> list[str]:
            Booking.query.one().guest = "renamed"
            with db.session.no_autoflush:
                seen = self.guests()
            self.book("bob")
            return seen

    (leader := leader_of(Renaming)).submit(Shop.book, "ann")
    assert leader.submit(Renaming.rename_and_book) == ["renamed"]
    assert leader.machine.guests() == ["renamed", "bob"]


def test_a_call_does_not_share_the_context_of_a_caller_outside_the_class() -> None:
    apps = []

    class Peeking(shop_with(lambda: apps.append(flask.current_app._get_current_object()))):
        @oarlock.query
        def names_in_g(self) -> list[str]:
            return list(flask.g)

    assert (machine := Peeking()).names_in_g() == []
    with apps[0].app_context():
        flask.g.user = "ann"
        assert machine.names_in_g() == []


def test_a_command_that_flushes_without_a_commit_fails_in_spite_of_a_teardown() -> None:
    def add_teardown() -> None:
        flask.current_app.teardown_appcontext(lambda error: db.session.remove())

    class Forgetful(shop_with(add_teardown)):
        @oarlock.command
        def forget(self, flushes: bool) -> None:
            db.session.add(Booking(guest="lost"))
            if flushes:
                db.session.flush()

    with pytest.raises(oarlock.CommandFailed, match="neither committed nor closed"):
        (leader := leader_of(Forgetful)).submit(Forgetful.forget, True)
    leader.submit(Forgetful.forget, False)
    assert (leader.submit(Shop.book, "ann"), leader.machine.guests()) == (1, ["ann"])
    assert not db.session.registry.registry


def test_a_teardown_function_can_commit_the_changes_of_a_command() -> None:
    def commit_and_remove(error: object) -> None:
        if error is None:
            db.session.commit()
        db.session.remove()

    class Relying(shop_with(lambda: flask.current_app.teardown_appcontext(commit_and_remove))):
        @oarlock.command
        def add(self, guest: str) -> None:
            db.session.add(Booking(guest=guest))
            if not guest:
                raise LookupError

    (leader := leader_of(Relying)).submit(Relying.add, "ann")
    with pytest.raises(oarlock.CommandFailed):
        leader.submit(Relying.add, "")
    assert leader.machine.guests() == ["ann"]
    assert_replays(leader)


@pytest.mark.parametrize("scopefunc", [threading.get_ident, None])
def test_a_call_leaves_the_session_of_its_caller_alone_if_the_scope_is_the_thread(
    monkeypatch: pytest.MonkeyPatch, scopefunc: Callable[[], int] | None
) -> None:
    monkeypatch.setattr(db, "session", scoped_session(db.session.session_factory, scopefunc))
    (machine := Shop()).book("ann")
    # gevent may replace this class after the session was created.
    monkeypatch.setattr(threading, "local", type("local", (threading.local,), {}))
    with create_app(SQLALCHEMY_BINDS={"prices": "sqlite://"}).app_context():
        db.session.add(price := Price())
        assert (machine.guests(), machine.book("bob")) == (["ann"], 2)
        assert price in db.session


def test_a_member_starts_in_a_request_and_its_methods_see_no_request() -> None:
    class Peeking(Shop):
        @oarlock.command
        def run(self) -> bool:
            return flask.has_request_context()

        @oarlock.query
        def ask(self) -> bool:
            return flask.has_request_context()

    with create_app().test_request_context(), sole_member(Peeking()) as replica:
        assert (replica.submit(Peeking.run), replica.query(Peeking.ask)) == (False, False)
        assert (Peeking().run(), Peeking().ask(), flask.has_request_context()) == (False, False, True)


def test_a_query_can_have_a_second_name() -> None:
    class Renamed(Shop):
        @oarlock.query
        def count(self) -> int:
            return Booking.query.count()

        size = count

    with sole_member(Renamed()) as replica:
        assert replica.query(Renamed.size) == 0


def test_a_teardown_that_raises_undoes_its_command() -> None:
    def fail(error: object) -> None:
        if flask.g.get("fails"):
            raise LookupError("in the teardown")

    class Failing(shop_with(lambda: flask.current_app.teardown_appcontext(fail))):
        @oarlock.command
        def book_and_fail(self) -> None:
            flask.g.fails = self.book("ann")

    with pytest.raises(oarlock.CommandFailed, match="in the teardown"):
        (leader := leader_of(Failing)).submit(Failing.book_and_fail)
    assert not db.session.registry.registry
    assert leader.machine.guests() == []


@pytest.mark.parametrize("fails", [False, True])
def test_the_connections_of_another_bind_go_back_with_their_call(tmp_path: Path, fails: bool) -> None:
    engines, sessions = [], []

    def create_prices() -> None:
        db.create_all(bind_key="prices")
        engines.append(db.engines["prices"])

    def count() -> int:
        sessions.append(db.session())  # The garbage collector must not be what ends it.
        found = Price.query.count()
        if fails:
            raise LookupError
        return found

    class Pricing(shop_with(create_prices, SQLALCHEMY_BINDS={"prices": f"sqlite:///{tmp_path}/prices.db"})):
        @oarlock.query
        def ask(self) -> int:
            return count()

        @oarlock.command
        def run(self) -> int:
            return count()

    leader = leader_of(Pricing)
    ask = leader.machine.ask
    for call in (ask, lambda: leader.adapter.backend.read(ask), lambda: leader.submit(Pricing.run)):
        with suppress(LookupError, oarlock.CommandFailed):
            call()
        assert engines[0].pool.checkedout() == 0
    assert len(sessions) == 3
    engines[0].dispose()


def test_a_route_that_uses_the_session_is_told_what_to_do() -> None:
    apps = [create_app()]
    machine = shop_with(lambda: apps.append(flask.current_app._get_current_object()))()
    machine.book("ann")
    for app in apps:  # The second one is connected to the state machine.
        with app.test_request_context():
            with pytest.raises(UsageError, match="Move this use of the database into a command or a query"):
                Booking.query.count()
            assert machine.guests() == ["ann"]


def test_a_test_can_read_through_the_engine() -> None:
    (machine := Shop()).book("ann")
    with engine(machine).connect() as connection:
        assert connection.scalar(sa.select(Booking.guest)) == "ann"


def with_another_extension(machine: object) -> flask.Flask:
    (app := flask.Flask("lite")).extensions["sqlalchemy"] = object()
    return app


@pytest.mark.parametrize(
    ("factory", "message"),
    [
        (with_another_extension, "only supports Flask-SQLAlchemy itself"),
        (FlaskMachine.create_app, "needs a method `create_app`"),
        (lambda self: None, "has to return a Flask application, not NoneType"),
        (lambda self: flask.Flask("bare"), r"call `db.init_app\(app\)`"),
        (lambda self: {}["SECRET_KEY"], "create_app has failed: KeyError: 'SECRET_KEY'"),
        (lambda self: sys.exit("no settings"), "create_app has failed: SystemExit: no settings"),
        (lambda self: create_app(SQLALCHEMY_DATABASE_URI="sqlite://"), "is sqlite://, which would not be"),
        (lambda self: shop_with(db.create_all)().create_app(), "Create tables in an upgrade"),
        (lambda self: self.guests(), "create_app uses a state machine"),
        (lambda self: sole_member(type(self)()).start(), "create_app starts a replica"),
    ],
)
def test_an_unsuitable_factory_fails_the_start_and_a_direct_call(factory: Any, message: str) -> None:
    class Unsuitable(Shop):
        create_app = factory

    with pytest.raises(UsageError, match=message):
        Unsuitable().guests()
    with closing(sole_member(Unsuitable())) as replica, pytest.raises(UsageError, match=message):
        replica.start()


async def test_an_asynchronous_replica_calls_the_factory_at_its_start() -> None:
    machine = shop_with(SQLALCHEMY_DATABASE_URI="sqlite://")()
    replica = oarlock.Replica(machine, name="a", data_dir=None, initial_cluster=f"a=http://{HOST}:1")
    with pytest.raises(UsageError, match="would not be replicated"):
        await replica.start()
    await replica.close()


def test_two_instances_cannot_share_an_application() -> None:
    app = create_app()

    class Global(Shop):
        def create_app(self) -> flask.Flask:
            return app

    (first := Global()).book("ann")
    with pytest.raises(UsageError, match="create a new application in each call"):
        Global().book("bob")
    assert first.guests() == ["ann"]


@pytest.mark.slow
def test_the_application_and_the_database_end_with_their_instance() -> None:
    apps = []
    machine = shop_with(lambda: apps.append(weakref.ref(flask.current_app._get_current_object())))()
    machine.book("ann")  # After a flush, the model keeps the dialect in its cache.
    file = Path(machine.db._store.copy.path)
    del machine
    for _ in range(3):  # Each weak dictionary only lets go of its value once the key has been collected.
        gc.collect()
    assert (apps[0](), file.exists()) == (None, False)


@pytest.mark.slow
def test_a_kept_engine_outlives_its_instance() -> None:
    (machine := Shop()).book("ann")
    kept = engine(machine)
    del machine
    for _ in range(3):
        gc.collect()
    assert sa.inspect(kept).get_table_names() == ["booking"]


@pytest.mark.processes
def test_oarlock_imports_no_flask_and_a_factory_needs_no_import_of_oarlock() -> None:
    programs = (
        "import sys, oarlock.sync, oarlock.sqlalchemy; from oarlock import *;"
        "assert not [name for name in sys.modules if 'flask' in name]",
        "import sqlalchemy; sqlalchemy.create_engine('sqlite+oarlock://', max_overflow=1)",
    )
    for program in programs:
        subprocess.run([sys.executable, "-c", program], check=True, timeout=PATIENCE)
