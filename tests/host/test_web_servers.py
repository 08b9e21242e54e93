"""What the signal handler of a worker of gunicorn reveals."""

import asyncio
import signal
from contextlib import closing

import pytest

import oarlock
import oarlock.sync
from oarlock.host import web_servers
from oarlock.server.processes import HOST, PortReservation
from tests.polling import PATIENCE

pytestmark = pytest.mark.slow


@pytest.fixture
def worker():
    from gunicorn.config import Config  # The tests of the built package run without it.
    from gunicorn.workers.sync import SyncWorker

    worker = SyncWorker(1, 1, [], None, 30, Config(), None)
    previous = signal.signal(signal.SIGTERM, worker.handle_exit)
    yield worker
    signal.signal(signal.SIGTERM, previous)
    worker.tmp.close()


def test_a_worker_that_is_told_to_stop_exits_without_a_failure(worker):
    web_servers.exit_if_worker_stops()
    signal.raise_signal(signal.SIGTERM)
    with pytest.raises(SystemExit, match="0"):
        web_servers.exit_if_worker_stops()


def test_a_worker_is_recycled_after_its_last_request(worker):
    assert not web_servers.is_worker_recycled()
    worker.nr = worker.max_requests
    assert web_servers.is_worker_recycled()


def test_uvicorn_is_recycled_only_under_gunicorn_and_unless_it_is_told_to_stop(monkeypatch):
    import uvicorn

    server = uvicorn.Server(uvicorn.Config("app:app", limit_max_requests=5, log_config=None))
    previous = signal.signal(signal.SIGTERM, server.handle_exit)
    try:
        server.server_state.total_requests = 5
        assert not web_servers.is_worker_recycled()
        monkeypatch.setenv("SERVER_SOFTWARE", "gunicorn/27")
        assert web_servers.is_worker_recycled()
        signal.raise_signal(signal.SIGTERM)
        assert not web_servers.is_worker_recycled()
    finally:
        signal.signal(signal.SIGTERM, previous)


async def test_any_start_that_waits_ends_when_uvicorn_is_told_to_stop(tmp_path):
    import uvicorn

    server = uvicorn.Server(uvicorn.Config("app:app", log_config=None))
    previous = signal.signal(signal.SIGTERM, server.handle_exit)
    try:
        with closing(PortReservation()) as ports:
            own, absent = (f"http://{HOST}:{ports.take()}" for _ in range(2))
            replica = oarlock.Replica(name="a", data_dir=tmp_path, join=absent, peer_url=own)
            signal.raise_signal(signal.SIGTERM)
            with pytest.raises(oarlock.Stopped, match="told to stop"):
                await asyncio.wait_for(replica.start(), PATIENCE)
    finally:
        signal.signal(signal.SIGTERM, previous)


def test_a_blocking_start_that_waits_ends_a_booting_worker_that_is_told_to_stop(
    worker, tmp_path, monkeypatch
):
    monkeypatch.setenv("SERVER_SOFTWARE", "gunicorn/23")
    signal.raise_signal(signal.SIGTERM)
    with closing(PortReservation()) as ports:
        own, absent = (f"http://{HOST}:{ports.take()}" for _ in range(2))
        replica = oarlock.sync.Replica(name="a", data_dir=tmp_path, join=absent, peer_url=own)
        with pytest.raises(SystemExit, match="0"):
            replica.start()
    worker.booted = True  # A request that starts a member has to be answered.
    assert not web_servers.is_booting_worker()


async def test_a_start_goes_on_in_a_worker_of_gunicorn_that_is_told_to_stop(worker, tmp_path, monkeypatch):
    """An error while a worker boots would make the master end all others, even during a reload."""
    monkeypatch.setenv("SERVER_SOFTWARE", "gunicorn/23")
    monkeypatch.setattr(web_servers, "_POLL_SECONDS", 0.0)
    signal.raise_signal(signal.SIGTERM)
    with closing(PortReservation()) as ports:
        cluster = {"a": f"http://{HOST}:{ports.take()}"}
        async with oarlock.Replica(name="a", data_dir=tmp_path, initial_cluster=cluster) as replica:
            await replica.wait_for_leader(PATIENCE)
            assert replica.is_leader
