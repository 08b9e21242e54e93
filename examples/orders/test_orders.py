"""Tests of the order service. Run `pytest` in this directory; FastAPI's test client needs `httpx2`."""

import queue
import socket
import time
from datetime import UTC, datetime, timedelta
from uuid import UUID, uuid4

import app as service
import pytest
from fastapi.testclient import TestClient
from shop import Delivery, Deposit, Purchase, Shop
from tables import OrderRow

from oarlock.machine import at_version

TWO_OARS = {"customer": "ann", "article": "oar", "count": 2}


@pytest.fixture
def start(tmp_path, monkeypatch):
    """A function that returns a client. Its `with` block runs a cluster of one, always on the same data."""
    with socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        monkeypatch.chdir(tmp_path)
        monkeypatch.setenv("MEMBER", "a")
        monkeypatch.setenv("PEERS", f"a=http://127.0.0.1:{reserved.getsockname()[1]}")
        yield lambda: TestClient(service.app)


@pytest.fixture
def client(start):
    with start() as client:
        fill(client)
        yield client


@pytest.fixture
def outbox(monkeypatch):
    """The mails that were sent. It has to be requested before `client`."""
    sent = queue.Queue()

    async def send_mail(mail):
        sent.put(mail)

    monkeypatch.setattr(service, "send_mail", send_mail)
    return sent


def post(client, path, body, key=None):
    return client.post(path, json=body, headers={"Idempotency-Key": str(key or uuid4())})


def fill(client):
    post(client, "/deliveries", {"article": "oar", "count": 5, "price": "19.90"}).raise_for_status()
    post(client, "/deposits", {"customer": "ann", "amount": "50"}).raise_for_status()


def test_repeated_requests_place_and_pay_one_order(outbox, client):
    key = uuid4()
    for _ in range(2):
        assert post(client, "/orders", TWO_OARS, key).json()["total"] == "39.80"
        assert client.put(f"/orders/{key}/payment").json()["status"] == "paid"
    books = {"stock": {"oar": 3}, "credit": {"ann": "10.20"}, "revenue": "39.80", "orders": 1}
    assert client.get("/books").json() == books
    assert outbox.get(timeout=60).text == f"Order {key} is paid."


def test_a_refusal_invites_no_retry_and_changes_nothing(client):
    key = post(client, "/orders", TWO_OARS | {"count": 4}).json()["id"]
    books = client.get("/books").json()
    assert post(client, "/orders", TWO_OARS).json() == {"detail": "oar is sold out"}
    assert post(client, "/orders", TWO_OARS | {"count": 1}, key).status_code == 409
    assert post(client, "/orders", TWO_OARS | {"article": "sail"}).status_code == 404
    assert post(client, "/orders", TWO_OARS | {"count": -1}).status_code == 422
    assert client.put(f"/orders/{key}/payment").status_code == 409
    assert client.get(f"/orders/{uuid4()}").status_code == 404
    assert client.get("/books").json() == books


class BuggyShop(Shop, version=3):
    def _record(self, *arguments):
        raise KeyError("typo")


def test_a_bug_in_a_command_invites_no_retry(start, monkeypatch):
    monkeypatch.setattr(service, "Shop", BuggyShop)
    with start() as client:
        answer = post(client, "/orders", TWO_OARS)
    assert (answer.status_code, answer.json()) == (422, {"detail": "the request has failed"})


def test_an_unpaid_order_expires_despite_a_restart(start, monkeypatch):
    monkeypatch.setattr(service, "TIME_TO_PAY", timedelta(seconds=1))
    with start() as client:
        fill(client)
        key = post(client, "/orders", TWO_OARS).json()["id"]
    with start() as client:
        deadline = time.monotonic() + 60
        while client.get(f"/orders/{key}").json()["status"] != "expired":
            assert time.monotonic() < deadline
        assert client.put(f"/orders/{key}/payment").json() == {"detail": "the order has expired"}
        assert client.get("/books").json()["stock"] == {"oar": 5}


def test_a_mail_is_offered_again_until_it_is_deleted():
    shop, now, hour = Shop(), service.now(), timedelta(hours=1)
    shop.deliver(uuid4(), Delivery(article="oar", count=2, price="19.90"))
    shop.deposit(uuid4(), Deposit(customer="ann", amount="50"))
    shop.pay(shop.place(uuid4(), Purchase(**TWO_OARS), now + hour).id, now)
    mail = shop.claim_mail(now)
    shop.release_mail(now)  # A test calls a timer like any other command.
    assert shop.claim_mail(now) is None
    shop.release_mail(shop.next_release())
    assert shop.claim_mail(now + hour) == mail
    shop.delete_mail(mail.id)
    assert not shop.has_mail()
    assert shop.next_release() is None


def test_the_migration_gives_an_old_shop_the_tables_of_a_new_one(monkeypatch):
    def definitions(shop):
        return sorted(shop.db.execute("select name, sql from sqlite_schema"))

    new, old = definitions(Shop()), Shop()
    monkeypatch.setattr(OrderRow.__table__, "indexes", set())
    with at_version(2):
        assert definitions(old) != new
    old.index_due_orders()
    assert definitions(old) == new


def adds_up(shop):
    def requests(model):
        rows = shop.db.execute("select body from requests where kind = ?", (model.__name__,))
        return [model.model_validate_json(row["body"]) for row in rows]

    books = shop.books()
    assert sum(books.credit.values()) + books.revenue == sum(each.amount for each in requests(Deposit))
    [(sold,)] = shop.db.execute("select total(count) from orders where status != 'expired'")
    assert sum(books.stock.values()) + sold == sum(each.count for each in requests(Delivery))


def operation(random):
    """Draw calls that concern the same few orders. By itself, `storm` would seldom pay one."""
    key, order_id = UUID(int=random.getrandbits(128)), UUID(int=random.randrange(5))
    noon = datetime(2030, 1, random.randint(1, 9), 12, tzinfo=UTC)
    purchase = Purchase(**TWO_OARS)
    return random.choice(
        [
            (Shop.deliver, key, Delivery(article="oar", count=3, price="19.90")),
            (Shop.deposit, key, Deposit(customer="ann", amount="50")),
            (Shop.place, order_id, purchase, noon + timedelta(days=6)),
            (Shop.pay, order_id, noon),
        ]
    )


def test_money_and_articles_add_up_under_faults(storm):
    storm(Shop, operations=operation, check=adds_up, seeds=5)
