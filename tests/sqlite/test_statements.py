"""Named parameters are looked up as in `sqlite3`."""

import sqlite3
from collections import defaultdict
from contextlib import closing
from typing import Any

import pytest

import oarlock
from tests.sqlite.members import Follower, Leader, Member

UNUSED = {"tags": ["a"], "huge": 2**70, 7: object()}


def notes_with(values: str, parameters: Any) -> Any:
    class Notes(oarlock.SqliteMachine):
        schema = "create table notes (a, b)"

        @oarlock.command
        def add(self) -> list[Any]:
            self.db.execute(f"insert into notes values ({values})", parameters)
            return [*self.db.execute(f"select {values}", parameters).fetchone()]

    return Notes


@pytest.mark.parametrize(
    ("values", "parameters"),
    [
        (":a, @b", {"a": 1, "b": 2, **UNUSED}),
        ("$a$1, :größe€ || ':tags' /* :tags */", {"a$1": 1, "größe€": 2, **UNUSED}),
        ("?2, ?1", {"1": 1, "2": 2, **UNUSED}),
        (":a::b, :c(d)", {"a::b": 1, "c(d)": 2}),
        (":a, :missing", defaultdict(int, a=1)),
    ],
)
def test_a_statement_gets_the_values_that_it_names(values: str, parameters: Any) -> None:
    leader = Leader((notes := notes_with(values, parameters))())
    row = tuple(leader.submit(notes.add))
    with closing(sqlite3.connect(":memory:")) as plain:
        assert row == plain.execute(f"select {values}", parameters).fetchone()
    assert Follower(notes()).follow(leader).rows() == {"notes": [row]}


def test_a_missing_value_fails_as_in_sqlite3() -> None:
    with pytest.raises(sqlite3.ProgrammingError, match="did not supply a value"):
        notes_with(":a, :b", {"a": 1})().add()


def test_an_unused_list_still_fails_a_command_of_0_7() -> None:
    notes = notes_with(":a, :a", {"a": 1, "tags": []})
    with pytest.raises(oarlock.CommandFailed, match="cannot be of type list"):
        Member(notes()).submit(notes.add)
