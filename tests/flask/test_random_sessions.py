"""The random commands for a global session run on `db.session`, beside slow queries and a second bind."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from threading import Barrier
from typing import Any

import pytest
from flask import Flask
from flask_sqlalchemy import SQLAlchemy

import oarlock
from oarlock.flask import FlaskMachine
from tests.flask.shop import URL
from tests.polling import PATIENCE
from tests.sqlalchemy.bank import Base, Teller, follow
from tests.sqlalchemy.test_random_sessions import SEEDS, compare_with_plain_file
from tests.sqlalchemy.test_random_sessions import pytestmark as pytestmark

SLOW_QUERIES = 2


class FlaskTeller(Teller):
    """Runs each command while slow queries are halfway, as a member does in its threads."""

    def __init__(self, threads: ThreadPoolExecutor, rates: Path, **options: Any) -> None:
        db: Any = SQLAlchemy(session_options=options)
        teller, self._threads = self, threads
        self._halfway = halfway = Barrier(SLOW_QUERIES + 1, timeout=PATIENCE)
        sessions = []  # The garbage collector must not be what returns their connections.

        class Rate(db.Model):
            __bind_key__ = "rates"
            id = db.Column(db.Integer, primary_key=True)

        def follow_after_rates(steps: list[Any], call: Any) -> list[int]:
            sessions.append(db.session())
            with db.session.no_autoflush:  # The plain file's session does not flush here either.
                assert Rate.query.count() == 0
            return follow(steps, db.session, call)

        class Bank(FlaskMachine, version=2):
            def create_app(self) -> Flask:
                app = Flask(__name__)
                app.config.update(
                    SQLALCHEMY_DATABASE_URI=URL, SQLALCHEMY_BINDS={"rates": f"sqlite:///{rates}"}
                )
                db.init_app(app)
                with app.app_context():
                    db.create_all(bind_key="rates")
                    teller.rates = db.engines["rates"]
                return app

            @oarlock.upgrade(to=2)
            def create(self) -> None:
                Base.metadata.create_all(db.engine)
                self.run([["open", "ann", 100], ["open", "bob", 100], ["commit"]])

            @oarlock.command
            def run(self, steps: list[Any]) -> list[int]:
                return follow_after_rates(steps, self.run)

            @oarlock.query
            def read(self, steps: list[Any]) -> list[int]:
                return follow_after_rates(steps, self.read)

            @oarlock.query
            def read_slowly(self) -> list[int]:
                first = self.read([["look", "ann"]])
                halfway.wait()
                halfway.wait()
                return first + self.read([["look", "bob"], ["expire_all"], ["look", "ann"]])

            @oarlock.query
            def balances(self) -> dict[str, int]:
                return dict(self.db.execute("select name, cents from accounts"))

        self.rates: Any = None
        super().__init__(Bank)

    def run(self, *steps: Any) -> Any:
        before, backend = self.balances(), self.adapter.backend

        def read(pin: Any) -> list[int]:
            with closing(pin):
                return pin.read(partial(backend.read, self.machine.read_slowly))

        queries = [self._threads.submit(read, backend.pin()) for _ in range(SLOW_QUERIES)]
        self._halfway.wait()
        try:
            return super().run(*steps)
        finally:
            self._halfway.wait()
            for each in queries:
                assert each.result() == [before["ann"], before["bob"], before["ann"]]
            assert self.rates.pool.checkedout() == 0


@pytest.mark.lengthy
@pytest.mark.parametrize("seed", SEEDS)
def test_each_call_does_what_it_does_with_a_new_session_or_is_refused(seed: int, tmp_path: Path) -> None:
    tellers = []

    def new_teller(**options: Any) -> Teller:
        tellers.append(FlaskTeller(threads, tmp_path / "rates.db", **options))
        return tellers[0]

    with ThreadPoolExecutor(SLOW_QUERIES) as threads:
        compare_with_plain_file(new_teller, seed, tmp_path)
    tellers[0].rates.dispose()
