"""Workers stop gracefully, and survive bad items."""

import asyncio
import enum
import re
import signal
import subprocess
import sys
from collections import deque
from contextlib import nullcontext

import pytest

import oarlock
from oarlock.batteries import Queue
from oarlock.library.member import abandoned_jobs
from oarlock.library.recipes.verdicts import label_of
from tests.library.remote.office import until_waiting
from tests.polling import PATIENCE
from tests.setups.marks import local_state, plain_only

pytestmark = pytest.mark.setups

LONG = 3600.0
Old, New = enum.Enum("Old", "OAR"), enum.Enum("New", "OAR SAIL")


async def test_an_unreadable_item_fails_like_any_other_and_stays_whole(members, caplog):
    replica, seen = await members.start(kind=Queue[New]), []
    for item in (New.SAIL, New.OAR):
        await replica.submit(Queue.put, item)

    async def handle(job):
        seen.append(job.item)

    await members.connect(kind=Queue[Old]).take(timeout=0, attempts=2, retry_delay=0).run(handle)
    assert (seen, await replica.query(Queue.dead_letters)) == ([Old.OAR], [New.SAIL])
    assert caplog.text.count("has failed, because this worker cannot read the item") == 2
    assert len(set(re.findall(r"job (\w+) (?:has failed|is dead)", caplog.text))) == 1
    assert "is dead after attempt 2" in caplog.text


@pytest.mark.parametrize("kind", [list, deque])
async def test_all_attempts_and_the_death_of_a_job_are_logged_under_one_id(members, caplog, kind):
    replica = await members.start(kind=Queue[kind[str]])
    for item in ("anvil", "piano"):
        await replica.submit(Queue.put, kind([item]))

    async def handle(job):
        job.item.append(str(job.attempt))
        raise ValueError("too heavy")

    await replica.take(timeout=0, attempts=3, retry_delay=0).run(handle)
    failed = re.findall(r"attempt \d of job (\w+) has failed", caplog.text)
    dead = re.findall(r"job (\w+) is dead after attempt 3, .*: ValueError: too heavy", caplog.text)
    assert len(set(dead)) == 2
    assert failed == 3 * dead


@local_state
async def test_the_jobs_that_a_queue_buries_by_itself_are_logged_within_a_limit(members, caplog, monkeypatch):
    monkeypatch.setattr(abandoned_jobs, "LINES_MAX", 2)
    replica = await members.start(kind=Queue[str])
    for item in "abc":
        await replica.submit(Queue.put, item)
    tasks = [await replica.submit(Queue.get, LONG) for _ in "abc"]
    for task in tasks:
        await replica.submit(Queue.give_back, task.token)
    assert await replica.submit(Queue.get, LONG, 1) is None
    assert await replica.query(Queue.dead_letters) == ["a", "b", "c"]
    assert re.findall(r"job (\w+) is dead after attempt 1", caplog.text) == [
        label_of(0, "a"),
        label_of(0, "b"),
    ]
    assert "1 more jobs are dead" in caplog.text


async def test_the_last_attempt_is_buried_at_once_and_a_cancelled_future_ends_no_worker(members):
    replica = await members.start(kind=Queue[str])
    await replica.submit(Queue.put, "x")

    async def handle(job):
        raise asyncio.CancelledError

    await asyncio.wait(
        [worker := asyncio.create_task(replica.take(timeout=0, attempts=1, retry_delay=LONG).run(handle))]
    )
    assert not worker.cancelled()
    assert await replica.query(Queue.dead_letters) == ["x"]


async def test_stop_finishes_the_current_item_and_wakes_idle_workers(members):
    replica = await members.start(kind=Queue[str])
    worker = members.connect(kind=Queue[str]).take()

    async def handle(job):
        await asyncio.to_thread(worker.stop)
        await replica.submit(Queue.put, "second")

    running = asyncio.gather(worker.run(handle), worker.run(handle))
    await until_waiting(members, 2)
    await replica.submit(Queue.put, "first")
    await asyncio.wait_for(running, PATIENCE / 2)
    task = await replica.submit(Queue.get)
    assert (task.item, task.attempt, await replica.query(Queue.size)) == ("second", 1, 1)


@pytest.mark.parametrize("late", [False, True])
async def test_a_lost_acknowledgement_is_unknown_only_after_the_ttl(members, late):
    replica = await members.start(kind=Queue[str])
    await replica.submit(Queue.put, "x")

    async def lose_the_response(*call):
        del replica._access.submit
        await replica._access.submit(*call)
        job._renewed_at -= late * LONG
        raise oarlock.OutcomeUnknown

    with pytest.raises(oarlock.OutcomeUnknown, match="handed out again") if late else nullcontext():
        async with replica.take(ttl=LONG) as job:
            replica._access.submit = lose_the_response
    assert await replica.query(Queue.size) == 0


WORKER = """
import asyncio, os, signal, sys
import oarlock, oarlock.sync
from oarlock.batteries import Queue

def handle(job):
    signal.raise_signal(signal.SIGTERM)
    if way == "nested":
        assert os.waitpid(os.fork() or os._exit(signal.getsignal(15) != signal.SIG_DFL), 0)[1] == 0
        client.submit(Queue.put, "y")
        with client.take(timeout=0):
            pass
    print("finished", job.item)

async def handle_async(job):
    handle(job)

def leave(number, frame):
    signal.signal(number, signal.SIG_DFL)
    raise RuntimeError("shutting down")

_, url, way = sys.argv
client = (oarlock if way == "asyncio" else oarlock.sync).connect(Queue[str], url, request_timeout=60)
worker = client.take(attempts=1)
handlers = {"stop": lambda *_: worker.stop(), "exit": lambda *_: sys.exit(), "raise": leave}
signal.signal(signal.SIGTERM, handlers.get(way, signal.SIG_DFL))
asyncio.run(worker.run(handle_async)) if way == "asyncio" else worker.run(handle)
"""


async def start_worker(members, way):
    arguments = sys.executable, "-c", WORKER, members.urls["a"], way
    return await asyncio.create_subprocess_exec(*arguments, stdout=subprocess.PIPE)


@pytest.mark.sampled(2)
@pytest.mark.processes
@pytest.mark.parametrize(
    ("way", "code", "finishes"),
    [
        ("default", -15, True),
        ("asyncio", -15, True),
        ("nested", -15, True),
        ("stop", 0, True),
        ("exit", 0, False),
        ("raise", 1, False),
    ],
)
@plain_only
async def test_sigterm_costs_no_attempt(members, way, code, finishes):
    replica = await members.start(kind=Queue[str])
    for item in "xy":
        await replica.submit(Queue.put, item)
    worker = await start_worker(members, way)
    assert ((await worker.communicate())[0], worker.returncode) == (b"finished x\n" * finishes, code)
    task = await replica.submit(Queue.get)
    assert (task.item, task.attempt, await replica.query(Queue.size)) == ("xy"[finishes], 1, 2 - finishes)


@pytest.mark.processes
@plain_only
async def test_sigterm_ends_an_idle_worker(members):
    await members.start(kind=Queue[str])
    worker = await start_worker(members, "default")
    await until_waiting(members, 1)
    worker.terminate()
    await asyncio.wait_for(worker.communicate(), PATIENCE / 2)
    assert worker.returncode == -signal.SIGTERM


async def test_closing_a_client_waits_for_the_release_of_a_cancelled_job(members):
    replica = await members.start(kind=Queue[str])
    await replica.submit(Queue.put, "x")

    def cancel(task):  # at every `await`, as anyio does
        if task.cancel():
            task.get_loop().call_soon(cancel, task)

    async def work():
        async with members.connect(kind=Queue[str]) as client, client.take(ttl=LONG):
            cancel(asyncio.current_task())
            await asyncio.Event().wait()

    await asyncio.wait([asyncio.create_task(work())])
    async with replica.take(timeout=PATIENCE) as job:
        assert job.attempt == 1
