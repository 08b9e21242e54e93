"""A command cannot lose its edit of an object that a query has kept."""

from collections.abc import Callable
from typing import Any

import pytest
import sqlalchemy as sa

import oarlock
from oarlock.sqlalchemy import engine
from tests.sqlalchemy.bank import Account, Teller, bank_with, held


def teller_that(work: Callable[[Any, Any], object]) -> Teller:
    """Return a bank whose command `edit` gets its session, and the account that a query has kept."""

    class Bank(bank_with(), version=2):
        @oarlock.command
        def edit(self) -> None:
            self.SESSION.bind = engine(self)
            work(self.SESSION, held[0])

    teller = Teller(Bank)
    Bank.SESSION.remove()
    teller.read(["look", "ann"])
    Bank.SESSION.remove()  # A command has another thread, and so another session.
    return teller


@pytest.mark.parametrize("changes_bob", [False, True])
def test_a_commit_that_drops_an_edit_fails_its_command(changes_bob: bool) -> None:
    def empty(session: Any, ann: Any) -> None:
        ann.cents = 0
        session.get(Account, "bob").cents += 100 * changes_bob
        session.commit()

    teller = teller_that(empty)
    for _ in range(2):
        with pytest.raises(oarlock.CommandFailed, match="an edit of a Account cannot be stored"):
            teller.submit(teller.cls.edit)
    teller.run(["add", "bob", 1], ["commit"])
    assert teller.balances() == {"ann": 100, "bob": 101}


@pytest.mark.parametrize(
    "store",
    [
        lambda session, ann: session.merge(ann),
        lambda session, ann: session.add(ann),
        lambda session, ann: session.execute(sa.update(Account).filter_by(name="ann").values(cents=0)),
    ],
)
def test_an_edit_that_the_command_stores_in_another_way_passes(store: Any) -> None:
    def empty(session: Any, ann: Any) -> None:
        ann.cents = 0
        session.commit()
        store(session, ann)
        session.commit()

    teller = teller_that(empty)
    teller.submit(teller.cls.edit)
    assert teller.balances() == {"ann": 0, "bob": 100}


def test_an_edit_that_no_command_commits_is_dropped(caplog: Any) -> None:
    teller = teller_that(lambda session, ann: setattr(ann, "cents", 0))
    teller.submit(teller.cls.edit)
    held[0].cents = 1  # A route may do this for display.
    teller.run(["add", "bob", 1], ["commit"])
    assert (teller.balances(), caplog.text) == ({"ann": 100, "bob": 101}, "")
