"""What a factory sets up either works as in plain Flask, or fails the start."""

from collections.abc import Callable
from typing import Any

import pytest
import sqlalchemy as sa
from flask import Flask, current_app
from flask_sqlalchemy import SQLAlchemy

import oarlock
from oarlock.flask import FlaskMachine
from tests.flask.shop import URL


class Store:
    """A program with its own models, whose factory ends with a function."""

    def __init__(self, finish: Callable[[Store, Flask], object], **settings: Any) -> None:
        db: Any = SQLAlchemy()

        class Sale(db.Model):
            id = db.Column(db.Integer, primary_key=True)
            cents = db.Column(db.Integer)

        def create_app() -> Flask:
            app = Flask(__name__)
            app.config.update(SQLALCHEMY_DATABASE_URI=URL, **settings)
            db.init_app(app)
            finish(self, app)
            return app

        class Shop(FlaskMachine, version=2):
            def create_app(self) -> Flask:
                return create_app()

            @oarlock.upgrade(to=2)
            def create_tables(self) -> None:
                db.create_all(bind_key=None)

            @oarlock.command
            def sell(self) -> int:
                db.session.add(sale := Sale(cents=1))
                db.session.commit()
                return sale.cents

        self.db, self.Sale, self.create_app, self.Shop = db, Sale, create_app, Shop


def test_a_listener_runs_once_however_often_its_factory_runs() -> None:
    calls: list[str] = []

    def on_commit(session: Any) -> None:
        calls.append("commit")

    def note(store: Store, name: str) -> None:
        sa.event.listen(store.Sale, "after_insert", lambda *_: calls.append(name))

    def listen(store: Store, app: Flask) -> None:
        @sa.event.listens_for(store.Sale, "before_insert")
        def lower_stock(*_: Any) -> None:
            calls.append("own" if current_app == app else "other")

        sa.event.listen(store.Sale.cents, "set", lambda _, cents, *__: 2 * cents, retval=True)
        sa.event.listen(store.db.session, "before_commit", on_commit)
        note(store, "inside")

    note(store := Store(listen), "outside")
    store.create_app()
    shops = [store.Shop(), store.Shop()]
    for shop in shops * 2:
        calls.clear()
        assert (shop.sell(), calls) == (2, ["commit", "own", "outside", "inside"])
        store.create_app()
    sa.event.remove(store.db.session, "before_commit", on_commit)


@pytest.mark.parametrize("url", [URL, "sqlite://"])
def test_two_binds_of_the_replicated_database_cannot_have_the_same_table(url: str) -> None:
    store = Store(lambda *_: None, SQLALCHEMY_BINDS={"archive": url})
    store.db.Table("Sale", sa.Column("id", sa.Integer), bind_key="archive")
    if url != URL:
        assert store.Shop().sell() == 1
        return
    with pytest.raises(
        oarlock.UsageError, match="default bind and the bind 'archive' both have a table Sale"
    ):
        store.Shop().__oarlock_start__(is_member=True)


def test_an_asynchronous_teardown_function_fails_the_start() -> None:
    async def report(error: object) -> None:
        pass

    store = Store(lambda _, app: app.teardown_appcontext(report))
    with pytest.raises(oarlock.UsageError, match="report is `async def`"):
        store.Shop().__oarlock_start__(is_member=True)
