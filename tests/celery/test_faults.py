"""No accepted task is lost when real members and workers are frozen, killed and restarted."""

import os
import signal
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from celery import chain, chord
from kombu.exceptions import OperationalError

from oarlock.sync import connect
from tests.celery.conftest import Shop, kill, stop
from tests.polling import PATIENCE
from tests.ready.three_members import Members

pytestmark = pytest.mark.processes


@pytest.fixture(scope="module")
def members(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Members]:
    with ExitStack() as stack:
        yield Members(tmp_path_factory.mktemp("members"), stack)


@pytest.fixture
def shop(members: Members, tmp_path: Path) -> Iterator[Shop]:
    with closing(Shop(tmp_path, f"oarlock://{members.client_file}")) as shop:
        yield shop


@contextmanager
def traffic(shop: Shop) -> Iterator[None]:
    """Send tasks before, during and after a block, and check that each runs exactly once."""
    worker = shop.worker("--concurrency 4")
    accepted: list[Any] = []
    has_ended = threading.Event()

    def produce() -> None:
        while not has_ended.wait(0.02):
            accepted.append(shop.note.delay(len(accepted) + 100))

    with ThreadPoolExecutor(1) as pool:
        producer = pool.submit(produce)
        try:
            progress(shop)
            yield
            progress(shop)
        finally:
            has_ended.set()
            producer.result()
    numbers = list(range(100, len(accepted) + 100))
    assert shop.app.ResultSet(accepted).get(PATIENCE) == numbers
    assert stop(worker) == 0
    assert sorted(each for each in shop.ledger("note") if each >= 100) == numbers


def progress(shop: Shop) -> None:
    before = len(shop.ledger("note"))
    shop.until(lambda: len(shop.ledger("note")) >= before + 10)


def test_a_chord_and_other_tasks_outlive_a_leader_that_hangs_and_dies(members: Members, shop: Shop) -> None:
    with traffic(shop):
        with ExitStack() as fault:
            with shop.gate_closed():
                result = chord([shop.note.s(1), shop.hold.s(2), shop.hold.s(3)], shop.total.s()).delay()
                shop.until(lambda: len(shop.ledger("hold")) == 2)
                fault.enter_context(members.frozen(leader := members.leader()))
            time.sleep(1)  # The length of the fault, in which the last parts try to finish the chord.
            members.processes[leader].kill()
        assert result.get(PATIENCE) == 6
        members.start(leader)
    assert shop.ledger("total") == [[1, 2, 3]]


@pytest.mark.lengthy
def test_a_rolling_restart(members: Members, shop: Shop) -> None:
    with traffic(shop):
        for name in "abc":
            assert stop(members.processes[name]) == 0
            members.start(name)
            progress(shop)


@pytest.mark.lengthy
def test_all_members_pause_for_longer_than_requests_and_leases_last(members: Members, shop: Shop) -> None:
    workers = [shop.worker("--queues celery", lease=4), shop.worker("--queues mail --pool gevent", lease=4)]
    with ExitStack() as pause:
        with shop.gate_closed():
            running = chain(shop.hold.s("first"), shop.size.s()).delay()
            shop.until(lambda: shop.ledger("hold"))
            pause.enter_context(members.frozen("abc"))
        with pytest.raises(OperationalError, match="it may still be applied"):
            shop.note.apply_async(["unknown"], timeout=0.5)
        shop.until(lambda: shop.log().count("keeps trying") >= len(workers))
    assert running.get(PATIENCE) == len("first")
    for queue in ("celery", "mail"):  # One worker was busy, and the other one was waiting.
        assert shop.note.apply_async([queue], queue=queue).get(PATIENCE) == queue
    assert [stop(worker) for worker in workers] == [0, 0]
    assert shop.ledger("hold") == ["first"]
    assert shop.ledger("note").count("unknown") <= 1


def test_the_8_tasks_of_a_killed_worker_return_with_its_lease(members: Members, shop: Shop) -> None:
    with shop.gate_closed(), connect(members.client_file, request_timeout=PATIENCE) as cluster:
        results = [shop.hold.delay(each) for each in range(8)]
        worker = shop.worker("--pool threads --concurrency 8", lease=2)
        shop.until(lambda: len(shop.ledger("hold")) == 8)
        kill(worker)
        shop.until(lambda: cluster.queue(f"{shop.prefix}/celery").waiting() == 8)
    shop.worker()
    assert shop.app.ResultSet(results).get(PATIENCE) == list(range(8))
    assert sorted(shop.ledger("note")) == list(range(8))


@pytest.mark.sampled(1)
@pytest.mark.parametrize("pool", ["prefork", "threads", "gevent"])
def test_a_frozen_worker_does_not_start_the_tasks_that_it_has_lost(members: Members, shop: Shop, pool: str):
    with connect(members.client_file, request_timeout=PATIENCE) as cluster:
        queue = cluster.queue(f"{shop.prefix}/celery")
        worker = shop.worker(f"--pool {pool} --concurrency 1", lease=4, task_acks_late=False)
        shop.linger.delay()
        shop.until(lambda: shop.ledger("linger") and not queue.size())
        for each in range(3):
            shop.note.delay(each)
        shop.until(lambda: shop.log().count(" received") >= (2 if pool == "gevent" else 4))
        os.killpg(worker.pid, signal.SIGSTOP)
        shop.until(lambda: queue.waiting() == 3)
        queue.clear()  # This stands for another worker, which has run them.
    (shop.directory / "leave").touch()
    os.killpg(worker.pid, signal.SIGCONT)
    assert shop.note.delay("last").get(PATIENCE) == "last"
    assert (shop.ledger("note"), stop(worker)) == (["last"], 0)
    assert "is not started" in shop.log()
    assert "Traceback" not in shop.log()
