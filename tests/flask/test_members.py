"""A `FlaskMachine` in real members, under faults, and for remote clients."""

import os
import subprocess
import sys
import threading
from contextlib import closing
from pathlib import Path

import pytest
import sqlalchemy as sa
from flask import Flask, current_app

import oarlock
from oarlock import UsageError, sync
from oarlock.server.processes import HOST, PortReservation
from oarlock.sim import storm
from tests.flask.shop import Booking, Shop, create_app, db
from tests.flask.test_machine import sole_member
from tests.polling import PATIENCE

pytestmark = pytest.mark.slow

_COUNT = (
    "with recursive n(i) as (select 1 union all select i + 1 from n limit 2000000) select count(*) from n"
)
created: list[Flask] = []


class Observed(Shop):
    def create_app(self) -> Flask:
        created.append(app := create_app(PROCESS=os.getpid()))
        return app

    @oarlock.query
    def process(self) -> int:
        return current_app.config["PROCESS"]

    @oarlock.query
    def count_slowly(self) -> tuple[int, str]:
        return Booking.query.count() + db.session.scalar(sa.text(_COUNT)), threading.current_thread().name

    @oarlock.query
    def thread(self) -> str:
        return threading.current_thread().name


class Indexed(Shop, version=3):
    @oarlock.upgrade(to=3)
    def add_index(self) -> None:
        db.session.execute(sa.text("create index by_guest on booking (guest)"))


class Starting(Shop):
    def create_app(self) -> Flask:
        sole_member(Starting(), data_dir="unused", shared=True).start()
        return create_app()


@pytest.fixture(autouse=True)
def _forget_applications() -> None:
    created.clear()


def test_a_storm_deploys_an_upgrade() -> None:
    def is_numbered(shop: Shop) -> bool:
        return len(shop.guests()) == (shop.db.execute("select max(id) from booking").fetchone()[0] or 0)

    options = {"seeds": 1, "seconds": 1.5, "fresh_processes": False}
    storm(Shop, upgrade_to=Indexed, builds=True, check=is_numbered, **options)


def test_a_slow_query_runs_again_in_a_thread_and_a_client_needs_no_application() -> None:
    with closing(PortReservation()) as ports:
        url = f"http://{HOST}:{ports.take()}"
    with sole_member(Observed(), serve=url) as replica, sync.connect(Observed, url) as client:
        assert client.within(PATIENCE).submit(Observed.book, "ann") == 1
        count, thread = client.within(PATIENCE).query(Observed.count_slowly)
        assert (count, thread == replica.query(Observed.thread)) == (2_000_001, False)
    assert len(created) == 1
    assert not db.session.registry.registry


@pytest.mark.processes
def test_only_the_process_of_a_shared_member_calls_the_factory(tmp_path: Path) -> None:
    with sole_member(Observed(), data_dir=tmp_path, shared=True, build="1") as replica:
        assert replica.submit(Observed.book, "ann") == 1
        assert replica.query(Observed.process) != os.getpid()
    assert not created


@pytest.mark.processes
def test_a_worker_learns_that_the_factory_starts_the_replica(tmp_path: Path) -> None:
    replica = sole_member(Starting(), data_dir=tmp_path, shared=True)
    with closing(replica), pytest.raises(UsageError, match=r"Starting\.create_app starts a replica"):
        replica.start()


STARTS_WHILE_IMPORTED = """
from tests.flask.shop import Shop, create_app
from tests.flask.test_machine import sole_member

class Own(Shop):
    def create_app(self):
        import site_of_shop
        return site_of_shop.create_app()

with sole_member(Own()) as replica:
    print(replica.submit(Own.book, "ann"))
"""


@pytest.mark.processes
def test_the_factory_can_import_the_module_that_is_starting_the_replica(tmp_path: Path) -> None:
    (tmp_path / "site_of_shop.py").write_text(STARTS_WHILE_IMPORTED)
    program = f"import sys; sys.path.append({str(tmp_path)!r}); import site_of_shop"
    assert subprocess.check_output([sys.executable, "-c", program], timeout=2 * PATIENCE) == b"1\n"
