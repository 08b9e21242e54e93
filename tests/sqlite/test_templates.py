"""`db.execute` binds the interpolations of a t-string, and refuses one that would not mean what it says."""

import sqlite3
from string.templatelib import Template
from typing import Any

import pytest

import oarlock
from oarlock.machine.backends.entries import decode_executed
from tests.sqlite.members import Follower, Leader

CODE, NUMBER = "a", 1


class Seats(oarlock.SqliteMachine):
    schema = """
        create table seats (code text primary key, price integer);
        insert into seats values ('a', 2), ('b', 1);
    """

    @oarlock.command
    def add(self, code: str, price: int) -> int:
        return self.db.execute(t"insert into seats values ({code}, {price})").rowcount

    @oarlock.query
    def price(self, code: str) -> list[tuple[int]]:
        return self.db.execute(t"select price from seats where code = {code}").fetchall()


def rows_of(statement: Template, *parameters: Any) -> list[Any]:
    return Seats().db.execute(statement, *parameters).fetchall()


@pytest.mark.parametrize("code", ["' or 1 = 1 --", "'); drop table seats; --", "?", ":name", "{code}", "ø\0"])
def test_a_value_never_becomes_sql(code: str) -> None:
    seats = Seats()
    assert seats.price(code) == []
    assert (seats.add(code, 5), seats.price(code), seats.price("a")) == (1, [(5,)], [(2,)])


def test_the_log_has_the_same_statement_as_with_placeholders() -> None:
    class WithPlaceholders(Seats):
        @oarlock.command
        def add(self, code: str, price: int) -> int:
            return self.db.execute("insert into seats values (?, ?)", (code, price)).rowcount

    leaders = Leader(Seats()), Leader(WithPlaceholders())
    for each in leaders:
        each.submit(type(each.machine).add, "c", 3)
    ours, theirs = (decode_executed(each.log[-1].data) for each in leaders)
    assert ours.body == theirs.body
    assert Follower(Seats()).follow(leaders[0]).adapter.backend.rows()["seats"][-1] == ("c", 3)


def test_an_upgrade_can_use_one() -> None:
    class Dearer(Seats, version=2):
        @oarlock.upgrade(to=2)
        def raise_prices(self) -> None:
            self.db.execute(t"update seats set price = price + {NUMBER}")

    assert Dearer().price("a") == [(3,)]


@pytest.mark.parametrize(
    ("statement", "rows"),
    [
        (t"select 1", [(1,)]),
        (t"select {None}, {1.5}, {b'x'}, {True}", [(None, 1.5, b"x", 1)]),
        (t"select '?', ':name', 'it''s', {CODE} -- why?", [("?", ":name", "it's", "a")]),
        (t"select /* it's */ {CODE}, '{{}}' ->> '$.key'", [("a", None)]),
        (t"select -{-1}-{-1}", [(2,)]),
        (t"select price from seats where code = {CODE}" + t" and price > {NUMBER}", [(2,)]),
        (t"select code from seats where code like {CODE + '%'}", [("a",)]),
        (t"select code from seats order by code = {CODE}, {NUMBER} * price limit 1, {NUMBER}", [("a",)]),
        (t"select code from seats order by max(0, {NUMBER}, price) limit {NUMBER}", [("b",)]),
        (t"select (select code from seats order by price), {NUMBER}, {CODE}", [("b", 1, "a")]),
        (t"select 1, 1 from seats group by code union select 1, {NUMBER}", [(1, 1)]),
    ],
)
def test_a_statement_means_what_it_says(statement: Template, rows: list[Any]) -> None:
    assert rows_of(statement) == rows


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        (t"select {CODE!r}", "{CODE} is bound as a value, so it cannot have a conversion"),
        (t"select {CODE=}", "cannot have a conversion"),
        (t"select {NUMBER:03}", "or a format specification"),
        (t"select 1 {t'where 1'}", "join t-strings with"),
        (t"select 1 in {[1, 2]}", "cannot be of type list"),
        (t"select '{CODE}'", "inside quotes"),
        (t"select 'it''s {CODE}'", "inside quotes"),
        (t'select "{CODE}" from seats', "inside quotes"),
        (t"select `{CODE}` from seats", "inside quotes"),
        (t"select [{CODE}] from seats", "inside quotes"),
        (t"select 1 -- {CODE}", "or a comment"),
        (t"select 1 /* {CODE}", "or a comment"),
        (t"select '%{CODE}%', ?", "inside quotes"),
        (t"select {CODE}, ?", "placeholders"),
        (t"select {CODE}, ?1", "placeholders"),
        (t"select {CODE}, :name", "placeholders"),
        (t"select {CODE}, {NUMBER}1", "placeholders"),
        (t"select * from seats order by {CODE}", "cannot name a column"),
        (t"select * from seats ORDER BY abs(price), {CODE} DESC;", "cannot name a column"),
        (t"select count(*) from (select 1 from seats group by {CODE})", "cannot name a column"),
    ],
)
def test_what_cannot_be_bound_is_refused(statement: Template, message: str) -> None:
    with pytest.raises(oarlock.UsageError, match=message):
        rows_of(statement)


def test_an_interpolation_cannot_name_a_table() -> None:
    with pytest.raises(sqlite3.OperationalError, match="syntax error"):
        rows_of(t"select * from {'seats'}")


def test_there_are_no_values_beside_a_t_string() -> None:
    with pytest.raises(oarlock.UsageError, match="no separate parameters"):
        rows_of(t"select {CODE}", ("b",))
    with pytest.raises(oarlock.UsageError, match="call `execute` for each row"):
        Seats().db.executemany(t"delete from seats where code = {CODE}", [("b",)])
