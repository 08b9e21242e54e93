"""A model that was edited after its table had been created is reported."""

from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session, declarative_base

import oarlock
from oarlock.machine.versions import encode_switch
from oarlock.sqlalchemy import engine
from tests.harness.members import Members
from tests.sqlite.members import Leader


def shop(*more: Any, kind: Any = sa.Text, **options: Any) -> Any:
    class Item(declarative_base()):
        __tablename__, __table_args__ = "items", more
        id = sa.Column(sa.Integer, primary_key=True)
        name = sa.Column(kind, **options)

    class Shop(oarlock.SqliteMachine, version=2):
        @oarlock.upgrade(to=2)
        def create(self) -> None:
            Item.metadata.create_all(engine(self))

        @oarlock.command
        def count(self) -> int:
            with Session(engine(self)) as session:
                return len(session.scalars(sa.select(Item)).all())

        @oarlock.query
        def names(self) -> list[str]:
            with Session(engine(self)) as session:
                return [*session.scalars(sa.select(Item.name))]

    return Shop


def findings(leader: Leader) -> str:
    assert leader.submit(type(leader.machine).count) == 0
    return "".join(leader.adapter.backend.surprises.values())


def redeployed(old: Any, new: Any) -> Leader:
    (leader := Leader(old())).apply(encode_switch(2))
    assert not findings(leader)
    return Leader(new()).load(leader.snapshot())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("edited", "fact"),
    [
        (shop(unique=True), "the unique index on (name)"),
        (shop(index=True), "the index on (name)"),
        (shop(nullable=False), "the column name text not null"),
        (shop(kind=sa.Integer), "the column name integer"),
        (shop(kind=sa.Text(collation="nocase")), "the collation nocase"),
        (shop(server_default="x"), "the default 'x' for name"),
        (shop(sa.CheckConstraint("id > 0")), "the clause check (id > 0)"),
        (shop(sa.ForeignKeyConstraint(["name"], ["items.id"])), "the foreign key from name to items"),
    ],
)
def test_an_edit_without_an_upgrade_is_reported(edited: Any, fact: str, caplog: Any) -> None:
    assert f"only the model has {fact}" in findings(redeployed(shop(), edited))
    assert f"only the table has {fact}" in findings(redeployed(edited, shop()))
    assert caplog.text.count("upgrade to version 3") == 2


def test_an_edit_with_its_upgrade_is_not_reported_before_or_after_the_switch() -> None:
    class Upgraded(shop(unique=True, kind=sa.String(20)), version=3):
        @oarlock.upgrade(to=3)
        def add_index(self) -> None:
            self.db.execute("create unique index once on items (name)")

    leader = redeployed(shop(), Upgraded)
    assert not findings(leader)
    leader.apply(encode_switch(3))
    assert not findings(leader)


def test_a_model_that_could_not_create_its_table_still_works() -> None:
    assert not findings(redeployed(shop(), shop(sa.ForeignKeyConstraint(["name"], ["not_imported.id"]))))


def test_a_reflected_table_does_not_hide_an_edited_model() -> None:
    leader = redeployed(shop(), shop(unique=True))
    with engine(leader.machine).connect() as connection:
        connection.execute(sa.Table("items", sa.MetaData(), autoload_with=connection).select())
    assert "only the model has the unique index" in findings(leader)


@pytest.mark.slow
async def test_a_member_that_restarts_with_an_edited_model_shows_it_in_its_status(tmp_path: Any) -> None:
    async with Members.at(tmp_path) as cluster:
        old, new = shop(), shop(unique=True)
        replica = await cluster.launch_one(old)
        assert await replica.submit(old.count) == 0
        await replica.close()
        replica = await cluster.launch_one(new)
        assert await replica.query(new.names) == []
        assert "only the model has the unique index" in repr(replica.status())


@pytest.mark.slow
@pytest.mark.parametrize("build", [None, "first"])
async def test_the_first_query_of_a_new_cluster_waits_for_its_tables(tmp_path: Any, build: Any) -> None:
    async with Members.at(tmp_path) as cluster:
        replica = await cluster.launch_one(cls := shop(), build=build)
        assert await replica.query(cls.names) == []
