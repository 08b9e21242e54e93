"""A listener that only acts on `sqlite3`'s connections is reported if it would change results."""

import sqlite3

import pytest
import sqlalchemy as sa

import oarlock
from oarlock.sqlalchemy import engine
from oarlock.sqlite.machine import behind


class Empty(oarlock.SqliteMachine):
    schema = "create table notes (title)"


def warnings_for(set_up, caplog):
    def configure(connection, record):
        if isinstance(connection, sqlite3.Connection):
            set_up(connection)

    machine = Empty()
    sa.event.listen(sa.Engine, "connect", configure)
    try:
        for _ in range(2):
            with engine(machine).connect() as connection:
                assert connection.scalar(sa.text("select lower('A')")) == "a"
    finally:
        sa.event.remove(sa.Engine, "connect", configure)
    assert caplog.messages == list(behind(machine.db)[1].values())
    return caplog.messages


@pytest.mark.parametrize(
    ("set_up", "missing"),
    [
        (lambda raw: raw.execute("pragma case_sensitive_like = on"), "case_sensitive_like"),
        (lambda raw: raw.execute("pragma recursive_triggers = on"), "recursive_triggers"),
        (lambda raw: raw.create_function("lower", 1, str.lower), "the function lower"),
        (
            lambda raw: raw.create_function("like", 2, lambda one, other: one.lower() == other.lower()),
            "the function like",
        ),
        (lambda raw: raw.create_collation("german", lambda one, other: 0), "the collation german"),
        (lambda raw: raw.execute("attach ':memory:' as old"), "the attached database old"),
    ],
)
def test_a_listener_that_would_change_results_gets_one_warning(set_up, missing, caplog):
    [warning] = warnings_for(set_up, caplog)
    assert f"configure skips Oarlock's connection, so SQL lacks {missing}, and" in warning


@pytest.mark.parametrize(
    "set_up",
    [
        lambda raw: raw.executescript("pragma foreign_keys = on; pragma journal_mode = wal"),
        lambda raw: raw.execute("pragma case_sensitive_like = off"),
        lambda raw: setattr(raw, "row_factory", lambda cursor, row: {"row": row}),
        lambda raw: raw.execute("select * from notes"),
    ],
)
def test_other_listeners_get_none(set_up, caplog):
    assert warnings_for(set_up, caplog) == []
