"""`storm` on a database, whose commands only the leader runs."""

import random
import uuid
from datetime import date
from typing import Any

import pytest

import oarlock
from oarlock.sim import StormFailed, storm

pytestmark = pytest.mark.slow


class Raffle(oarlock.SqliteMachine):
    schema = """
        create table tickets (id integer primary key, code default (hex(randomblob(8))), price default 0,
                              sold default current_timestamp);
        insert into tickets (id) values (1), (2), (3);
    """
    PRICE = 1

    @oarlock.command
    def sell(self) -> str:
        code = f"{date.today()} {uuid.uuid4()} {random.random()}"
        self.db.execute("insert into tickets (code) values (? || random())", (code,))
        self.db.execute("update tickets set code = hex(randomblob(4)) where id <= 3")
        return code

    @oarlock.command
    def charge(self) -> None:
        self.db.execute("update tickets set price = price + ?", (self.PRICE,))

    @oarlock.command
    def draw(self) -> int:
        return self.db.execute("select id from tickets").fetchone()[0]

    @oarlock.query
    def codes(self) -> list[str]:
        return [code for (code,) in self.db.execute("select code from tickets order by id")]


class Extended(Raffle):
    @oarlock.command
    def charge(self) -> None:
        self.db.execute("update tickets set price = 1 + price")

    @oarlock.command
    def refund(self) -> None:
        self.db.execute("update tickets set price = 0")


class Dear(Raffle):
    PRICE = 2


class Rigged(Raffle):
    @oarlock.command
    def draw(self) -> int:
        return 2


class Unmigratable(Raffle, version=2):
    @oarlock.upgrade(to=2)
    def index(self) -> None:
        self.db.execute("create unique index one on tickets (price)")


class Careless(Raffle):
    @oarlock.command
    def charge(self) -> None:
        self.db.execute("update tickets set price = price + 1 where id = (select id from tickets limit 1)")

    @oarlock.command
    def list_all(self) -> None:
        self.db.execute("insert into tickets (code) select id from tickets limit 2 returning code")

    @oarlock.command
    def count(self) -> int:
        return "three"


def short_storm(cls: Any, **options: Any) -> Any:
    return storm(cls, seeds=[1], seconds=1, members=3, **options)


def test_the_clock_random_values_and_unordered_reads_pass() -> None:
    assert "not checked" not in str(short_storm(Raffle))


@pytest.mark.parametrize("options", [{}, {"upgrade_to": Dear, "builds": True}])
def test_the_check_runs(options: Any) -> None:
    with pytest.raises(StormFailed, match=r"check does not hold after command \d+, sell\(\)"):
        short_storm(Raffle, commands=[Raffle.sell], check=lambda raffle: len(raffle.codes()) < 5, **options)


@pytest.mark.parametrize("command", [Careless.charge, Careless.list_all])
@pytest.mark.parametrize("options", [{}, {"upgrade_to": type("New", (Careless,), {}), "builds": True}])
def test_a_write_that_depends_on_the_order_of_rows_is_found(command: Any, options: Any) -> None:
    with pytest.raises(StormFailed, match="add ORDER BY"):
        short_storm(Careless, commands=[command], **options)


def test_an_unusable_result_is_found() -> None:
    with pytest.raises(oarlock.UsageError, match="result cannot be returned"):
        short_storm(Careless, commands=[Careless.count])


def test_a_deployment_names_the_commands_that_are_not_repeatable(capsys: Any) -> None:
    short_storm(Raffle, upgrade_to=Extended)
    assert capsys.readouterr().out.endswith("may go unnoticed: sell\n")


@pytest.mark.parametrize(
    ("new", "message"),
    [
        (Rigged, r"(?s)draw\(\).*has another result.*needs no declaration: pass builds=True"),
        (Dear, r"charge\(\).*leaves other rows in tickets"),
        (Unmigratable, "UNIQUE constraint failed"),
    ],
)
def test_a_deployment_finds_what_has_changed(new: Any, message: str) -> None:
    with pytest.raises(StormFailed, match=message):
        short_storm(Raffle, upgrade_to=new, faults=[])


def test_with_builds_the_classes_may_differ() -> None:
    assert short_storm(Raffle, upgrade_to=Dear, builds=True).commands
