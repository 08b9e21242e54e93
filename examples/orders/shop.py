"""The replicated state of the order service. It knows nothing of the web, and never reads the clock."""

from datetime import datetime
from decimal import Decimal
from typing import Annotated, Literal
from uuid import UUID

from pydantic import BaseModel, Field

import oarlock
from oarlock.batteries import Queue

Name = Annotated[str, Field(min_length=1, max_length=100)]
Count = Annotated[int, Field(gt=0, le=1_000_000)]
Money = Annotated[Decimal, Field(gt=0, max_digits=10, decimal_places=2)]

EXPIRIES_MAX = 100
"""Commands have to be short, so one expires no more orders than this."""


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


class Order(BaseModel):
    id: UUID
    purchase: Purchase
    total: Decimal
    due: datetime
    status: Literal["unpaid", "paid", "expired"] = "unpaid"


class Mail(BaseModel):
    to: str
    text: str


class Books(BaseModel):
    stock: dict[str, int]
    credit: dict[str, Decimal]
    revenue: Decimal
    orders: int


class Shop(oarlock.StateMachine):
    """Sells articles to customers, who pay from their credit. Any command can be repeated without harm."""

    stock: dict[str, int]
    prices: dict[str, Decimal]
    credit: dict[str, Decimal]
    revenue: Decimal
    orders: dict[UUID, Order]
    unpaid: dict[UUID, datetime]
    requests: dict[UUID, Delivery | Deposit | Purchase]

    def __init__(self) -> None:
        self.stock, self.prices, self.credit, self.revenue = {}, {}, {}, Decimal(0)
        self.orders, self.unpaid, self.requests = {}, {}, {}
        self.mail = Queue[Mail]()

    def _is_repeated(self, key: UUID, request: BaseModel) -> bool:
        if self.requests.get(key, request) != request:
            raise Refusal(f"the key {key} belongs to another request")
        return key in self.requests

    @oarlock.command
    def deliver(self, key: UUID, delivery: Delivery) -> None:
        if not self._is_repeated(key, delivery):
            self.requests[key] = delivery
            self.stock[delivery.article] = self.stock.get(delivery.article, 0) + delivery.count
            self.prices[delivery.article] = delivery.price

    @oarlock.command
    def deposit(self, key: UUID, deposit: Deposit) -> None:
        if not self._is_repeated(key, deposit):
            self.requests[key] = deposit
            self.credit[deposit.customer] = self.credit.get(deposit.customer, 0) + deposit.amount

    @oarlock.command
    def place(self, key: UUID, purchase: Purchase, due: datetime) -> Order:
        """Reserve articles until the payment is due. The key becomes the ID of the order."""
        if self._is_repeated(key, purchase):
            return self.orders[key]
        if purchase.article not in self.stock:
            raise NotFound(f"there is no article {purchase.article}")
        if self.stock[purchase.article] < purchase.count:
            raise Refusal(f"{purchase.article} is sold out")
        total = self.prices[purchase.article] * purchase.count
        self.orders[key] = Order(id=key, purchase=purchase, total=total, due=due)
        self.requests[key], self.unpaid[key] = purchase, due
        self.stock[purchase.article] -= purchase.count
        return self.orders[key]

    @oarlock.command
    def pay(self, order_id: UUID, now: datetime) -> Order:
        order = self.order(order_id)
        customer = order.purchase.customer
        if order.status == "paid":
            return order
        if order.status == "expired" or now >= order.due:
            raise Refusal("the order has expired")
        if self.credit.get(customer, 0) < order.total:
            raise Refusal(f"{customer} has too little credit")
        self.mail.put(Mail(to=customer, text=f"Order {order_id} is paid."))  # first: the queue may be full
        self.credit[customer] -= order.total
        self.revenue += order.total
        order.status = "paid"
        del self.unpaid[order_id]
        return order

    @oarlock.command
    def expire(self, now: datetime) -> list[Order]:
        """Return the articles of overdue orders to the stock."""
        expired = [self.orders[order_id] for order_id in self.overdue(now)]
        for order in expired:
            self.stock[order.purchase.article] += order.purchase.count
            order.status = "expired"
            del self.unpaid[order.id]
        return expired

    @oarlock.query
    def overdue(self, now: datetime) -> list[UUID]:
        return [order_id for order_id, due in self.unpaid.items() if due <= now][:EXPIRIES_MAX]

    @oarlock.query
    def order(self, order_id: UUID) -> Order:
        if order_id not in self.orders:
            raise NotFound(f"there is no order {order_id}")
        return self.orders[order_id]

    @oarlock.query
    def books(self) -> Books:
        return Books(stock=self.stock, credit=self.credit, revenue=self.revenue, orders=len(self.orders))
