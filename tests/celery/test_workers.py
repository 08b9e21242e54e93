"""Celery's features work with real workers of each pool."""

import os
import subprocess
import sys
import time
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from celery import chain, chord, group
from celery.exceptions import TaskRevokedError
from kombu.exceptions import EncodeError

from tests.celery.conftest import Shop, kill, stop
from tests.polling import PATIENCE

pytestmark = pytest.mark.processes


@pytest.mark.sampled(1)
@pytest.mark.parametrize("pool", ["prefork", "threads", "gevent", "solo"])
def test_a_worker_runs_what_was_sent_before_and_after_its_start(shop: Shop, pool: str) -> None:
    early = [shop.note.apply_async([priority], priority=priority) for priority in (9, 0, 4)]
    expired = shop.note.apply_async(["expired"], expires=0.001)
    worker = shop.worker(f"--pool {pool} --concurrency 1 --task-events --prefetch-multiplier 1")
    assert [each.get(PATIENCE) for each in early] == [9, 0, 4]
    assert shop.ledger("note") == [0, 4, 9]
    with pytest.raises(TaskRevokedError):
        expired.get(PATIENCE)

    assert shop.flaky.delay().get(PATIENCE) == 2
    assert chain(shop.text.s(3), shop.size.s()).delay().get(PATIENCE) == 3
    assert chord(map(shop.note.s, range(5)), shop.total.s()).delay().get(PATIENCE) == 10
    assert group(map(shop.text.s, range(3))).delay().get(PATIENCE) == ["", "x", "xx"]
    with pytest.raises(LookupError, match="no oars"):
        chord([shop.note.s(1), shop.fail.s()], shop.total.s()).delay().get(PATIENCE)
    assert shop.app.control.ping(["w0@shop"], timeout=PATIENCE) == [{"w0@shop": {"ok": "pong"}}]

    with shop.app.connection_for_read() as connection:
        seen: list[Any] = []
        receiver = shop.app.events.Receiver(connection, handlers={"task-succeeded": seen.append})
        sent = None
        for _ in receiver.itercapture(timeout=PATIENCE):
            sent = sent or shop.note.delay("seen")
            if sent.id in [each["uuid"] for each in seen]:
                break
    assert stop(worker) == 0
    assert "Traceback" not in shop.log().replace("raised unexpected: LookupError('no oars')\nTraceback", "")


def test_a_stopped_worker_has_acknowledged_what_it_ran_and_returned_the_rest(
    shop: Shop, oarlock_member: Any
) -> None:
    queue = oarlock_member.client.queue(f"{shop.prefix}/celery")
    with shop.gate_closed():
        for number in range(6):
            shop.hold.delay(number)
        worker = shop.worker()
        shop.until(lambda: len(shop.ledger("hold")) == 2)
        worker.terminate()
        shop.until(lambda: "Warm shutdown" in shop.log())
    assert worker.wait(PATIENCE) == 0
    assert queue.size() == queue.waiting() == 6 - len(shop.ledger("note"))


def test_routing_limits_and_tasks_that_a_worker_does_not_know(shop: Shop, oarlock_member: Any) -> None:
    shop.worker("--queues celery,everybody")
    shop.note.apply_async(["letter"], queue="mail", routing_key="mail.eu")
    shop.note.apply_async(["card"], exchange="topics", routing_key="mail.us", declare=[])
    shop.worker("--queues mail,everybody")
    shop.note.apply_async(["all"], queue="everybody")
    shop.until(lambda: sorted(shop.ledger("note")) == ["all", "all", "card", "letter"])

    assert shop.size.delay("x" * 2_000_000).get(PATIENCE) == 2_000_000
    with pytest.raises(EncodeError, match="the limit is 2,093,056"):
        shop.text.delay(2_100_000).get(PATIENCE)

    queue = oarlock_member.client.queue(f"{shop.prefix}/celery")
    shop.app.send_task("from_the_next_release")
    queue.put("garbage")
    shop.until(lambda: len(list(queue.jobs("dead"))) == 2)
    assert shop.note.delay("alive").get(PATIENCE) == "alive"


def test_a_task_that_is_due_in_a_week_waits_in_the_cluster(shop: Shop, oarlock_member: Any) -> None:
    queue = oarlock_member.client.queue(f"{shop.prefix}/celery")
    shop.worker()
    result = shop.note.apply_async([1], countdown=timedelta(weeks=1).total_seconds())
    began = time.time()
    assert shop.note.apply_async([2], countdown=0.3).get(PATIENCE) == 2
    assert time.time() - began >= 0.3
    [job] = queue.jobs("delayed")
    assert 1800 - PATIENCE < job.due_in <= 3600
    assert (job.attempts, result.state) == (0, "PENDING")

    queue.retry(job.id)  # This is what the end of the hour does.
    shop.until(lambda: [each.worker for each in queue.jobs("delayed") if each.attempts == 0 and each.worker])
    shop.app.control.revoke(result.id, reply=True, timeout=PATIENCE, limit=1)
    queue.retry(job.id)
    shop.until(lambda: queue.size() == 0)
    assert shop.ledger("note") == [2]


def test_a_new_worker_learns_of_revocations_and_a_dead_one_leaves_nothing(
    shop: Shop, oarlock_member: Any
) -> None:
    first = shop.worker("--queues celery")
    revoked, other = (shop.note.apply_async([each], queue="mail") for each in ("revoked", "other"))
    revoked.revoke(wait=True, timeout=0.01)
    shop.until(lambda: revoked.state == "REVOKED")
    second = shop.worker("--queues everybody", mingle=True)
    while "sync with 1 nodes" not in shop.log():  # Celery only waits a second for the other workers.
        kill(second)  # Otherwise, it would answer the next one, too.
        second = shop.worker("--queues everybody", mingle=True)
    name = shop.log().rpartition(" ready")[0].split()[-1]
    shop.app.control.add_consumer("mail", destination=[name], reply=True, timeout=PATIENCE)
    assert other.get(PATIENCE) == "other"
    assert shop.ledger("note") == ["other"]

    kill(first)
    kill(second)
    oarlock_member.advance(200)
    assert oarlock_member.client.channel(f"{shop.prefix}/celery.pidbox").broadcast({}) == 0
    assert not [each.name for each in oarlock_member.client.structures() if "pidbox" in each.name]


PROMISE = """
from gevent import event, monkey
monkey.patch_all()
from shop import app

is_done = event.AsyncResult()
app.tasks["note"].delay(5).then(lambda result: is_done.set(result.get()))
print(is_done.get())
"""


def test_under_gevent_a_callback_needs_no_get(shop: Shop) -> None:
    shop.worker()
    variables = {"SHOP": '["oarlock://", {}]', "PYTHONPATH": os.path.dirname(__file__)}
    command = [sys.executable, "-c", PROMISE]
    output = subprocess.check_output(
        command, cwd=shop.directory, env=os.environ | variables, timeout=PATIENCE
    )
    assert output == b"5\n"


def test_a_worker_ends_with_an_error_if_its_file_is_missing(tmp_path: Any) -> None:
    shop = Shop(tmp_path, "oarlock://:secret@localhost:6379/0")
    try:
        assert shop.start("worker").wait(PATIENCE) != 0
        assert "There is no host, password or database number" in shop.log()
        assert "secret" not in shop.log()
    finally:
        shop.close()


@pytest.mark.promise
def test_the_example_project_works(oarlock_member: Any) -> None:
    demo = Path(__file__).parents[2] / "examples/celery_shop/demo.py"
    output = subprocess.check_output([sys.executable, demo], text=True, timeout=2 * PATIENCE)
    assert "the order costs 50\n" in output
    assert "a sail costs 40\n" in output
