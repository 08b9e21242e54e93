"""An object that outlives its call does not go wrong in silence."""

import gc
from unittest.mock import Mock

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Session, mapped_column, relationship
from sqlmodel import SQLModel

import oarlock
from oarlock.sqlalchemy import engine, kept_objects
from tests.sqlalchemy.bank import Account, Teller, bank_with, held
from tests.sqlalchemy.test_sqlmodel import BORN, Boat, Rower
from tests.sqlite.members import Leader


@pytest.mark.parametrize("cached", [0, 250])
def test_an_edit_of_an_object_from_another_threads_query_gets_one_warning(cached, caplog):
    class Bank(bank_with(), version=2):
        @oarlock.command
        def empty(self) -> None:
            held[0].cents = 0
            self.run([["commit"]])

    teller, names = Teller(Bank), [str(each) for each in range(cached)]
    teller.run(*[["open", each, 1] for each in names], ["commit"])
    Bank.SESSION.remove()
    teller.read(*[["look", each] for each in ["ann", *names]])
    Bank.SESSION.remove()  # A command has another thread, and so another session.
    for _ in range(3):
        teller.run(["commit"])
    assert caplog.text == ""
    for _ in range(6):
        teller.submit(Bank.empty)
    assert caplog.text.count("an edit of a Account cannot be stored") == 1


@pytest.mark.parametrize("expires", [True, False])
def test_a_kept_object_that_the_program_does_not_expect_to_expire_gets_one_warning(expires, caplog):
    teller = Teller(expire_on_commit=expires)
    for _ in range(3):
        teller.run(["look", "ann"], ["commit"])
    assert isinstance(held[0], Account)
    assert caplog.text.count("Account is kept beyond its command") == (0 if expires else 1)


def test_one_collection_serves_all_kept_models(caplog, monkeypatch):
    monkeypatch.setattr(kept_objects, "gc", spy := Mock(wraps=gc))
    session, kept = Session(expire_on_commit=False), [Boat(id=1), Rower(born=BORN)]

    class Yard(oarlock.SqliteMachine):
        @oarlock.command
        def keep(self) -> None:
            session.bind = engine(self)
            SQLModel.metadata.create_all(session.bind, [Boat.__table__, Rower.__table__])
            session.add_all(kept)
            session.commit()

    leader = Leader(Yard())
    for _ in range(4):
        leader.submit(Yard.keep)
    assert [caplog.text.count(f"a {name} is kept") for name in ("Boat", "Rower")] == [1, 1]
    assert spy.collect.call_count == 1


def test_objects_that_only_a_cycle_or_a_traceback_keeps_get_no_warning(caplog):
    class Model(DeclarativeBase):
        pass

    class Node(Model):
        __tablename__ = "nodes"
        id = mapped_column(sa.Integer, primary_key=True)
        parent_id = mapped_column(sa.ForeignKey("nodes.id"))
        children = relationship("Node", back_populates="parent")
        parent = relationship("Node", back_populates="children", remote_side=id)

    session = Session(expire_on_commit=False)

    class Tree(oarlock.SqliteMachine):
        schema = (
            "create table nodes (id integer not null primary key, parent_id integer references nodes(id))"
        )

        @oarlock.command
        def grow(self, key: int, fails: bool) -> int:
            session.bind = engine(self)
            session.add(root := Node(id=key, children=[Node(id=key + 1)]))
            session.commit()
            root.itself = root
            if fails:
                raise LookupError
            return root.id

    leader = Leader(Tree())
    with pytest.raises(oarlock.CommandFailed) as failure:
        leader.submit(Tree.grow, 0, True)
    assert [leader.submit(Tree.grow, key, False) for key in (2, 4, 6)] == [2, 4, 6]
    assert isinstance(failure.value.__cause__, LookupError)
    assert "is kept" not in caplog.text


def test_the_arguments_and_results_of_a_batch_get_no_warning(caplog):
    session = Session(expire_on_commit=False)

    class Yard(oarlock.SqliteMachine):
        schema = "create table boat (id integer not null primary key)"

        @oarlock.command
        def launch(self, boat: Boat) -> int:
            session.bind = engine(self)
            session.add(boat)
            session.commit()
            return boat.id

    leader = Leader(Yard())
    batch = [leader.encode(Yard.launch, Boat(id=each)) for each in range(5)]
    leader.adapter.executor.execute(batch, leader.adapter.applied_index)
    assert leader.submit(Yard.launch, Boat(id=1)) == 1
    assert "is kept" not in caplog.text
