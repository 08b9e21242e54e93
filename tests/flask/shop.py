"""An application with a factory, whose settings each test chooses."""

from collections.abc import Callable
from typing import Any

import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy import SQLAlchemy

import oarlock
from oarlock.flask import FlaskMachine
from oarlock.machine.versions import encode_switch
from tests.sqlite.members import Leader

URL = "sqlite+oarlock://"

db: Any = SQLAlchemy()


class Booking(db.Model):
    id = db.Column(db.Integer, primary_key=True)
    guest = db.Column(db.JSON)


class Price(db.Model):
    __bind_key__ = "prices"
    id = db.Column(db.Integer, primary_key=True)


def create_app(**settings: Any) -> Flask:
    app = Flask(__name__)
    app.config.update({"SQLALCHEMY_DATABASE_URI": URL, **settings})
    db.init_app(app)
    return app


class Shop(FlaskMachine, version=2):
    def create_app(self) -> Flask:
        return create_app()

    @oarlock.upgrade(to=2)
    def create_tables(self) -> None:
        db.create_all(bind_key=[key for key, each in db.engines.items() if each is db.engine])

    @oarlock.command
    def book(self, guest: str) -> int:
        db.session.add(booking := Booking(guest=guest))
        db.session.commit()
        return booking.id

    @oarlock.query
    def guests(self) -> list[str]:
        return [each.guest for each in Booking.query.order_by(Booking.id)]

    @oarlock.query
    def search(self, text: str) -> int:
        return Booking.query.filter(sa.cast(Booking.guest, sa.Text).contains(text)).count()


def shop_with(finish: Callable[[], object] = lambda: None, **settings: Any) -> Any:
    """Return a class whose factory has some settings, and ends with a function in its context."""

    class Configured(Shop):
        def create_app(self) -> Flask:
            with (app := create_app(**settings)).app_context():
                finish()
            return app

    return Configured


def leader_of(cls: Any) -> Leader:
    leader = Leader(cls())
    assert leader.apply(encode_switch(2)) == [2]
    return leader
