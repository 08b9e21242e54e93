"""No accepted task is lost when real members and workers are frozen, killed and restarted."""

import re
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest

from oarlock.cli import run
from oarlock.library.config_files import ClientFile, read_file
from oarlock.sync import connect
from tests.django.site import Site, is_running, stop
from tests.polling import PATIENCE, insist
from tests.ready.three_members import Members

pytestmark = pytest.mark.processes


@pytest.fixture(scope="module")
def members(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Members]:
    with ExitStack() as stack:
        yield Members(tmp_path_factory.mktemp("members"), stack)


@pytest.fixture
def site(members: Members, tmp_path: Path, fork_programs: None) -> Iterator[Site]:
    options = msgspec.json.encode({"CLUSTER": members.client_file, "PREFIX": tmp_path.name}).decode()
    with closing(Site(tmp_path, OPTIONS=options)) as site:
        yield site


@contextmanager
def traffic(site: Site) -> Iterator[None]:
    """Enqueue tasks before, during and after a block, and check that each runs exactly once."""
    workers = [site.worker("--concurrency 2 --lease 120") for _ in range(2)]
    accepted: list[dict[str, Any]] = []
    has_ended = threading.Event()

    def produce() -> None:
        while not has_ended.wait(0.01):
            accepted.append(site(f"note.enqueue({len(accepted)})"))

    with ThreadPoolExecutor(1) as pool:
        producer = pool.submit(produce)
        try:
            progress(site)
            yield
            progress(site)
        finally:
            has_ended.set()
            producer.result()
    assert [site.finished(each)["value"] for each in accepted] == list(range(len(accepted)))
    assert [stop(worker) for worker in workers] == [0, 0]
    assert sorted(site.notes()) == list(range(len(accepted)))
    assert sorted(id for id, *_ in site.events("task_finished")) == sorted(each["id"] for each in accepted)
    print(f"{len(accepted)} tasks were accepted, and each has run once")


def progress(site: Site) -> None:
    before = len(site.notes())
    site.until(lambda: len(site.notes()) >= before + 10)


@pytest.mark.lengthy
def test_the_leader_is_frozen_for_a_second_and_dies(members: Members, site: Site) -> None:
    with traffic(site):
        with members.frozen(leader := members.leader()):
            time.sleep(1)  # The length of the fault.
            members.processes[leader].kill()
            members.processes[leader].wait()
        progress(site)
        members.start(leader)


@pytest.mark.lengthy
def test_a_rolling_restart(members: Members, site: Site) -> None:
    with traffic(site):
        for name in "abc":
            assert stop(members.processes[name]) == 0
            members.start(name)
            progress(site)


def test_all_members_pause_for_longer_than_requests_and_leases_last(members: Members, site: Site) -> None:
    impatient = site.environment["OPTIONS"].replace("{", '{"TIMEOUT":2,')
    workers = [site.worker(f"{queue} --lease 2", OPTIONS=impatient) for queue in ("default", "mail")]
    with ExitStack() as pause:
        with site.gate_closed():
            running = site("hold.enqueue(0)")
            site.until(lambda: site.events("hold"))
            pause.enter_context(members.frozen("abc"))
        workers.append(late := site.start("oarlock_worker", OPTIONS=impatient))
        site.until_logged(f"{running['id']}' waits for the cluster")
        site.until_logged(f"/{late.pid} waits for the cluster")
    site.until_logged(f"/{late.pid} is ready")
    assert stop(workers.pop()) == 0
    assert site.finished(running)["status"] == "SUCCESSFUL"
    for queue in ("default", "mail"):  # One worker was busy, and the other one was waiting.
        assert site.finished(site(f"note.using(queue_name={queue!r}).enqueue(1)"))["value"] == 1
    assert [stop(worker) for worker in workers] == [0, 0]


def test_a_worker_is_killed_with_8_tasks(members: Members, site: Site) -> None:
    with site.gate_closed(), connect(members.client_file, request_timeout=PATIENCE) as cluster:
        accepted = site("[hold.enqueue(each) for each in range(8)]")
        worker = site.worker("--concurrency 8 --lease 3")
        site.until(lambda: len(site.events("hold")) == 8)
        worker.kill()
        site.until(lambda: not any(is_running(pid) for _, pid in site.events("hold")))
        queue = cluster.queue(f"{site.directory.name}/queue/default")
        began = time.monotonic()
        site.until(lambda: queue.waiting() == 8)
        print(f"the tasks have returned after {time.monotonic() - began:.1f} s")
    site.worker("--concurrency 2")
    assert all(site.finished(each)["attempts"] > 1 for each in accepted)
    assert sorted(site.notes()) == list(range(8))


def test_a_worker_whose_token_is_withdrawn_ends_with_an_error(members: Members, site: Site) -> None:
    worker, token = site.worker(), read_file(members.client_file, ClientFile).token
    members.replace_tokens(token, token[::-1])
    try:
        assert worker.wait(PATIENCE) == 1
    finally:
        members.replace_tokens(token[::-1], token)
        insist(lambda: accepts(members.client_file))
    assert re.search("CommandError: .*token", site.log())


def accepts(client_file: str) -> None:
    assert run(["replica", "list", "--config", client_file]) == 0
