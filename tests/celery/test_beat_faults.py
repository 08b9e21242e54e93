"""The scheduler keeps its schedule without a broker or room, after a restore, and with wrong clocks."""

import re
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from celery import signals
from celery.schedules import crontab
from kombu import pools
from kombu.exceptions import OperationalError

import oarlock
from oarlock import OutcomeUnknown
from oarlock.celery import Scheduler, beat
from oarlock.library.named.client.transaction import TransactionCalls
from oarlock.library.named.state.structures import Structures
from oarlock.server.processes import HOST, PortReservation
from oarlock.sync import Replica
from tests.celery.conftest import Shop, kill
from tests.celery.test_beat import App
from tests.polling import have_started, insist

pytestmark = pytest.mark.slow


@pytest.fixture
def app() -> Iterator[App]:
    with App() as app:
        app.conf.result_expires = None
        signals.after_task_publish.connect(app.note, weak=False)
        yield app
        signals.after_task_publish.disconnect(app.note)
    pools.reset()


@pytest.fixture
def ours(app: App, oarlock_member: Any) -> Any:
    """Make the cluster the app's broker, and return its queue."""
    app.conf.update(broker_url="oarlock://", broker_transport="oarlock.celery:Transport")
    return oarlock_member.client.queue("celery/celery")


def hours(app: App) -> list[int]:
    return [at.hour for at, *_ in app.sent]


@pytest.mark.parametrize("has_results", [False, True])
def test_a_standby_sends_the_run_of_a_scheduler_that_cannot_reach_the_broker(
    app: App, oarlock_member: Any, has_results: bool
) -> None:
    with App() as cut_off, closing(PortReservation()) as ports:
        url = f"redis://{HOST}:{ports.take()}"
        cut_off.conf.update(
            broker_url=url,
            result_backend=url if has_results else None,
            result_backend_transport_options={"retry_policy": {"max_retries": 0}},
            result_expires=None,
            broker_connection_timeout=0.01,
            broker_connection_max_retries=1,
            broker_transport_options={"max_retries": 0},
            task_publish_retry=False,
        )
        with closing(Scheduler(cut_off)) as active, closing(Scheduler(app)) as standby:
            active.tick()
            for _ in range(5):
                cut_off.run(active, 1)
                app.run(standby, 1)
    assert hours(app) == [7]


@pytest.mark.slow
def test_a_send_that_hangs_does_not_keep_the_lock(app: App, oarlock_member: Any) -> None:
    app.conf.oarlock_beat_ttl = 1
    is_free = []

    def hang(*_: Any, **__: Any) -> None:
        with oarlock_member.client.lock("celery-beat/shop", timeout=20):
            is_free.append(True)

    with closing(Scheduler(app)) as scheduler:
        scheduler.apply_async = hang
        app.run(scheduler, 7)
    assert is_free


@pytest.mark.slow
def test_a_task_that_never_reaches_the_broker_does_not_starve_the_others(
    app: App, oarlock_member: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: Any, **__: Any) -> None:
        raise OperationalError("the connection was reset")

    monkeypatch.setattr(beat, "_YIELD_SECONDS", 0)
    app.conf.beat_schedule["huge"] = {"task": "huge", "schedule": 3600}
    with closing(Scheduler(app)) as scheduler:
        send = scheduler.send_task
        scheduler.send_task = lambda name, *rest, **options: (refuse if name == "huge" else send)(
            name, *rest, **options
        )
        app.run(scheduler, 10)
    assert hours(app) == [7, 12]


def test_a_faulty_task_does_not_hold_up_the_others(app: App, ours: Any, caplog: Any) -> None:
    app.conf.beat_schedule["faulty"] = {"task": "faulty", "schedule": 3600, "args": [threading.Lock()]}
    with closing(Scheduler(app)) as scheduler:
        app.run(scheduler, 5)
    assert (hours(app), caplog.text.count("Message Error")) == ([7], 5)


@pytest.mark.slow
def test_a_full_cluster_stops_no_task_that_has_a_record(app: App, oarlock_member: Any) -> None:
    app.conf.beat_schedule["poll"]["schedule"] = timedelta(hours=1)
    with closing(Scheduler(app)) as scheduler:
        scheduler.tick()
    oarlock_member.client.submit(Structures.limit, 0)
    app.conf.beat_schedule["new"] = {"task": "new", "schedule": timedelta(hours=100)}
    app.time += timedelta(microseconds=1)  # This makes the time longer, as 128 runs do with the count.
    with closing(Scheduler(app)) as scheduler:
        app.run(scheduler, 130)
        assert [task for _, task, _ in app.sent] == ["poll"] * 130
        oarlock_member.client.submit(Structures.limit, 1 << 20)
        scheduler.tick()
    assert [task for _, task, _ in app.sent[130:]] == ["new"]


@pytest.mark.parametrize("is_named", [False, True])
def test_a_run_for_which_its_queue_has_no_room_is_sent_later(
    app: App, ours: Any, oarlock_member: Any, caplog: Any, is_named: bool
) -> None:
    app.conf.oarlock_cluster = oarlock_member.url if is_named else None
    app.conf.beat_schedule["other"] = {"task": "other", "schedule": 3 * 3600, "options": {"queue": "other"}}
    ours.budget(0)
    with closing(Scheduler(app)) as scheduler:
        app.run(scheduler, 7)
        ours.budget(None)
        scheduler.tick()
    assert [(at.hour, task) for at, task, _ in app.sent] == [(5, "other"), (8, "other"), (9, "poll")]
    assert caplog.text.count("poll is sent once the cluster has room") == 1


@pytest.mark.slow
def test_a_restore_does_not_repeat_a_daily_task(app: App, tmp_path: Path) -> None:
    def member(name: str) -> Replica[Structures]:
        return Replica(Structures(), name="a", data_dir=tmp_path / name, initial_cluster=peers, serve=url)

    def is_active() -> None:
        scheduler.tick()
        assert scheduler._lock is not None
        assert scheduler._lock.token > token

    with ExitStack() as stack:
        ports = stack.enter_context(closing(PortReservation()))
        url, peers = f"http://{HOST}:{ports.take()}", {"a": f"http://{HOST}:{ports.take()}"}
        app.conf.update(oarlock_cluster=url, oarlock_beat_ttl=2)
        app.conf.beat_schedule = {"bill": {"task": "bill", "schedule": crontab(0, 14)}}
        scheduler, token = stack.enter_context(closing(Scheduler(app))), 0
        with member("before") as before:
            insist(lambda: have_started([before.status()]))
            insist(is_active)
            before.backup(tmp_path / "backup")
            app.run(scheduler, 2)
            assert len(app.sent) == 1
        oarlock.restore(tmp_path / "backup", tmp_path / "after", name="a", initial_cluster=peers)
        with member("after"):
            token = 1 << 32  # The tokens of a new epoch are larger.
            insist(is_active)
            app.run(scheduler, 2)
            scheduler.close()
    assert len(app.sent) == 1


@pytest.mark.parametrize("is_replaced", [True, False])
def test_a_run_in_the_future_silences_nobody(
    app: App, oarlock_member: Any, caplog: Any, is_replaced: bool
) -> None:
    with ExitStack() as stack:
        scheduler = stack.enter_context(closing(Scheduler(app)))
        scheduler.tick()
        app.time += timedelta(days=365)
        scheduler.tick()
        app.time -= timedelta(days=365)
        app.sent.clear()
        if is_replaced:
            scheduler.close()
            scheduler = stack.enter_context(closing(Scheduler(app)))
        app.run(scheduler, 10)
    assert hours(app) == [7, 12]
    assert "check the clocks" in caplog.text


@pytest.mark.parametrize("is_applied", [True, False])
def test_with_our_broker_a_lost_response_neither_skips_nor_doubles_a_run(
    app: App, ours: Any, monkeypatch: pytest.MonkeyPatch, is_applied: bool
) -> None:
    commit = TransactionCalls._commit

    async def lose(transaction: Any) -> None:
        monkeypatch.setattr(TransactionCalls, "_commit", commit)
        if is_applied:
            await commit(transaction)
        raise OutcomeUnknown("the connection was lost")

    monkeypatch.setattr(TransactionCalls, "_commit", lose)
    with closing(Scheduler(app)) as scheduler:
        app.run(scheduler, 6)
        assert ours.size() == 1
        app.run(scheduler, 4)
        assert ours.size() == 2


def test_with_our_broker_a_scheduler_that_has_lost_its_lock_sends_nothing(
    app: App, ours: Any, oarlock_member: Any
) -> None:
    with closing(Scheduler(app)) as first, closing(Scheduler(app)) as second:

        def suspended(entry: Any) -> Any:
            oarlock_member.revoke("celery-beat/shop")
            second.tick()
            return entry.is_due()

        first.tick()
        app.time += timedelta(hours=5)
        first.is_due = suspended
        first.tick()
    assert ours.size() == 1


def test_deployments_with_their_own_prefixes_have_their_own_schedulers(app: App, ours: Any) -> None:
    with App() as staging:
        staging.conf.update(
            broker_url="oarlock://", broker_transport_options={"global_keyprefix": "staging:"}
        )
        with closing(Scheduler(staging)) as other, closing(Scheduler(app)) as scheduler:
            other.tick()
            app.run(scheduler, 5)
    assert ours.size() == 1


@pytest.mark.lengthy
@pytest.mark.processes
def test_each_recorded_run_is_one_task_although_schedulers_are_killed(
    shop: Shop, oarlock_member: Any
) -> None:
    settings = {
        "beat_schedule": {"note": {"task": "note", "schedule": 0.01, "args": [1]}},
        "oarlock_beat_ttl": 1,
    }
    runs, queue = (
        oarlock_member.client.dict(f"{shop.prefix}-beat/shop"),
        oarlock_member.client.queue(f"{shop.prefix}/celery"),
    )
    schedulers = [shop.start("beat --scheduler oarlock.celery:Scheduler", **settings) for _ in range(3)]
    shop.worker()

    def kill_the_active_one() -> None:
        owner = (runs.get("note") or {}).get("owner", "")
        active = [each for each in schedulers if f"{each.pid}" in re.findall(r"\d+", owner)]
        assert active
        kill(active[0])
        schedulers.remove(active[0])

    while schedulers:
        insist(kill_the_active_one)
    oarlock_member.advance(10)  # Once the lock has expired, no late transaction can succeed.
    shop.until(lambda: queue.size() == 0)
    assert len(shop.ledger("note")) == runs.get("note")["count"] > 1
