"""Rows have names, and results have the types of their annotations."""

import pickle
import sqlite3
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from typing import Any, NamedTuple

import pytest

import oarlock
from oarlock.machine.values.calls import spec_of
from oarlock.machine.values.results import Results
from oarlock.sqlite.connection import Connection
from tests.sqlite.members import Leader, Member, Script

NOON = datetime(2020, 1, 2, 12)


class Sale(NamedTuple):
    at: datetime
    price: Decimal | None


@dataclass
class Report:
    at: datetime
    prices: list[Decimal]
    sales: list[Sale]


class Shop(Script):
    @oarlock.command
    def report(self) -> Report:
        at, price = self.db.execute("select '2020-01-02 12:00:00', 1.1").fetchone()
        return Report(at, [price], [Sale(at, price), Sale(at, None)])

    @oarlock.command
    def has_names(self, sql: str) -> bool:
        return hasattr(self.db.execute(sql).fetchone(), "keys")


def test_a_row_is_a_tuple_with_names() -> None:
    row = Script().db.execute("select 1 as id, 'a' as Title, 2 as id").fetchone()
    assert (row["title"], row[-1], row[:2], dict(row)) == ("a", 2, (1, "a"), {"id": 1, "Title": "a"})
    assert {row, pickle.loads(pickle.dumps(row))} == {(1, "a", 2)}
    with pytest.raises(IndexError, match="no column 'body', only id, Title"):
        row["body"]


@pytest.mark.parametrize("sql", ["select 1", "insert into parents default values returning id"])
def test_only_the_rows_of_old_entries_have_no_names(sql: str) -> None:
    assert [kind(Shop()).submit(Shop.has_names, sql) for kind in (Member, Leader)] == [False, True]


@pytest.mark.parametrize("count", [1, 1000])
@pytest.mark.parametrize("item", [Any, tuple, tuple[int, float], tuple[float, ...], tuple[int, float] | None])
def test_a_returned_row_arrives_as_a_plain_tuple(item: Any, count: int, caplog: Any) -> None:
    rows, results = Script().db.execute("select 1, 2.5").fetchall() * count, Results(list[item], "rows")
    for received in (results.copy(rows), results.decode(results.encode_for(1, rows))):
        assert (received, type(received[0])) == (rows, tuple)
    assert "would become" not in caplog.text


def test_the_fields_of_a_result_have_their_annotated_types() -> None:
    expected = Report(NOON, [Decimal("1.1")], [Sale(NOON, Decimal("1.1")), Sale(NOON, None)])
    assert Leader(shop := Shop()).submit(Shop.report) == expected
    assert spec_of(Shop.report, shop).results.copy(Shop().report()) == expected


COUNT = "with recursive c(n) as (select 1 union all select n + 1 from c where n < ?) select {} as n from c"


class Counter(oarlock.SqliteMachine):
    @oarlock.query
    def rest(self, count: int, value: str = "n") -> list[int]:
        cursor = self.db.execute(COUNT.format(value), (count,))
        cursor.fetchone()
        rows = cursor.fetchall()
        assert (cursor.fetchone(), cursor.fetchall()) == (None, [])
        return [each["n"] for each in rows]


@pytest.mark.parametrize("count", [1, 2, 3, 4, 1003, 2500])
def test_fetchall_returns_the_remaining_rows_in_a_few_steps(
    count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    steps, check = [], Connection.check
    monkeypatch.setattr(Connection, "check", lambda self: steps.append(check(self)))
    (counter := Counter()).rest(1)
    steps.clear()
    assert counter.rest(count) == [*range(2, count + 1)]
    assert len(steps) < 15


def test_fetchall_raises_the_error_of_a_late_row() -> None:
    with pytest.raises(sqlite3.OperationalError, match="integer overflow"):
        Counter().rest(2500, "iif(n = 2000, abs(-9223372036854775807 - n / 2000), n)")
