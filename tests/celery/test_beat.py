"""Our scheduler sends what Celery's own sends, also across takeovers."""

import gc
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from celery import Celery, beat, signals
from celery.schedules import crontab

from oarlock import OutcomeUnknown
from oarlock.celery import Scheduler
from oarlock.sync import connect
from tests.polling import PATIENCE, insist


class App(Celery):
    """An app with a simulated clock, which records what it sends."""

    def __init__(self) -> None:
        super().__init__("shop", broker="memory://")
        self.time = datetime(2026, 1, 1, 2, 0, 1, tzinfo=UTC)
        self.sent: list[tuple[datetime, str, str]] = []
        self.conf.update(timezone="Australia/Sydney", oarlock_beat_ttl=3600, beat_max_loop_interval=0.1)
        self.conf.beat_schedule = {"poll": {"task": "poll", "schedule": timedelta(hours=5)}}

    def now(self) -> datetime:
        return self.time.astimezone(self.timezone)

    def note(self, sender: str, routing_key: str, **_: Any) -> None:
        self.sent.append((self.time, sender, routing_key))

    def run(self, scheduler: beat.Scheduler, hours: int) -> None:
        scheduler.tick()
        for _ in range(hours):
            self.time += timedelta(hours=1)
            for _ in range(5):  # a tick sends one task
                scheduler.tick()


@pytest.fixture
def app(oarlock_member: Any) -> Iterator[App]:
    with App() as app:
        signals.before_task_publish.connect(app.note, weak=False)
        yield app
        signals.before_task_publish.disconnect(app.note)


@pytest.mark.slow
@pytest.mark.parametrize("day", ["2026-04-03", "2026-10-02"])
def test_takeovers_around_a_clock_change_do_not_alter_the_schedule(
    app: App, tmp_path: Path, day: str
) -> None:
    app.conf.beat_schedule["bill"] = {
        "task": "bill",
        "schedule": crontab(0, 8),
        "options": {"queue": "money"},
    }
    app.time = began = datetime.fromisoformat(f"{day}T02:00:01Z")
    with closing(beat.PersistentScheduler(app, schedule_filename=str(tmp_path / "schedule"))) as scheduler:
        app.run(scheduler, 72)
    theirs, app.sent, app.time = app.sent, [], began
    for _ in range(9):
        with closing(Scheduler(app)) as scheduler:
            app.run(scheduler, 8)
            assert scheduler.schedule["bill"].last_run_at.tzinfo == app.timezone  # Celery 5.6 depends on it
    assert sorted(app.sent) == sorted(theirs)
    assert {task for _, task, _ in theirs} == {"bill", "poll", "celery.backend_cleanup"}


def test_a_scheduler_that_is_suspended_in_a_tick_does_not_repeat_its_successors_run(
    app: App, oarlock_member: Any
) -> None:
    with closing(Scheduler(app)) as first, closing(Scheduler(app)) as second:

        def suspended(entry: Any) -> Any:
            oarlock_member.revoke("celery-beat/shop")
            second.tick()
            assert len(app.sent) == 1
            return entry.is_due()

        first.tick()
        app.time += timedelta(hours=5)
        second.tick()
        assert not app.sent
        first.is_due = suspended
        first.tick()
        assert len(app.sent) == 1


@pytest.mark.parametrize("applied", [True, False])
def test_a_run_is_sent_once_although_the_response_to_its_claim_is_lost(app: App, applied: bool) -> None:
    with closing(Scheduler(app)) as scheduler:

        def lose(*arguments: Any) -> None:
            del scheduler._stored.replace
            if applied:
                scheduler._stored.replace(*arguments)
            raise OutcomeUnknown("the connection was lost")

        scheduler._stored.replace = lose
        app.run(scheduler, 10)
        assert [at.hour for at, *_ in app.sent] == [7, 12]


@pytest.mark.slow
def test_a_standby_that_is_stopped_by_a_signal_delays_nobody(app: App, caplog: Any) -> None:
    def stop(*_: object) -> None:  # as in `celery beat`, which closes the scheduler again on its way out
        standby.close()
        raise SystemExit

    with (
        closing(Scheduler(app)) as active,
        closing(Scheduler(app, max_interval=5)) as standby,
        ExitStack() as stack,
    ):
        active.tick()
        stack.callback(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, stop))
        with suppress(SystemExit):
            threading.Timer(0.3, signal.pthread_kill, [threading.get_ident(), signal.SIGUSR1]).start()
            while True:
                time.sleep(standby.tick())
    gc.collect()
    assert "never retrieved" not in caplog.text
    with connect() as cluster, cluster.lock("celery-beat/shop", timeout=PATIENCE) as lock:
        assert lock.token


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "missed"),
    [
        ({"broker_url": "memory://other:password@"}, ""),
        ({"beat_schedule": {"bill": {"task": "bill", "schedule": 60}}}, "bill"),
        ({"beat_schedule": {"poll": {"task": "other", "schedule": 60}}}, "poll"),
        ({"broker_url": "memory://staging"}, "celery.backend_cleanup, poll"),
    ],
)
def test_a_standby_reports_the_tasks_that_another_app_of_its_name_does_not_send(
    app: App, caplog: Any, settings: dict[str, Any], missed: str
) -> None:
    with App() as other:
        other.conf.update(settings)
        with closing(Scheduler(app)) as active, closing(Scheduler(other)) as standby:
            active.tick()
            for _ in range(4):
                standby.tick()
    warnings = [each.message for each in caplog.records if each.levelname == "WARNING"]
    assert [f"does not send {missed} as" in each for each in warnings] == [True] * bool(missed)


def test_a_task_that_is_absent_during_a_rollback_keeps_its_last_run(app: App) -> None:
    for schedule in (app.conf.beat_schedule, {}, app.conf.beat_schedule):
        app.conf.beat_schedule = schedule
        with closing(Scheduler(app)) as scheduler:
            app.run(scheduler, 2)
    assert [at.hour for at, *_ in app.sent] == [7]


def test_a_task_that_returns_after_a_day_starts_afresh(app: App) -> None:
    for schedule in (app.conf.beat_schedule, {}, app.conf.beat_schedule):
        app.conf.beat_schedule = schedule
        with closing(Scheduler(app)) as scheduler:
            app.run(scheduler, 4 if schedule else 25)
    assert "poll" not in [task for _, task, _ in app.sent]


@pytest.mark.slow
def test_an_overdue_task_is_sent_once_after_a_long_outage(app: App) -> None:
    def down(*_: Any) -> None:
        raise OutcomeUnknown("the connection was lost")

    with closing(Scheduler(app)) as scheduler:
        scheduler._stored.replace = down
        app.run(scheduler, 11)
        del scheduler._stored.replace
        app.run(scheduler, 6)
    assert [at.hour for at, task, _ in app.sent if task == "poll"] == [13, 18]


def test_a_claimed_run_is_sent_although_a_signal_stops_the_scheduler(app: App) -> None:
    def stop(*_: object) -> None:
        raise SystemExit

    def signalled(*args: Any, **kwargs: Any) -> Any:
        signal.raise_signal(signal.SIGTERM)
        return Scheduler.apply_async(scheduler, *args, **kwargs)

    with closing(Scheduler(app)) as scheduler, ExitStack() as stack:
        stack.callback(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, stop))
        scheduler.apply_async = signalled
        with pytest.raises(SystemExit):
            app.run(scheduler, 5)
    assert len(app.sent) == 1


PROJECT = """
import os
from celery import Celery, signals

app = Celery("proj", broker="memory://", include=["tasks"])
app.conf.update(beat_schedule={"report": {"task": "tasks.report", "schedule": 0.3}}, oarlock_beat_ttl=2)

@signals.before_task_publish.connect
def note(sender, routing_key, **_):
    with open(f"{os.getpid()}.sent", "a") as file:
        print(f"{sender}>{routing_key}", file=file)
"""
TASKS = """
from proj import app

@app.task(queue="reports")
def report(): ...

@app.task
def clean(): ...

@app.on_after_finalize.connect
def register(sender, **_):
    sender.add_periodic_task(0.3, clean.s())
"""


@pytest.mark.lengthy
@pytest.mark.processes
def test_celery_beat_sends_the_same_tasks_to_the_same_queues(oarlock_member: Any, tmp_path: Path) -> None:
    (tmp_path / "proj.py").write_text(PROJECT)
    (tmp_path / "tasks.py").write_text(TASKS)
    guide = (Path(__file__).parents[2] / "docs/guide/library/celery.md").read_text()
    [ours] = (line for line in guide.splitlines() if line.startswith("celery "))

    def start(command: str) -> subprocess.Popen[bytes]:
        environment = {**os.environ, "OARLOCK_CLUSTER": oarlock_member.url}
        process = subprocess.Popen([sys.executable, "-m", *command.split()], cwd=tmp_path, env=environment)
        stack.callback(stack.enter_context(process).kill)
        (tmp_path / f"{process.pid}.sent").touch()
        return process

    def sends(process: subprocess.Popen[bytes]) -> None:
        sent = (tmp_path / f"{process.pid}.sent").read_text().split()
        assert set(sent) == {"tasks.report>reports", "tasks.clean>celery"}

    with ExitStack() as stack:
        theirs, first = start("celery -A proj beat"), start(ours)
        insist(lambda: sends(theirs))
        insist(lambda: sends(first))
        second = start(ours)
        first.kill()
        insist(lambda: sends(second))
        second.terminate()
        assert second.wait(PATIENCE) == 0
