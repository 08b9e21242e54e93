"""The tables of the order service. Each edit needs an upgrade in `shop.py`."""

from datetime import UTC, datetime
from decimal import Decimal
from typing import Literal
from uuid import UUID, uuid4

from sqlalchemy import DateTime, Dialect, ForeignKey, Index, Integer, TypeDecorator
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, relationship

Status = Literal["unpaid", "paid", "expired"]


class Cents(TypeDecorator[Decimal]):
    """Money as an integer, because SQLite would store a decimal as a float."""

    impl = Integer
    cache_ok = True

    def process_bind_param(self, value: Decimal | None, dialect: Dialect) -> int | None:
        return None if value is None else int(value * 100)

    def process_result_value(self, value: int | None, dialect: Dialect) -> Decimal | None:
        return None if value is None else Decimal(value).scaleb(-2)


class Utc(TypeDecorator[datetime]):
    """A time in UTC, because SQLite stores no time zone."""

    impl = DateTime
    cache_ok = True

    def process_bind_param(self, value: datetime | None, dialect: Dialect) -> datetime | None:
        return value and value.astimezone(UTC)

    def process_result_value(self, value: datetime | None, dialect: Dialect) -> datetime | None:
        return value and value.replace(tzinfo=UTC)


class Base(DeclarativeBase):
    pass


class ArticleRow(Base):
    __tablename__ = "articles"
    name: Mapped[str] = mapped_column(primary_key=True)
    price: Mapped[Decimal] = mapped_column(Cents)
    stock: Mapped[int]


class CustomerRow(Base):
    __tablename__ = "customers"
    name: Mapped[str] = mapped_column(primary_key=True)
    credit: Mapped[Decimal] = mapped_column(Cents)


class OrderRow(Base):
    __tablename__ = "orders"
    id: Mapped[UUID] = mapped_column(primary_key=True)
    customer: Mapped[str]
    article: Mapped[str] = mapped_column(ForeignKey(ArticleRow.name))
    count: Mapped[int]
    total: Mapped[Decimal] = mapped_column(Cents)
    due: Mapped[datetime] = mapped_column(Utc)
    status: Mapped[Status]
    article_row: Mapped[ArticleRow] = relationship()


ORDERS_BY_DUE = Index("orders_by_due", OrderRow.status, OrderRow.due)


class RequestRow(Base):
    """A request that has taken effect, by its idempotency key."""

    __tablename__ = "requests"
    key: Mapped[UUID] = mapped_column(primary_key=True)
    kind: Mapped[str]
    body: Mapped[str]


class MailRow(Base):
    """A mail that has yet to be sent."""

    __tablename__ = "outbox"
    id: Mapped[UUID] = mapped_column(primary_key=True, default=uuid4)
    to: Mapped[str]
    text: Mapped[str]
    attempts: Mapped[int] = mapped_column(default=0)
    due: Mapped[datetime] = mapped_column(Utc, index=True)
