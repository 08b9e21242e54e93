"""The transport, as a program uses it through kombu."""

from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
from kombu import Connection, Exchange, Queue, exceptions

from oarlock import OutcomeUnknown, RequestTimeout, Stopped, UsageError
from oarlock.celery import Transport
from oarlock.library.named.client.queue_handles import QueueCalls
from oarlock.library.named.state.structures import Structures
from oarlock.sync import Consumer
from tests.celery.conftest import Shop
from tests.polling import PATIENCE, insist


@pytest.fixture
def connection(oarlock_member: Any) -> Iterator[Any]:
    with Connection("oarlock://", transport=Transport) as connection:
        yield connection


@pytest.mark.parametrize("is_applied", [True, False])
def test_kombu_only_repeats_a_publish_that_had_no_effect(
    connection: Any, oarlock_member: Any, monkeypatch: pytest.MonkeyPatch, is_applied: bool
) -> None:
    queue = oarlock_member.client.queue("celery/mail")

    def fail_once(*_: Any, **__: Any) -> None:
        monkeypatch.setattr(QueueCalls, "put", put)
        if not is_applied:
            raise RequestTimeout(1, False)
        queue.put({})
        raise OutcomeUnknown("the session has expired")

    put = vars(QueueCalls)["put"]
    monkeypatch.setattr(QueueCalls, "put", fail_once)
    try:
        connection.Producer().publish("hello", routing_key="mail", retry=True)
    except exceptions.OperationalError:
        assert is_applied
    else:
        assert not is_applied
    assert queue.size() == 1


def test_a_full_queue_is_an_error_that_names_its_budget(connection: Any, oarlock_member: Any) -> None:
    oarlock_member.client.queue("celery/mail").budget(0)
    with pytest.raises(exceptions.OperationalError, match="budget"):
        connection.Producer().publish("hello", routing_key="mail", retry=True)


def test_a_reader_that_ends_makes_the_consumer_reconnect(
    connection: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    def stopped(*_: Any, **__: Any) -> None:
        raise Stopped("the client was closed")

    monkeypatch.setattr(Consumer, "take", stopped)
    with (
        connection.Consumer([Queue("mail")]),
        pytest.raises(connection.connection_errors, match="was closed"),
    ):
        connection.drain_events(timeout=PATIENCE)


def test_other_processes_route_by_the_stored_bindings(connection: Any, oarlock_member: Any) -> None:
    exchange = Exchange("news", "topic")
    queues = [Queue(name, exchange, key)(connection) for name, key in {"eu": "eu.*", "all": "#"}.items()]
    for each in queues:
        each.declare()
    with connection.clone() as other:
        for key in ("eu.de", "us.ny"):
            other.Producer().publish(key, exchange="news", routing_key=key)
        assert [each.purge() for each in queues] == [1, 2]
        queues[0].delete()
        other.Producer().publish("", exchange="news", routing_key="eu.fr")
    assert {each.name: each.size for each in oarlock_member.client.structures()} == {
        "celery-bindings": 1,
        "celery/all": 1,
    }


@pytest.mark.slow
def test_a_task_that_no_queue_gets_is_refused_unless_it_is_a_broadcast(shop: Shop) -> None:
    for route in (
        {"exchange": "unknown", "routing_key": "mail.eu"},
        {"queue": "mail", "routing_key": "post"},
        {"exchange": "celery", "routing_key": "post"},
    ):
        shop.note.apply_async([1], queue="everybody")
        with pytest.raises(UsageError, match="no queue is bound to the exchange"):
            shop.note.apply_async([1], **route)
    shop.app.control.revoke("id")
    with shop.app.events.default_dispatcher() as events:
        events.send("task-sent")


def test_a_message_overtakes_the_jobs_that_were_prefetched(connection: Any, oarlock_member: Any) -> None:
    control = Queue("control", Exchange("control", "fanout"), exclusive=True, no_ack=True)
    seen: list[str] = []
    with connection.Consumer([Queue("mail"), control], callbacks=[lambda body, _: seen.append(body)]):
        producer, inbox = connection.Producer(), connection.connection.inbox
        for body in ("first", "second"):
            producer.publish(body, routing_key="mail")
        connection.drain_events(timeout=PATIENCE)
        producer.publish("revoke", exchange=control.exchange)
        with inbox._changed:
            assert inbox._changed.wait_for(lambda: inbox._messages, PATIENCE)
        connection.drain_events(timeout=PATIENCE)
    assert seen == ["first", "revoke"]
    queue = oarlock_member.client.queue("celery/mail")
    assert queue.waiting() == 1  # Nobody has seen the second one.
    connection.close()
    assert [each.attempts for each in queue.jobs("waiting")] == [1, 0]


def test_a_message_that_is_requeued_is_marked_and_one_that_is_rejected_is_kept(
    connection: Any, oarlock_member: Any
) -> None:
    with closing(connection.SimpleQueue("mail")) as mail:
        mail.put(b"\xff")
        mail.get_nowait().requeue()
        message = mail.get(timeout=PATIENCE)
        assert (message.body, message.delivery_info["redelivered"]) == (b"\xff", True)
        message.reject()
    [dead] = oarlock_member.client.queue("celery/mail").jobs("dead")
    assert "rejected" in dead.error


@pytest.mark.slow
def test_a_new_binding_does_not_keep_a_consumer_from_draining_a_full_cluster(
    connection: Any, oarlock_member: Any
) -> None:
    connection.Producer().publish("hello", routing_key="mail")
    oarlock_member.client.submit(Structures.limit, 0)
    with closing(connection.SimpleQueue("mail")) as mail:
        assert mail.get(timeout=PATIENCE).payload == "hello"
        oarlock_member.client.submit(Structures.limit, 1 << 20)

        def is_bound() -> None:
            assert oarlock_member.client.dict("celery-bindings").get("mail")

        insist(is_bound)


def test_a_job_that_returns_with_a_new_lease_is_not_delivered_twice(
    connection: Any, oarlock_member: Any
) -> None:
    with closing(connection.SimpleQueue("mail")) as mail:
        mail.put("first")
        first = mail.get(timeout=PATIENCE)
        oarlock_member.advance(60)
        mail.put("second")
        second = mail.get(timeout=PATIENCE)
        assert second.payload == "second"
        first.requeue()
        assert mail.get(timeout=PATIENCE).payload == "first"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("size", "route"),
    [(2 << 20, {}), (17 << 20, {}), (1 << 20, {"exchange": "topics", "routing_key": "mail.out"})],
    ids=["above the limit of a command", "above that of a request", "in two copies"],
)
def test_a_task_that_is_too_large_is_refused_with_the_way_out(
    shop: Shop, oarlock_member: Any, size: int, route: dict[str, str]
) -> None:
    with shop.app.connection_for_write() as connection:
        shop.app.amqp.queues["mail"](connection.default_channel).declare()
        with pytest.raises(UsageError, match=r"the task 'note' was not sent.*bytes.*2 MiB.*pass their key"):
            shop.note.apply_async(["x" * size], connection=connection, **route)
    assert [
        each.name for each in oarlock_member.client.structures() if each.size and "/celery/" in each.name
    ] == []
