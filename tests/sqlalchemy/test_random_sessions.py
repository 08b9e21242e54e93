"""Random commands on a global session leave the rows that new sessions leave in a plain file."""

import sqlite3
from collections import Counter
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from random import Random
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from oarlock import CommandFailed, UsageError
from tests.settings import NIGHTLY, seed_or
from tests.sqlalchemy.bank import Base, Teller, follow
from tests.sqlite.test_statement_log import assert_replays

# Scripts add an account twice, and change one that is gone.
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::sqlalchemy.exc.SAWarning")]


def script(dice: Random, depth: int = 0) -> list[Any]:
    steps: list[Any] = []
    for _ in range(dice.randint(1, 4)):
        name = dice.choice(["ann", "ann", "bob", "bob", "eve"])
        choices = [
            *[["add", name, dice.randint(1, 99)]] * 6,
            *[["look", name], ["commit"], ["commit"], ["flush"], ["rollback"], ["interest"]],
            dice.choice([["open", name, 5], ["delete", "eve"]]),
            *[[dice.choice(["call", "try", "try"]), None]] * (3 if depth < 2 else 0),
        ]
        step = dice.choice(choices)
        steps.append([step[0], script(dice, depth + 1)] if step[-1] is None else step)
    return steps + dice.choice([[["commit"]]] * 4 + [[["raise"]], [["commit"], ["raise"]], []])


class Again(BaseException):
    pass


def count_commit(session: Session) -> None:
    session.info["commits"] += 1


Failures = dict[int, tuple[Exception, bool]]
"""The exception of each nested command, and whether it has rolled back the changes of its caller."""


class PlainBank:
    """Gives each call one transaction and one new session. It knows nothing of Oarlock.

    A nested command that fails must have no effect. So the call begins again, and skips that command.
    Only its rollback of the caller's pending changes remains, as on any database.
    """

    def __init__(self, path: Path, options: dict[str, Any]) -> None:
        self._options = options
        self.raw = sqlite3.connect(path, isolation_level=None)
        self.raw.execute("pragma synchronous = off")
        self._engine = sa.create_engine("sqlite://", creator=lambda: self.raw, poolclass=sa.StaticPool)
        sa.event.listen(self._engine, "begin", lambda connection: connection.exec_driver_sql("begin"))
        Base.metadata.create_all(self._engine)
        self.raw.execute("insert into accounts values ('ann', 100), ('bob', 100)")

    def run(self, steps: list[Any]) -> list[int]:
        failures: Failures = {}
        while True:
            with (
                suppress(Again),
                self._engine.begin() as connection,
                Session(connection, join_transaction_mode="create_savepoint", **self._options) as session,
            ):
                session.info["commits"] = 0
                sa.event.listen(session, "after_commit", count_commit)
                return self._follow(steps, session, failures)

    def _follow(self, steps: list[Any], session: Session, failures: Failures) -> list[int]:
        def call(inner: list[Any]) -> list[int]:
            if id(inner) in failures:
                error, has_rolled_back = failures[id(inner)]
                if has_rolled_back:
                    session.rollback()
                raise error
            is_pending = bool(session.new or session.dirty or session.deleted)
            transaction, commits = session.get_transaction(), session.info["commits"]
            try:
                return self._follow(inner, session, failures)
            except Exception as error:
                has_ended = session.get_transaction() is not transaction
                failures[id(inner)] = error, is_pending and has_ended and session.info["commits"] == commits
                raise Again from None

        return follow(steps, session, call)

    def balances(self) -> dict[str, int]:
        return dict(self.raw.execute("select name, cents from accounts"))


SEEDS = range(seed_or(0), seed_or(0) + (40 if NIGHTLY else 4))


@pytest.mark.sampled(1)
@pytest.mark.parametrize("seed", SEEDS)
def test_each_call_does_what_it_does_with_a_new_session_or_is_refused(seed: int, tmp_path: Path) -> None:
    compare_with_plain_file(Teller, seed, tmp_path)


def compare_with_plain_file(new_teller: Callable[..., Teller], seed: int, tmp_path: Path) -> None:
    dice, outcomes = Random(seed), Counter[str]()
    options = {"autoflush": seed % 2 == 0, "expire_on_commit": seed % 4 < 2}
    teller, plain = new_teller(**options), PlainBank(tmp_path / "plain.db", options)
    with closing(plain.raw):
        for _ in range(150):
            if dice.random() < 0.2:
                teller.abandon(*script(dice))
            steps = script(dice)
            # Once a nested command has failed, a session may have changes that it refuses to commit.
            catches = "try" in str(steps)
            try:
                seen = teller.run(*steps)
            except CommandFailed as failure:
                is_refused = isinstance(failure.__cause__, UsageError) or "is locked" in str(failure)
                outcomes["refused" if is_refused else "failed"] += 1
                assert not is_refused or catches or "call" in str(steps) or steps[-1] != ["commit"], steps
                if not (is_refused or catches):
                    with pytest.raises(type(failure.__cause__)):
                        plain.run(steps)
            else:
                outcomes["done"] += 1
                expected = plain.run(steps)
                assert seen == expected or (catches and steps[-1] != ["commit"]), steps
            assert teller.balances() == plain.balances(), steps
            assert teller.read(["look", "ann"], ["add", "ann", 1])[0] == plain.balances()["ann"]
    assert min(outcomes["done"], outcomes["failed"]) > outcomes["refused"] / 2 > 0
    assert_replays(teller)
