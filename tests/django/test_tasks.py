"""Real workers run the tasks of a Django project, with and without the backport."""

import json
import os
import signal
import socket
from pathlib import Path
from typing import Any

import pytest

from tests.django.site import BACKPORT, DJANGO, Raised, Site, is_running, stop
from tests.polling import PATIENCE

pytestmark = pytest.mark.processes
on_both = pytest.mark.parametrize("framework", [DJANGO, BACKPORT])

QUEUE, RESULTS = "django/default/queue/default", "django/default/results"


@pytest.mark.sampled(1)
@on_both
def test_a_task_goes_through_its_states_and_signals(site: Site, oarlock_member: Any) -> None:
    assert site("type(note).__module__") == f"{site.framework}.base"
    with site.gate_closed():
        enqueued = site("hold.using(priority=7).enqueue(value=('é', 2**70, None))")
        assert (enqueued["status"], enqueued["attempts"]) == ("READY", 0)
        assert len(enqueued["id"]) < 64
        assert site.result(enqueued) == enqueued
        worker = site.worker()
        site.until(lambda: site.events("hold"))
        running = site.result(enqueued)
    done = site.finished(enqueued)
    assert (running["status"], done["status"], done["value"]) == ("RUNNING", "SUCCESSFUL", 1)
    assert running["worker_ids"] == done["worker_ids"] == [f"{socket.gethostname()}/{worker.pid}"]
    assert done["task"] == ["shop.tasks.hold", "default", 7, None]
    assert site.notes() == [done["kwargs"]["value"]] == [["é", 2**70, None]]
    assert done["enqueued_at"] <= done["started_at"] <= done["finished_at"]
    assert stop(worker) == 0
    for name, status in (("enqueued", "READY"), ("started", "RUNNING"), ("finished", "SUCCESSFUL")):
        assert site.events(f"task_{name}") == [[done["id"], status, "TaskBackend", "NoneType"]]
    with pytest.raises(Raised, match="TaskResultMismatch"):
        site(f"note.get_result({done['id']!r})")
    oarlock_member.advance(86_400)
    for missing in (done["id"], "", "no such ID", f"{'0' * 24}-{'0' * 12}-{'f' * 16}"):
        with pytest.raises(Raised, match="TaskResultDoesNotExist"):
            site(f"backend.get_result({missing!r})")


def test_priorities_queues_and_deferring_decide_what_runs(site: Site, oarlock_member: Any) -> None:
    site("[note.using(priority=each).enqueue(each) for each in (0, -100, 100, 5)]")
    later = site("note.using(run_after=timezone.now() + timedelta(days=7)).enqueue('later')")
    site("note.using(run_after=timezone.now() - timedelta(days=1)).enqueue('overdue')")
    mail = site("import_module('shop.mail').send.enqueue('ann')")
    worker = site.worker("default")
    site.until(lambda: len(site.notes()) == 5)
    assert site.notes() == [100, 5, 0, "overdue", -100]
    assert (site.result(later), site.result(mail)) == (later, mail)
    guessed = "0" * 24 + later["id"][24:]
    with pytest.raises(Raised, match="TaskResultDoesNotExist"):
        site(f"backend.get_result({guessed!r})")
    assert stop(worker) == 0
    oarlock_member.advance(7 * 86_400 - 600)
    assert oarlock_member.client.queue(QUEUE).waiting() == 0
    oarlock_member.advance(600)
    site.worker()
    assert (site.finished(later)["value"], site.finished(mail)["value"]) == ("later", "sent to ann")


@on_both
def test_async_calls_failures_and_database_connections(site: Site) -> None:
    worker = site.worker()
    added = site("asyncio.run(add.aenqueue(2, b=3))")
    site.finished(added)
    assert site(f"asyncio.run(add.aget_result({added['id']!r})).return_value") == 5

    kinds = {"raise": "ValueError", "exit": "SystemExit", "object": "TypeError", "large": "UsageError"}
    for kind, error in kinds.items():
        failed = site.finished(site(f"fail.enqueue({kind!r})"))
        assert (failed["status"], failed["attempts"], failed["errors"][0][0]) == ("FAILED", 1, error)
        assert failed["errors"][0][1].startswith("Traceback")

    first, second = (site.finished(site("query.enqueue()"))["value"] for _ in range(2))
    assert first == second == [False, first[1]]  # The same process finds its connection closed.
    code, nested = site.finished(site("delegate.enqueue()"))["value"]
    assert (code, site.finished({"id": nested})["status"]) == (-signal.SIGTERM, "SUCCESSFUL")
    assert stop(worker) == 0
    assert [each[3] for each in site.events("task_finished") if each[1] == "FAILED"] == list(kinds.values())
    assert "ValueError: no stock" in site.log()


def test_a_task_over_its_time_limit_ends_with_its_programs(site: Site) -> None:
    site.worker("--time-limit 5")  # The limit includes the start of a process, for both tasks.
    hanging, following = site("[hang.enqueue(), note.enqueue(1)]")
    failed = site.finished(hanging)
    assert failed["errors"] == [
        ["TimeoutError", "TimeoutError: the task was killed at its time limit of 5 s\n"]
    ]
    [pids] = site.events("hang")
    site.until(lambda: not any(map(is_running, pids)))
    assert site.finished(following)["value"] == 1
    assert site.events("task_finished")[0] == [failed["id"], "FAILED", "TaskBackend", "TimeoutError"]


def test_a_task_whose_process_dies_runs_again_until_it_is_a_dead_letter(
    site: Site, oarlock_member: Any
) -> None:
    site.worker("--attempts 2")
    once, always = site("[crash.enqueue(1), crash.enqueue(9)]")
    assert site.finished(once)["value"] == 2
    dead = site.finished(always)
    assert (dead["status"], dead["attempts"], dead["errors"][0][0]) == ("FAILED", 2, "ChildProcessError")
    assert "signal 9" in dead["errors"][0][1]
    site.until(
        lambda: [dead["id"], "FAILED", "TaskBackend", "ChildProcessError"] in site.events("task_finished")
    )
    assert len(list(oarlock_member.client.queue(QUEUE).jobs("dead"))) == 1

    idle = site.finished(site("query.enqueue()"))["value"][1]
    site.until(lambda: len(site.events("task_finished")) == 3)
    os.kill(idle, signal.SIGKILL)
    site.until(lambda: not is_running(idle))
    assert site.finished(site("note.enqueue(1)"))["attempts"] == 1


def test_one_signal_lets_tasks_finish_and_a_second_returns_them(site: Site) -> None:
    with site.gate_closed():
        first, second, third = site("[hold.enqueue(each) for each in range(3)]")
        worker = site.worker("--concurrency 2")
        site.until(lambda: len(site.events("hold")) == 2)
        worker.terminate()
        site.until_logged("stopping after")
        worker.send_signal(signal.SIGINT)
        assert worker.wait(PATIENCE) == 0
        assert not any(is_running(pid) for _, pid in site.events("hold"))
        assert [site.result(each)["status"] for each in (first, second)] == ["READY"] * 2

        worker = site.worker("--concurrency 2")
        site.until(lambda: len(site.events("hold")) == 4)
        for pid in (worker.pid, *(pid for _, pid in site.events("hold")[2:])):  # as systemd does
            os.kill(pid, signal.SIGTERM)
        site.until(lambda: site.log().count("stopping after") == 2)
    assert worker.wait(PATIENCE) == 0
    assert [site.result(each)["value"] for each in (first, second)] == [1, 1]  # No attempt was used up.
    assert site.result(third)["status"] == "READY"


def test_the_tasks_of_a_dead_worker_return_within_its_lease(site: Site, oarlock_member: Any) -> None:
    with site.gate_closed():
        enqueued, worker = site("hold.enqueue(0)"), site.worker("--lease 900")
        site.until(lambda: site.events("hold"))
        worker.kill()
        worker.wait()
    oarlock_member.advance(500)
    assert site.result(enqueued)["status"] == "RUNNING"
    oarlock_member.advance(400)
    assert site.result(enqueued)["status"] == "READY"


def test_a_worker_that_has_lost_a_job_stores_no_result_and_continues(site: Site, oarlock_member: Any) -> None:
    with site.gate_closed():
        enqueued, worker = site("hold.enqueue(0)"), site.worker("--lease 900")
        site.until(lambda: site.events("hold"))
        oarlock_member.advance(900)
    assert site.finished(enqueued)["value"] == 2
    assert stop(worker) == 0
    assert "may run again" in site.log()
    assert len(site.events("task_finished")) == 1


def test_a_worker_that_loses_a_process_for_good_ends_with_an_error(site: Site) -> None:
    worker = site.worker()
    keeper = int(Path(f"/proc/{worker.pid}/task/{worker.pid}/children").read_text())
    os.kill(keeper, signal.SIGKILL)
    enqueued = site("note.enqueue(1)")
    assert worker.wait(PATIENCE) == 1
    assert f"process {keeper} of this worker has ended" in site.log()
    assert site.result(enqueued)["status"] == "READY"


def test_an_old_worker_leaves_new_tasks_and_new_arguments_to_a_new_one(site: Site) -> None:
    old = site.worker("--attempts 1", RELEASE="old")
    new_ones = site("[added.enqueue(), changed.enqueue(1, 2)]")
    site.until(lambda: all(site.log().count(f"{each['id']}' is left to other") >= 2 for each in new_ones))
    assert site.finished(site("note.enqueue(1)"))["value"] == 1
    assert stop(old) == 0
    site.worker()
    assert [(done["value"], done["attempts"]) for done in map(site.finished, new_ones)] == [("new", 1)] * 2


def test_a_job_runs_nothing_but_a_declared_task(site: Site, oarlock_member: Any) -> None:
    names = [
        *(("shop.tasks", name) for name in ("plain", "note.func", "note.call", "os.abort", "backend", "")),
        *((module, "run") for module in ("outside", "shop.__main__", "shop.missing", "shop..tasks", "")),
        ("os", "abort"),
    ]
    queue = oarlock_member.client.queue(QUEUE)
    call = {"nonce": "0" * 24, "arguments": "[[],{}]", "queue": "default", "priority": 0, "enqueued_at": 0.0}
    queue.put_many([{**call, "module": module, "name": name} for module, name in names])
    queue.put({**call, "module": "shop.tasks", "name": "note", "arguments": '[["by hand"],{}]'})
    worker = site.worker()
    site.until(site.notes)
    assert stop(worker) == 0
    assert site.log().count("is left to other workers, in 300 s") == queue.size() == len(names)
    assert (site.notes(), site.events("plain")) == (["by hand"], [])
    assert not (site.directory / "imported").exists()


def test_results_at_their_budget_stop_neither_enqueueing_nor_workers(site: Site, oarlock_member: Any) -> None:
    site.environment["OPTIONS"] = json.dumps({"RESULT_BUDGET": 5000, "RESULT_TTL": 600})
    worker = site.worker()
    last = site("[note.enqueue(each) for each in range(20)][-1]")
    site.until(lambda: len(site.events("task_finished")) == 20)
    assert site.result(last)["status"] == "SUCCESSFUL"
    long = site.finished(site("note.enqueue('x' * 2000)"))
    assert (long["status"], "the task has succeeded, but there is no room" in str(long)) == ("FAILED", True)
    assert stop(worker) == 0
    client = oarlock_member.client
    assert (site.notes(), client.queue(QUEUE).size()) == ([*range(20), "x" * 2000], 0)
    assert 0 < site.log().count("has no room: raise RESULT_BUDGET") == 21 - client.dict(RESULTS).size() < 20
    [results] = (each for each in client.structures() if each.name == RESULTS)
    assert results.bytes / client.dict(RESULTS).size() < 700  # as the guide says, apart from the schema
    assert site.result(enqueued := site("note.enqueue(20)"))["status"] == "READY"
    oarlock_member.advance(600)
    site.worker()
    assert site.finished(enqueued)["value"] == 20


@on_both
def test_a_call_that_no_worker_could_make_is_refused(site: Site, oarlock_member: Any) -> None:
    site.environment["QUEUES"] = "[]"
    for expression, error in {
        "note.enqueue(1, 2)": r"TypeError: shop.tasks.note\(\): too many",
        "note.enqueue(object())": "TypeError: Unsupported type",
        "note.enqueue('x' * 1_000_000)": "UsageError: the arguments of a task may have 1,000,000 bytes",
        "task(plain).enqueue()": "InvalidTask.*decorated with @task",
        "task(sys.modules['__main__'].console).enqueue()": "InvalidTask.*from a script",
        "type(note.get_backend())('x', {'OPTIONS': {'TTL': 1}})": "ImproperlyConfigured.*`TTL`.*RESULT_TTL",
        "type(note.get_backend())('x', {'OPTIONS': {'RESULT_TTL': 0}})": "ImproperlyConfigured.*> 0",
    }.items():
        with pytest.raises(Raised, match=error):
            site(expression)
    assert oarlock_member.client.structures() == []
    enqueued = site("note.using(queue_name='any ' * 20).enqueue(1)")
    assert site.result(enqueued) == enqueued


def test_the_largest_arguments_and_return_value_fit_into_one_result(site: Site) -> None:
    site.worker()
    assert len(site.finished(site("note.enqueue('x' * 999_990)"))["value"]) == 999_990


@pytest.mark.parametrize(
    ("arguments", "options", "message"),
    [
        ("post", {}, "'post' is not among the backend's QUEUES: ['default', 'mail']"),
        ("--backend other", {}, "TASKS['other']"),
        ("--time-limit nan", {}, "must be from 0.001"),
        ("", {"CLUSTER": "missing.toml"}, "missing.toml"),
    ],
)
def test_a_worker_explains_a_mistake(site: Site, arguments: str, options: Any, message: str) -> None:
    assert site.start("oarlock_worker", *arguments.split(), OPTIONS=json.dumps(options)).wait(PATIENCE) > 0
    assert message in site.log()
    assert "Traceback" not in site.log()


def test_a_worker_needs_names_if_any_queue_is_allowed(site: Site) -> None:
    assert site.start("oarlock_worker", QUEUES="[]").wait(PATIENCE) == 1
    assert "name the queues of this worker" in site.log()
