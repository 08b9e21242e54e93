"""The commands and queries of the order service. They are given the time, so that tests can choose it."""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Annotated
from uuid import UUID

from pydantic import BaseModel, Field
from sqlalchemy import delete, func, select, update
from sqlalchemy.orm import Session
from tables import ORDERS_BY_DUE, ArticleRow, Base, CustomerRow, MailRow, OrderRow, RequestRow, Status

import oarlock
from oarlock.sqlalchemy import engine

Name = Annotated[str, Field(min_length=1, max_length=100)]
Count = Annotated[int, Field(gt=0, le=1_000_000)]
Money = Annotated[Decimal, Field(gt=0, max_digits=10, decimal_places=2)]

EXPIRIES_MAX = 100
"""Commands have to be short, so one expires no more orders than this."""
TIME_TO_SEND = timedelta(seconds=10)
"""For at least this long, no other server sends a claimed mail."""
UNCLAIMED = datetime(2000, 1, 1, tzinfo=UTC)
"""The `due` of a mail that any server may send now."""


class Refusal(Exception):
    """A command has refused a request, and has changed nothing."""


class NotFound(Refusal):
    """There is no such article or order."""


class Delivery(BaseModel, frozen=True):
    article: Name
    count: Count
    price: Money


class Deposit(BaseModel, frozen=True):
    customer: Name
    amount: Money


class Purchase(BaseModel, frozen=True):
    customer: Name
    article: Name
    count: Count


class Order(BaseModel, from_attributes=True):
    id: UUID
    customer: str
    article: str
    count: int
    total: Decimal
    due: datetime
    status: Status


class Mail(BaseModel, from_attributes=True):
    id: UUID
    to: str
    text: str


class Books(BaseModel):
    stock: dict[str, int]
    credit: dict[str, Decimal]
    revenue: Decimal
    orders: int


class Shop(oarlock.SqliteMachine, version=3):
    """Sells articles to customers, who pay from their credit. Any command can be repeated without harm."""

    @oarlock.upgrade(to=2)
    def create_tables(self) -> None:
        Base.metadata.create_all(engine(self))

    @oarlock.upgrade(to=3)
    def index_due_orders(self) -> None:
        ORDERS_BY_DUE.create(engine(self), checkfirst=True)  # A new cluster has it from `create_all`.

    @contextmanager
    def _session(self) -> Iterator[Session]:
        with Session(engine(self)) as session, session.begin():
            yield session

    def _record(self, session: Session, key: UUID, request: BaseModel) -> bool:
        """Remember a request, and return whether it is new."""
        kind = type(request).__name__
        if (known := session.get(RequestRow, key)) is None:
            session.add(RequestRow(key=key, kind=kind, body=request.model_dump_json()))
        elif known.kind != kind or request.model_validate_json(known.body) != request:
            raise Refusal(f"the key {key} belongs to another request")
        return known is None

    def _find(self, session: Session, order_id: UUID) -> OrderRow:
        if (order := session.get(OrderRow, order_id)) is None:
            raise NotFound(f"there is no order {order_id}")
        return order

    @oarlock.command
    def deliver(self, key: UUID, delivery: Delivery) -> None:
        with self._session() as session:
            if self._record(session, key, delivery):
                if (article := session.get(ArticleRow, delivery.article)) is None:
                    session.add(article := ArticleRow(name=delivery.article, stock=0))
                article.stock += delivery.count
                article.price = delivery.price

    @oarlock.command
    def deposit(self, key: UUID, deposit: Deposit) -> None:
        with self._session() as session:
            if self._record(session, key, deposit):
                if (customer := session.get(CustomerRow, deposit.customer)) is None:
                    session.add(customer := CustomerRow(name=deposit.customer, credit=0))
                customer.credit += deposit.amount

    @oarlock.command
    def place(self, key: UUID, purchase: Purchase, due: datetime) -> Order:
        """Reserve articles until the payment is due. The key becomes the ID of the order."""
        with self._session() as session:
            if self._record(session, key, purchase):
                if (article := session.get(ArticleRow, purchase.article)) is None:
                    raise NotFound(f"there is no article {purchase.article}")
                if article.stock < purchase.count:
                    raise Refusal(f"{purchase.article} is sold out")
                article.stock -= purchase.count
                total = article.price * purchase.count
                session.add(OrderRow(id=key, total=total, due=due, status="unpaid", **purchase.model_dump()))
            return Order.model_validate(self._find(session, key))

    @oarlock.command
    def pay(self, order_id: UUID, now: datetime) -> Order:
        with self._session() as session:
            order = self._find(session, order_id)
            if order.status != "paid":
                if order.status == "expired" or now >= order.due:
                    raise Refusal("the order has expired")
                customer = session.get(CustomerRow, order.customer)
                if customer is None or customer.credit < order.total:
                    raise Refusal(f"{order.customer} has too little credit")
                customer.credit -= order.total
                order.status = "paid"
                session.add(MailRow(to=order.customer, text=f"Order {order_id} is paid.", due=UNCLAIMED))
            return Order.model_validate(order)

    @oarlock.query
    def next_expiry(self) -> datetime | None:
        with self._session() as session:
            return session.scalar(select(func.min(OrderRow.due)).where(OrderRow.status == "unpaid"))

    @oarlock.command(at=next_expiry)
    def expire(self, now: datetime) -> list[Order]:
        """Return the articles of overdue orders to the stock."""
        with self._session() as session:
            overdue = select(OrderRow).where(OrderRow.status == "unpaid", OrderRow.due <= now)
            expired = session.scalars(overdue.order_by(OrderRow.due, OrderRow.id).limit(EXPIRIES_MAX)).all()
            for order in expired:
                order.article_row.stock += order.count
                order.status = "expired"
            return [Order.model_validate(order) for order in expired]

    @oarlock.command
    def claim_mail(self, now: datetime) -> Mail | None:
        """Hand a mail to one sender. Unless it is deleted, it is released again, later after each attempt."""
        with self._session() as session:
            mail = session.scalar(select(MailRow).filter_by(due=UNCLAIMED).limit(1))
            if mail is None:
                return None
            mail.attempts += 1
            mail.due = now + TIME_TO_SEND * mail.attempts**2
            return Mail.model_validate(mail)

    @oarlock.command
    def delete_mail(self, mail_id: UUID) -> None:
        with self._session() as session:
            session.execute(delete(MailRow).filter_by(id=mail_id))

    @oarlock.query
    def next_release(self) -> datetime | None:
        with self._session() as session:
            return session.scalar(select(func.min(MailRow.due)).where(MailRow.due > UNCLAIMED))

    @oarlock.command(at=next_release)
    def release_mail(self, now: datetime) -> None:
        """Take back the mails whose senders have failed."""
        with self._session() as session:
            claimed = update(MailRow).where(MailRow.due > UNCLAIMED, MailRow.due <= now)
            session.execute(claimed.values(due=UNCLAIMED))

    @oarlock.query
    def has_mail(self) -> bool:
        with self._session() as session:
            return session.scalar(select(MailRow.id).filter_by(due=UNCLAIMED).limit(1)) is not None

    @oarlock.query
    def order(self, order_id: UUID) -> Order:
        with self._session() as session:
            return Order.model_validate(self._find(session, order_id))

    @oarlock.query
    def books(self) -> Books:
        with self._session() as session:
            revenue = session.scalar(select(func.sum(OrderRow.total)).where(OrderRow.status == "paid"))
            return Books(
                stock={each.name: each.stock for each in session.scalars(select(ArticleRow))},
                credit={each.name: each.credit for each in session.scalars(select(CustomerRow))},
                revenue=revenue or Decimal(0),
                orders=session.scalars(select(func.count(OrderRow.id))).one(),
            )
