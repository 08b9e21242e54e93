"""The shop with SQLAlchemy's ORM. PostgreSQL and Oarlock run the same functions on the same models.

As a program, it is a member, with the arguments of `shop.py`.
"""

import sys
from uuid import UUID

from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

import oarlock
from harness import shop
from oarlock.sqlalchemy import engine


class Base(DeclarativeBase):
    pass


class Stock(Base):
    __tablename__ = "stock"
    item: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    count: Mapped[int]


class StoredOrder(Base):
    __tablename__ = "orders"
    id: Mapped[UUID] = mapped_column(primary_key=True)
    body: Mapped[str]


def fill(session: Session) -> None:
    Base.metadata.create_all(session.connection())
    session.add_all(Stock(item=item, count=shop.STOCK) for item in range(shop.ITEMS))
    session.commit()


def place(session: Session, item: int, order: shop.Order) -> int:
    # PostgreSQL needs the row's lock, or concurrent orders would lose updates. SQLite's dialect omits it.
    stock = session.get(Stock, item, with_for_update=True)
    if not stock.count:
        raise ValueError("sold out")
    stock.count = left = stock.count - 1
    session.add(StoredOrder(id=order.id, body=order.model_dump_json()))
    session.commit()
    return left


def find(session: Session, key: UUID) -> shop.Order:
    return shop.Order.model_validate_json(session.get(StoredOrder, key).body)


class OrmShop(oarlock.SqliteMachine):
    @oarlock.command
    def fill(self) -> None:
        with Session(engine(self)) as session:
            fill(session)

    @oarlock.command
    def place(self, item: int, order: shop.Order) -> int:
        with Session(engine(self)) as session:
            return place(session, item, order)

    @oarlock.query
    def find(self, key: UUID) -> shop.Order:
        with Session(engine(self)) as session:
            return find(session, key)


if __name__ == "__main__":
    shop.main(OrmShop, *sys.argv[1:])
