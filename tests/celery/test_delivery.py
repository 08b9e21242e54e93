"""Every accepted task reaches a worker, and none has to wait for tasks that cannot run."""

import enum
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from kombu import Exchange, Queue
from kombu.common import Broadcast

from oarlock import UsageError
from oarlock.celery import envelopes
from oarlock.celery.envelopes import Envelope
from tests.celery.conftest import Shop
from tests.polling import PATIENCE


class Names(str, enum.Enum):  # noqa: UP042 - Unlike a `StrEnum`, this is formatted as "Names.POST".
    POST = "post"
    NEWS = "news"


@contextmanager
def worker(shop: Shop, *queues: Any, prefetch: int = 1) -> Iterator[Iterator[Any]]:
    """Consume as a worker does, and yield the messages."""
    messages: list[Any] = []

    def arrivals() -> Iterator[Any]:
        while True:
            connection.drain_events(timeout=PATIENCE)
            yield messages.pop()

    with shop.app.connection_for_read() as connection:
        queues = [shop.app.amqp.queues[each] if isinstance(each, str) else each for each in queues]
        consumer = connection.Consumer(queues, on_message=messages.append, prefetch_count=prefetch)
        with consumer:
            yield arrivals()


def argument(message: Any) -> Any:
    return message.payload[0][0]


def test_a_queue_that_an_enum_names_is_the_queue_of_its_value(shop: Shop, oarlock_member: Any) -> None:
    shop.note.apply_async([1], queue=Names.POST)
    assert oarlock_member.client.queue(f"{shop.prefix}/post").size() == 1


def test_an_exchange_that_an_enum_names_is_the_exchange_of_its_value(shop: Shop) -> None:
    with shop.app.connection_for_read() as connection:
        queue = Broadcast("news")(connection.default_channel)
        queue.declare()
        shop.note.apply_async([1], queue=Broadcast(Names.NEWS))
        with connection.Consumer([queue], on_message=lambda _: None):
            connection.drain_events(timeout=PATIENCE)


def test_the_tasks_that_0_4_has_stored_under_the_name_of_an_enum_member_still_run(
    shop: Shop, oarlock_member: Any
) -> None:
    shop.note.apply_async(["old"], queue="Names.POST")
    shop.note.apply_async(["new"], queue="post")
    with worker(shop, Queue(Names.POST), prefetch=2) as messages:
        assert {argument(next(messages)) for _ in range(2)} == {"old", "new"}


def test_a_purge_also_deletes_what_0_4_has_stored_under_the_name_of_an_enum_member(shop: Shop) -> None:
    for name in ("Names.POST", "post"):
        shop.note.apply_async([1], queue=name)
    with shop.app.connection_for_write() as connection:
        assert [connection.default_channel.queue_purge(Names.POST) for _ in range(2)] == [2, 0]


@pytest.mark.parametrize("route", [{"exchange": "topics", "routing_key": "post"}, {"exchange": "topics"}])
def test_a_route_without_a_queue_is_refused_if_no_queue_gets_its_task(shop: Shop, route: Any) -> None:
    shop.app.conf.task_routes = {"note": route}
    with pytest.raises(UsageError, match="the task was not sent"):
        shop.note.delay(1)
    shop.size.apply_async([""], queue=Broadcast("unknown to the app"))


def test_an_eta_without_a_time_zone_waits_in_the_cluster(shop: Shop, oarlock_member: Any) -> None:
    shop.app.conf.timezone = "Asia/Tokyo"  # Celery takes such a time for UTC all the same.
    shop.note.apply_async([1], eta=datetime.now(UTC).replace(tzinfo=None) + timedelta(minutes=20))
    [job] = oarlock_member.client.queue(f"{shop.prefix}/celery").jobs("delayed")
    assert job.due_in == pytest.approx(1170, abs=PATIENCE)


def test_tasks_that_are_due_tomorrow_do_not_return_all_at_once(shop: Shop, oarlock_member: Any) -> None:
    for number in range(10):
        shop.note.apply_async([number], countdown=86400, task_id=str(number))
    delays = [each.due_in for each in oarlock_member.client.queue(f"{shop.prefix}/celery").jobs("delayed")]
    assert min(delays) + 600 < max(delays) <= 3600


def test_a_burst_of_tasks_that_are_almost_due_does_not_precede_an_ordinary_one(
    shop: Shop, oarlock_member: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(envelopes, "_EARLY_MAX", 2)
    for number in range(5):
        shop.note.apply_async([number], countdown=29)
    queue = oarlock_member.client.queue(f"{shop.prefix}/celery")
    assert (queue.waiting(), queue.size()) == (2, 5)


def test_a_worker_keeps_room_for_ordinary_tasks(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    for number in range(5):
        shop.note.apply_async([number], countdown=29)
    shop.note.delay("ordinary")
    monkeypatch.setattr(envelopes, "_EARLY_MAX", 2)
    with worker(shop, "celery", prefetch=3) as messages:
        assert [argument(next(messages)) for _ in range(3)] == [0, 1, "ordinary"]


def test_a_task_that_is_requeued_goes_behind_the_others(shop: Shop) -> None:
    for name in ("fatal", "healthy"):
        shop.note.delay(name)
    with worker(shop, "celery") as messages:
        next(messages).requeue()
        assert argument(next(messages)) == "healthy"


def die(shop: Shop, member: Any, prefetch: int = 1) -> list[Any]:
    """Take tasks as a worker that is then killed, and return their arguments."""
    with worker(shop, "celery", prefetch=prefetch) as messages:
        taken = [argument(next(messages)) for _ in range(prefetch)]
        member.advance(121)  # The lease ends.
    return taken


@pytest.mark.slow
@pytest.mark.parametrize("prefetched", [["fatal"], ["fatal", "bystander"]])
def test_a_task_that_keeps_killing_its_worker_lets_all_others_run_and_is_not_lost(
    shop: Shop, oarlock_member: Any, prefetched: list[str]
) -> None:
    for name in prefetched:
        shop.note.delay(name)
    shop.note.delay("healthy")
    shop.note.apply_async(["unimportant"], priority=9)
    for _ in range(2):
        assert die(shop, oarlock_member, len(prefetched)) == prefetched
    with worker(shop, "celery", prefetch=len(prefetched)) as messages:
        for name in ("healthy", "unimportant"):
            message = next(messages)
            assert argument(message) == name
            message.ack()
        oarlock_member.advance(31)
        assert {argument(next(messages)) for _ in prefetched} == set(prefetched)


@pytest.mark.slow
def test_a_fatal_task_waits_longer_each_time_but_at_most_an_hour(shop: Shop, oarlock_member: Any) -> None:
    queue = oarlock_member.client.queue(f"{shop.prefix}/celery")
    shop.note.delay("fatal")
    die(shop, oarlock_member)
    for longest in (30, 60, 120, 240, 480, 960, 1920, 3600, 3600):
        assert die(shop, oarlock_member) == ["fatal"]
        shop.note.apply_async(["healthy"], priority=9)
        with worker(shop, "celery") as messages:
            next(messages).ack()
        [job] = queue.jobs("delayed")
        assert longest / 2 <= job.due_in + job.failed_ago + 0.01 <= longest + 0.02
        oarlock_member.advance(longest)


@pytest.mark.slow
def test_a_task_that_workers_keep_returning_is_not_delayed(shop: Shop) -> None:
    shop.note.delay("busy")
    for _ in range(3):
        with worker(shop, "celery") as messages:
            next(messages).requeue()
            assert argument(next(messages)) == "busy"  # It returns again when the worker stops.


@pytest.mark.slow
def test_a_task_whose_failures_were_reported_is_not_delayed_whatever_they_say(
    shop: Shop, oarlock_member: Any
) -> None:
    shop.note.delay("returned")
    shop.note.apply_async(["unimportant"], priority=9)
    client = oarlock_member.client
    with client.consumer(client.queue(f"{shop.prefix}/celery", Envelope), attempts=None) as consumer:
        for _ in range(2):
            consumer.requeue(*consumer.take(), error="the words of another release")
    with worker(shop, "celery") as messages:
        assert argument(next(messages)) == "returned"


@pytest.mark.parametrize(("strategy", "order"), [("priority", "zzzaaa"), ("sorted", "aaazzz")])
def test_a_worker_can_prefer_some_queues(
    tmp_path: Path, oarlock_member: Any, strategy: str, order: str
) -> None:
    with closing(Shop(tmp_path)) as shop:
        shop.app.conf.broker_transport_options["queue_order_strategy"] = strategy
        for name in "azazaz":
            shop.note.apply_async([name], queue=name)
        with worker(shop, "z", "a", prefetch=6) as messages:
            assert "".join(argument(next(messages)) for _ in order) == order


@pytest.mark.slow
def test_the_durable_queues_of_monitors_and_pings_end_with_them(shop: Shop, oarlock_member: Any) -> None:
    for kind in ("event", "control"):
        shop.app.conf.update({f"{kind}_queue_durable": True, f"{kind}_queue_exclusive": False})
    seen: list[Any] = []
    with shop.app.connection() as connection, shop.app.events.default_dispatcher() as events:
        receiver = shop.app.events.Receiver(connection, handlers={"*": seen.append})
        with receiver.consumer_context(wakeup=False) as (listening, *_):
            events.send("worker-heartbeat")
            listening.drain_events(timeout=PATIENCE)
        shop.app.control.ping(timeout=0.01)
        events.send("worker-heartbeat")
    assert len(seen) == 1
    assert [each.name for each in oarlock_member.client.structures() if each.size] == []


def test_a_queue_for_tasks_outlives_its_expiry(shop: Shop, oarlock_member: Any) -> None:
    shop.note.apply_async([1], queue=Queue("brief", Exchange("brief", "topic"), "key", expires=1))
    oarlock_member.advance(10)
    assert oarlock_member.client.queue(f"{shop.prefix}/brief").waiting() == 1
