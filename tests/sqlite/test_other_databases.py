"""A command may read another database, but fails before it writes to one."""

import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa

import oarlock
from oarlock import CommandFailed, UsageError
from tests.polling import PATIENCE
from tests.sqlite.members import Leader, Member

REFUSAL = r"cannot write to sqlite://.*not replicated.*belongs in the caller"
TABLE = "create table rates (name text, cents integer); insert into rates values ('euro', 1)"


def shop_that(work: Callable[[], object]) -> Any:
    class Shop(oarlock.SqliteMachine):
        schema = "create table orders (id integer primary key)"

        @oarlock.command
        def order(self) -> None:
            self.db.execute("insert into orders default values")
            work()

        @oarlock.query
        def look(self) -> None:
            work()

    return Shop


def run(engine: sa.Engine, *statements: str) -> None:
    with engine.begin() as connection:
        for each in statements:
            connection.exec_driver_sql(each).close()


def dump(file: Path) -> list[str]:
    with closing(sqlite3.connect(file)) as connection:
        return [*connection.iterdump(), str(connection.execute("pragma user_version").fetchall())]


@pytest.fixture
def file(tmp_path: Path) -> Path:
    with closing(sqlite3.connect(path := tmp_path / "rates.db")) as connection:
        connection.executescript(TABLE)
    return path


@pytest.fixture(params=["SERIALIZABLE", "AUTOCOMMIT"])
def other(request: Any, file: Path) -> Iterator[sa.Engine]:
    yield (engine := sa.create_engine(f"sqlite:///{file}", isolation_level=request.param))
    engine.dispose()


@pytest.mark.slow
@pytest.mark.parametrize(
    "sql",
    [
        "/* select */ INSERT OR IGNORE INTO rates VALUES ('pound', 2)",
        "-- nightly\ndelete from rates returning name",
        'update "rates" set cents = 2',
        "with new as (select 2) update main.rates as r set cents = (select * from new)",
        "with new as (select 'pound', 2) insert into rates select * from new",
        "create unique index by_name on rates (name)",
        "alter table rates add note",
        "drop table rates",
        "pragma main.user_version(3)",
    ],
)
def test_a_write_fails_its_command_even_if_that_catches_the_error(sql: str, other: Any, file: Path) -> None:
    def write() -> None:
        with suppress(Exception):
            run(other, sql)

    before, leader = dump(file), Leader((shop := shop_that(write))())
    with pytest.raises(CommandFailed, match=REFUSAL):
        leader.submit(shop.order)
    assert (dump(file), leader.rows()) == (before, {})
    write()
    assert dump(file) != before


@pytest.mark.slow
@pytest.mark.parametrize(
    "statements",
    [
        ["/* to update\nthe cache */ select replace(name, 'delete from rates', '') from rates"],
        ["with one as (select 'insert into rates' as \"update\") select * from one"],
        ["pragma user_version", "pragma table_info(rates)", "pragma busy_timeout = 5"],
        ["begin", "savepoint a", "release a", "commit"],
        ["create table if not exists rates (name text)", "drop table if exists missing"],
        ["create temp table ids (id)", "insert into ids values (1)", "drop table temp.ids"],
    ],
)
def test_a_statement_that_is_not_known_to_write_passes(statements: list[str], other: sa.Engine) -> None:
    leader = Leader((shop := shop_that(lambda: run(other, *statements)))())
    leader.submit(shop.order)
    assert leader.rows() == {"orders": [(1,)]}


@pytest.mark.parametrize("url", ["sqlite://", "sqlite:///file:scratch?mode=memory&uri=true"])
def test_a_database_in_memory_can_be_written(url: str) -> None:
    engine = sa.create_engine(url, poolclass=sa.StaticPool)
    shop_that(lambda: run(engine, *TABLE.split(";")))().order()
    assert sa.inspect(engine).get_table_names() == ["rates"]
    engine.dispose()


def test_a_file_behind_a_creator_is_refused_in_a_unit_test_too(file: Path) -> None:
    engine = sa.create_engine("sqlite://", creator=lambda: sqlite3.connect(file), poolclass=sa.NullPool)
    with pytest.raises(UsageError, match=REFUSAL):
        shop_that(lambda: run(engine, "delete from rates"))().order()


def test_a_query_and_a_command_of_0_7_still_write(other: sa.Engine, file: Path) -> None:
    member = Member((shop := shop_that(lambda: run(other, "update rates set cents = cents + 1")))())
    member.submit(shop.order)
    member.adapter.backend.read(member.machine.look)
    assert "INSERT INTO \"rates\" VALUES('euro',3);" in dump(file)


DJANGO = """
import sys, threading, oarlock

class Shop(oarlock.SqliteMachine):
    @oarlock.command
    def call(self, name: str) -> None:
        globals()[name]()

def nothing(): pass
Shop().call("nothing")
assert not {"django", "sqlalchemy"} & sys.modules.keys()

import django
from django.conf import settings
from django.db import connection, connections, models, transaction
Shop().call("nothing")
databases = {"default": "old.db", "scratch": ":memory:"}
engine = {"ENGINE": "django.db.backends.sqlite3"}
settings.configure(DATABASES={alias: engine | {"NAME": name} for alias, name in databases.items()})
django.setup()

class Order(models.Model):
    class Meta: app_label = "shop"

with connection.schema_editor() as editor: editor.create_model(Order)
def write(): Order.objects.create()
def read():
    with transaction.atomic(): print(Order.objects.count())
def scratch(): connections["scratch"].cursor().execute("create table t (a)")
def attempt():
    for name in ("write", "read", "scratch"):
        try: Shop().call(name)
        except oarlock.UsageError as error: print(name, "Django's ORM is not supported" in str(error))
attempt()
(thread := threading.Thread(target=attempt)).start(); thread.join()
write(); read()
def view(): connection.ensure_connection(); print(connection.execute_wrappers)
(thread := threading.Thread(target=view)).start(); thread.join()
"""


@pytest.mark.processes
def test_djangos_orm_can_only_read_and_no_framework_is_imported(tmp_path: Path) -> None:
    program = [sys.executable, "-c", DJANGO]
    ended = subprocess.run(program, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE)
    assert ended.stdout.splitlines() == ["write True", "0", "write True", "0", "1", "[]"], ended.stderr
