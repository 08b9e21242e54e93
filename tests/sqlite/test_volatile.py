"""A statement caches the results of date functions, which changes neither them nor what it draws."""

import sqlite3
from contextlib import closing
from unittest.mock import patch

import pytest

from oarlock.sqlite.writer import Writer

THEN, LATER = "2001-02-03 04:05:06", "2011-12-13 14:15:16"


@pytest.fixture
def writer(tmp_path):
    (path := tmp_path / "state.db").touch()
    with closing(Writer(path)) as writer:
        writer.allow_volatile(True)
        yield writer


def scan(connection, expression, values):
    rows = ", ".join(["(?)"] * len(values))
    sql = f"with rows(value) as (values {rows}) select {expression} from rows"
    return [result for (result,) in connection.execute(sql, values)]


@pytest.mark.parametrize(
    ("expression", "value"),
    [("current_timestamp", 0), ("date(value)", THEN), ("date(value)", None), ("date('now', value)", "1 day")],
)
def test_a_statement_computes_a_repeated_call_once(writer, expression, value):
    with patch.object(writer.volatile, "_native", wraps=writer.volatile._native) as native:
        scan(writer.raw, expression, [value] * 5)
    assert native.call_count == 1


@pytest.mark.parametrize("expression", [f"strftime(value, '{THEN}')", "date(value) || time(value)"])
def test_similar_calls_have_their_own_results(writer, expression):
    values = [1, 1.0, "1", b"1", 0, 0.0, -0.0, None, "None", -(2**63), -(2.0**63), 1e999, "ü\0", b""] * 2
    with closing(sqlite3.connect(":memory:")) as plain:
        assert scan(writer.raw, expression, values) == scan(plain, expression, values)


@pytest.mark.parametrize("expression", ["current_timestamp", "datetime(value)"])
def test_each_statement_has_its_own_time(writer, expression):
    for time in (THEN, LATER):
        writer.volatile.begin(None, iter([time]))
        assert scan(writer.raw, expression, ["now"] * 2) == [time] * 2
        assert writer.volatile.has_read_clock == (expression == "datetime(value)")


@pytest.mark.parametrize("expression", ["date(value, 'localtime')", "sqlite_version()"])
def test_each_call_that_depends_on_the_host_takes_a_logged_value(writer, expression):
    writer.volatile.begin(None, iter("abc"))
    assert scan(writer.raw, expression, [THEN] * 3) == [*"abc"]


def test_a_statement_that_does_not_reach_the_clock_draws_nothing(writer):
    writer.volatile.begin(None, iter([]))
    assert scan(writer.raw, "coalesce(value, current_timestamp)", [1, 2]) == [1, 2]


def test_the_cache_is_bounded(writer, monkeypatch):
    monkeypatch.setattr("oarlock.sqlite.volatile._RESULTS_MAX", 4)
    scan(writer.raw, "date(value)", ["long" * 100])
    assert not writer.volatile._results
    assert scan(writer.raw, "julianday(value)", [*range(10)]) == [*range(10)]
    assert 0 < len(writer.volatile._results) <= 4
