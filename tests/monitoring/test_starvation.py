"""A starved member says once why, and tells a blocked loop from busy threads and from the collector."""

import asyncio
import gc
import hashlib
import threading
import time
from contextlib import closing, contextmanager

import pytest
from prometheus_client import CollectorRegistry

import oarlock
from oarlock.monitoring import pause_findings
from oarlock.monitoring.doctor import diagnose
from oarlock.runtime import pauses
from oarlock.server.processes import HOST, PortReservation
from tests.polling import until

pytestmark = pytest.mark.slow


@pytest.fixture
async def replica(monkeypatch):
    monkeypatch.setattr(pause_findings, "RECENT_SECONDS", 300.0)
    monkeypatch.setattr(pauses, "PERIOD_SECONDS", 0.5)
    monkeypatch.setattr(pauses, "_STARVED_SECONDS", 0.5)
    monkeypatch.setattr(pause_findings, "slowest_query", lambda *_: None)  # Earlier tests may have run one.
    with closing(PortReservation()) as ports:
        peers = {"a": f"http://{HOST}:{ports.take()}"}
        async with oarlock.Replica(name="a", data_dir=None, initial_cluster=peers) as replica:
            await replica.wait_for_leader()
            yield replica


@contextmanager
def in_threads(count, work):
    done = threading.Event()

    def repeat():
        while not done.is_set():
            work()

    threads = [threading.Thread(target=repeat) for _ in range(count)]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        done.set()
        for thread in threads:
            thread.join()


def count_of(replica, cause):
    registry = CollectorRegistry()
    registry.register(replica.collector())
    return registry.get_sample_value("oarlock_pause_duration_seconds_count", {"cause": cause})


async def test_busy_threads_are_named_once(replica, caplog):
    with in_threads(6, lambda: sum(range(1000))):
        await until(lambda: "held the GIL" in caplog.text and count_of(replica, "threads") >= 3)
    assert caplog.text.count("held the GIL") == 1
    assert "shared=True" in str(diagnose({"a": replica.status()}))


async def test_a_blocked_loop_is_not_blamed_on_a_thread_that_computes_without_the_gil(replica, caplog):
    with in_threads(1, lambda: hashlib.pbkdf2_hmac("sha1", b"", b"", 100_000)):
        time.sleep(0.7)  # noqa: ASYNC251
        await asyncio.sleep(0)
    await until(lambda: "blocking calls" in caplog.text)


async def test_a_collection_is_named(replica, caplog):
    class Slow:
        def __del__(self):
            time.sleep(0.7)

    cycle = [Slow()]
    cycle.append(cycle)
    del cycle
    gc.collect()
    await until(lambda: "gc.freeze()" in caplog.text)
